// Finds the bundle of a program. A package brings it along, and a clone builds it when needed.
import { spawnSync } from "node:child_process";
import { createHash } from "node:crypto";
import { readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { bundleFolder, isClone, readPrivate, root } from "./folders.mjs";

/** The bundled programs. Each file exports `main`. */
export const programs = { server: "server/program.ts", start: "scripts/start.ts" };

/** This module must run before V8 compiles the server, so it is a bundle of its own. */
export const engineFile = "server/base/runtime/engine.ts";

/** Begins the last line of a clone's bundle, which has its digest and the stamps of its inputs. */
export const recordMark = "\n//# inputs=";

/** Returns a digest of 32 characters. */
export function digestOf(content) {
  return createHash("sha256").update(content).digest("hex").slice(0, 32);
}

/**
 * Returns numbers that change with a file of the clone. The first is the time of its last change,
 * which no program can set back. A missing file has none.
 */
export function stampOf(path) {
  const found = statSync(root + path, { throwIfNoEntry: false });
  return found === undefined ? [] : [found.ctimeMs, found.mtimeMs, found.size, found.ino];
}

/** Returns a clone's bundle if it is intact and none of its inputs has changed, or else null. */
function readCurrent(path) {
  try {
    const bytes = readPrivate(path);
    const end = bytes.lastIndexOf(recordMark);
    const { digest, stamps } = JSON.parse(bytes.toString("utf8", end + recordMark.length));
    const source = bytes.subarray(0, end);
    const isSame = ([input, ...stamp]) => stampOf(input).join() === stamp.join();
    return stamps.every(isSame) && digestOf(source) === digest ? { path, source, digest } : null;
  } catch {
    return null;
  }
}

/** Returns the bundle of a program. Returns null in a clone that cannot build a current one. */
export function findBundle(name) {
  if (!isClone) {
    const path = join(root, "bundles", `${name}.cjs`);
    const source = readFileSync(path);
    return { path, source, digest: digestOf(source) };
  }
  const folder = bundleFolder();
  if (folder === null) {
    return null;
  }
  // Several clones may share the folder.
  const path = join(folder, `${name}-${digestOf(root).slice(0, 8)}.cjs`);
  const current = readCurrent(path);
  if (current !== null) {
    return current;
  }
  // In a process of its own, the bundler leaves neither memory nor a child to the node.
  spawnSync(process.execPath, [join(root, "scripts/bundle.mjs"), name, path], {
    stdio: ["ignore", "ignore", "inherit"],
    env: { ...process.env, NODE_OPTIONS: undefined },
  });
  return readCurrent(path);
}
