import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, globSync } from "node:fs";
import { chmod, cp, readdir, readFile, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { pathToFileURL } from "node:url";
import { nodeFlags } from "../../scripts/lib/local-cluster.ts";
import { bindingOf } from "../support/binding.ts";
import { isReady } from "../support/cluster-view.ts";
import { freePorts } from "../support/cluster.ts";
import { until } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { deadLinks } from "../support/links.ts";
import {
  emptyProject,
  missingPages,
  nodeOfVersion,
  npm,
  root,
  shellWith,
  triesAll,
} from "../support/packages.ts";
import { run, runWell } from "../support/run.ts";
import { assertNothingLeft, temporaryDirectory } from "../support/temporary.ts";

const npmScripts = /npm (start|run|ci)\b/;

/** An installed command, and the shell in which a user types it. */
interface Installation {
  readonly command: string;
  readonly cwd: string;
  readonly env: NodeJS.ProcessEnv;
}

test("Flotilla works outside of its repository", { timeout: 8 * limits.jobMs }, async (context) => {
  const folder = await temporaryDirectory(context);
  const clone = await commitWorkingFiles(join(folder, "clone"));
  const sources = { "a git URL": `git+${pathToFileURL(clone).href}` };
  const tarball = triesAll && {
    "a tarball": join(clone, (await npm(clone, "pack", "-s")).trim()),
  };
  for (const [at, [what, source]] of Object.entries({ ...sources, ...tarball }).entries()) {
    await context.test(`from ${what}, globally`, async (inner) => {
      const [cwd, prefix] = [join(folder, `home-${at}`), join(folder, `prefix-${at}`)];
      await npm(await emptyProject(cwd), "install", "--global", "--prefix", prefix, source);
      const global = { command: join(prefix, "bin/flotilla"), cwd, env: shellWith() };
      assert.deepEqual(bindingOf(join(prefix, "lib/node_modules/flotilla")), bindingOf(root));
      const url = await tryEverything(inner, global);
      const help = await invoke(global, "start", "--help");
      assert.deepEqual(await missingPages(join(prefix, "lib/node_modules/flotilla"), help), []);
      assert.deepEqual(deadLinks(join(prefix, "lib/node_modules/flotilla")), []);
      await tryBundle(inner, global, join(prefix, "lib/node_modules/flotilla"), folder);
      await symlink(join(prefix, "lib/node_modules"), join(cwd, "node_modules"));
      await tryTesting(inner, global);
      await tryCommands(global, url);
      await tryOldNode({ ...global, env: shellWith(await nodeOfVersion(24, folder)) });
    });
    if (triesAll) {
      await context.test(`from ${what}, in a project`, async (inner) => {
        const cwd = await projectWithOtherBinding(join(folder, `project-${at}`));
        await npm(cwd, "install", source);
        assert.deepEqual(bindingOf(join(cwd, "node_modules/flotilla")), bindingOf(root));
        const local = { command: join(cwd, "node_modules/.bin/flotilla"), cwd, env: shellWith() };
        await tryImport(local, await tryEverything(inner, local));
        await tryTesting(inner, local);
      });
    }
  }
});

test("a project's own binding of LevelDB does not replace the tested one", async (context) => {
  const cwd = await projectWithOtherBinding(await temporaryDirectory(context));
  // This tarball lacks dist/ and all other dependencies, which take minutes.
  const { dependencies, bundleDependencies } = JSON.parse(
    await readFile(join(root, "package.json"), "utf8"),
  );
  const source = await emptyProject(join(cwd, "source"), {
    name: "flotilla",
    version: "0.0.0",
    bundleDependencies: bundleDependencies.filter((name: string) => name === "level"),
    dependencies: { level: dependencies.level },
  });
  const { packages } = JSON.parse(await readFile(join(root, "package-lock.json"), "utf8"));
  for (const path of Object.keys(packages).filter((each) => packages[each].inBundle)) {
    await cp(join(root, path), join(source, path), { recursive: true });
  }
  await npm(cwd, "install", join(source, (await npm(source, "pack", "-s")).trim()));
  assert.deepEqual(bindingOf(join(cwd, "node_modules/flotilla")), bindingOf(root));
  const program = `await new (require("level").Level)("store").put("key", "value")`;
  await runWell(process.execPath, ["--eval", `(async () => ${program})()`], {
    cwd: join(cwd, "node_modules/flotilla"),
    timeoutMs: limits.jobMs,
  });
});

/** Creates a project with later releases of the binding, which `level` admits and which throw. */
async function projectWithOtherBinding(folder: string): Promise<string> {
  const project = await emptyProject(folder);
  const tarballs: string[] = [];
  for (const name of ["classic-level", "abstract-level"]) {
    const source = await emptyProject(join(folder, name), { name, version: "3.99.0" });
    await writeFile(join(source, "index.js"), 'throw new Error("this is not the tested binding");');
    tarballs.push(join(source, (await npm(source, "pack", "-s")).trim()));
  }
  await npm(project, "install", ...tarballs);
  return project;
}

/** Creates a repository with the files of this checkout, also those that are not committed. */
async function commitWorkingFiles(clone: string): Promise<string> {
  const git = (cwd: string, ...args: string[]) =>
    runWell("git", args, { cwd, timeoutMs: limits.jobMs });
  const listed = await git(root, "ls-files", "-z", "--cached", "--others", "--exclude-standard");
  for (const file of listed.split("\0").filter((each) => each && existsSync(join(root, each)))) {
    await cp(join(root, file), join(clone, file));
  }
  await git(clone, "init");
  await git(clone, "add", ".");
  const author = ["-c", "user.name=test", "-c", "user.email=test@example.org"];
  await git(clone, ...author, "commit", "--quiet", "--no-gpg-sign", "--message", "test");
  return clone;
}

function invoke({ command, cwd, env }: Installation, ...args: readonly string[]): Promise<string> {
  return runWell(command, args, { cwd, env, timeoutMs: limits.jobMs });
}

/** Starts a command that runs until the end of the test. Returns a function for its output. */
function serve(context: TestContext, { command, cwd, env }: Installation, args: string[]) {
  const child = spawn(command, args, { cwd, env, stdio: ["ignore", "pipe", "pipe"] });
  const closed = once(child, "close");
  let output = "";
  for (const stream of [child.stdout, child.stderr]) {
    stream.setEncoding("utf8").on("data", (text: string) => (output += text));
  }
  context.after(async () => {
    child.kill();
    await closed;
  });
  return (): string => {
    assert.equal(child.exitCode, null, output);
    return output;
  };
}

/** Tries all programs of the package. Returns the URL of a node that runs until the test ends. */
async function tryEverything(context: TestContext, flotilla: Installation): Promise<string> {
  const { version } = JSON.parse(await readFile(join(root, "package.json"), "utf8"));
  assert.equal(await invoke(flotilla, "--version"), `${version}\n`);
  for (const program of ["start", "dev", "temporary", "certs"]) {
    assert.doesNotMatch(await invoke(flotilla, program, "--help"), npmScripts);
  }
  await invoke(flotilla, "certs", "--out", "certs", "--nodes", "n1");
  assert.match(await readFile(join(flotilla.cwd, "certs/ca.crt"), "utf8"), /BEGIN CERTIFICATE/);

  const port = await freePorts(4);
  const devPorts = [`--base-port=${port + 2}`, `--peer-base-port=${port + 3}`];
  const dev = serve(context, flotilla, ["dev", "--nodes=1", "--shards=1", ...devPorts]);
  const ports = [`--http-port=${port}`, `--peer-port=${port + 1}`];
  const node = serve(context, flotilla, ["start", "--data=data", "--shards=1", ...ports]);
  await until("the welcome of dev", async () => dev().includes("More:"));
  assert.match(dev(), /Kill a node: +flotilla dev kill n1\n/);
  assert.equal(await invoke(flotilla, "dev", "kill", "n1"), "n1: done\n");

  const url = `http://127.0.0.1:${port}`;
  await until("a node", async () => node() !== "" && (await isReady(url)));
  await invoke(flotilla, "put", "greeting", "hello", "--endpoints", url);
  assert.match(await invoke(flotilla, "get", "greeting", "--endpoints", url), /^hello\n?$/);
  await tryPages(url);
  assert.doesNotMatch(dev() + node(), npmScripts);
  return url;
}

/**
 * The bundle has its licenses, and a running node has saved compiled code. In an installation that
 * is read-only, the main file of the image uses shipped code, and also runs on the oldest Node.js.
 */
async function tryBundle(
  context: TestContext,
  flotilla: Installation,
  installed: string,
  folder: string,
): Promise<void> {
  const licenses = await readFile(join(installed, "dist/bundles/LICENSES"), "utf8");
  assert.match(licenses, /^===== fastify .*\n\nMIT License/m);
  assert.match(licenses, /^===== @grpc\/grpc-js .*\s+Apache License/m);
  assert.equal(globSync(`${installed}/node_modules/.cache/flotilla/server-*.code`).length, 1);

  /** Runs a node until it has stored a key. Returns the number of files of code that it leaves. */
  const filesLeftBy = async (program: string): Promise<number> => {
    const [temporary, port] = [await temporaryDirectory(context), await freePorts(2)];
    const flags = [`--data=${temporary}/data`, `--http-port=${port}`, `--peer-port=${port + 1}`];
    const args = [...nodeFlags, join(installed, "dist/server/main.js"), ...flags];
    const node = spawn(program, args, { env: { TMPDIR: temporary }, stdio: "ignore" });
    const [ended, url] = [once(node, "exit"), `http://127.0.0.1:${port}`];
    try {
      await until("a node", () => isReady(url));
      await invoke(flotilla, "put", "key", "value", "--endpoints", url);
    } finally {
      node.kill("SIGKILL");
      await ended;
    }
    return globSync(`${temporary}/*/bundles/*.code`).length;
  };
  await chmod(installed, 0o555);
  try {
    const precompile = [join(root, "scripts/precompile.mjs"), installed];
    await runWell(process.execPath, precompile, { timeoutMs: limits.jobMs });
    assert.equal(await filesLeftBy(process.execPath), 0);
    assert.equal(await filesLeftBy(await nodeOfVersion("26.10", folder)), 1);
  } finally {
    await chmod(installed, 0o755);
  }
}

/** Loads the manual, the dashboard and the API reference, with their scripts and styles. */
async function tryPages(url: string): Promise<void> {
  const remedies = await fetch(`${url}/docs/troubleshooting.md`);
  assert.match(await remedies.text(), /id="flotillanodedown"/);
  for (const path of ["/", "/docs"]) {
    const page = await fetch(`${url}${path}`, { headers: { accept: "text/html" } });
    const html = await page.text();
    assert.doesNotMatch(html, npmScripts);
    const files = [...html.matchAll(/"([^"\s]+\.(?:js|css))"/g)].map(([, file = ""]) => file);
    assert.ok(files.length > 0, html);
    for (const file of files) {
      const answer = await fetch(new URL(file, page.url));
      await answer.arrayBuffer();
      assert.equal(answer.status, 200, file);
    }
  }
}

async function tryImport({ cwd, env }: Installation, url: string): Promise<void> {
  const program = `import { Flotilla } from "flotilla";
    const client = new Flotilla({ endpoints: process.argv[2] });
    await client.put("imported", "stored");
    console.log((await client.get("imported")).text());
    await client.close();`;
  await writeFile(join(cwd, "program.js"), program);
  assert.equal(
    await runWell("node", ["program.js", url], { cwd, env, timeoutMs: limits.jobMs }),
    "stored\n",
  );
}

/** A test file with `flotilla/testing` passes, and leaves no process and no file. */
async function tryTesting(context: TestContext, { cwd, env }: Installation): Promise<void> {
  const program = `import assert from "node:assert/strict";
    import { createRequire } from "node:module";
    import { test } from "node:test";
    import { startNode } from "flotilla/testing";
    test("a key is stored", async () => {
      const required = createRequire(import.meta.url)("flotilla/testing");
      for (const start of [startNode, required.startNode]) {
        await using node = await start();
        await node.client.put("greeting", "hello");
        assert.equal((await node.client.get("greeting")).text(), "hello");
      }
    });`;
  await writeFile(join(cwd, "own.test.js"), program);
  const [folder, before] = [await temporaryDirectory(context), await readdir(cwd)];
  const options = { cwd, env: { ...env, TMPDIR: folder }, timeoutMs: limits.jobMs };
  assert.match(await runWell("node", ["--test", "own.test.js"], options), /pass 1\n/);
  await assertNothingLeft(folder);
  assert.deepEqual(await readdir(cwd), before);
}

async function tryCommands(flotilla: Installation, url: string): Promise<void> {
  const { command, cwd } = flotilla;
  const connected = { ...flotilla, env: { ...flotilla.env, FLOTILLA_ENDPOINTS: url } };
  await tryImport(flotilla, url);
  await writeFile(join(cwd, "keys.ndjson"), await invoke(connected, "export"));
  await invoke(connected, "del", "greeting");
  await invoke(connected, "import", "keys.ndjson");
  await invoke(connected, "backup", "backup");
  assert.match(await invoke(connected, "verify", "backup"), /complete and intact/);
  assert.match(await invoke(connected, "lock", "l", "--", command, "get", "greeting"), /^hello/);
}

/** On an older Node.js, the command says what it needs. */
async function tryOldNode({ command, cwd, env }: Installation): Promise<void> {
  const { code, stderr } = await run(command, ["dev"], { cwd, env, timeoutMs: limits.jobMs });
  assert.equal(code, 1);
  assert.match(stderr, /needs Node\.js 26.* this is v24\..*npx --package node@26/);
}
