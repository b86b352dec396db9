import { testSeeds } from "./sim/seed-tests.ts";

// sim/node/presets.test.ts has seeds of the other simulations.
testSeeds("node", 2);
