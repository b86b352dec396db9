import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";
import { ShardId } from "../../cluster/types.ts";
import { ServiceError } from "../../server/base/api/errors.ts";
import type { HeldPart } from "../../server/base/api/service.ts";
import { decodeAnswer, encodePoll } from "../../server/data/watch/codec.ts";
import { firstPosition } from "../../server/data/watch/positions.ts";
import { until } from "../support/eventually.ts";
import { bytes, make } from "../support/shard-harness.ts";
import { WatchNodes } from "./watch-nodes.ts";

const largeBytes = 600_000;
const large = "v".repeat(largeBytes);

/** The memory of a client that has no room for a large value until it has been refused often. */
class TightPart implements HeldPart {
  bytes = 0;
  refusalsLeft = 10;

  readonly hold = (more: number): ServiceError | null => {
    if (this.bytes + more >= largeBytes && this.refusalsLeft-- > 0) {
      return new ServiceError("client_limit", "no room");
    }
    this.bytes += more;
    return null;
  };

  readonly release = (): void => {
    this.bytes = 0;
  };
}

/** Starts a watch of the state on a node without a replica. */
async function remoteWatch(context: TestContext, reserveBytes = 0, more = {}) {
  const all = await WatchNodes.create({ nodes: 2, shards: 1, holders: () => [1], reserveBytes });
  context.after(() => all.stop());
  const part = new TightPart();
  const request = { initial: true, part: () => part, signal: context.signal, ...more };
  const stream = all.node(0).watch(request);
  const items = stream[Symbol.asyncIterator]();
  const next = async (): Promise<string> => {
    const result = await items.next();
    return result.done === true ? "end" : result.value.type;
  };
  return { all, part, next };
}

describe("the memory of a watch", { timeout: 60_000 }, () => {
  test("a large page is not read again before the client has room for it", async (t) => {
    const { all, part, next } = await remoteWatch(t);
    all.write(make.put("a", large));
    const scan = t.mock.method(all.node(0), "scan");
    assert.equal(await next(), "records");
    assert.equal(scan.mock.callCount(), 2);
    assert.equal(part.bytes, largeBytes);
    assert.deepEqual([await next(), await next(), part.bytes], ["filler", "synced", 0]);
  });

  test("a watch that waits for its client holds no change from another node", async (t) => {
    let room: Promise<void> | null = null;
    const { all, part, next } = await remoteWatch(t, 0, { room: () => room });
    assert.equal(await next(), "synced");
    all.write(make.put("a", large));
    assert.deepEqual([await next(), await next()], ["change", "filler"]);
    assert.ok(part.bytes > 0);
    const gate = Promise.withResolvers<void>();
    room = gate.promise;
    const later = next();
    await until("the memory is free", () => part.bytes === 0);
    all.write(make.put("b", "1"));
    room = null;
    gate.resolve();
    assert.equal(await later, "change");
  });

  test("a large change from another node counts until the reader has it", async (t) => {
    const { all, part, next } = await remoteWatch(t);
    assert.equal(await next(), "synced");
    all.write(make.put("a", large), make.put("b", "1"));
    const ask = t.mock.method(all.node(0), "ask");
    assert.equal(await next(), "change");
    assert.equal(ask.mock.callCount(), 2);
    assert.ok(part.bytes >= largeBytes);
    assert.deepEqual([await next(), await next(), part.bytes], ["filler", "change", 0]);
  });

  test("a watch continues although its client never has room", async (t) => {
    const { all, part, next } = await remoteWatch(t, 1);
    part.refusalsLeft = Infinity;
    all.write(make.put("a", large));
    assert.deepEqual([await next(), await next(), await next()], ["records", "filler", "synced"]);
    all.write(make.put("b", large), make.put("c", large));
    assert.deepEqual([await next(), await next(), await next()], ["change", "filler", "change"]);
  });

  test("a small change does not keep its large log entry alive", async (t) => {
    const { all } = await remoteWatch(t);
    all.write(make.put("a", "1"), make.put("b", large));
    const after = new Map([[ShardId(1), firstPosition]]);
    const stream = all.node(1).watch({ after, signal: t.signal });
    const first = await stream[Symbol.asyncIterator]().next();
    assert.ok(first.done !== true && first.value.type === "change");
    const { key, record } = first.value.event;
    assert.ok(key.buffer.byteLength + (record?.value.buffer.byteLength ?? 0) < largeBytes);
  });

  test("a node with a full connection answers a poll without changes", async (t) => {
    const { all } = await remoteWatch(t);
    all.write(make.put("a", large));
    const wanted = { filter: { type: "key", key: bytes("a") }, wantPrevious: false } as const;
    const poll = encodePoll({ ...wanted, after: firstPosition, bytesMax: 1000, waitMs: 0 });
    const answer = await all.node(1).service.answer(ShardId(1), poll, () => false);
    const chunk = { changes: [], position: firstPosition };
    assert.deepEqual(answer && decodeAnswer(answer), { type: "changes", chunk });
  });
});

describe("a watch that skips many changes", { timeout: 60_000 }, () => {
  for (const [where, node] of [
    ["on its own node", 1],
    ["on another node", 0],
  ] as const) {
    test(`searches them in several steps ${where}`, async (t) => {
      const all = await WatchNodes.create({ nodes: 2, shards: 1, holders: () => [1] });
      t.after(() => all.stop());
      for (let count = 0; count < 7000; count += 1) {
        all.write(make.put("other", ""));
      }
      all.write(make.put("a", "1"));
      const nextSlice = t.mock.fn(() => Promise.resolve());
      const ask = t.mock.method(all.node(node), "ask");
      const filter = { type: "key", key: bytes("a") } as const;
      const after = new Map([[ShardId(1), firstPosition]]);
      const stream = all.node(node).watch({ filter, after, nextSlice, signal: t.signal });
      for await (const item of stream) {
        if (item.type === "change") {
          break;
        }
      }
      assert.equal((node === 1 ? nextSlice : ask).mock.callCount(), 4);
    });
  }
});
