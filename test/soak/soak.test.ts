// Runs alone, because its clients and faults use all processors.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, globSync, readdirSync, readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";

const skip = process.platform !== "linux" && "the soak test needs Linux";

/** Starts the command with a temporary directory of its own, in which it also keeps failures. */
async function soak(context: TestContext, ...args: string[]) {
  const directory = await temporaryDirectory(context);
  const child = spawn(process.execPath, [join(root, "test/soak/cli.ts"), ...args], {
    cwd: directory,
    env: {
      NODE_COMPILE_CACHE: join(tmpdir(), "node-compile-cache"),
      ...process.env,
      TMPDIR: directory,
    },
    signal: context.signal,
  });
  let output = "";
  [child.stdout, child.stderr].forEach((stream) => stream.on("data", (text) => (output += text)));
  const ended = once(child, "close").then(([code]) => ({ code, output }));
  const data = (): readonly string[] => globSync(join(directory, "flotilla-soak-*"));
  const pids = (): Promise<readonly number[]> =>
    eventually("the start of three nodes", limits.settleMs, async () => {
      const { nodes } = JSON.parse(readFileSync(`${data()[0]}/data/cluster.json`, "utf8"));
      const running = (nodes as { pid: number | null }[]).flatMap(({ pid }) => pid ?? []);
      return running.length === 3 ? running : null;
    });
  return { directory, child, ended, data, pids };
}

function allEnd(pids: readonly number[]): Promise<boolean> {
  // A process that has ended has no executable, even while nobody has collected its exit code.
  return eventually("the end of all nodes", limits.settleMs, async () => {
    return pids.every((pid) => !existsSync(`/proc/${pid}/exe`)) || null;
  });
}

test("a cluster passes a soak test of two minutes", { skip }, async (context) => {
  // The first round of this seed has six of the nine operations, and the second has the others.
  const { ended, data } = await soak(context, "--minutes=2", "--seed=21");
  const { code, output } = await ended;
  assert.equal(code, 0, output);
  assert.match(output, /n1 \(process \d+\): [1-9]\d* MiB of code, [1-9]\d+ MiB of objects, /);
  assert.match(output, /n1 \(process .* [1-9]\d* timers, \d+ MiB on disk/);
  assert.match(output, /^features: ([1-9]\d* [a-z ]+(, |$)){7}/m);
  assert.deepEqual(data(), []);
  context.diagnostic(output.slice(output.lastIndexOf("\n\n")).trim());
});

test("Ctrl-C leaves no process and no data", { skip }, async (context) => {
  const { child, ended, data, pids } = await soak(context);
  const nodes = await pids();
  child.kill("SIGINT");
  assert.equal((await ended).code, 130);
  await allEnd(nodes);
  assert.deepEqual(data(), []);
});

test("a node that ends fails the test, which keeps the logs", { skip }, async (context) => {
  const { directory, ended, pids } = await soak(context, "--seed=7");
  const nodes = await pids();
  process.kill(nodes[1] ?? assert.fail(), "SIGKILL");
  const { code, output } = await ended;
  assert.equal(code, 1);
  assert.match(output, /seed 7 has FAILED: surprise: n2 ended: SIGKILL/);
  assert.ok(readdirSync(join(directory, "chaos-results/soak-7")).includes("n2.log"));
  await allEnd(nodes);
});

test("a wrong argument is named, and nothing starts", async (context) => {
  for (const wrong of [
    "--minutes=0",
    "--minutes=1h",
    "--seed=1.5",
    "--stored-keys=1e6",
    "--hours=1",
  ]) {
    const { code, output } = await (await soak(context, wrong)).ended;
    assert.equal(code, 2);
    assert.ok(output.split("\n")[0]?.includes(wrong.replace(/=.*/, "")), output);
  }
});
