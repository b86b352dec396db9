import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as turn } from "node:timers/promises";
import type { KeySelector, WatchFilter } from "../../server/base/api/service.ts";
import { combine } from "../../server/data/watch/filter.ts";
import type { Command, TransactionOperation } from "../../storage/commands/commands.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { bytes, make } from "../support/shard-harness.ts";
import { WatchClient } from "./watch-client.ts";
import { WatchNodes } from "./watch-nodes.ts";
import { singleItems } from "../support/watch-items.ts";

interface Totals {
  changes: number;
  resets: number;
  connections: number;
}

interface World {
  readonly all: WatchNodes;
  readonly random: Prng;
  readonly totals: Totals;
  isOver: boolean;
  /** Controllers that abort the open watches. */
  readonly open: Set<AbortController>;
}

function randomKey(random: Prng): string {
  const length = random.range(1, 4);
  return Array.from({ length }, () => "abc"[random.range(0, 3)]).join("");
}

function randomFilter(random: Prng): WatchFilter {
  return combine(Array.from({ length: random.pick([1, 1, 2, 4]) }, () => randomSelector(random)));
}

function randomSelector(random: Prng): KeySelector {
  const key = bytes(randomKey(random));
  return random.chance(0.3)
    ? { type: "key", key }
    : { type: "prefix", prefix: key.subarray(0, random.range(0, 3)) };
}

function randomCommand(random: Prng, key: string): Command {
  const put = make.put(key, `${random.range(0, 1000)}`.repeat(random.range(1, 20)));
  if (random.chance(0.3)) {
    return make.delete(key);
  }
  if (random.chance(0.2)) {
    return make.append(key, "x", { valueBytesMax: 50 });
  }
  if (random.chance(0.3)) {
    const success: TransactionOperation[] = [put, make.delete(`${key}`), put];
    return { type: "transaction", compares: [], success, failure: [] };
  }
  return put;
}

/**
 * Commits entries of up to five commands, each on a random shard. Nodes apply them at different
 * speeds.
 */
async function write({ all, random }: World, entries: number): Promise<void> {
  for (let i = 0; i < entries; i++) {
    const shard = all.shardOf(bytes(randomKey(random)));
    const keys = Array.from({ length: 30 }, () => randomKey(random)).filter(
      (key) => all.shardOf(bytes(key)) === shard,
    );
    const commands = keys.slice(0, random.range(1, 6)).map((key) => randomCommand(random, key));
    all.commit(shard, commands);
    for (const node of all.nodes) {
      node.apply(random.range(0, 4));
    }
    for (let pause = random.range(0, 6); pause > 0; pause--) {
      await turn();
    }
    await disturb(all, random);
  }
}

async function disturb(all: WatchNodes, random: Prng): Promise<void> {
  const node = all.node(random.range(0, all.nodes.length));
  if (random.chance(0.01)) {
    await node.restart();
  }
  if (random.chance(0.02)) {
    node.isIsolated = !node.isIsolated;
  }
  if (random.chance(0.02)) {
    const shard = node.replicas[random.range(0, node.replicas.length)];
    const other = all.nodes.find((each) => each !== node && shard && each.source(shard) !== null);
    if (shard !== undefined && other !== undefined) {
      await node.installSnapshotOf(other, shard);
    }
  }
}

/** Watches through random nodes, one after the other, until the client has received all changes. */
async function watch(world: World, client: WatchClient): Promise<void> {
  const { all, random, totals } = world;
  while (!(world.isOver && client.isComplete)) {
    const abort = new AbortController();
    world.open.add(abort);
    const node = all.node(random.range(0, all.nodes.length));
    let items = world.isOver ? Infinity : random.range(1, 60);
    client.connected();
    totals.connections += 1;
    const pause = random.range(0, 4);
    for await (const item of singleItems(node.watch({ ...client.request, signal: abort.signal }))) {
      client.take(item);
      items -= 1;
      if (items <= 0 || (world.isOver && client.isComplete)) {
        break;
      }
      for (let i = 0; i < pause; i++) {
        await turn();
      }
    }
    abort.abort();
    world.open.delete(abort);
    await turn();
  }
  totals.changes += client.changes;
  totals.resets += client.resets;
}

async function run(seedOfRun: number, historyBytes: number): Promise<Totals> {
  const random = new Prng(seedOfRun);
  const all = await WatchNodes.create({
    nodes: 5,
    shards: 3,
    holders: (shard) => [0, 1, 2].map((i) => (shard + i) % 5),
    historyBytes,
    progressMs: 5,
  });
  const totals = { changes: 0, resets: 0, connections: 0 };
  const world: World = { all, random, totals, isOver: false, open: new Set() };
  const clients = Array.from({ length: 12 }, () => {
    const options = { wantPrevious: random.chance(0.5), initial: random.chance(0.4) };
    return new WatchClient(all, randomFilter(random), options);
  });
  const watching = Promise.all(clients.map((client) => watch(world, client)));
  await Promise.race([write(world, 500), watching]);
  all.nodes.forEach((node) => (node.isIsolated = false));
  all.applyAll();
  world.isOver = true;
  // Abort the open watches. Otherwise a client that has already received all changes would wait for
  // the next item forever.
  world.open.forEach((abort) => abort.abort());
  await watching;
  all.stop();
  for (const node of all.nodes) {
    assert.equal(node.hub.sinkCount, 0, "no watch may remain open");
  }
  return totals;
}

test("every watcher receives the changes that its filter selects once and in order, across nodes, restarts and snapshots", async (t) => {
  t.diagnostic(`SEED=${seed}`);
  const totals = await run(seed, 1_000_000);
  t.diagnostic(JSON.stringify(totals));
  assert.ok(totals.changes > 1000, "too few changes were received");
  assert.ok(totals.connections > 30, "too few disconnects");
});

test("when histories are short, watchers are reset to the exact state at their positions, and continue from there", async (t) => {
  t.diagnostic(`SEED=${seed}`);
  const totals = await run(seed + 1, 1500);
  t.diagnostic(JSON.stringify(totals));
  assert.ok(totals.resets > 10, "too few watches were reset");
});
