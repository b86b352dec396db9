// Runs alone, because its clients and faults use all processors.
import assert from "node:assert/strict";
import { test } from "node:test";
import type { LocalCluster, LocalNode } from "../../scripts/lib/local-cluster.ts";
import { Client } from "../support/client.ts";
import { startCluster } from "../support/cluster.ts";
import { busiestLeader, clusterSeenBy } from "../support/cluster-view.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { bodyOf } from "../support/transactions.ts";
import { accounts, Bank } from "./bank.ts";

/** Minimum duration of the faults. The test goes on until each kind has happened. */
const seconds = Number(process.env["BANK_SECONDS"] ?? 15);

interface Scene {
  readonly cluster: LocalCluster;
  readonly bank: Bank;
  /** The node that leads most shards. */
  readonly victim: LocalNode;
  /** One of the other nodes. */
  readonly witness: LocalNode;
}

const faults: readonly (readonly [name: string, run: (scene: Scene) => Promise<void>])[] = [
  ["kill", kill],
  ["pause", pause],
  ["leader change", changeLeaders],
  ["kill of all nodes", killAll],
];

test("transfers between accounts in 8 shards keep the total through kills, pauses and leader changes", async (context) => {
  assert.ok(seconds >= 0, "BANK_SECONDS must be a number");
  context.diagnostic(`seed ${seed}`);
  const random = new Prng(seed);
  const crashes: string[] = [];
  const { cluster, urls } = await startCluster(context, {
    onExit: (id, how, expected) => void (expected || crashes.push(`${id}: ${how}`)),
  });
  const bank = new Bank(urls);
  context.after(() => {
    bank.abandon();
    context.diagnostic(JSON.stringify(bank.counts));
  });
  assert.equal((await bank.open(random)).length, 8);
  await progress(bank);

  const endMs = performance.now() + seconds * 1000;
  const done: string[] = [];
  for (const [name, run] of endlessly(faults)) {
    if (done.length >= faults.length && performance.now() > endMs) {
      break;
    }
    const { id } = await eventually("a node knows a leader", limits.settleMs, async () =>
      busiestLeader(await clusterSeenBy(random.pick(urls))),
    );
    const victim = random.pick(cluster.nodes.filter((node) => node.id === id));
    const witness = random.pick(cluster.nodes.filter((node) => node.id !== id));
    const startMs = performance.now();
    await run({ cluster, bank, victim, witness });
    await progress(bank);
    context.diagnostic(`${name}: ${Math.round(performance.now() - startMs)} ms`);
    done.push(name);
  }
  await until(bank, "a comparison has declined a transfer", () => bank.counts.declined > 0);
  await until(bank, "lists in pages have shown the total", () => bank.counts.lists >= 3);
  await bank.close();

  assert.ok(bank.counts.interrupted > 0, "no fault has hit a request");
  await assertUnlocked(urls);
  await bank.reconcile();
  assert.deepEqual(crashes, []);
});

function* endlessly<T>(items: readonly T[]): Generator<T> {
  for (;;) {
    yield* items;
  }
}

/** Waits for a condition. Rejects at once if a client sees a violation. */
async function until(bank: Bank, what: string, isMet: () => boolean | Promise<boolean>) {
  await eventually(what, limits.settleMs, async () => (bank.failure ?? (await isMet())) || null);
  assert.ifError(bank.failure);
}

/** Waits for 50 further transfers, and for two further reads of all accounts if `withAudits`. */
function progress(bank: Bank, withAudits = true): Promise<void> {
  const { counts } = bank;
  const acknowledged = counts.acknowledged + 50;
  const audits = counts.audits + (withAudits ? 2 : 0);
  const isMet = () => counts.acknowledged >= acknowledged && counts.audits >= audits;
  return until(bank, "the clients make progress", isMet);
}

/** Waits until the other nodes have taken over all shards of the victim. */
function takeover({ bank, victim, witness }: Scene): Promise<void> {
  return until(bank, `${victim.id} leads no shard`, async () => {
    const { shards } = await clusterSeenBy(witness.url);
    return shards.every(({ shard, leader }) => shard === 0 || (leader ?? victim.id) !== victim.id);
  });
}

async function kill(scene: Scene): Promise<void> {
  const { cluster, bank, victim } = scene;
  await cluster.kill(victim.id);
  // An audit needs all accounts, so the survivors must have ended the victim's transactions.
  await progress(bank);
  await cluster.restart(victim.id);
  await cluster.ready(limits.settleMs);
}

async function pause(scene: Scene): Promise<void> {
  const { cluster, bank, victim } = scene;
  cluster.pause(victim.id);
  await takeover(scene);
  // The auditors may be waiting for the paused node.
  await progress(bank, false);
  cluster.resume(victim.id);
}

/** Asks for another leader in each shard. Leaderships also follow the load, so not all may move. */
function changeLeaders({ bank, victim, witness }: Scene): Promise<void> {
  const client = new Client([witness.url]);
  const before = new Map<number, string>();
  const moved = new Set<number>();
  return until(bank, "three shards have another leader", async () => {
    for (const { shard, leader } of (await clusterSeenBy(witness.url)).shards) {
      if (shard === 0 || leader === null || moved.has(shard)) {
        continue;
      }
      if (leader !== (before.get(shard) ?? leader)) {
        moved.add(shard);
      } else {
        before.set(shard, leader);
        const to = leader === witness.id ? victim.id : witness.id;
        await client.send(0, `/v1/shards/${shard}/transfer?to=${to}`, { method: "POST" });
      }
    }
    return moved.size >= 3;
  });
}

async function killAll({ cluster }: Scene): Promise<void> {
  await Promise.all(cluster.nodes.map(({ id }) => cluster.kill(id)));
  await Promise.all(cluster.nodes.map(({ id }) => cluster.restart(id)));
  await cluster.ready(limits.settleMs);
}

/** Waits until no shard has an open transaction, and checks that all accounts can be written. */
async function assertUnlocked(urls: readonly string[]): Promise<void> {
  const client = new Client(urls);
  await eventually("no shard has a key lock or an open decision", limits.settleMs, async () => {
    const scrapes = await Promise.all(urls.map((_, node) => client.send(node, "/metrics")));
    const gauge = /^flotilla_transaction_open_(?:parts|decisions){shard="\d+"} .*/gm;
    const samples = new Set(scrapes.flatMap(({ text }) => text.match(gauge) ?? []));
    const open = [...samples].filter((sample) => !sample.endsWith(" 0"));
    if (open.length > 0) {
      throw new Error(open.join(", "));
    }
    return samples.size === 2 * 8 || null;
  });
  const success = accounts.map((key) => ({ op: "increment", key, by: "0" }));
  bodyOf(await client.sendUntilAnswered(0, "/v1/txn", { method: "POST", json: { success } }));
}
