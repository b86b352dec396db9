// Builds the bundle of a clone: bundle.mjs PROGRAM PATH. server/launcher/bundles.mjs runs this file
// when the bundle is missing or stale.
import { statSync } from "node:fs";
import { digestOf, recordMark, stampOf } from "../server/launcher/bundles.mjs";
import { writePrivate } from "../server/launcher/folders.mjs";

/** Files that are not in the bundle, but decide what it contains. */
const recipe = [
  "package.json",
  "package-lock.json",
  "node_modules/.package-lock.json",
  "scripts/bundle.mjs",
  "scripts/lib/bundler.mjs",
  "server/launcher/bundles.mjs",
];

async function main(name, path) {
  // The file system has its own clock, which is coarser than that of the process.
  writePrivate(`${path}.map`, "");
  const startMs = statSync(`${path}.map`).ctimeMs;
  const { bundle, packagesOf } = await import("./lib/bundler.mjs");
  const { code, map, inputs, links } = await bundle(name, ".ts");
  // A new file or a nested package can change what an import of a package means.
  const packages = packagesOf(inputs).flatMap((it) => [it, `${it}/package.json`]);
  const paths = new Set([...recipe, ...inputs, ...links, ...packages]);
  const stamps = [...paths].map((input) => [input, ...stampOf(input)]);
  const isSettled = ([input, changedMs]) =>
    changedMs === undefined ? recipe.includes(input) : changedMs < startMs;
  // The bundle may have the old content of a file that has changed during the build.
  if (stamps.every(isSettled)) {
    writePrivate(`${path}.map`, map);
    writePrivate(path, code + recordMark + JSON.stringify({ digest: digestOf(code), stamps }));
  }
}

try {
  await main(...process.argv.slice(2));
} catch (error) {
  console.error(
    `flotilla starts from its sources, because it cannot bundle them: ${error.message}`,
  );
  process.exitCode = 1;
}
