import assert from "node:assert/strict";
import { globSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import { applyPatch, readPlantedBugs } from "./sim/planted-bugs.ts";

const root = join(import.meta.dirname, "..");
const read = (file: string): string => readFileSync(join(root, file), "utf8");

/** Returns the names that a string or a template can stand for. */
function patternOf(source: string): RegExp {
  const parts = source.split(/\$\{.*?\}/).map((part) => part.replaceAll(/[^\w ]/g, "\\$&"));
  return new RegExp(`^${parts.join(".*")}$`);
}

// Checks only that the bugs can still be planted. `npm run mutate` checks that seeds and tests find
// them, which takes an hour.
describe("A planted bug finds its place exactly once, and the test that it names:", () => {
  for (const folder of globSync("test/sim/*/mutations", { cwd: root }).sort()) {
    for (const bug of readPlantedBugs(join(root, folder))) {
      test(`${folder}/${bug.name}`, () => {
        for (const patch of bug.patches) {
          applyPatch(read(patch.file), patch);
        }
        if (bug.test !== null) {
          const { file, name } = bug.test;
          const tests = read(file).matchAll(/\b(?:test|it)\(\s*["`](.+?)["`],/g);
          const named = [...tests].filter((found) => patternOf(found[1] ?? "").test(name));
          assert.equal(named.length, 1, `${file} must have one test "${name}"`);
        }
      });
    }
  }
});
