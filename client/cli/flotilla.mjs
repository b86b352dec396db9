#!/usr/bin/env node
// Starts the command. In a clone of the repository it runs from the sources, in a package from the
// compiled files. This file is plain JavaScript, because it must also run on older versions of
// Node.js.
import { existsSync, lstatSync, mkdirSync, readdirSync, readlinkSync } from "node:fs";
import * as nodeModule from "node:module";
import { tmpdir } from "node:os";
import { fileURLToPath } from "node:url";

const sources = new URL("./main.ts", import.meta.url);
const compiled = new URL("../../dist/client/cli/main.js", import.meta.url);
const ownNode = fileURLToPath(new URL("../../node_modules/.bin/node", import.meta.url));
const isRelaunched = process.env.FLOTILLA_LAUNCHER_PID !== undefined;
const words = process.argv.slice(2);
const given = givenDescriptors();
/** Whether the command is a node or a replicator, which SIGHUP must not end. */
const isDaemon =
  words[0] === "start" ||
  (words.includes("restore") && words.includes("--follow") && !words.includes("--"));

const noDependencies = "flotilla needs its dependencies: run npm ci --ignore-scripts=false";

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

/** Returns the descriptors that arguments and variables name, by paths such as /dev/fd/3. */
function namedDescriptors() {
  const texts = [...words, ...Object.values(process.env)].join("\n");
  return [...texts.matchAll(/\/dev\/fd\/(\d+)/g)]
    .filter(([path]) => existsSync(path))
    .map(([, number]) => Number(number));
}

/** Returns the `stdio` that gives a child the descriptors of the caller. */
function descriptorsToPass() {
  const passed = [0, 1, 2, ...(given ?? namedDescriptors())];
  return Array.from({ length: Math.max(...passed) + 1 }, (_, descriptor) =>
    passed.includes(descriptor) ? descriptor : "ignore",
  );
}

/** Runs the command in a child process, passes signals to it, and ends as it does. */
async function relaunch() {
  const { spawn } = await import("node:child_process");
  const env = { ...process.env, FLOTILLA_LAUNCHER_PID: String(process.pid) };
  const child = spawn(ownNode, process.argv.slice(1), { stdio: descriptorsToPass(), env });
  const pass = (signal) => child.kill(signal);
  ["SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT"].forEach((signal) => process.on(signal, pass));
  child.on("exit", (code, signal) => {
    process.exitCode = code ?? 1;
    if (signal !== null) {
      process.off(signal, pass).kill(process.pid, signal);
    }
  });
}

/** Ends this process when the process of `relaunch` is gone, which cannot pass on SIGKILL. */
function followLauncher() {
  const launcher = process.env.FLOTILLA_LAUNCHER_PID;
  delete process.env.FLOTILLA_LAUNCHER_PID;
  if (launcher !== undefined) {
    const timer = setInterval(() => {
      if (String(process.ppid) !== launcher) {
        clearInterval(timer);
        process.kill(process.pid, isDaemon ? "SIGTERM" : "SIGHUP");
      }
    }, 100).unref();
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
      nodeModule.enableCompileCache?.(`${folder}/command`);
    }
  } catch {
    // The command works without the cache, too.
  }
}

if (isDaemon) {
  process.on("SIGHUP", () => {});
}
followLauncher();
// For descriptors.ts. Packages hold this file by itself, so it cannot import that one.
globalThis[Symbol.for("flotilla.descriptors")] = given;
if (!existsSync(sources) && !existsSync(compiled)) {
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
    refuse(noDependencies);
  });
} else if (isRelaunched) {
  refuse("in a clone, Node.js must strip types: remove the option against it from NODE_OPTIONS");
} else if (existsSync(ownNode)) {
  // This version of Node.js cannot run the sources. Use the version that the repository installs.
  await relaunch();
} else {
  refuse(noDependencies);
}
