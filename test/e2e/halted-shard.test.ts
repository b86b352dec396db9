import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { Client } from "../support/client.ts";
import { startCluster } from "../support/cluster.ts";
import { environmentIn, runFlotilla } from "../support/command.ts";
import { until } from "../support/eventually.ts";
import { notInGate } from "../support/limits.ts";
import { examplesIn, patternOf, read } from "../support/pages.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const poison = "424242424242424242424242";

/** The planted bug: an increment cannot read one number. Its message shows that value. */
const bug = `globalThis.BigInt = new Proxy(BigInt, {
  apply(target, _, [given]) {
    if (given === "${poison}") throw new TypeError("a planted bug with " + given);
    return target(given);
  },
});`;

/** The commands of the manual's steps. Numbers, node ids and spaces of their output may differ. */
function stepsOfManual() {
  const [, section = ""] =
    /^## A shard has halted\n([^]*?)^## /m.exec(read("docs/recovery.md")) ?? [];
  const blocks = [...section.matchAll(/^ {3}```text\n([^]*?)^ {3}```$/gm)];
  return blocks.flatMap(([, text = ""]) => examplesIn(text.replaceAll(/^ {3}/gm, "")));
}

const general = (text: string): string =>
  text.replaceAll(/\b[\da-f]{12}\b|\d+/g, "N").replaceAll(/\s+/g, " ");

/** Halts one of two shards, while a client writes to each of them. */
async function startHalted(context: TestContext, nodes: number) {
  const folder = await temporaryDirectory(context);
  const bugFile = join(folder, "bug.cjs");
  await writeFile(bugFile, bug);
  const { cluster, urls, lines } = await startCluster(context, {
    nodes,
    replicationFactor: nodes,
    shards: 2,
    nodeFlagsOf: () => ["--require", bugFile],
  });
  const client = new Client(urls);
  const shardOf = async (tag: string): Promise<number> =>
    (await (await fetch(`${urls[0]}/v1/cluster/ring/${tag}`)).json()).shard;
  const shard = await shardOf("n");
  let otherTag = "o";
  while ((await shardOf(otherTag)) === shard) {
    otherTag += "o";
  }
  const acknowledged: string[] = [];
  const refusals = new Map<string, number[]>();
  let isWriting = true;
  context.after(() => (isWriting = false));
  const write = async (tag: string): Promise<void> => {
    for (let at = 0; isWriting; at++) {
      const key = `{${tag}}${at}`;
      const { status } = await client.put(at % nodes, key, "x");
      if (status === 201) {
        acknowledged.push(key);
      } else {
        refusals.set(tag, [...(refusals.get(tag) ?? []), status]);
      }
      await new Promise((resolve) => setTimeout(resolve, 10));
    }
  };
  const writers = [write("n"), write(otherTag)];
  const stopWriters = async (): Promise<void> => {
    isWriting = false;
    await Promise.all(writers);
    assert.equal(refusals.get(otherTag), undefined, "the other shard refuses nothing");
  };
  await until("both shards have keys", async () => acknowledged.length > 40);
  assert.equal((await client.put(0, "n", poison)).status, 201);
  const increment = await fetch(`${urls[0]}/v1/kv/n?op=increment`, { method: "POST" });
  assert.equal(increment.status, 504);
  const cause = /halted at entry \d+ \(increment\), which throws .*TypeError: a planted bug with …/;
  for (const at of urls.keys()) {
    await until("the node names the cause", async () =>
      cause.test((await client.get(at, "n")).text),
    );
  }
  const env = { ...process.env, ...environmentIn(folder), FLOTILLA_ENDPOINTS: urls.join() };
  const run = (...words: string[]) => runFlotilla(words, { cwd: folder, env });
  const checkKeys = async (...flags: string[]): Promise<void> => {
    const expected = [...acknowledged];
    const { code, stdout, stderr } = await run("export", ...flags);
    assert.equal(code, 0, stderr);
    assert.deepEqual(
      expected.filter((key) => !stdout.includes(`"${key}"`)),
      [],
    );
  };
  return { cluster, urls, lines, client, shard, bugFile, run, checkKeys, stopWriters };
}

for (const [nodes, options] of [
  [1, {}],
  [3, notInGate],
] as const) {
  test(
    `on ${nodes} nodes, the manual's steps bring back a halted shard`,
    options,
    async (context) => {
      const { urls, lines, client, shard, run, checkKeys, stopWriters } = await startHalted(
        context,
        nodes,
      );
      const metrics = await (await fetch(`${urls[0]}/metrics`)).text();
      assert.match(
        metrics,
        new RegExp(
          `^flotilla_replica_halted_entry{shard="${shard}",command="increment",error="TypeError`,
          "m",
        ),
      );
      assert.deepEqual(metrics.match(/^flotilla_shard_halted.*/gm), [
        `flotilla_shard_halted{shard="${shard}"} 1`,
      ]);
      assert.ok(lines.some((line) => /has halted.*increment.*a planted bug/.test(line)));
      assert.doesNotMatch(metrics + lines.join(), /424242/);
      await checkKeys("--stale");
      let planId = "";
      const steps = stepsOfManual();
      assert.equal(steps.length, 5);
      for (const { command, output } of steps) {
        const [, ...words] = command.replace(/[\da-f]{12}$/, planId).split(" ");
        const { code, stdout, stderr } = await run(...words);
        assert.equal(code === 0, command !== "flotilla status", stdout + stderr);
        const expected = `…${general(output).replaceAll(/ ?… ?/g, "…")}…`;
        assert.match(general(stdout + stderr), patternOf(expected));
        planId = /recover apply (\w+)/.exec(stdout)?.[1] ?? planId;
      }
      await stopWriters();
      await checkKeys();
      assert.equal((await client.get(0, "n")).text, poison);
      // A scrape may come only after the halt has ended.
      assert.match(
        await (await fetch(`${urls[0]}/metrics`)).text(),
        /^flotilla_replica_halted_entry/m,
      );
    },
  );

  test(
    `on ${nodes} nodes, a mended release brings back a halted shard`,
    notInGate,
    async (context) => {
      const { cluster, client, bugFile, run, checkKeys, stopWriters } = await startHalted(
        context,
        nodes,
      );
      await stopWriters();
      await writeFile(bugFile, "");
      for (let at = 1; at <= nodes; at++) {
        await cluster.stop(`n${at}`);
        await cluster.restart(`n${at}`);
        assert.equal((await run("status", "--wait", "healthy")).code, 0);
      }
      await checkKeys();
      assert.equal((await client.get(0, "n")).text, String(BigInt(poison) + 1n));
    },
  );
}
