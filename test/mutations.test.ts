import { readFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import { applyPatch, readPlantedBugs } from "./sim/planted-bugs.ts";

const root = join(import.meta.dirname, "..");
const folders = [
  "test/sim/core/mutations",
  "test/sim/node/mutations",
  "test/sim/node/mutations/missed",
  "test/sim/recovery/mutations",
  "test/sim/transactions/mutations",
  "test/sim/large/mutations",
  "test/sim/resharding/mutations",
  "test/sim/namespaces/mutations",
];

// Checks only that the bugs can still be planted. `npm run mutate` checks that the simulations find
// them, which takes an hour.
describe("A planted bug finds the place that it is planted in, exactly once:", () => {
  for (const folder of folders) {
    for (const { name, patches } of readPlantedBugs(join(root, folder))) {
      test(`${folder}/${name}`, () => {
        for (const patch of patches) {
          applyPatch(readFileSync(join(root, patch.file), "utf8"), patch);
        }
      });
    }
  }
});
