// Installs the dependencies if they are missing or older than the lock file, so that `npm start`
// and `npm test` work in a fresh clone.
import { spawnSync } from "node:child_process";
import { existsSync, lstatSync, statSync } from "node:fs";
import { fileURLToPath } from "node:url";

const root = fileURLToPath(new URL("..", import.meta.url));
const lock = new URL("../package-lock.json", import.meta.url);
const modules = new URL("../node_modules", import.meta.url);
const marker = new URL("../node_modules/.package-lock.json", import.meta.url);
const nodeBinary = new URL("../node_modules/.bin/node", import.meta.url);

const isInstalled =
  existsSync(marker) &&
  existsSync(nodeBinary) &&
  statSync(marker).mtimeMs >= statSync(lock).mtimeMs;
if (!isInstalled) {
  if (existsSync(modules) && lstatSync(modules).isSymbolicLink()) {
    console.error(
      "The dependencies may be out of date, but node_modules is a link, and npm ci would empty its target. Remove the link, or run npm ci in the project that it leads to.",
    );
    process.exit(1);
  }
  console.error("Installing dependencies (npm ci) ...");
  // A clone takes its Node.js and the libraries of its web pages from the development dependencies.
  // The binary of esbuild is an optional one.
  const kinds = ["--include=dev", "--include=optional"];
  const options = [...kinds, "--no-audit", "--no-fund", "--loglevel=error"];
  const result = spawnSync("npm", ["ci", ...options], { cwd: root, stdio: ["ignore", 2, 2] });
  if (result.status !== 0) {
    console.error(
      "npm ci failed: flotilla cannot run without its dependencies. Check the network and run npm ci again.",
    );
    process.exit(result.status ?? 1);
  }
}
