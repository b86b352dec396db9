// Runs start.ts from its bundle. The build copies this file to dist/scripts/start.js.
import { launch } from "../server/launcher/launch.mjs";

await launch("start");
