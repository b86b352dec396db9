import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer, type ServerHttp2Stream } from "node:http2";
import type { AddressInfo } from "node:net";
import { test, type TestContext } from "node:test";
import { setImmediate } from "node:timers/promises";
import { ServiceError } from "../../server/base/api/errors.ts";
import type { RequestContext } from "../../server/base/api/service.ts";
import { Budget, Holding } from "../../server/base/budget/budget.ts";
import { CallLimits } from "../../server/data/keyspace/call-limits.ts";
import type { NamespaceShard } from "../../server/data/namespaces/namespace-shard.ts";
import { AnswerPageReader } from "../../server/data/namespaces/answer-reader.ts";
import { GrpcWire } from "../../server/protocols/etcd/grpc-wire.ts";
import { schema } from "../../server/protocols/etcd/messages.ts";
import { PendingCalls, PortCall } from "../../server/protocols/etcd/port-call.ts";
import { Rpc } from "../../server/protocols/etcd/rpc.ts";
import { schedulerOf } from "../../server/protocols/shared/fair-scheduler.ts";
import { longLists } from "../sim/namespaces/long-lists.ts";
import { openCall } from "./raw-calls.ts";

const limits = {
  heldBytesMax: 192 << 20,
  ownerBytesMax: 96 << 20,
  inflightRequestsMax: 10,
  watchersMax: 10,
  transfersMax: 1,
  bodyTimeoutMs: 30_000,
  requestTimeoutMaxMs: 60_000,
  etcdRequestBytesMax: 1 << 20,
};
const clock = () => performance.now();

function newCall() {
  const budget = new Budget(limits);
  const account = budget.open("client");
  const options = {
    callLimits: new CallLimits(limits, budget),
    clock,
    timeoutMs: 5000,
    closing: new AbortController().signal,
    pendingCalls: new PendingCalls(limits),
    scheduler: schedulerOf(budget),
  };
  const call = new PortCall({ id: "", client: "10.0.0.9", account, trace: "" }, options, () => {});
  return { account, call, pendingCalls: options.pendingCalls };
}

/** Returns a call whose client takes nothing until `read` is called. */
async function unreadCall(context: TestContext, onCrowded = () => {}) {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  const session = connect(`http://127.0.0.1:${port}`, { settings: { initialWindowSize: 0 } });
  context.after(() => [session.destroy(), server.close()]);
  await once(session, "localSettings");
  const request = openCall(session, "Watch/Watch").resume();
  const { call, pendingCalls } = newCall();
  const [stream] = (await once(server, "stream")) as [ServerHttp2Stream];
  const rpc = new Rpc(new GrpcWire(stream, {}), call, limits, onCrowded);
  stream.on("error", () => {}).on("close", () => rpc.closed());
  return {
    rpc,
    request,
    stream,
    pendingCalls,
    read: () => session.settings({ initialWindowSize: 1 << 20 }),
  };
}

test("a stream has no room after a few small messages, until its client reads", async (context) => {
  const { rpc, read } = await unreadCall(context);
  const type = schema.lookupType("WatchResponse");
  let sent = 0;
  for (; rpc.room === null; sent += 1) {
    rpc.send(type, { created: true });
  }
  assert.ok(sent > 10 && sent < 100, `${sent} messages`);
  read();
  await rpc.room;
  assert.deepEqual([rpc.checkTimeouts(clock() + 3_600_000), rpc.outcome], [false, null]);
});

test("a client that stops reading a large answer stops its source, and is cut off", async (context) => {
  const { rpc } = await unreadCall(context);
  let [made, hasEnded] = [0, false];
  const sent = rpc.sendPieces(async function* () {
    try {
      for (; made < 100; await setImmediate()) {
        made += 1;
        yield Buffer.alloc(256 * 1024);
      }
    } finally {
      hasEnded = true;
    }
  });
  await setImmediate();
  assert.equal(rpc.checkTimeouts(clock() + 20_000), false);
  assert.equal(rpc.checkTimeouts(clock() + 40_000), true);
  await sent;
  assert.deepEqual([made, hasEnded, rpc.outcome], [1, true, "Canceled"]);
});

for (const [owners, retires] of [
  [["10.0.0.1", "10.0.0.2"], 0],
  [["10.0.0.1", "10.0.0.9"], 1],
] as const) {
  test(`a full lobby ${retires ? "retires those who fill it" : "leaves a quiet client's connection open"}`, async (context) => {
    let retired = 0;
    const { rpc, request, stream, pendingCalls } = await unreadCall(context, () => (retired += 1));
    owners.forEach((owner) =>
      assert.equal(pendingCalls.waiting.open(owner).hold(32 << 20, 1), null),
    );
    request.write(Buffer.alloc(32 * 1024));
    await once(stream, "close");
    assert.deepEqual([rpc.outcome, retired], ["Unavailable", retires]);
  });
}

/** Measures a list of two pages. `beforePage` runs in each pass. */
async function listOf(readsTwice: boolean, beforePage: (reading: AnswerPageReader) => void) {
  const { account, call } = newCall();
  const rights = { areLost: false };
  const admit = (context: RequestContext) => {
    if (rights.areLost) {
      throw new ServiceError("forbidden", "the right is lost");
    }
    return context;
  };
  const shard = { pause: () => setImmediate() } as NamespaceShard;
  const own = { form: longLists(readsTwice), explain: (error: unknown) => error };
  const reading = new AnswerPageReader({
    shard,
    call,
    context: call.context(),
    clock,
    admit,
    ...own,
  });
  const bytes = Buffer.from("k");
  const numbers = { createRevision: 2, modRevision: 2, version: 1, lease: 0n };
  const source = {
    readBytes: 100,
    async *pages() {
      for (let page = 0; page < 2; page += 1) {
        await reading.pause();
        beforePage(reading);
        yield [{ key: bytes, value: bytes, ...numbers }];
      }
    },
  };
  const list = await reading.run(() => reading.list(source, "range"));
  assert.ok("pieces" in list);
  return { account, rights, pieces: list.pieces()[Symbol.asyncIterator]() };
}

for (const readsTwice of [false, true]) {
  test(`a list that is ${readsTwice ? "read twice" : "kept"} ends with its client's right`, async () => {
    const { rights, pieces } = await listOf(readsTwice, () => {});
    assert.equal((await pieces.next()).done, false);
    rights.areLost = true;
    await assert.rejects(pieces.next(), { code: "forbidden" });
  });
}

test("a sort that grows only while it is sent stays within the memory that it has", async () => {
  const sizes: number[] = [];
  let isSent = false;
  const { account, pieces } = await listOf(true, (reading) => {
    if (isSent) {
      sizes.push(reading.reserveSort());
    }
  });
  const { heldBytes } = account;
  assert.equal(new Holding(account).hold(limits.ownerBytesMax - heldBytes, 1.25), null);
  isSent = true;
  assert.deepEqual([(await pieces.next()).done, (await pieces.next()).done], [false, false]);
  assert.ok(sizes.length === 2 && sizes.every((size) => size > 0 && size < heldBytes));
});
