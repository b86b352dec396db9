#!/usr/bin/env node
// Runs a node from its bundle. The build copies this file to dist/server/main.js.
import { launch } from "./launcher/launch.mjs";

// The default effect would end the process. Until the settings are read, nothing needs a reload.
process.on("SIGHUP", () => {});
await launch("server");
