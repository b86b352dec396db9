import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { describe, test, type TestContext } from "node:test";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { eventually } from "../support/eventually.ts";
import { limits, notInGate } from "../support/limits.ts";
import { run } from "../support/run.ts";
import { assertNothingLeft, processesUsing, temporaryDirectory } from "../support/temporary.ts";

const entry = new URL("../../client/testing.ts", import.meta.url);
const imports = `import { startNode } from ${JSON.stringify(entry.href)};`;
const onLinux = { skip: process.platform !== "linux" && "needs /proc" };
const full = { skip: onLinux.skip || notInGate.skip };

/** Writes a program that imports `startNode`. Its temporary folder is new and empty. */
async function prepare(context: TestContext, code: string, variables: NodeJS.ProcessEnv = {}) {
  const [cwd, folder] = [await temporaryDirectory(context), await temporaryDirectory(context)];
  await writeFile(join(cwd, "program.mjs"), `${imports}\n${code}`);
  const env = { PATH: process.env["PATH"], TMPDIR: folder, ...variables };
  return { folder, options: { cwd, env, timeoutMs: limits.jobMs } };
}

/** Runs a program to its end. Returns its output and its temporary folder. */
async function runProgram(context: TestContext, code: string, variables: NodeJS.ProcessEnv = {}) {
  const { folder, options } = await prepare(context, code, variables);
  const ended = await run(process.execPath, ["program.mjs"], options);
  assert.equal(ended.code, 0, ended.stderr);
  return { folder, output: ended.stdout };
}

/** Starts a program in a process group of its own, and waits until it prints "started". */
async function startProgram(context: TestContext, code: string) {
  const { folder, options } = await prepare(context, code);
  const child = spawn(process.execPath, ["program.mjs"], { ...options, detached: true });
  context.after(() => void child.kill("SIGKILL"));
  child.stderr.pipe(process.stderr);
  const lines = createInterface(child.stdout);
  const [line] = await once(lines, "line", { signal: AbortSignal.timeout(limits.jobMs) });
  assert.equal(line, "started");
  return { child, lines, folder, pid: Number(child.pid) };
}

function untilEmpty(folder: string): Promise<true> {
  return eventually("the removal of the node", limits.settleMs, async () => {
    const others = await processesUsing(folder);
    return (others.length === 0 && (await readdir(folder)).length === 0) || null;
  });
}

describe("A temporary node", { concurrency: 2 }, () => {
  test("is usable at once, ignores its user's settings, and stops", onLinux, async (context) => {
    const own = await temporaryDirectory(context);
    const program = `
      process.env.NODE_OPTIONS = "--require=missing";
      await using node = await startNode({ flags: ["--shards=3"] });
      const cluster = await (await fetch(node.url + "/v1/cluster")).json();
      await node.client.transaction((txn) => [..."abcdefgh"].forEach((key) => txn.put(key, key)));
      await node.client.put("large", new Uint8Array(2 << 20));
      const leaders = cluster.shards.filter(({ shard }) => shard > 0).map(({ leader }) => leader);
      console.log(new URL(node.url).hostname, cluster.feature_level, leaders.join());
      await node.stop();`;
    const { folder, output } = await runProgram(context, program, {
      FLOTILLA_DATA: join(own, "data"),
      FLOTILLA_AUDIT_LOG: join(own, "audit"),
      FLOTILLA_BACKUP_TARGET: join(own, "backups"),
      FLOTILLA_FEATURE_LEVEL: "1",
    });
    assert.equal(output, `127.0.0.1 ${newestFeatureLevel} n1,n1,n1\n`);
    assert.deepEqual(await readdir(own), []);
    await assertNothingLeft(folder);
  });

  test("and its client work with fake timers", full, async (context) => {
    const program = `
      (await import("node:test")).mock.timers.enable();
      const { client, stop } = await startNode();
      console.log(await Promise.all([..."abc"].map((key) => client.get(key))));
      await stop();`;
    assert.equal((await runProgram(context, program)).output, "[ null, null, null ]\n");
  });

  test("that is forgotten lets its program end, and disappears", full, async (context) => {
    const program = `
      const nodes = await Promise.all([startNode(), startNode()]);
      for (const { client } of nodes) console.log(await client.increment("n"));`;
    const { folder, output } = await runProgram(context, program);
    assert.equal(output, "1n\n1n\n");
    await untilEmpty(folder);
  });

  const waiting = `await startNode(); console.log("started"); process.stdin.resume();`;
  for (const signal of ["SIGKILL", "SIGINT"] as const) {
    test(`disappears after ${signal} to the group of its program`, full, async (context) => {
      const { folder, pid } = await startProgram(context, waiting);
      assert.equal((await processesUsing(folder)).length, 3);
      process.kill(-pid, signal);
      await untilEmpty(folder);
    });
  }

  test("disappears if its program exits during the start", full, async (context) => {
    const program = `
      import { globSync } from "node:fs";
      void startNode();
      setInterval(() => globSync(process.env.TMPDIR + "/*/data").length > 0 && process.exit(), 1);`;
    await untilEmpty((await runProgram(context, program)).folder);
  });

  test("disappears with its worker thread", full, async (context) => {
    const program = `
      import { isMainThread, parentPort, Worker } from "node:worker_threads";
      if (isMainThread) {
        const worker = new Worker(import.meta.filename);
        worker.on("message", () => worker.terminate().then(() => console.log("started")));
        process.stdin.resume();
      } else {
        await startNode();
        parentPort.on("message", () => {}).postMessage("");
      }`;
    const { child, folder, pid } = await startProgram(context, program);
    await eventually("the end of the command", limits.settleMs, async () =>
      (await processesUsing(folder)).every((each) => each === pid) ? true : null,
    );
    assert.deepEqual(await readdir(folder), []);
    assert.equal(child.exitCode, null);
  });

  /** Returns the process that has this word among its arguments. */
  const processWith = async (folder: string, word: string): Promise<number> => {
    const pids = await processesUsing(folder);
    const lines = await Promise.all(pids.map((pid) => readFile(`/proc/${pid}/cmdline`, "utf8")));
    return pids[lines.findIndex((line) => line.includes(word))] ?? assert.fail(word);
  };

  test("that dies is removed, and `stop` reports its log", full, async (context) => {
    const program = `
      const node = await startNode();
      console.log("started");
      await process.stdin.toArray();
      await node.stop().catch(({ message }) => console.log(JSON.stringify(message)));`;
    const { child, lines, folder } = await startProgram(context, program);
    process.kill(await processWith(folder, "server/main"), "SIGKILL");
    await eventually("the removal of the data", limits.settleMs, async () =>
      (await readdir(folder)).length === 0 ? true : null,
    );
    child.stdin.end();
    const [line] = await once(lines, "line", { signal: AbortSignal.timeout(limits.settleMs) });
    assert.match(line, /has ended \(SIGKILL\).*node started/);
  });

  test("ends when its command is killed", full, async (context) => {
    const { folder, pid } = await startProgram(context, waiting);
    process.kill(await processWith(folder, "scripts/temporary"), "SIGKILL");
    await eventually("the end of the node", limits.settleMs, async () =>
      (await processesUsing(folder)).every((each) => each === pid) ? true : null,
    );
  });

  test("that cannot start says why, and leaves nothing", full, async (context) => {
    const program = `
      const report = (flags) => startNode({ flags }).catch(({ message }) => console.log(message));
      await report(["--shard=1"]);
      await report(["--data=kept"]);
      process.env.FLOTILLA_COMMAND = "./missing";
      await report([]);`;
    const { folder, output } = await runProgram(context, program);
    assert.match(output, /did not start: the node has ended \(exit code 2\)[^]*mean --shards\?/);
    assert.match(output, /did not start: a temporary node does not take --data=kept/);
    assert.match(output, /did not start: spawn \.\/missing ENOENT\. Install the package/);
    await assertNothingLeft(folder);
  });
});
