import { MemoryDatabase } from "./memory-database.ts";
import { databaseSuite } from "./database-suite.ts";
import { SimulatedDisk } from "./simulated-disk.ts";
import { LevelDatabase } from "../../storage/disk/level-database.ts";
import { temporaryLevel } from "../support/temporary.ts";

databaseSuite("LevelDB", temporaryLevel);
databaseSuite("LevelDB with its own iterators", (context) =>
  temporaryLevel(context, LevelDatabase.open),
);
databaseSuite("memory", async () => new MemoryDatabase());
databaseSuite("a simulated disk", async () => new SimulatedDisk().open());
