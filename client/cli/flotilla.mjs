#!/usr/bin/env node
// Starts the command. In a clone of the repository it runs from the sources, in a package from the
// compiled files. This file is plain JavaScript, because Node.js strips no types in a package.
import { existsSync, lstatSync, mkdirSync, readdirSync, readlinkSync } from "node:fs";
import { enableCompileCache } from "node:module";
import { tmpdir } from "node:os";

const sources = new URL("./main.ts", import.meta.url);
const compiled = new URL("../../dist/client/cli/main.js", import.meta.url);
const ownNode = new URL("../../node_modules/.bin/node", import.meta.url);
const words = process.argv.slice(2);
const given = givenDescriptors();
/** Whether the command is a node or a replicator, which SIGHUP must not end. */
const isDaemon =
  words[0] === "start" ||
  (words.includes("restore") && words.includes("--follow") && !words.includes("--"));

function refuse(reason) {
  console.error(reason);
  process.exitCode = 1;
}

/**
 * Returns the descriptors that the caller has opened, or null if the system does not show them.
 * Until the first stream exists, Node.js itself has only event queues and both ends of some pipes.
 */
function givenDescriptors() {
  const folder = "/proc/self/fd";
  try {
    const open = readdirSync(folder).flatMap((name) => {
      // The descriptor of the listing is closed by now.
      const stats = lstatSync(`${folder}/${name}`, { throwIfNoEntry: false });
      const target = stats && readlinkSync(`${folder}/${name}`);
      return stats ? [{ number: Number(name), mode: stats.mode, target }] : [];
    });
    const isOwn = ({ mode, target }) =>
      target.startsWith("anon_inode:") ||
      (target.startsWith("pipe:") && open.some((it) => it.target === target && it.mode !== mode));
    return open.filter((each) => each.number <= 2 || !isOwn(each)).map(({ number }) => number);
  } catch {
    return null;
  }
}

/**
 * Keeps compiled code for later starts, in a folder to which no other user can write. A node makes
 * the same check in server/launcher/folders.mjs.
 */
function enableCache() {
  // This command promises to leave nothing in the temporary folder.
  if (process.argv[2] === "temporary") {
    return;
  }
  const user = process.getuid?.();
  const folder = `${tmpdir()}/flotilla-cache-${user ?? "own"}`;
  try {
    mkdirSync(folder, { recursive: true, mode: 0o700 });
    const { uid, mode } = lstatSync(folder);
    if (user === undefined || (uid === user && (mode & 0o077) === 0)) {
      enableCompileCache(`${folder}/command`);
    }
  } catch {
    // The command works without the cache, too.
  }
}

if (isDaemon) {
  process.on("SIGHUP", () => {});
}
// For descriptors.ts. Packages hold this file by itself, so it cannot import that one.
globalThis[Symbol.for("flotilla.descriptors")] = given;
if (Number.parseInt(process.versions.node, 10) < 26) {
  refuse(
    `flotilla needs Node.js 26 or newer, and this is ${process.version}. ` +
      "Upgrade Node.js, or put this before the command: npx --package node@26 --",
  );
} else if (!existsSync(sources) && !existsSync(compiled)) {
  refuse("flotilla was installed without its build script: allow it, or install a tarball");
} else if (!existsSync(sources)) {
  enableCache();
  await import(compiled.href);
} else if (process.features.typescript) {
  enableCache();
  await import(sources.href).catch((error) => {
    if (error?.code !== "ERR_MODULE_NOT_FOUND" || existsSync(ownNode)) {
      throw error;
    }
    refuse("flotilla needs its dependencies: run npm ci --ignore-scripts=false");
  });
} else {
  refuse("in a clone, Node.js must strip types: remove the option against it from NODE_OPTIONS");
}
