import assert from "node:assert/strict";
import { connect } from "node:net";
import { after, before, describe, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Revision } from "../../cluster/types.ts";
import type { CommandRequest } from "../../server/data/keyspace/operations.ts";
import { make } from "../support/shard-harness.ts";
import { MemoryAccess } from "./memory-access.ts";
import { startServer, type TestServer } from "./support.ts";

const bytes = (text: string) => Buffer.from(text);
const linearizable = { type: "linearizable" } as const;

describe("the keyspace applies its rules without HTTP", () => {
  let server: TestServer;
  const execute = (request: CommandRequest) => server.keyspace.execute(request, server.call());
  /** Returns a key that is not on the shard of `key`. */
  const awayFrom = (key: string): string => {
    const shardOf = (name: string) => server.service.shardOf(bytes(name));
    return ["b", "c", "d", "e", "f", "g"].find((each) => shardOf(each) !== shardOf(key)) ?? key;
  };

  before(async () => {
    server = await startServer({ keyBytesMax: 8, valueBytesMax: 4 });
  });
  after(() => server.close());

  test("a command and a query need no shard, and have typed results", async () => {
    const { value } = await server.keyspace.execute(make.put("a", "1"), server.call());
    assert.equal(value.result.created, true);
    const query = { type: "get", key: bytes("a") } as const;
    const read = await server.keyspace.query(query, linearizable, server.call());
    assert.equal(read.value.record?.modRevision, value.result.revision);
  });

  test("a failed condition is an error with the present state of the key", async () => {
    const { value } = await server.keyspace.execute(make.put("a", "1"), server.call());
    await assert.rejects(execute({ ...make.put("a", "2"), condition: { type: "absent" } }), (e) => {
      const { code, options } = e as { code: string; options: { current: { version: number } } };
      return code === "precondition_failed" && options.current.version === value.result.version;
    });
  });

  test("keys and values beyond the limits are refused in every operation", async () => {
    const key = bytes("123456789");
    const call = server.call();
    const tooLong = { code: "key_too_long" };
    const { keyspace } = server;
    const large = make.put("a", "12345");
    const branches = { type: "transaction", compares: [], success: [], fence: null } as const;
    const batch = { consistency: linearizable, fence: null, idempotency: null };
    const wanted = { owner: "o", ttlMs: 1, waitMs: 0, value: bytes(""), token: null, stays: false };
    await assert.rejects(execute(make.put("", "v")), { code: "bad_key" });
    await assert.rejects(execute({ type: "group_end", group: key }), tooLong);
    await assert.rejects(keyspace.query({ type: "get", key }, linearizable, call), tooLong);
    await assert.rejects(keyspace.acquireLock({ ...wanted, lock: key }, call), tooLong);
    await assert.rejects(server.queues.take({ ...wanted, prefix: key }, call), tooLong);
    await assert.rejects(execute(large), { code: "value_too_large" });
    await assert.rejects(execute({ ...branches, failure: [large] }), /value of failure 0/);
    await assert.rejects(keyspace.batch({ ...batch, operations: [large] }, call), /operation 0/);
  });

  test("a request at a limit is accepted, and one beyond it is refused", async () => {
    const { keyspace } = server;
    const get = { type: "get", key: bytes("a") } as const;
    const compare = {
      key: get.key,
      target: "mod_revision",
      operator: "equal",
      operand: 0,
    } as const;
    const transaction = (more: object) =>
      execute({
        type: "transaction",
        compares: [compare],
        success: [get],
        failure: [get],
        fence: null,
        ...more,
      });
    const many = <T>(count: number, item: T) => Array<T>(count).fill(item);
    const parts = keyspace.limits.batchOperationsMax;
    await execute(make.put("12345678", "1234"));
    await transaction({ success: many(parts - 2, get) });
    await assert.rejects(transaction({ success: many(parts - 1, get) }), /parts in all/);
    await assert.rejects(transaction({ success: [make.put("a", "12345")] }), /value of success 0/);
    const key = bytes("123456789");
    await assert.rejects(transaction({ compares: [{ ...compare, key }] }), {
      code: "key_too_long",
    });
    const watch = (selectors) => () => keyspace.watch({ selectors }, server.call());
    assert.throws(watch([{ type: "key", key }]), { code: "key_too_long" });
    assert.throws(watch(many(101, { type: "key", key: get.key })), /up to 100 keys/);
  });

  test("an append stops at the node's limit of values", async () => {
    const append = { ...make.put("long", "123"), type: "append", ttlMs: "keep" } as const;
    await execute(append);
    await assert.rejects(execute(append), { code: "value_too_large" });
  });

  test("without a coordinator, the key, its fence and its TTL group must be on one shard", async () => {
    const away = bytes(awayFrom("a"));
    const put = make.put("a", "v");
    const crossShard = { code: "cross_shard" };
    await assert.rejects(execute({ ...put, ttlMs: { group: away } }), crossShard);
    await assert.rejects(
      execute({ ...put, fence: { lock: away, token: Revision(1) } }),
      crossShard,
    );
    const query = { type: "get_many", keys: [bytes("a"), away], bytesMax: 9 } as const;
    await assert.rejects(server.keyspace.query(query, linearizable, server.call()), crossShard);
  });

  test("an acknowledgement needs a valid key", async () => {
    await server.keyspace.acknowledge(bytes("a"), "i", server.call());
    await assert.rejects(server.keyspace.acknowledge(bytes(""), "i", server.call()), {
      code: "bad_key",
    });
  });
});

test("a call without a token is refused when the cluster needs one", async (context) => {
  const access = new MemoryAccess();
  access.administrator("root");
  const server = await startServer({}, { access: access.control });
  context.after(() => server.close());
  await assert.rejects(server.keyspace.execute(make.put("a", "v"), server.call()), {
    code: "unauthenticated",
  });
});

test("calls of another protocol count toward the same limit as those of HTTP", async (context) => {
  const server = await startServer({ inflightRequestsMax: 1 });
  context.after(() => server.close());
  const call = server.call();
  assert.equal(call.admit(0), null);
  assert.equal((await server.request({ url: "/v1/kv/a" })).statusCode, 503);
  call.end();
  assert.equal((await server.request({ url: "/v1/kv/a" })).statusCode, 404);
});

test("a request counts its memory even if its client has left before it began", async (context) => {
  let confirmed = Promise.resolve(true);
  const access = new MemoryAccess({ confirm: () => confirmed });
  access.administrator("root");
  const server = await startServer({}, { access: access.control });
  context.after(() => server.close());
  const load = () => server.keyspace.callLimits.load;
  const counted = Promise.withResolvers<number>();
  const query = server.service.query.bind(server.service);
  server.service.query = async (...request) => {
    const served = await query(...request);
    const before = load().heldBytes;
    request[3].hold(100_000);
    counted.resolve(load().heldBytes - before);
    return served;
  };
  // The node does not know this token yet, so the request waits before its handler.
  const confirmation = Promise.withResolvers<boolean>();
  confirmed = confirmation.promise;
  const socket = connect((await server.listen()).port, "127.0.0.1");
  const token = `Authorization: Bearer ${access.tokenOf("ann")}`;
  socket.write(`GET /v1/kv/a HTTP/1.1\r\nHost: 127.0.0.1\r\n${token}\r\n\r\n`);
  await until(() => load().requests === 1);
  socket.resetAndDestroy();
  await until(() => load().requests === 0);
  access.administrator("ann");
  confirmation.resolve(true);
  assert.equal(await counted.promise, 100_000);
  await until(() => load().heldBytes === 0);
});

async function until(holds: () => boolean): Promise<void> {
  while (!holds()) {
    await setTimeout(5, null, { ref: false });
  }
}
