import assert from "node:assert/strict";
import { spawn, type ChildProcess } from "node:child_process";
import { once } from "node:events";
import { cp, mkdir, readdir, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { fileURLToPath } from "node:url";
import { clusterSeenBy, isReady } from "../support/cluster-view.ts";
import { freePorts } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const root = fileURLToPath(new URL("../..", import.meta.url));
const script = join(root, "scripts/start.mjs");

/** A run of `npm start` without a terminal, with everything that it has printed. */
interface Run {
  readonly child: ChildProcess;
  output: string;
}

function start(args: readonly string[], command = [process.execPath, script]): Run {
  const [program = "", ...first] = command;
  const child = spawn(program, [...first, ...args], {
    cwd: root,
    stdio: ["ignore", "pipe", "pipe"],
  });
  const run = { child, output: "" };
  for (const stream of [child.stdout, child.stderr]) {
    stream.setEncoding("utf8").on("data", (text: string) => (run.output += text));
  }
  return run;
}

/**
 * Runs `npm start` with a command that ends by itself. Resolves to its exit code and its output.
 */
async function finish(args: readonly string[]): Promise<readonly [number | null, string]> {
  const run = start(args);
  await once(run.child, "close");
  return [run.child.exitCode, run.output.trim()];
}

/** Ends the cluster as Ctrl-C does. */
async function end(context: TestContext, { child, output }: Run): Promise<void> {
  if (child.exitCode === null && child.signalCode === null) {
    context.diagnostic(output);
    child.kill("SIGINT");
    await once(child, "close");
  }
}

test("npm start says how to kill a node, and takes commands from another terminal", async (context) => {
  const directory = await temporaryDirectory(context);
  const data = `--data=${join(directory, "data")}`;
  const [http, peer] = [await freePorts(3), await freePorts(3)];
  const ports = [`--base-port=${http}`, `--peer-base-port=${peer}`];
  const run = start([data, ...ports]);
  context.after(() => end(context, run));
  await eventually("the cluster runs", limits.settleMs, () =>
    Promise.resolve(run.output.includes("More:") || null),
  );

  assert.match(run.output, /^n\d \| \d\d:\d\d:\d\d \w/m);
  const [, page = ""] = /See it: +(\S+)/.exec(run.output) ?? [];
  const [, id = ""] = /Kill a node: +npm start -- .* kill (n\d)/.exec(run.output) ?? [];
  assert.deepEqual(await finish([data, "kill", id]), [0, `${id}: done`]);
  await eventually("every shard has a leader again", limits.settleMs, async () => {
    const { shards } = await clusterSeenBy(page);
    return shards.every(({ leader }) => leader !== null && leader !== id) || null;
  });
  assert.deepEqual(await finish([data, "restart", id]), [0, `${id}: done`]);
  const restarted = `http://127.0.0.1:${http + Number(id.slice(1)) - 1}`;
  await eventually(
    `${id} is ready again`,
    limits.settleMs,
    async () => (await isReady(restarted)) || null,
  );

  assert.deepEqual(await finish([data, ...ports]), [
    1,
    `a cluster runs with ${data}: see npm start -- ${data} status`,
  ]);
  assert.deepEqual(await finish([`--data=${join(directory, "other")}`, ...ports]), [
    1,
    `port ${http} is in use: stop the program that uses it, or choose other ports with --base-port`,
  ]);
  // The cluster can end before the command does.
  const closed = once(run.child, "close");
  assert.deepEqual(await finish([data, "quit"]), [0, "stopping"]);
  await closed;
  assert.equal(run.child.exitCode, 0);
});

test("a signal to npm stops the nodes", async (context) => {
  const data = `--data=${await temporaryDirectory(context)}`;
  const ports = [`--base-port=${await freePorts(1)}`, `--peer-base-port=${await freePorts(1)}`];
  const run = start([data, "--nodes=1", ...ports], ["npm", "start", "--"]);
  context.after(() => end(context, run));
  await eventually("the node runs", limits.settleMs, () =>
    Promise.resolve(run.output.includes("More:") || null),
  );
  run.child.kill("SIGTERM");
  await once(run.child, "exit");
  // This command stops the nodes if they still run.
  assert.deepEqual(await finish([data, "quit"]), [1, `no cluster runs with ${data}`]);
});

test("the installation before a start does not empty a linked node_modules", async (context) => {
  const folder = await temporaryDirectory(context);
  const installer = "scripts/ensure-installed.mjs";
  await cp(join(root, installer), join(folder, installer));
  await writeFile(join(folder, "package.json"), "{}");
  await writeFile(join(folder, "package-lock.json"), '{"lockfileVersion":3,"packages":{}}');
  await mkdir(join(folder, "shared/library"), { recursive: true });
  await symlink(join(folder, "shared"), join(folder, "node_modules"));
  const run = start([], [process.execPath, join(folder, installer)]);
  await once(run.child, "close");
  assert.deepEqual(await readdir(join(folder, "shared")), ["library"]);
  assert.equal(run.child.exitCode, 1);
  assert.match(run.output, /node_modules is a link/);
});
