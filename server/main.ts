#!/usr/bin/env node
// Node.js compiles this file and its imports at every start, because the cache is not enabled yet.
// So the rest of the program is in other files.
import { enableCache } from "./base/runtime/compile-cache.ts";

// The default effect would end the process. Until the settings are read, nothing needs a reload.
process.on("SIGHUP", () => {});
enableCache();
const { tuneEngine } = await import("./base/runtime/engine.ts");
tuneEngine();
await import("./program.ts");
