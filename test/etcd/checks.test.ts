import assert from "node:assert/strict";
import { test } from "node:test";
import { ServiceError } from "../../server/base/api/errors.ts";
import { readConfig } from "../../server/base/config/config.ts";
import { needsOf, needsOfWatch } from "../../server/data/namespaces/rights.ts";
import { orderOf, SortWindow } from "../../server/data/namespaces/sort-window.ts";
import { decodeRequest } from "../../server/protocols/etcd/decode.ts";
import { codes, etcdErrorOf, etcdErrors, resumable } from "../../server/protocols/etcd/errors.ts";
import { type TxnMessage, txnOf } from "../../server/protocols/etcd/key-requests.ts";
import { schema } from "../../server/protocols/etcd/messages.ts";
import { gatewayMethods } from "../../server/protocols/etcd/methods.ts";
import { EtcdWatchStream, fragmentsOf } from "../../server/protocols/etcd/watch-stream.ts";
import { Refused } from "../../storage/namespace/requests.ts";

const type = schema.lookupType("TxnRequest");
const b = (text: string) => Buffer.from(text);
const put = (key: string, more = {}) => ({ request_put: { key: b(key), ...more } });
const get = (key: string, more = {}) => ({ request_range: { key: b(key), ...more } });
const del = (key: string, end = "") => ({
  request_delete_range: { key: b(key), range_end: b(end) },
});
const txn = (success: object[], failure: object[] = []) => ({ request_txn: { success, failure } });
const gets = (count: number) => Array.from({ length: count }, () => get("a"));
const nested = (depth: number): object => (depth === 0 ? get("a") : txn([nested(depth - 1)]));

function check(success: object[], compare: object[] = []) {
  return txnOf(
    decodeRequest(
      type,
      Buffer.from(type.encode({ success, compare }).finish()),
      Infinity,
    ) as TxnMessage,
  );
}

test("wrong requests get the errors of etcd", () => {
  const cases: [keyof typeof etcdErrors, object[]][] = [
    ["emptyKey", [put("")]],
    ["emptyKey", [del("", "\0")]],
    ["emptyKey", [txn([], [get("")])]],
    ["keyNotFound", [{}]],
    ["valueProvided", [put("a", { ignore_value: true, value: b("v") })]],
    ["leaseProvided", [put("a", { ignore_lease: true, lease: 1 })]],
    ["invalidSort", [get("a", { sort_order: 3 })]],
    ["invalidSort", [get("a", { sort_target: -1 })]],
    ["tooManyOperations", gets(129)],
    ["tooManyOperations", [txn(gets(128))]],
    ["tooManyOperations", [nested(32)]],
    ["tooManyOperations", Array.from({ length: 64 }, () => txn(gets(64)))],
    ["duplicateKey", [put("a"), put("a")]],
    ["duplicateKey", [put("b"), del("a", "c")]],
    ["duplicateKey", [del("a", "\0"), put("z")]],
    ["duplicateKey", [txn([put("a")]), txn([], [del("a")])]],
    ["duplicateKey", [txn([], [put("a"), put("a")])]],
  ];
  cases.forEach(([name, success], at) =>
    assert.throws(() => check(success), etcdErrors[name], `case ${at}`),
  );
  assert.throws(() => check([], [{}]), etcdErrors.emptyKey);
  assert.throws(() => check([], [{ key: b("a"), result: 9 }]), /unknown result/);
});

test("requests at the limits, and writes that exclude each other, are accepted", () => {
  for (const success of [
    gets(128),
    [txn(gets(127))],
    [nested(31)],
    [del("a", "c"), del("b"), put("c")],
    [txn([put("a")], [put("a")]), txn([put("b")], [del("b")])],
  ]) {
    assert.equal(check(success).success.length, success.length);
  }
});

test("a flood of empty messages is refused before it is decoded", () => {
  const flood = Buffer.alloc(1 << 20, Buffer.of(0x12, 0));
  assert.throws(() => decodeRequest(type, flood, Infinity), etcdErrors.tooManyOperations);
  assert.throws(() => decodeRequest(type, Buffer.alloc(999, 0x12), Infinity), {
    name: "EtcdError",
  });
});

test("a comparison uses only the operand of its target", () => {
  const { compares } = check(
    [],
    [
      { key: b("a"), target: 2, mod_revision: 7 },
      { key: b("a"), range_end: b("\0"), target: 1, version: 7 },
    ],
  );
  assert.deepEqual(
    compares.map(({ target, number, end }) => [target, number, end]),
    [
      ["modRevision", 7n, b("a\0")],
      ["createRevision", 0n, null],
    ],
  );
});

test("each field of a request keeps its meaning", () => {
  const bounds = {
    min_mod_revision: 1,
    max_mod_revision: 2,
    min_create_revision: 3,
    max_create_revision: 4,
  };
  for (const [operation, expected] of [
    [
      get("a", bounds),
      { modRevisionMin: 1, modRevisionMax: 2, createRevisionMin: 3, createRevisionMax: 4 },
    ],
    [
      get("a", { sort_order: 1, sort_target: 2 }),
      { sortOrder: "ascend", sortTarget: "createRevision" },
    ],
    [
      get("a", { sort_order: 2, sort_target: 3 }),
      { sortOrder: "descend", sortTarget: "modRevision" },
    ],
    [get("a", { count_only: true }), { countOnly: true, keysOnly: false, isSerializable: false }],
    [get("a", { keys_only: true }), { countOnly: false, keysOnly: true, isSerializable: false }],
    [
      get("a", { serializable: true, limit: 5, revision: 6, sort_target: 1 }),
      { isSerializable: true, limit: 5, revision: 6, sortOrder: "none", sortTarget: "version" },
    ],
    [{ request_delete_range: { key: b("a"), prev_kv: true } }, { wantPrevious: true }],
    [put("a", { ignore_value: true }), { value: null, lease: 0n, wantPrevious: false }],
    [put("a", { ignore_lease: true }), { value: b(""), lease: null }],
  ]) {
    assert.partialDeepStrictEqual(check([operation]).success[0], expected);
  }
  const { compares } = check(
    [],
    [1, 2, 3].map((result) => ({ key: b("a"), result, target: 4, lease: 7 })),
  );
  assert.deepEqual(
    compares.map(({ target, operator, number }) => `${target} ${operator} ${number}`),
    ["lease > 7", "lease < 7", "lease != 7"],
  );
});

test("the filters and options of a watch keep their meaning", async () => {
  const requestType = schema.lookupType("WatchRequest");
  const requests = [{ filters: [0] }, { filters: [1] }, { progress_notify: true }].map((fields) =>
    requestType.decode(requestType.encode({ create_request: fields }).finish()),
  );
  const wanted: boolean[][] = [];
  const add = (_id, it) => wanted.push([it.wantsPuts, it.wantsDeletions, it.wantsProgress]);
  const namespace = { watch: () => ({ room: null, has: () => false, add, close() {} }) };
  const rpc = {
    receive: () => requests.shift() ?? null,
    chargeAnother: () => {},
    call: { isOpen: false },
    input: {},
  };
  await new EtcdWatchStream({ namespace, rpc }).run();
  assert.deepEqual(wanted, [
    [false, true, false],
    [true, false, false],
    [true, true, true],
  ]);
});

const kv = { key: b("k"), value: b("v"), createRevision: 2, modRevision: 3, version: 4, lease: 5n };
const sentKv = {
  key: "aw==",
  create_revision: 2,
  mod_revision: 3,
  version: 4,
  value: "dg==",
  lease: 5,
};
const sentAs = (kind, message) =>
  kind.toObject(kind.decode(kind.encode(message).finish()), { longs: Number, bytes: String });

test("each method passes its arguments on, and answers with the fields of etcd", async () => {
  const range = { type: "range", revision: 6, kvs: [kv], more: true, count: 7 };
  const answers = [
    range,
    { type: "put", revision: 7, previous: kv },
    { type: "delete", revision: 8, deleted: 2, previous: [kv] },
  ];
  const responses = [
    { response_range: { header: { revision: 6 }, kvs: [sentKv], more: true, count: 7 } },
    { response_put: { header: { revision: 7 }, prev_kv: sentKv } },
    { response_delete_range: { header: { revision: 8 }, deleted: 2, prev_kvs: [sentKv] } },
  ];
  const results = {
    run: { type: "txn", succeeded: true, answers },
    grant: { id: 4n, ttlSeconds: 30 },
    renew: { ttlSeconds: 30 },
    lease: { remainingSeconds: 20, grantedSeconds: 30, keys: [b("k")] },
    leases: { ids: [4n, -5n] },
    status: { usedBytes: 700 },
  };
  const times = { ID: 4, TTL: 20, grantedTTL: 30, keys: ["aw=="] };
  const sizes = { dbSize: 700, dbSizeInUse: 700, raftIndex: 12, raftAppliedIndex: 11, raftTerm: 3 };
  const errors = ["etcdserver: no leader", "alarm:NOSPACE"];
  const empty = { type: "txn", compares: [], success: [], failure: [] };
  for (const [path, request, asked, expected] of [
    ["kv/txn", {}, ["run", empty], { succeeded: true, responses }],
    ["kv/compaction", { revision: 5 }, ["compact", 5, false], {}],
    ["kv/compaction", { revision: 5, physical: true }, ["compact", 5, true], {}],
    ["lease/grant", { ID: 3, TTL: 40 }, ["grant", 3n, 40], { ID: 4, TTL: 30 }],
    ["lease/grant", { TTL: -1 }, ["grant", 0n, 2], { ID: 4, TTL: 30 }],
    ["lease/revoke", { ID: 4 }, ["revoke", 4n], {}],
    ["kv/lease/revoke", { ID: 4 }, ["revoke", 4n], {}],
    ["lease/timetolive", { ID: 4, keys: true }, ["lease", 4n, true], times],
    ["kv/lease/timetolive", { ID: 4 }, ["lease", 4n, false], times],
    ["lease/leases", {}, ["leases"], { leases: [{ ID: 4 }, { ID: -5 }] }],
    ["maintenance/status", {}, ["status", false], { version: "3.5.24", ...sizes, errors }],
    ["maintenance/alarm", { alarm: 1 }, ["status", true], { alarms: [{ memberID: 8, alarm: 1 }] }],
    ["maintenance/alarm", { alarm: 2 }, ["status", true], {}],
    ["maintenance/defragment", {}, ["swept"], {}],
    ["auth/status", {}, ["status", false], { enabled: true, authRevision: 7 }],
  ]) {
    const call = { principal: { kind: "user", epoch: 6 } };
    const calls: unknown[] = [];
    const namespace = { isFull: (bytes) => bytes === 700 };
    for (const name of [...Object.keys(results), "compact", "revoke", "swept"]) {
      namespace[name] = async (...args) => {
        calls.push([name, ...args.slice(0, args.indexOf(call))]);
        return { revision: 9, ...results[name] };
      };
    }
    const indexesOf = () => ({ committed: 12, applied: 11 });
    const members = { ownId: 8, view: { leaderOf: () => null, indexesOf, termOf: () => 3 } };
    const served = { namespace, members, rpc: { call }, header: (revision) => ({ revision }) };
    const { requestType, responseType, run } = gatewayMethods.get(path) ?? assert.fail(path);
    const reply = await run(served, requestType.decode(requestType.encode(request).finish()));
    const { leader: _, ...sent } = sentAs(responseType, reply);
    assert.deepEqual([calls, sent], [[asked], { header: { revision: 9 }, ...expected }], path);
  }
});

test("a watch has its range and its start, and each message has the fields of etcd", async () => {
  const [requestType, responseType] = ["WatchRequest", "WatchResponse"].map((name) =>
    schema.lookupType(name),
  );
  const create_request = { key: b("a"), range_end: b("c"), start_revision: 6, prev_kv: true };
  const requests = [requestType.decode(requestType.encode({ create_request }).finish())];
  const added: unknown[] = [];
  const sent: unknown[] = [];
  const events = [
    { current: kv, previous: null },
    { current: { ...kv, version: 0 }, previous: kv },
  ];
  const watch = ({ send }) => ({
    room: null,
    has: (id) => id === 0n,
    close() {},
    add(id, { start, end, startRevision, wantPrevious }) {
      added.push(id, `${Buffer.from(start)}${Buffer.from(end)}`, startRevision, wantPrevious);
      send({ type: "events", id, revision: 7, events });
      send({ type: "progress", id, revision: 8 });
      send({ type: "compacted", id, revision: 9, compacted: 5 });
    },
  });
  const send = (_type, message) => sent.push(sentAs(responseType, message));
  const rpc = {
    receive: () => requests.shift() ?? null,
    chargeAnother: () => {},
    call: { isOpen: false },
    input: {},
    send,
  };
  const header = (revision) => ({ revision });
  await new EtcdWatchStream({ namespace: { watch }, rpc, header }).run();
  assert.deepEqual(added, [1n, "ac", 6, true]);
  assert.partialDeepStrictEqual(sent, [
    { header: header(7), watch_id: 1, events: [{ kv: sentKv }, { type: 1, prev_kv: sentKv }] },
    { header: header(8), watch_id: 1 },
    { watch_id: 1, canceled: true, compact_revision: 5 },
  ]);
  assert.ok(!sent[0].events[0].type && !sent[0].fragment && !sent[1].canceled);
});

test("failures have the status and the text by which clients of etcd decide to repeat", () => {
  const shown = (thrown) => {
    const { code, message } = etcdErrorOf(thrown) ?? assert.fail();
    return `${codes[code].grpc} ${message.replace(/^etcdserver: |(?<=^flotilla):.*/, "")}`;
  };
  for (const [reason, expected] of Object.entries({
    compacted: "11 mvcc: required revision has been compacted",
    future_revision: "11 mvcc: required revision is a future revision",
    key_not_found: "3 key not found",
    lease_not_found: "5 requested lease not found",
    lease_exists: "9 lease already exists",
    ttl_too_large: "11 too large lease TTL",
    no_space: "8 mvcc: database space exceeded",
    key_too_long: "3 flotilla",
    too_many_keys: "8 flotilla",
    too_many_leases: "8 flotilla",
    loading: "14 flotilla",
    busy: "14 flotilla",
  })) {
    assert.equal(shown(new Refused(reason)), expected);
  }
  for (const [code, expected, inWatch = expected] of [
    ["unauthenticated", "16 invalid auth token", "14 flotilla"],
    ["forbidden", "7 permission denied", "14 flotilla"],
    ["no_leader", "14 no leader"],
    ["starting", "14 no leader"],
    ["outcome_unknown", "14 request timed out"],
    ["shutting_down", "14 server stopped"],
    ["disk_full", "8 mvcc: database space exceeded"],
    ["overloaded", "14 flotilla"],
    ["client_limit", "14 flotilla"],
    ["too_many_watchers", "14 flotilla"],
    ["too_many_idempotency_keys", "14 flotilla"],
    ["bad_request", "3 flotilla"],
  ]) {
    const error = new ServiceError(code, "a detail");
    assert.deepEqual([shown(error), shown(resumable(error))], [expected, inWatch], code);
  }
  assert.equal(etcdErrorOf(new ServiceError("internal", "a secret")), null);
});

test("a sort in small windows has each key once, and keys that tie ascend", () => {
  const kvs = [..."abcdef"].map((key, at) => ({
    ...kv,
    key: b(key),
    value: b("zxzyxy"[at]),
    version: [2, 1, 2, 1, 3, 1][at],
    createRevision: [6, 4, 5, 1, 3, 2][at],
    modRevision: [7, 12, 8, 11, 9, 10][at],
  }));
  for (const [sortTarget, sortOrder, expected] of [
    ["key", "descend", "fedcba"],
    ["value", "ascend", "bedfac"],
    ["value", "descend", "acdfbe"],
    ["version", "none", "bdface"],
    ["version", "descend", "eacbdf"],
    ["createRevision", "ascend", "dfebca"],
    ["modRevision", "descend", "bdfeca"],
  ]) {
    for (const [countMax, bytesMax] of [
      [1, Infinity],
      [2, Infinity],
      [9, 600],
    ]) {
      const sorted = [];
      for (let rounds = 0; rounds < kvs.length; rounds++) {
        const order = orderOf({ sortOrder, sortTarget });
        const window = new SortWindow(order, sorted.at(-1) ?? null, countMax);
        for (const each of kvs) {
          window.add([each]);
          window.fit(bytesMax);
        }
        sorted.push(...window.finish());
      }
      assert.equal(sorted.map(({ key }) => key).join(""), expected, `${sortTarget} ${sortOrder}`);
    }
  }
});

test("a request needs `read` for all that it reveals, in both branches", () => {
  const named = (needs) => needs.map(([permission, { start }]) => `${permission} ${start}`);
  const request = check(
    [put("b", { prev_kv: true }), txn([], [del("c"), get("d")])],
    [{ key: b("a") }],
  );
  assert.deepEqual(named(needsOf(request)), ["read a", "write b", "read b", "write c", "read d"]);
  assert.deepEqual(named(needsOfWatch({ start: b("a"), end: b("b") })), ["watch a", "read a"]);
  assert.deepEqual(named(needsOfWatch({ start: b("a"), end: b("a\0") })), ["read a"]);
});

test("fragments keep the order of events, and have at least one", () => {
  const events = [2000, 600, 600, 600, 1].map((kib, modRevision) => {
    const value = Buffer.alloc(kib * 1024);
    const current = { key: b("a"), value, createRevision: 1, modRevision, version: 1, lease: 0n };
    return { current, previous: null };
  });
  const parts = fragmentsOf(events).map((part) => part.map(({ current }) => current.modRevision));
  assert.deepEqual(parts, [[0], [1, 2], [3, 4]]);
});

test("--etcd-listen can be repeated, and is closed beyond loopback", () => {
  const reading = readConfig(["--etcd-listen", "2379", "--etcd-listen=k8s=2479"], {}, "");
  assert.deepEqual(reading.type === "config" && reading.config.etcdListen, [
    { namespace: "default", port: 2379 },
    { namespace: "k8s", port: 2479 },
  ]);
  for (const wrong of ["70000", "a/b=1", "=1", "a=", "1,b=1", "host:1"]) {
    assert.equal(readConfig([`--etcd-listen=${wrong}`], {}, "").type, "errors", wrong);
  }
  assert.equal(readConfig(["--etcd-listen=2379", "--http-host=0.0.0.0"], {}, "").type, "errors");
});
