import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { test } from "node:test";
import { NamespaceUsage } from "../../client/cli/transfer/etcd/namespace.ts";
import { nextEra } from "../../cluster/raft/force.ts";
import { Revision } from "../../cluster/types.ts";
import type { NamespaceLoadRequest } from "../../server/base/api/restores.ts";
import { NamespaceWork } from "../../server/control/restore/namespace-work.ts";
import {
  type NamespaceItem,
  restoredRevision,
} from "../../storage/backup/records/namespace-records.ts";
import { encodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import { statePrefixBytes } from "../../storage/disk/keys.ts";
import { frozenRecords } from "../../storage/namespace/frozen-namespace.ts";
import { namespaceLimits, Refused } from "../../storage/namespace/requests.ts";
import { stateTable } from "../../storage/state/state-tables.ts";
import { ScriptedCluster } from "../sim/node/scripted-cluster.ts";
import { NamespaceHarness, put } from "../storage/namespace/harness.ts";

/** Returns a key that counts 100 bytes in the quota. */
const key = (number: number, lease = 0n) =>
  ({
    type: "namespace_key",
    key: Buffer.from(String(number).padStart(6, "0")),
    value: Buffer.alloc(30),
    createRevision: 2,
    modRevision: 2,
    version: 1,
    lease,
  }) as const;
const fullLease = Array.from({ length: namespaceLimits.touchedKeys }, (_, at) => key(at, 10n));

test("an import must fit into the quota, and a restore need not, but keeps it", async () => {
  const cluster = await ScriptedCluster.start(1, { shards: 1, replicationFactor: 1 });
  const shards = new Map<string, number>();
  const send = (name: string, step: NamespaceLoadRequest["step"], ...items: NamespaceItem[]) => {
    const settings = { quotaBytes: name === "import" ? 0 : 200, historyMs: 0 };
    const head = { type: "namespace", name, ...settings, revision: 5, keys: 3 } as const;
    const request = { step, run: null, shard: shards.get(name) ?? 0, records: [head, ...items] };
    const done = (shard: number | null) => {
      shards.set(name, shard ?? 0);
      return "done";
    };
    return cluster.run(
      "n1",
      ({ restorer }) => restorer.loadNamespace(request, cluster.context("n1")).then(done, String),
      60_000,
    );
  };
  const quota = { quotaBytes: 200 };
  await cluster.run(
    "n1",
    ({ reconfigurations }) => reconfigurations.namespaces.put("import", quota),
    60_000,
  );
  await send("import", "begin");
  assert.equal(await send("import", "load", key(1), key(2)), "done");
  assert.equal(await send("import", "load", key(1), key(2)), "done");
  assert.match(await send("import", "load", key(3)), /exceed its quota.*create import --quota/);
  assert.match(await send("import", "end"), /has received 2 keys instead of 3/);

  await send("restore", "begin");
  assert.equal(await send("restore", "load", key(1), key(2), key(3)), "done");
  assert.equal(await send("restore", "end"), "done");

  await cluster.run(
    "n1",
    ({ reconfigurations }) => reconfigurations.namespaces.put("own", { quotaBytes: 7 }),
    60_000,
  );
  await send("own", "begin");
  const all = await cluster.run(
    "n1",
    ({ reconfigurations }) => reconfigurations.namespaces.list(),
    60_000,
  );
  assert.deepEqual(
    all.map(({ namespace: it }) => `${it.name} ${it.quotaBytes} ${it.historyMs}`),
    ["import 200 3600000", "own 7 3600000", "restore 200 0"],
  );
});

test("a load gives a lease no more keys than a client could", async () => {
  const harness = await NamespaceHarness.create();
  const leases = [{ id: 10n, ttlSeconds: 60 }];
  const load = (...kvs: ReturnType<typeof key>[]) =>
    harness.send({ type: "load", leases, kvs, quotaBytes: null });
  harness.send({ type: "load_begin" });
  load(...fullLease.slice(1));
  assert.deepEqual(load(key(0, 10n), key(-1, 10n)), { type: "refused", reason: "too_many_keys" });
  assert.equal(load(key(0, 10n), key(1, 10n), key(-1)).type, "done");
  assert.equal(harness.machine.status.keys, fullLease.length + 1);
});

test("the check before an import names each limit, and the way out", () => {
  const needs = new NamespaceUsage();
  fullLease.forEach((each) => [each, { ...each, lease: 0n }].forEach((it) => needs.add(it)));
  needs.add(key(-1));
  needs.checkQuota("shop", 2_000_100);
  assert.throws(() => needs.checkQuota("shop", 2_000_099), /create shop --quota 4MiB/);
  assert.throws(() => needs.add({ ...key(1), key: Buffer.alloc(8193) }), /has 8193 bytes/);
  assert.throws(() => needs.add({ ...key(1), value: Buffer.alloc(2 ** 21) }), /with its value/);
  assert.throws(() => needs.checkLeases(200_001), /accepts 200000/);
});

test("a restore begins above all revisions since its backup", () => {
  const mondayMs = Date.UTC(2026, 0, 5);
  const hourMs = 3_600_000;
  const first = restoredRevision(90, mondayMs);
  assert.ok(first > 90 + 1e12 && first < 2 ** 51);
  // An hour of 100,000 writes per second, and a recovery.
  const reached = first + 100 * hourMs + 1e9;
  assert.ok(restoredRevision(90, mondayMs + hourMs) > reached);
  assert.ok(restoredRevision(first + 5, mondayMs + hourMs) > reached);
  // Clocks that are behind, or were never set.
  assert.equal(restoredRevision(first, mondayMs - hourMs), first + 1e9);
  assert.equal(restoredRevision(90, 5000), 90 + 1e9);
});

test("a later repetition of a restore's finish leaves the open namespace alone", async () => {
  const harness = await NamespaceHarness.create();
  const settings = { name: "shop", quotaBytes: 1, historyMs: 0 };
  const way = {
    admin: { list: async () => [{ id: 1, namespace: { ...settings, isOpen: true } }] },
    wasRevived: () => false,
    has: () => true,
    // The repetition has read the state before the first request was applied.
    status: async () => ({ isLoading: true, keys: 0 }),
    load: async (_shard: number, step: { type: "load_end"; revision: number }) => {
      const outcome = harness.send(step);
      if (outcome.type === "refused") {
        throw new Refused(outcome.reason);
      }
    },
  };
  const work = new NamespaceWork(way as never, {} as never);
  const outline = [{ type: "namespace", ...settings, revision: 5, keys: 0 }] as const;
  harness.send({ type: "load_begin" });
  const mark = { attempt: 1, revision: Revision(0) };
  await work.openAll(outline, mark, Date.UTC(2026, 0));
  await work.openAll(outline, mark, Date.UTC(2027, 0));
  assert.equal(harness.machine.ownRevision, 1000 * Date.UTC(2026, 0));
});

test("a load that names its number of keys opens only with all of them", async () => {
  const harness = await NamespaceHarness.create();
  harness.send({ type: "load_begin" });
  assert.equal(harness.send({ type: "load_end", revision: 5, keys: 1 }).type, "refused");
  assert.equal(harness.send({ type: "load_end", revision: 5, keys: 0 }).type, "done");
});

test("a recovery passes the one before it, even if its replica has missed that one", async () => {
  const command = { type: "revive" } as const;
  const revive = encodeCommandEnvelope({ level: 3, request: null, idempotency: null, command });
  const revisionAfter = async (restoredAt: number, ...eras: number[]) => {
    const harness = await NamespaceHarness.create();
    harness.send({ type: "load_begin" });
    harness.send({ type: "load_end", revision: restoredAt });
    for (const era of eras) {
      harness.term = era * nextEra(0);
      harness.apply([revive]);
    }
    return harness.machine.ownRevision;
  };
  assert.ok((await revisionAfter(1e15, 2)) > (await revisionAfter(1e15, 1)) + 1e8);
  assert.ok((await revisionAfter(2, 4)) > (await revisionAfter(500, 1, 2, 3)) + 1e8);
});

test("a replica that has lost a row yields no backup", async () => {
  const { namespaceHeads, namespaceLeases, namespaceChanges } = stateTable;
  for (const table of [namespaceHeads, namespaceLeases, namespaceChanges]) {
    const harness = await NamespaceHarness.create();
    harness.send({ type: "grant", id: 7n, ttlSeconds: 60, quotaBytes: 1000 });
    ["old", "new"].forEach((value) => harness.run(put("a", value)));
    await harness.restart();
    const { machine, database } = harness;
    const read = () => {
      const frozen = machine.freeze();
      const blocks = Readable.from(frozenRecords(frozen, machine.digest));
      return blocks.toArray().finally(() => frozen.state.close());
    };
    await read();
    const rows = database.iterate({ gte: Buffer.of(0), lt: Buffer.of(255) });
    const [lost] = (await rows.next(1000)).find(([row]) => row[statePrefixBytes] === table) ?? [];
    await rows.close();
    assert.ok(lost);
    const batch = database.batch();
    batch.del(lost);
    await batch.write(true);
    await assert.rejects(read(), /do not match its digest/);
  }
});

test("an import ends with the step that keeps watches from its last revision", async () => {
  const steps: unknown[] = [];
  const loader = {
    admin: { list: async () => [{ id: 7, namespace: { name: "shop", isOpen: true } }] },
    status: async () => ({ isLoading: true, keys: 0 }),
    load: async (_shard: number, step: unknown) => steps.push(step),
    ...{ lastJump: () => 0, has: () => true },
  };
  const settings = { name: "shop", quotaBytes: 0, historyMs: 0 };
  const head = { type: "namespace", ...settings, revision: 5, keys: 0 } as const;
  const work = new NamespaceWork(loader as never, {} as never);
  await work.step({ step: "end", run: null, shard: 7, records: [head] }, null);
  assert.partialDeepStrictEqual(steps.at(-1), { step: { type: "import_end", revision: 5 } });
});
