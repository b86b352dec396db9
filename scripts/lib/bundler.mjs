// Joins a program and its libraries into one script, which server/launcher runs. This file is plain
// JavaScript, because npm runs it with the user's version of Node.js.
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { dirname, join, posix, relative, sep } from "node:path";
import { build } from "esbuild";
import { engineFile, programs } from "../../server/launcher/bundles.mjs";
import { root } from "../../server/launcher/folders.mjs";

/** Packages that stay in node_modules. A bundle loads each when it first needs it. */
const external = [
  // Its JavaScript must have the same version as its binary.
  "level",
  // These are large, and most nodes never use them.
  "@aws-sdk/*",
  "@peculiar/x509",
  "jose",
  "reflect-metadata",
  // Fastify would load these for features that a node does not use.
  "@fastify/fast-json-stringify-compiler",
  "light-my-request",
];

const isOfPackage = (path) => relative(root, path).split(sep).includes("node_modules");

/** Leaves OpenTelemetry out, except for the small interface that prom-client always loads. */
const withoutTracing = {
  name: "tracing",
  setup: ({ onResolve }) =>
    onResolve({ filter: /^@opentelemetry\// }, ({ path, importer }) =>
      isOfPackage(importer) ? undefined : { path, external: true },
    ),
};

/** Gives each module the address that it has without a bundle, so that it finds its files. */
function ownAddresses(suffix) {
  const load = ({ path }) => {
    const name = relative(root, path).replaceAll(sep, "/").replace(/\.ts$/, suffix);
    if (isOfPackage(path)) {
      return undefined;
    }
    const address = `(bundleRootUrl + ${JSON.stringify(name)})`;
    const contents = readFileSync(path, "utf8")
      // esbuild bundles the modules of a global `require`, and runs each at its first call.
      .replace("const require = createRequire(import.meta.url);", "")
      .replaceAll("import.meta.url", address);
    return { contents, loader: path.endsWith(".ts") ? "ts" : "js" };
  };
  return { name: "addresses", setup: ({ onLoad }) => onLoad({ filter: /\.(ts|mjs)$/ }, load) };
}

/** Leaves the engine's module out. The launcher has already run it, and passes it in. */
const withoutEngine = {
  name: "engine",
  setup: ({ onResolve }) =>
    onResolve({ filter: /\/engine\.ts$/ }, ({ path, resolveDir }) =>
      join(resolveDir, path) === join(root, engineFile)
        ? { path: engineFile, external: true }
        : undefined,
    ),
};

async function script(entry, firstLine, plugins) {
  const { outputFiles, metafile } = await build({
    absWorkingDir: root,
    entryPoints: [entry],
    outfile: "bundle.cjs",
    write: false,
    metafile: true,
    bundle: true,
    platform: "node",
    target: "node26",
    // A script with kept code cannot call `import`.
    supported: { "dynamic-import": false },
    define: { "import.meta.main": "false" },
    tsconfigRaw: { compilerOptions: { verbatimModuleSyntax: true } },
    // Modules are strict, but esbuild makes an ordinary script of them.
    banner: {
      js: `${firstLine}(function (require, module, __dirname, bundleRootUrl) { "use strict";`,
    },
    footer: { js: "})" },
    sourcemap: "external",
    sourcesContent: false,
    legalComments: "eof",
    logLevel: "silent",
    logOverride: { "empty-import-meta": "error" },
    external,
    plugins,
  });
  const [map, code] = outputFiles.map(({ text }) => text);
  // A single character above 255 would double the memory of the source. esbuild leaves such
  // characters in comments and regular expressions.
  const escape = (it) => `\\u${it.charCodeAt(0).toString(16).padStart(4, "0")}`;
  const [inputs, links] = [Object.keys(metafile.inputs), linksOf(metafile)];
  return { code: code.replace(/[^\0-\x7f]/g, escape), map, inputs, links };
}

/** Returns the imported paths that lead through a symbolic link. esbuild names only its target. */
function linksOf({ inputs }) {
  return Object.entries(inputs).flatMap(([importer, { imports }]) =>
    imports.flatMap(({ path, original }) => {
      if (original === undefined) {
        return [];
      }
      const named = original.startsWith(".")
        ? posix.join(posix.dirname(importer), original)
        : packagesOf([`node_modules/${original}`])[0];
      return !path.startsWith(named) && existsSync(join(root, named)) ? named : [];
    }),
  );
}

/**
 * Returns the code of a program, its source map, and the files that it was made of. `suffix` is
 * that of the modules around the bundle: `.ts` in a clone, and `.js` in dist/.
 */
export async function bundle(name, suffix) {
  const addresses = ownAddresses(suffix);
  const engine = name === "server" ? await script(engineFile, "", [addresses]) : null;
  const firstLine = `//${JSON.stringify(engine?.code ?? null)}\n`;
  const whole = await script(programs[name], firstLine, [addresses, withoutEngine, withoutTracing]);
  const both = (list) => [...whole[list], ...(engine?.[list] ?? [])];
  return { ...whole, inputs: both("inputs"), links: both("links") };
}

/** Returns the folders of the packages to which these files belong. */
export function packagesOf(inputs) {
  const folders = inputs.flatMap(
    (path) => /^.*node_modules\/(@[^/]+\/)?[^/]+/.exec(path)?.[0] ?? [],
  );
  return [...new Set(folders)].sort();
}

/** Returns the licenses and notices in the folder of a file, and above it up to `top`. */
function licenseFilesOf(path, top) {
  const folder = dirname(path);
  const names = readdirSync(join(root, folder)).filter((it) => /^(licen[cs]e|notice)/i.test(it));
  const above = folder === top ? [] : licenseFilesOf(folder, top);
  return [...above, ...names.map((name) => `${folder}/${name}`)];
}

/** Returns the names, versions, licenses and notices of the packages of these files. */
export function licensesOf(inputs) {
  const read = (path) => readFileSync(join(root, path), "utf8");
  const sections = packagesOf(inputs).map((folder) => {
    const manifest = JSON.parse(read(`${folder}/package.json`));
    const { name, version, license, author = "its authors" } = manifest;
    const own = inputs.filter((path) => packagesOf([path])[0] === folder);
    const files = new Set(own.flatMap((path) => licenseFilesOf(path, folder)));
    const text = [...files].map(read).join("\n") || `By ${author.name ?? author}.\n`;
    return `===== ${name} ${version} (${license}) =====\n\n${text}`;
  });
  return sections.join("\n");
}
