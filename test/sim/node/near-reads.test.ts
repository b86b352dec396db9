import assert from "node:assert/strict";
import { test } from "node:test";
import type { Frame } from "../../../cluster/multiraft/interfaces/transport.ts";
import { NodeId, ShardId } from "../../../cluster/types.ts";
import type { Consistency } from "../../../server/base/api/service.ts";
import { make } from "../../support/shard-harness.ts";
import { ask, leaderOf, moveMs, votersOf } from "./moving.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";

const shard = ShardId(1);
const key = Buffer.from("a");
const linearizable: Consistency = { type: "linearizable" };
/** A few round trips. The regular heartbeat, the shortest of the timeouts, takes 200 ms. */
const promptMs = 30;

/** Starts a node for each letter, on the machine with that name, and writes the key. */
async function start(machines: string, replicationFactor = 3): Promise<ScriptedCluster> {
  const cluster = await ScriptedCluster.start(machines.length, (at) => {
    return { shards: 1, replicationFactor, machine: machines[at] ?? "", zone: `z${machines[at]}` };
  });
  await cluster.pass(6000);
  await write(cluster, "first");
  return cluster;
}

async function write(cluster: ScriptedCluster, text: string): Promise<void> {
  const name = leaderOf(cluster, shard);
  const put = make.put("a", text);
  await cluster.run(name, (it) => it.router.execute(key, put, cluster.context(name), null), moveMs);
}

async function read(cluster: ScriptedCluster, name: string, consistency = linearizable) {
  const { value, servedBy, ms } = await cluster.run(
    name,
    async ({ router }) => {
      // Simulated time jumps to the next event before it runs the first continuation.
      await Promise.resolve();
      const startedMs = cluster.time.now;
      const context = cluster.context(name);
      const served = await router.query(key, { type: "get", key }, consistency, context);
      return { ...served, ms: cluster.time.now - startedMs };
    },
    moveMs,
  );
  const text = Buffer.from((value.type === "get" && value.record?.value) || []).toString();
  return { text, servedBy, ms };
}

/** Checks that a read no longer waits for a failed node. */
async function assertNoWait(cluster: ScriptedCluster, name: string): Promise<void> {
  const { ms } = await read(cluster, name);
  assert.ok(ms < 3, `${ms} ms`);
}

/** Reads at the leader for a second. Returns the heartbeats of each follower, the most first. */
async function readAtLeader(cluster: ScriptedCluster) {
  const heartbeats = new Map<NodeId, number>();
  cluster.network.drops = (to, { messages }) => {
    if (messages.some((it) => it.shard === shard && it.message.type === "Heartbeat")) {
      heartbeats.set(to, (heartbeats.get(to) ?? 0) + 1);
    }
    return false;
  };
  let reads = 0;
  for (const endMs = cluster.time.now + 1000; cluster.time.now < endMs; reads++) {
    await read(cluster, leaderOf(cluster, shard));
    await cluster.pass(2);
  }
  return { reads, heartbeats: [...heartbeats.values()] };
}

/** Returns a follower, and the node without a replica on its machine. */
function pairOf(cluster: ScriptedCluster) {
  const leader = leaderOf(cluster, shard);
  const follower = votersOf(cluster, shard).find((id) => id !== leader) ?? assert.fail();
  const number = Number(follower.slice(1));
  return { leader, follower, asker: NodeId(`n${number % 2 === 1 ? number + 1 : number - 1}`) };
}

function carriesEntries({ messages }: Frame): boolean {
  return messages.some(({ message }) => message.type === "AppendEntries");
}

const faults: Record<string, (cluster: ScriptedCluster, id: NodeId) => void> = {
  "is killed": (cluster, id) => cluster.machine(id).end("killed"),
  "is frozen": (cluster, id) => cluster.machine(id).pause(),
  "is slow": (cluster, id) => cluster.network.distances.set(id, 40),
  "is silently cut off": (cluster, id) => (cluster.network.drops = (to) => to === id),
  "has lost its log": (cluster, id) => cluster.node(id).multiRaft.hosted.quarantine(shard),
};

for (const machines of ["abc", "abcde"]) {
  test(`a leader of ${machines.length} asks a bare majority, and starves nobody`, async () => {
    const { reads, heartbeats } = await readAtLeader(await start(machines, machines.length));
    const perRead = heartbeats.reduce((sum, count) => sum + count) / reads;
    assert.equal(Math.round(perRead), (machines.length - 1) / 2);
    assert.equal(heartbeats.filter((count) => count >= 4).length, machines.length - 1);
  });
}

for (const [name, inject] of Object.entries(faults)) {
  test(`a leader soon asks another follower if the chosen one ${name}`, async () => {
    const cluster = await start("abc");
    const leader = leaderOf(cluster, shard);
    let asked: NodeId[] = [];
    cluster.network.drops = (to, { messages }) => {
      asked.push(...messages.filter((it) => it.shard === shard && to !== leader).map(() => to));
      return false;
    };
    // The fault comes just after a regular round, so the next one cannot help.
    for (const asksAll of [true, false]) {
      for (let tries = 0; tries === 0 || asked.length > 1 !== asksAll; tries++) {
        assert.ok(tries < 1000, `no round asks ${asksAll ? "all" : "one"}`);
        asked = [];
        await read(cluster, leader);
      }
    }
    inject(cluster, asked[0] ?? assert.fail());
    assert.ok((await read(cluster, leader)).ms < promptMs);
    await assertNoWait(cluster, leader);
  });
}

test("a node without a replica asks the one on its machine, unless it needs a lease", async () => {
  const cluster = await start("aabbcc");
  const { leader, follower, asker } = pairOf(cluster);
  const revisions = new Map([[shard, cluster.node(leader).multiRaft.floor]]);
  for (const [consistency, expected] of [
    [linearizable, follower],
    [{ type: "session", revisions }, follower],
    [{ type: "stale" }, follower],
    [{ type: "stale", maxStalenessMs: 5000 }, leader],
    [{ type: "lease" }, leader],
  ] as const) {
    const { text, servedBy } = await read(cluster, asker, consistency);
    assert.deepEqual([text, servedBy], ["first", expected], consistency.type);
  }
});

test("a node without a replica asks a near follower instead of a far leader", async () => {
  const cluster = await start("abcd");
  const leader = leaderOf(cluster, shard);
  const zones = [`z${"abcd"[Number(leader.slice(1)) - 1]}`];
  await ask(cluster, "n1", (requests, atMs) => requests.setLeaderZones(zones, atMs));
  const asker = cluster.machines.find(({ id }) => !votersOf(cluster, shard).includes(id))?.id ?? "";
  assert.equal((await read(cluster, asker)).servedBy, leader);
  cluster.network.distances.set(leader, 20);
  await cluster.pass(20_000);
  const { text, servedBy, ms } = await read(cluster, asker);
  assert.deepEqual([text, leaderOf(cluster, shard), servedBy === leader], ["first", leader, false]);
  assert.ok(ms < 50, `${ms} ms`);
});

const lags = (cluster: ScriptedCluster, id: NodeId): void => {
  cluster.network.drops = (to, frame) => to === id && carriesEntries(frame);
};

for (const [name, inject] of Object.entries({ ...faults, lags })) {
  test(`a node soon asks the leader if the replica on its machine ${name}`, async () => {
    const cluster = await start("aabbcc");
    const { leader, follower, asker } = pairOf(cluster);
    assert.equal((await read(cluster, asker)).servedBy, follower);
    inject(cluster, follower);
    await write(cluster, "second");
    const { text, servedBy, ms } = await read(cluster, asker);
    assert.deepEqual([text, servedBy], ["second", leader]);
    assert.ok(ms < promptMs, `${ms} ms`);
    await assertNoWait(cluster, asker);
  });
}

test("a replica that has lost its leader serves no old stale reads, until it is back", async () => {
  const cluster = await start("aabbcc");
  const { leader, follower, asker } = pairOf(cluster);
  cluster.network.reject(leader, follower);
  await write(cluster, "second");
  await cluster.pass(3000);
  assert.equal((await read(cluster, asker, { type: "stale" })).text, "second");
  cluster.network.mend(leader, follower);
  await cluster.pass(3000);
  const { text, servedBy } = await read(cluster, asker);
  assert.deepEqual([text, servedBy], ["second", follower]);
});
