import assert from "node:assert/strict";
import { test } from "node:test";
import { isActive } from "../../../cluster/sharding/reconfiguration.ts";
import { ShardId } from "../../../cluster/types.ts";
import type { ShardChange } from "../../../server/base/api/operations.ts";
import type { WatchFilter } from "../../../server/base/api/service.ts";
import type { Config } from "../../../server/base/config/config.ts";
import { combine } from "../../../server/data/watch/filter.ts";
import { decodePositions } from "../../../server/data/watch/positions.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { KvStateMachine } from "../../../storage/machine/kv-state-machine.ts";
import { Prng } from "../../support/prng.ts";
import { seed as first } from "../../support/seed.ts";
import { bytes, make } from "../../support/shard-harness.ts";
import { withCall } from "./calls.ts";
import { CountingWatcher, NumberedWrites } from "./move-watchers.ts";
import { ask, change, jobOf, moveMs, start, votersOf } from "./moving.ts";
import { caughtUp, r1 } from "./readers.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";

const everything: WatchFilter = { type: "prefix", prefix: bytes("") };
const keys = Array.from({ length: 24 }, (_, at) => (at % 4 === 0 ? `{t}${at}` : `k${at}`));
const only = (...names: readonly string[]): WatchFilter =>
  combine(names.map((name) => ({ type: "key", key: bytes(name) })));
const add = (count: number, request = "a"): ShardChange => ({ type: "add", count, request });
const remove = (id: number): ShardChange => ({ type: "remove", shard: ShardId(id) });
const shardsIn = ({ id }: CountingWatcher) => [...(decodePositions(id ?? "")?.keys() ?? [])];

async function begin(nodes: number, config: Partial<Config>, seed = 1) {
  const cluster = await start(nodes, { replaceAfterMs: 600_000, ...config }, seed);
  return { cluster, writes: new NumberedWrites(cluster) };
}

/** Runs a job to its end, and repeats `meanwhile`. */
async function reshape(
  cluster: ScriptedCluster,
  wanted: ShardChange,
  meanwhile = () => cluster.pass(20),
): Promise<void> {
  const { id } = await ask(cluster, "n1", (reconfigurations, deadlineMs) =>
    reconfigurations.reshape(wanted, deadlineMs),
  );
  for (const endMs = cluster.time.now + 6 * moveMs; isActive(jobOf(cluster, id));) {
    assert.ok(cluster.time.now < endMs, JSON.stringify(jobOf(cluster, id)));
    await meanwhile();
  }
  assert.equal(jobOf(cluster, id).state, "done");
}

async function watch(cluster: ScriptedCluster, filter: WatchFilter, node = "n1") {
  const watcher = new CountingWatcher(cluster, filter);
  watcher.connect(node);
  await cluster.until(() => watcher.isSynced, moveMs);
  return watcher;
}

for (const replicationFactor of [3, 1]) {
  test(`a stopped watch resumes after arcs have moved to and fro, at factor ${replicationFactor}`, async () => {
    const { cluster, writes } = await begin(3, { shards: 2, replicationFactor });
    const watchers = [];
    for (const filter of [everything, only(...keys.slice(0, 3)), ...keys.map((key) => only(key))]) {
      watchers.push(await watch(cluster, filter));
    }
    watchers.forEach((watcher) => watcher.disconnect());
    assert.match(watchers[0]?.id ?? "", /^v1~1\.\d+~2\.\d+$/, "the form of earlier releases");
    // The id of a prefix also serves for each of its keys.
    const first = watchers[0]?.id;
    watchers.push(...keys.map((key) => new CountingWatcher(cluster, only(key), first)));
    for (const step of [add(2), remove(1), remove(3)]) {
      await reshape(cluster, step, () => writes.write(keys).then(() => cluster.pass(20)));
    }
    await writes.write(keys);
    for (const watcher of watchers) {
      watcher.isSynced = true;
      watcher.connect("n2");
      await watcher.catchUp(writes);
      assert.equal(watcher.resets, 0);
    }
    await cluster.pass(100);
    assert.deepEqual(shardsIn(watchers[0] ?? assert.fail()), [0, 2, 4]);
    assert.ok(watchers.slice(2).every((watcher) => shardsIn(watcher).filter(Boolean).length === 1));
  });
}

test("a watch that stalls at any record of its state gets the other keys after they have moved", async () => {
  const { cluster, writes } = await begin(2, { shards: 3, replicationFactor: 1 });
  await writes.write(keys, 60_000);
  const endMs = cluster.time.now + moveMs;
  const watchers = keys.map((_, stallAt) => {
    const watcher = new CountingWatcher(cluster, everything);
    let items = 0;
    watcher.lagMs = () => (items++ === stallAt ? endMs - cluster.time.now : 0);
    watcher.connect(`n${1 + (stallAt % 2)}`, true);
    return watcher;
  });
  await cluster.pass(500);
  for (const step of [remove(3), add(1)]) {
    await reshape(cluster, step);
    await writes.write(keys.slice(0, 12));
  }
  assert.ok(watchers.every(({ isSynced }) => !isSynced));
  await cluster.pass(endMs - cluster.time.now);
  for (const watcher of watchers) {
    await watcher.catchUp(writes);
    assert.equal(watcher.resets, 0);
  }
});

test("a watch is reset if its id does not lead to all changes, and only then", async () => {
  const { cluster, writes } = await begin(1, { shards: 2, replicationFactor: 1 });
  const early = await watch(cluster, everything);
  const narrow = await watch(cluster, only("k1"));
  [early, narrow].forEach((watcher) => watcher.disconnect());
  const live = await watch(cluster, everything);
  await writes.write(keys);
  await reshape(cluster, add(1));
  await writes.write(keys);
  await reshape(cluster, remove(1));
  const resume = async (id: string | null): Promise<number> => {
    const watcher = new CountingWatcher(cluster, everything, id);
    watcher.connect("n1");
    await cluster.pass(2000);
    await watcher.catchUp(writes);
    return watcher.resets;
  };
  assert.equal(await resume(early.id), 0);
  assert.equal(await resume(narrow.id), 1, "the id of a watch of fewer keys");
  assert.equal(await resume("v1~0.999999~2.1~3.1"), 1, "a move of another cluster");
  live.disconnect();
  await change(cluster, { type: "removeShard", id: ShardId(1) });
  await writes.write(keys);
  assert.equal(await resume(early.id), 1, "the changes of the deleted shard are gone");
  live.connect("n1");
  await live.catchUp(writes);
  assert.equal(live.resets, 0);
});

test("a watch is reset if a shard has forgotten moves that the watch has not passed", async () => {
  const { cluster, writes } = await begin(1, { shards: 1, replicationFactor: 1 });
  const stopped = await watch(cluster, everything);
  const live = await watch(cluster, everything);
  stopped.disconnect();
  for (let id = 2; id <= 34; id++) {
    await reshape(cluster, add(1, `${id}`));
    await writes.write(keys.slice(0, 6));
    await reshape(cluster, remove(id));
  }
  stopped.connect("n1");
  await stopped.catchUp(writes);
  await live.catchUp(writes);
  assert.deepEqual([stopped.resets, live.resets, shardsIn(live)], [1, 0, [0, 1]]);
});

test("requests that wait for locks and queues follow them at once, and keep their order", async () => {
  const { cluster } = await begin(2, { shards: 1, replicationFactor: 1 });
  const names = keys.slice(1, 13);
  const served: string[] = [];
  const send = (node: string, what: string, run: Parameters<typeof withCall>[3]): void =>
    cluster.process(node).loop.enter("io", () => {
      const { signal } = new AbortController();
      void withCall(cluster.node(node), cluster.context(node), signal, run).then(() =>
        served.push(what),
      );
    });
  const terms = { ttlMs: 600_000, waitMs: 600_000 };
  const owners = ["a", "b", "c", "d", "e", "f", "g", "h"];
  for (const [at, owner] of owners.entries()) {
    const node = `n${1 + (at % 2)}`;
    for (const name of names) {
      const lock = { ...terms, lock: bytes(name), owner, value: bytes(""), token: null };
      send(node, `${name} ${owner}`, (call) =>
        cluster.node(node).keyspace.acquireLock({ ...lock, stays: false }, call),
      );
    }
    await cluster.pass(50);
  }
  const queues = names.map((name) => `{${name}}q/`);
  for (const queue of queues) {
    const take = { ...terms, prefix: bytes(queue), owner: "w" };
    send("n2", queue, (call) => cluster.node("n2").queues.take(take, call));
  }
  const run = (commands: readonly { key: string; command: Command }[]) =>
    cluster.run(
      "n1",
      ({ router }) =>
        Promise.all(
          commands.map(({ key, command }) =>
            router.execute(bytes(key), command, cluster.context("n1"), null),
          ),
        ),
      moveMs,
    );
  let turn = 0;
  const passOn = async (): Promise<void> => {
    const [owner = "", next] = owners.slice(turn, (turn += 1) + 1);
    const release = { type: "lock_release", owner, token: null } as const;
    await run(names.map((key) => ({ key, command: { ...release, lock: bytes(key) } })));
    await cluster.until(() => names.every((name) => served.includes(`${name} ${next}`)), 500);
  };
  const isMoving = () =>
    [...cluster.node(votersOf(cluster, ShardId(1))[0] ?? "").multiRaft.replicas()].some(
      ({ machine }) => machine instanceof KvStateMachine && machine.ownership.row.arcs !== null,
    );
  await reshape(cluster, add(2), () => (isMoving() && turn < 5 ? passOn() : cluster.pass(1)));
  assert.ok(names.some((name) => cluster.node("n1").router.shardOf(bytes(name)) !== 1));
  await passOn();
  await reshape(cluster, remove(1));
  await passOn();
  await run(queues.map((queue) => ({ key: `${queue}1`, command: make.put(`${queue}1`, "") })));
  await cluster.until(() => queues.every((queue) => served.includes(queue)), 500);
  assert.equal(served.length, (turn + 2) * names.length);
});

const seeds = [first, first + 1, first + 2];

for (const seed of seeds) {
  test(`watchers that lag and change nodes get every change once while arcs move (SEED=${seed})`, async () => {
    const random = new Prng(seed);
    const replicationFactor = seed % 2 === 0 ? 3 : 1;
    const { cluster, writes } = await begin(4, { shards: 2, replicationFactor }, seed);
    cluster.network.distances.set(r1, 20);
    await cluster.add(r1, "n1", r1, { role: "reader" }).start();
    await caughtUp(cluster);
    const anyNode = (): string => random.pick(cluster.machines).id;
    const anyFilter = (): WatchFilter =>
      random.pick([
        everything,
        everything,
        { type: "prefix", prefix: bytes("{t}") },
        only(random.pick(keys)),
        only(random.pick(keys), random.pick(keys), random.pick(keys)),
        combine([
          { type: "prefix", prefix: bytes("k1") },
          { type: "key", key: bytes("k7") },
        ]),
      ]);
    const watchers: CountingWatcher[] = [];
    const join = (initial: boolean): void => {
      const watcher = new CountingWatcher(cluster, anyFilter());
      const lagMs = random.pick([0, 5, 100, 1500]);
      watcher.lagMs = () => (random.chance(0.2) ? random.next() * lagMs : 0);
      watcher.connect(anyNode(), initial);
      watchers.push(watcher);
    };
    Array.from({ length: 12 }, () => join(false));
    await cluster.until(() => watchers.every(({ isSynced }) => isSynced), moveMs);
    // Large records between the other keys give the state of each shard several pages.
    const large = keys.map((key) => `${key}-large`);
    await writes.write(large, 60_000);
    // The map and the replicas of this node fall behind while it hears nothing.
    const laggard = cluster.machine("n4");
    const meanwhile = async (): Promise<void> => {
      if (replicationFactor > 1 && random.chance(0.03)) {
        laggard.pause();
        cluster.time.after(random.next() * 400, () => laggard.resume("io"));
      }
      await writes.write(keys.filter(() => random.chance(0.2)));
      await cluster.pass(random.next() * 15);
      const watcher = random.pick(watchers);
      if (watcher.isSynced && random.chance(0.5)) {
        watcher.disconnect();
        if (random.chance(0.7)) {
          watcher.connect(anyNode());
        }
      }
      if (random.chance(0.1)) {
        join(true);
      }
    };
    for (const step of [add(2), remove(1), remove(3), add(1, "b"), remove(2)]) {
      await reshape(cluster, step, meanwhile);
    }
    watchers.forEach((watcher) => (watcher.lagMs = () => 0));
    await cluster.until(() => watchers.every(({ isSynced }) => isSynced), 5000);
    watchers.forEach((watcher) => watcher.connect(anyNode()));
    await writes.write(keys);
    for (const watcher of watchers) {
      await watcher.catchUp(writes);
      assert.equal(watcher.resets, 0);
    }
  });
}
