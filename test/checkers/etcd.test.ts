import assert from "node:assert/strict";
import { test } from "node:test";
import type { WatchMessage } from "../../server/data/keyspace/namespace-service.ts";
import { checkEtcdHistory, type EtcdInput, type EtcdOperation } from "./etcd-history.ts";
import { Chronicle, deletionOf } from "./etcd-model.ts";
import { checkEtcdWatch } from "./etcd-watches.ts";

const key = Buffer.from("k");
const kv = { key, value: key, createRevision: 2, modRevision: 2, version: 1, lease: 7n };
const chronicle = new Chronicle();
chronicle.append([kv]);
chronicle.append([deletionOf(kv, 3)]);

function at(call: number, input: EtcdInput, output: object | string | null): EtcdOperation {
  return { call, return: output === null ? null : call + 1, input, output } as EtcdOperation;
}

test("a history needs a cause for each change, and no lease ends early", () => {
  const lease = { id: 7n, ttlSeconds: 2 };
  const grant = at(0, { type: "grant", ...lease }, { revision: 1, ttlSeconds: 2 });
  const put = { type: "put", key, value: key, lease: 7n, wantPrevious: false } as const;
  const stored = at(10, put, { type: "put", revision: 2, previous: null });
  const renewed = at(900, { type: "renew", ...lease }, { revision: 2, ttlSeconds: 2 });
  const ended = (ms: number) => at(ms, { type: "leases" }, { revision: 3, ids: [] });
  const isRight = (...operations: EtcdOperation[]) =>
    checkEtcdHistory(chronicle, [grant, ...operations]).length === 0;
  assert.ok(isRight(stored, ended(2100)));
  assert.ok(isRight(at(10, put, null), ended(2100)));
  assert.ok(isRight(stored, renewed, ended(3000)));
  assert.ok(isRight(stored, at(20, { type: "revoke", id: 7n }, null), ended(100)));
  assert.ok(!isRight(stored, ended(1900)));
  assert.ok(!isRight(stored, renewed, ended(2100)));
  assert.ok(!isRight(ended(2100)));
  assert.ok(!isRight(at(10, put, "lease_not_found")));
  assert.ok(!isRight(stored, at(20, { type: "leases" }, { revision: 1, ids: [7n] })));
});

test("a renewal that is answered late does not shorten a lease", () => {
  const lease = { id: 7n, ttlSeconds: 2 };
  const put = { type: "put", key, value: key, lease: 7n, wantPrevious: false } as const;
  const renewal = (ms: number) =>
    at(ms, { type: "renew", ...lease }, { revision: 2, ttlSeconds: 2 });
  const isRight = (endedMs: number) =>
    checkEtcdHistory(chronicle, [
      at(0, { type: "grant", ...lease }, { revision: 1, ttlSeconds: 2 }),
      at(10, put, { type: "put", revision: 2, previous: null }),
      { ...renewal(20), return: 1000 },
      renewal(900),
      at(endedMs, { type: "leases" }, { revision: 3, ids: [] }),
    ]).length === 0;
  assert.ok(isRight(3000));
  assert.ok(!isRight(2100));
});

test("a watch may not lose, repeat or change an event, or end without a compaction", () => {
  const wants = { wantPrevious: true, wantsPuts: true, wantsDeletions: true, wantsProgress: false };
  const watch = { start: key, end: null, startRevision: 2, ...wants };
  const header = { id: 0n, revision: 3 };
  const created = { ...header, type: "created" } as const;
  const put = { ...header, type: "events", events: [{ current: kv, previous: null }] } as const;
  const deletion = { ...put, events: [{ current: deletionOf(kv, 3), previous: kv }] };
  const bare = { ...put, events: [{ current: deletionOf(kv, 3), previous: null }] };
  const progress = { ...header, type: "progress" } as const;
  const isRight = (compactedMax: number, ...messages: WatchMessage[]) => {
    const received = [created, ...messages].map((message) => ({ message, compactedMax }));
    return checkEtcdWatch(chronicle, { watch, received }).length === 0;
  };
  assert.ok(isRight(-1, put, deletion, progress));
  assert.ok(isRight(3, put, bare));
  assert.ok(isRight(3, { ...header, type: "compacted", compacted: 3 }));
  assert.ok(!isRight(2, { ...header, type: "compacted", compacted: 2 }));
  assert.ok(!isRight(2, put, bare));
  assert.ok(!isRight(-1, deletion));
  assert.ok(!isRight(-1, put, put));
  assert.ok(!isRight(-1, put, progress));
});
