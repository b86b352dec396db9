// test/run.ts loads this file into the process of each test file. Otherwise each of them would
// strip the types from hundreds of source files again, which takes longer than most tests.
import { enableCompileCache } from "node:module";

enableCompileCache();
