import assert from "node:assert/strict";
import { test } from "node:test";
import { ruleChanges } from "../../../cluster/feature-level.ts";
import { encodeCommandEnvelope } from "../../../storage/commands/command-codec.ts";
import { frozenRecords } from "../../../storage/namespace/frozen-namespace.ts";
import type { KeyRequest, NamespaceEvent } from "../../../storage/namespace/requests.ts";
import { Prng } from "../../support/prng.ts";
import { seed } from "../../support/seed.ts";
import { everything, NamespaceHarness, put, remove } from "./harness.ts";

const name = (at: number): string => `k${String(at).padStart(5, "0")}`;

/** Returns a namespace with the key `z`, and `count` keys with the lease 1, at revision 2. */
async function filled(count: number, isLong = true): Promise<NamespaceHarness> {
  const harness = await NamespaceHarness.create();
  harness.level = isLong ? ruleChanges.long_deletions : undefined;
  harness.send({ type: "grant", id: 1n, ttlSeconds: 60, quotaBytes: 2 ** 30 });
  const puts = Array.from({ length: count }, (_, at) => put(name(at), "v", 1n));
  assert.equal(harness.run(put("z"), ...puts), "verdict");
  return harness;
}

function eventsOf({ machine }: NamespaceHarness, revision: number): readonly NamespaceEvent[] {
  const events: NamespaceEvent[] = [];
  for (let from = { revision, sub: 0 }; from.revision <= machine.completeRevision;) {
    const page = machine.query({ type: "events", ...everything, from, wantPrevious: true });
    assert.ok(page.type === "events");
    events.push(...page.events);
    from = page.next;
  }
  return events;
}

async function backupOf({ machine }: NamespaceHarness): Promise<readonly string[]> {
  const frozen = machine.freeze();
  const blocks = await Array.fromAsync(frozenRecords(frozen, machine.digest));
  await frozen.state.close();
  return blocks.flatMap(({ kvs }) => kvs.map(({ key }) => Buffer.from(key).toString()));
}

test("a full namespace deletes more than 10,000 keys at one revision, a few in each entry", async () => {
  const harness = await filled(10_100);
  harness.quotaBytes = 1;
  assert.equal(harness.run(remove("k", "l")), "verdict");
  const { revision, keys } = harness.machine.status;
  assert.deepEqual([revision, keys], [3, 1]);
  let entries = 0;
  for (; harness.machine.isBusy; entries++) {
    assert.deepEqual(eventsOf(harness, 3), []);
    harness.lead(100);
  }
  assert.equal(entries, 11);
  assert.deepEqual([harness.read(), harness.machine.ownRevision], [["z=v"], 3]);
  assert.equal(eventsOf(harness, 3).length, 10_100);
});

test(`a long deletion has the verdict and the events of a short one (seed ${seed})`, async () => {
  const random = new Prng(seed);
  const range = () => remove(name(random.between(0, 2500)), name(random.between(0, 2500)));
  const success: KeyRequest[] = [range(), put("a"), range(), remove(name(700), name(1900))];
  success.push(remove(name(5)), range(), range(), ...(random.next() < 0.5 ? [put("z", "w")] : []));
  const request = { type: "txn", compares: [], success, failure: [] } as const;
  const results = [];
  for (const harness of [await filled(2500, false), await filled(2500)]) {
    const verdict = harness.send({ type: "run", request, quotaBytes: 2 ** 30 });
    assert.equal(harness.machine.isBusy, harness.level !== undefined);
    const backup = await backupOf(harness);
    harness.lead(500);
    harness.run(put("b"));
    results.push([verdict, backup, eventsOf(harness, 3), harness.machine.status]);
  }
  assert.deepEqual(results[1], results[0]);
});

test("nothing sees the keys of a deletion in progress, and no write passes it", async () => {
  const harness = await filled(3500);
  harness.run(remove("k", "l"));
  assert.deepEqual([harness.read(), harness.read(2)], ["busy", "busy"]);
  assert.equal(harness.run(put(name(3000))), "busy");
  const page = { type: "page", at: null, revision: 0, limit: 9, keysOnly: false } as const;
  const beside = harness.machine.query({ ...page, start: Buffer.from("l"), end: null });
  assert.ok(beside.type === "page" && beside.count === 1 && beside.revision === 3);
  const lease = harness.machine.query({ type: "lease", id: 1n, keysFrom: everything.start });
  assert.ok(lease.type === "lease" && lease.keys.length === 0);
  assert.deepEqual(await backupOf(harness), ["z"]);
});

test("the end of a large lease continues after a restart, a snapshot and a recovery", async () => {
  const first = await filled(4500);
  const second = await NamespaceHarness.create();
  first.send({ type: "revoke", id: 1n });
  first.lead(100);
  await first.restart();
  assert.deepEqual([await backupOf(first), first.machine.status.keys], [["z"], 1]);
  await second.installFrom(first, () => {});
  const command = { type: "revive" } as const;
  const revive = encodeCommandEnvelope({ level: 3, request: null, idempotency: null, command });
  for (const harness of [first, second]) {
    harness.apply([revive]);
    assert.ok(harness.machine.isBusy);
    harness.lead(4000);
    const { usedBytes, isSweeping } = harness.machine.status;
    assert.deepEqual([harness.read(), usedBytes, isSweeping], [["z=v"], 66, false]);
  }
  assert.equal(first.machine.digest, second.machine.digest);
});
