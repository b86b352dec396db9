// Runs start.ts from its bundle. The build copies this file to dist/scripts/start.js.

// If npm may run no scripts, it has not installed the clone's own Node.js.
if (Number.parseInt(process.versions.node, 10) < 26) {
  console.error("flotilla needs its dependencies: run npm ci --ignore-scripts=false");
  process.exit(1);
}
const { launch } = await import("../server/launcher/launch.mjs");
await launch("start");
