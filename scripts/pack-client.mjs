// Packs the client alone as `flotilla-client`, without the server, the command and their
// dependencies. Further arguments go to `npm pack`, such as --pack-destination.
import { spawnSync } from "node:child_process";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { compile, root } from "./lib/compile.mjs";
import { copyManual, samePlaces } from "./lib/manual.mjs";

const name = "flotilla-client";
const read = (path) => readFileSync(join(root, path), "utf8");
const folder = mkdtempSync(join(tmpdir(), `${name}-`));
process.on("exit", () => rmSync(folder, { recursive: true, force: true }));

compile("scripts/tsconfig.client.json", "--noCheck", "--outDir", join(folder, "dist"));
rmSync(join(folder, "dist/client/cli"), { recursive: true });
rmSync(join(folder, "dist/storage"), { recursive: true, force: true });
// `compile` may have installed esbuild only a moment ago.
const { addCommonJs } = await import("./lib/commonjs.mjs");
await addCommonJs(join(folder, "dist"));
const { version, license, repository, engines, type, main, types, typesVersions, exports } =
  JSON.parse(read("package.json"));
const entries = { main, types, typesVersions, exports, sideEffects: false };
const description = "The client for Flotilla, a replicated key-value store.";
const manifest = { name, version, description, license, repository, type, ...entries, engines };
writeFileSync(join(folder, "package.json"), `${JSON.stringify(manifest, null, 2)}\n`);
const docs = readdirSync(join(root, "docs"), { recursive: true })
  .filter((path) => /\.(md|svg)$/.test(path))
  .map((path) => `docs/${path.replaceAll("\\", "/")}`);
const places = new Map([...samePlaces([...docs, "LICENSE"]), ["client/README.md", "README.md"]]);
copyManual(root, folder, places);
// The last section describes the sources, which this package does not have.
const readme = join(folder, "README.md");
const [manual] = readFileSync(readme, "utf8").split("\n## The source\n");
writeFileSync(readme, manual.replaceAll(/(?<=from ")flotilla(?=["/])/g, name));

const { status } = spawnSync("npm", ["pack", folder, ...process.argv.slice(2)], {
  stdio: "inherit",
});
process.exitCode = status ?? 1;
