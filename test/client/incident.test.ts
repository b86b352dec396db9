import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { lookWhileCalm, untilFindings } from "../support/calm.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { startShell } from "./input/shell.ts";

const healthy = /^shards_recommended backup_missing$/;
const oneAway = /^node_unreachable (replicas_missing )?(shards_recommended )?backup_missing$/;

/** Starts four nodes with one shard of keys, so that one node has no replica of it. */
async function start(context: TestContext) {
  const nodeFlagsOf = () => [`--import=${new URL("../health/faults.ts", import.meta.url).href}`];
  const started = await startCluster(context, { nodes: 4, shards: 1, nodeFlagsOf });
  const { cluster, urls } = started;
  const { run } = await startShell(context, urls.join(","));
  /** Returns a function that checks a command once, while all nodes but `away` find `codes`. */
  const when = (codes: RegExp, ...away: string[]) => {
    const judges = cluster.nodes.filter(({ id }) => !away.includes(id)).map(({ url }) => url);
    const reach = async () =>
      void (await Promise.all(judges.map((url) => untilFindings(url, codes))));
    return async (line: string, code: number, pattern: RegExp) => {
      const result = await lookWhileCalm(started, judges[0] ?? "", reach, () => run(line));
      const output = result.stdout + result.stderr;
      assert.match(output, pattern);
      assert.equal(result.code, code, output);
      return result.stdout;
    };
  };
  return { cluster, when };
}

/** Waits until a stale read through a node says that its data is at least two seconds old. */
function untilOld(url: string) {
  return eventually(`old data at ${url}`, limits.settleMs, async () => {
    const answer = await fetch(`${url}/v1/kv/k?consistency=stale`);
    await answer.arrayBuffer();
    return Number(answer.headers.get("flotilla-staleness-ms")) >= 2000 ? answer : null;
  });
}

test("the commands tell the truth in an incident", async (context) => {
  const { cluster, when } = await start(context);
  await when(healthy)("flotilla put k v && flotilla status", 0, /All nodes and shards work/);
  const place = await when(healthy)("flotilla locate k -o json", 0, /"leader":"n/);
  const { leader, voters } = JSON.parse(place) as { leader: string; voters: string[] };
  const { url, pid } = cluster.nodes.find(({ id }) => id === leader) ?? {};
  assert.ok(url && pid);

  await context.test("a node is cut off, and is the only endpoint", async () => {
    process.kill(pid, "SIGUSR2");
    const cutOff = new RegExp(`${leader} is not reachable[^]*${leader} runs, but is cut off`);
    await untilOld(url);
    await when(oneAway, leader)(`flotilla status -e ${url}`, 1, cutOff);
    await when(oneAway, leader)(`flotilla doctor -e ${url}`, 0, cutOff);
    process.kill(pid, "SIGUSR2");
    await when(healthy)("flotilla status", 0, /All nodes and shards work/);
  });

  await context.test("the first endpoint is paused", async () => {
    cluster.pause("n1");
    try {
      await when(oneAway, "n1")("flotilla status", 1, /n1 is not reachable/);
    } finally {
      cluster.resume("n1");
    }
    await when(healthy)("flotilla status", 0, /All nodes and shards work/);
  });

  await context.test("one replica survives", async () => {
    for (const id of voters.slice(1)) {
      await cluster.kill(id);
    }
    const forwarded = await untilOld(
      cluster.nodes.find(({ id }) => !voters.includes(id))?.url ?? "",
    );
    assert.equal(forwarded.headers.get("flotilla-served-by"), voters[0]);
    const check = when(/majority_lost/, ...voters.slice(1));
    await check("flotilla get k --timeout 5s", 5, /until more of its nodes are back/);
    await check("flotilla doctor", 0, /Problem: .*\n +Next: .*recover plan/);
  });
});
