import assert from "node:assert/strict";
import { test } from "node:test";
import { readConfig } from "../../server/base/config/config.ts";
import { needsOf, needsOfWatch } from "../../server/data/namespaces/rights.ts";
import { decodeRequest } from "../../server/protocols/etcd/decode.ts";
import { etcdErrors } from "../../server/protocols/etcd/errors.ts";
import { type TxnMessage, txnOf } from "../../server/protocols/etcd/key-requests.ts";
import { schema } from "../../server/protocols/etcd/messages.ts";
import { EtcdWatchStream, fragmentsOf } from "../../server/protocols/etcd/watch-stream.ts";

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
  const rpc = { receive: () => requests.shift() ?? null, call: { isOpen: false }, input: {} };
  await new EtcdWatchStream({ namespace, rpc }).run();
  assert.deepEqual(wanted, [
    [false, true, false],
    [true, false, false],
    [true, true, true],
  ]);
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
