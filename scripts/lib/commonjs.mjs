// Adds the client as CommonJS to a compiled dist/. This file is plain JavaScript, because npm runs
// it with the user's version of Node.js.
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join, posix } from "node:path";
import { build, transform } from "esbuild";
import { root } from "./compile.mjs";

/** Jest's environment jsdom has no text codecs. */
const codecs = `const { TextDecoder, TextEncoder } =
  "TextEncoder" in globalThis ? globalThis : process.getBuiltinModule("node:util");`;

/** Jest's environment jsdom asks for the client for browsers, but has no `fetch`. */
const browserOrNode = `module.exports = globalThis.process?.getBuiltinModule
  ? require("./index.js")
  : require("./browser.js");
`;

/** The types need these libraries, whatever the target of a project is. */
const libraries = ["es2020", "esnext.disposable"]
  .map((name) => `/// <reference lib="${name}" />\n`)
  .join("");

/** Writes `dist`/cjs, with the entry points that package.json exports. */
export async function addCommonJs(dist) {
  const { exports } = JSON.parse(readFileSync(join(root, "package.json"), "utf8"));
  const entries = Object.values(exports).map((entry) =>
    posix.relative("dist", entry.default.default),
  );
  const { metafile } = await build({
    absWorkingDir: dist,
    entryPoints: [...entries, "client/browser.js"],
    bundle: true,
    platform: "node",
    format: "esm",
    outdir: "unused",
    write: false,
    metafile: true,
  });
  for (const file of Object.keys(metafile.inputs)) {
    write(join(dist, "cjs", file), await toCommonJs(readFileSync(join(dist, file), "utf8")));
  }
  write(join(dist, "cjs/client/browser-or-node.js"), browserOrNode);
  write(join(dist, "cjs/package.json"), '{ "type": "commonjs", "sideEffects": false }\n');
  moveTypes(dist, entries);
}

async function toCommonJs(module) {
  const { code } = await transform(module, {
    format: "cjs",
    platform: "node",
    // Jest runs `import()` only with a flag.
    supported: { "dynamic-import": false },
    define: { "import.meta.url": "importMetaUrl" },
  });
  const lines = ['"use strict";'];
  if (module.includes("import.meta.url")) {
    lines.push('const importMetaUrl = require("node:url").pathToFileURL(__filename).href;');
  }
  if (/new Text(En|De)coder/.test(code)) {
    lines.push(codecs);
  }
  return [...lines, code].join("\n");
}

/**
 * Keeps one set of types, so that an object from `import` fits a parameter from `require`. It
 * belongs to CommonJS, whose types ES modules can import.
 */
function moveTypes(dist, entries) {
  for (const file of readdirSync(dist, { recursive: true })) {
    if (file.endsWith(".d.ts")) {
      if (/^(client(?!.cli\b)|cluster)\b/.test(file)) {
        // The default target of TypeScript 5 refuses private fields.
        const types = readFileSync(join(dist, file), "utf8").replace(/^ *#private;\r?\n/gm, "");
        write(join(dist, "cjs", file), types);
      }
      rmSync(join(dist, file));
    }
  }
  for (const entry of entries) {
    const types = entry.replace(/\.js$/, ".d.ts");
    const moved = join(dist, "cjs", types);
    write(moved, libraries + readFileSync(moved, "utf8"));
    const path = posix.relative(posix.dirname(entry), `cjs/${entry}`);
    write(join(dist, types), `export * from "${path}";\n`);
  }
}

function write(path, text) {
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, text);
}
