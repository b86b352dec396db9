import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { chmodSync, mkdirSync, mkdtempSync, readdirSync, readFileSync } from "node:fs";
import { rmSync, symlinkSync, writeFileSync } from "node:fs";
import { SourceMap } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { inSources } from "../scripts/bench/profile-summary.ts";
import { findBundle } from "../server/launcher/bundles.mjs";
import { compileCacheFolder } from "../server/launcher/folders.mjs";
import { launcher } from "./support/command.ts";

const run = promisify(execFile);
const folder = mkdtempSync(join(tmpdir(), "flotilla-start-"));
after(() => rmSync(folder, { recursive: true, force: true }));

/** Returns the option that makes Node.js write the addresses of all its modules to a file. */
function recordModules(path: string): string {
  const hook = `import { writeFileSync } from "node:fs";
    import { registerHooks } from "node:module";
    const urls = [];
    registerHooks({ load: (url, how, next) => (urls.push(url), next(url, how)) });
    process.on("exit", () => writeFileSync(${JSON.stringify(path)}, urls.join("\\n")));`;
  return `--import=data:text/javascript,${encodeURIComponent(hook)}`;
}

test("a plain node and `flotilla get` load no module that only other uses need", async () => {
  const ofNode = join(folder, "node.txt");
  const ofGet = join(folder, "get.txt");
  const main = join(import.meta.dirname, "../server/main.ts");
  const flags = [`--data=${folder}/data`, "--http-port=0", "--peer-port=0"];
  const node = spawn(process.execPath, [recordModules(ofNode), main, ...flags], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  const ended = once(node, "exit");
  try {
    let url: string | undefined;
    for await (const line of createInterface(node.stdout)) {
      url = /node started.*http=(\S+)/.exec(line)?.[1];
      if (url !== undefined) {
        break;
      }
    }
    assert.ok(url !== undefined, "the node has started");
    const get = run(process.execPath, [recordModules(ofGet), launcher, "get", "a", "-e", url]);
    await assert.rejects(get, { code: 3 });
  } finally {
    node.kill();
    await ended;
  }
  const loaded = (path: string, pattern: RegExp): string[] =>
    readFileSync(path, "utf8")
      .split("\n")
      .filter((url) => pattern.test(url));
  // prom-client itself loads @opentelemetry/api.
  const optional =
    /node_modules\/(@aws-sdk|@smithy|@opentelemetry\/(?!api\/)|@peculiar|swagger-ui|lit-html|uplot|typebox|ajv|jose)|server\/(protocols\/etcd|base\/login)\/|\/contenders\.ts$/;
  assert.equal(loaded(ofNode, /server\/node-process\.ts$/).length, 1);
  assert.deepEqual(loaded(ofNode, optional), []);
  const ofOtherCommands =
    /node_modules\/(?!commander\/)|\/(server|storage)\/|client\/(api\/flotilla|cli\/(keys\/keys|health|restore|standby))/;
  assert.equal(loaded(ofGet, /cli\/keys\/get\.ts$/).length, 1);
  assert.deepEqual(loaded(ofGet, ofOtherCommands), []);
});

test("a node runs one bundle, whose places lead back to the sources", async () => {
  const list = join(folder, "bundled.txt");
  const profiles = join(folder, "profiles");
  const main = join(import.meta.dirname, "../server/main.mjs");
  const options = [recordModules(list), "--cpu-prof", `--cpu-prof-dir=${profiles}`];
  const flags = [`--data=${folder}/bundled`, "--http-port=0", "--peer-port=0"];
  const node = spawn(process.execPath, [...options, main, ...flags]);
  node.stdout.on("data", (text: Buffer) => text.includes("node started") && node.kill());
  assert.deepEqual(await once(node, "exit"), [0, null]);
  const modules = readFileSync(list, "utf8").split("\n");
  const unbundled = /\.ts$|node_modules\/(@aws|@smithy|@opentel|@peculiar|@grpc|fastify|pino|ajv)/;
  assert.deepEqual(
    modules.filter((url) => unbundled.test(url)),
    [],
  );
  const { path } = findBundle("server") ?? assert.fail("there is no bundle");
  const read = (file: string) => JSON.parse(readFileSync(file, "utf8"));
  const map = new SourceMap(read(`${path}.map`));
  const { sources } = map.payload;
  assert.doesNotMatch(sources.join(), /@aws|@smithy|@opentelemetry\/(?!api\/)|@peculiar|\/jose\//);
  const profile = read(join(profiles, readdirSync(profiles)[0] ?? ""));
  const { nodes } = inSources(profile, map, "");
  const places = nodes.map(({ callFrame: { functionName, url } }) => `${functionName} ${url}`);
  assert.ok(places.includes("main server/program.ts"));
});

/** Returns a new temporary folder, and the place of the cache in it. */
function newPlace(): { temporary: string; cache: string } {
  const temporary = mkdtempSync(join(folder, "tmp-"));
  return { temporary, cache: join(temporary, `flotilla-cache-${process.getuid?.()}`) };
}

test("a node keeps compiled code only in a folder that is closed to other users", (context) => {
  const usual = tmpdir();
  context.after(() => (process.env["TMPDIR"] = usual));
  const choiceAfter = (prepare: (cache: string) => void): string | null => {
    const { temporary, cache } = newPlace();
    prepare(cache);
    process.env["TMPDIR"] = temporary;
    return compileCacheFolder()?.replace(cache, "") ?? null;
  };
  const open = (cache: string): void => {
    mkdirSync(cache);
    chmodSync(cache, 0o777);
  };
  const link = (cache: string): void => symlinkSync(folder, cache);
  const file = (cache: string): void => writeFileSync(cache, "");
  assert.deepEqual([() => {}, open, link, file].map(choiceAfter), ["/node", null, null, null]);
});

test("the command keeps compiled code only in a folder that is closed to other users", async () => {
  const { temporary, cache } = newPlace();
  const version = () =>
    run(process.execPath, [launcher, "--version"], { env: { TMPDIR: temporary } });
  await version();
  assert.deepEqual(readdirSync(cache), ["command"]);
  rmSync(join(cache, "command"), { recursive: true });
  chmodSync(cache, 0o777);
  await version();
  assert.deepEqual(readdirSync(cache), []);
});

test("npx has no warning for the oldest Node.js that the README names", () => {
  const textOf = (name: string) => readFileSync(new URL(`../${name}`, import.meta.url), "utf8");
  const oldest = /In a clone, with Node\.js (\d+) or newer/.exec(textOf("README.md"))?.[1];
  // npx installs a link to the clone in its cache, and checks the clone's engines.
  assert.equal(JSON.parse(textOf("package.json")).engines.node, `>=${oldest}`);
});
