import { presets } from "../presets.ts";
import { testSeeds } from "../seed-tests.ts";

// ../../seeds.test.ts has the preset `node`.
for (const name of Object.keys(presets).filter((each) => each !== "node")) {
  testSeeds(name, name === "all" ? 4 : 2);
}
