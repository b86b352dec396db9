import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { BulkPace } from "../../server/data/keyspace/bulk-pace.ts";
import { Keyspace } from "../../server/data/keyspace/keyspace.ts";
import { bytes, make } from "../support/shard-harness.ts";
import { startServer } from "./support.ts";

/** An event loop in virtual time. */
class Loop {
  nowMs = 0;
  #idleMs = 0;
  readonly due: (() => void)[] = [];
  readonly options = {
    clock: () => this.nowMs,
    idleMs: () => this.#idleMs,
    timers: {
      after: (_ms: number, run: () => void) => {
        this.due.push(run);
        return { cancel() {} };
      },
    },
  };

  async passOneMs(isIdle: boolean): Promise<void> {
    this.nowMs += 1;
    this.#idleMs += Number(isIdle);
    this.due.splice(0).forEach((run) => run());
    await nextTurn();
  }
}

interface Scene {
  readonly pieces: number;
  /** Time for which each piece keeps the event loop busy. */
  readonly workMs: number;
  readonly smallPerMs?: number;
  readonly leftMs?: number;
}

/** Returns the times at which pieces begin that all arrive just after a small request. */
async function startsOf({ pieces, workMs, smallPerMs = 0, leftMs = 60_000 }: Scene) {
  const loop = new Loop();
  const pace = new BulkPace(loop.options);
  const starts: number[] = [];
  pace.small();
  for (let piece = 0; piece < pieces; piece++) {
    void pace.begin(100, leftMs)?.then(() => starts.push(loop.nowMs));
  }
  while (loop.due.length > 0) {
    Array.from({ length: smallPerMs }, () => pace.small());
    await loop.passOneMs(loop.nowMs >= (starts.at(-1) ?? -1000) + workMs);
  }
  return starts;
}

test("the event loop rests after each piece for as long as the piece has worked", async () => {
  assert.deepEqual(await startsOf({ pieces: 4, workMs: 5 }), [1, 11, 21, 31]);
});

test("pieces also begin on a node that never rests", async () => {
  assert.deepEqual(await startsOf({ pieces: 3, workMs: Infinity }), [30, 60, 90]);
  assert.deepEqual(await startsOf({ pieces: 3, workMs: Infinity, smallPerMs: 8 }), [2, 4, 6]);
});

test("a piece waits for a tenth of its time at most, and not after the small requests", async () => {
  assert.deepEqual(await startsOf({ pieces: 4, workMs: Infinity, leftMs: 400 }), [30, 40, 40, 40]);
  assert.equal((await startsOf({ pieces: 100, workMs: Infinity })).at(-1), 251);
});

test("the node's own pieces follow each other after a rest", async () => {
  const startsOfOwn = async (takesMs: number) => {
    const loop = new Loop();
    const pace = new BulkPace(loop.options);
    const starts: number[] = [];
    const ends = new Map<number, () => void>();
    for (let piece = 0; piece < 3; piece++) {
      pace.inBackground((onEnd) => {
        starts.push(loop.nowMs);
        ends.set(loop.nowMs + takesMs, onEnd);
      });
    }
    while (loop.due.length > 0) {
      ends.get(loop.nowMs)?.();
      await loop.passOneMs(false);
    }
    return starts;
  };
  assert.deepEqual(await startsOfOwn(70), [30, 130, 230]);
  assert.deepEqual(await startsOfOwn(Infinity), [30, 1050, 2070]);
});

test("large batches and deletions wait only after a recent get or put", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  let nowMs = 0;
  // Only a piece that waits asks for the idle time.
  const idleMs = context.mock.fn(() => nowMs);
  const keyspace = new Keyspace({ ...server.parts, clock: () => nowMs, idleMs });
  const batch = (length: number) => {
    const operations = Array.from({ length }, (_, at) => make.put(`{a}/${at}`, "x"));
    const consistency = { type: "linearizable" } as const;
    return keyspace.batch(
      { operations, consistency, fence: null, idempotency: null },
      server.call(),
    );
  };
  const deletion = { prefix: bytes("{a}/"), start: null, limit: 1000, fence: null };
  const waits = async (work: Promise<unknown>): Promise<boolean> => {
    idleMs.mock.resetCalls();
    await work;
    return idleMs.mock.callCount() > 0;
  };
  const key = bytes("light");
  const smallRequests = [
    () => keyspace.execute(make.put("light", "x"), server.call()),
    () => keyspace.query({ type: "get", key }, { type: "linearizable" }, server.call()),
  ];
  for (const send of smallRequests) {
    assert.equal(await waits(batch(100)), false);
    assert.equal(await waits(keyspace.deletePrefix(deletion, server.call())), false);
    await send();
    assert.equal(await waits(batch(16)), false);
    assert.equal(await waits(batch(100)), true);
    assert.equal(await waits(keyspace.deletePrefix(deletion, server.call())), true);
    nowMs += 1000;
  }
});
