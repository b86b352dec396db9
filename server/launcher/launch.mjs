// Runs a bundle with the compiled code of an earlier start.
import { readFileSync } from "node:fs";
import { createRequire, enableCompileCache } from "node:module";
import { dirname, join } from "node:path";
import { cachedDataVersionTag } from "node:v8";
import { Script } from "node:vm";
import { digestOf, engineFile, findBundle, programs } from "./bundles.mjs";
import { bundleFolder, compileCacheFolder, readPrivate } from "./folders.mjs";
import { isClone, rootUrl, writePrivate } from "./folders.mjs";

/** Runs a program. A clone that gets no bundle runs the sources. */
export async function launch(name) {
  const main = load(name);
  await (main ?? (() => launchSources(name)))();
}

/** Runs a program from the sources of a clone, with the compile cache of Node.js. */
export async function launchSources(name) {
  const folder = compileCacheFolder();
  if (folder !== null) {
    enableCompileCache(folder);
  }
  if (name === "server") {
    (await import(rootUrl + engineFile)).tuneEngine();
  }
  await (await import(rootUrl + programs[name])).main(() => {});
}

/** Returns the main function of a bundle, or null if there is no bundle. */
function load(name) {
  const bundle = findBundle(name);
  if (bundle === null) {
    return null;
  }
  const { path, source, digest } = bundle;
  const require = createRequire(rootUrl);
  const run = (script, engine) => {
    const module = { exports: {} };
    const find = (id) => (id === engineFile ? engine : require(id));
    script.runInThisContext()(find, module, dirname(path), rootUrl);
    return module.exports;
  };
  // The first line has the engine's module as a string, if the program uses it.
  const first = JSON.parse(source.toString("latin1", 2, source.indexOf("\n")));
  const engine = first && run(new Script(first, { filename: engineFile }));
  engine?.tuneEngine();
  const { script, keep } = compile(name, path, source.toString("latin1"), digest);
  return () => run(script, engine).main(keep);
}

/**
 * Compiles a bundle, with kept code if possible. The program calls `keep` when it has started. By
 * then, V8 has also compiled the functions that the start has called.
 */
function compile(name, filename, text, bundleDigest) {
  // V8 does not notice the patches of Node.js, and code of another patch level can crash it.
  const digest = digestOf([bundleDigest, process.version, process.versions.v8].join());
  const isDisabled = Boolean(process.env.NODE_DISABLE_COMPILE_CACHE);
  // The tag stands for the version of V8, its options and the processor.
  const tag = cachedDataVersionTag();
  const ownPath = () => {
    const folder = isDisabled ? null : bundleFolder();
    return folder && join(folder, `${name}-${digest}-${tag}.code`);
  };
  const intact = (bytes) => {
    const code = bytes?.subarray(digest.length);
    // V8 checks only the length of the source, and would crash on damaged code.
    const isIntact = bytes && bytes.toString("latin1", 0, digest.length) === sealOf(digest, code);
    return isIntact ? code : undefined;
  };
  // There is only one attempt: V8 ignores the code for a source that it has already compiled.
  const cachedData = isDisabled
    ? undefined
    : (intact(readPrivate(ownPath())) ?? intact(readShipped(filename)));
  const script = new Script(text, { filename, cachedData });
  const isKept = script.cachedDataRejected === false;
  const keep = () => {
    try {
      // Code that is saved after a change of V8's options would fit no start.
      const path = isKept || cachedDataVersionTag() !== tag ? null : ownPath();
      if (path !== null) {
        const code = script.createCachedData();
        writePrivate(path, Buffer.concat([Buffer.from(sealOf(digest, code)), code]));
      }
    } catch {
      // The next start compiles the bundle again.
    }
  };
  return { script, keep };
}

/** Returns the text that precedes compiled code in its file, and ties it to `digest`. */
function sealOf(digest, code) {
  return digestOf(digest + digestOf(code));
}

/** Returns the compiled code that the image and the Debian package have beside a bundle. */
function readShipped(bundlePath) {
  try {
    return isClone ? null : readFileSync(bundlePath.replace(/cjs$/, "code"));
  } catch {
    return null;
  }
}
