#!/usr/bin/env node
// Runs a node from its sources, which suits a debugger. main.mjs starts faster.
import { launchSources } from "./launcher/launch.mjs";

// The default effect would end the process. Until the settings are read, nothing needs a reload.
process.on("SIGHUP", () => {});
await launchSources("server");
