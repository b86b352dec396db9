import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";
import { setImmediate as turn } from "node:timers/promises";
import { Revision, ShardId } from "../../cluster/types.ts";
import { ServiceError } from "../../server/base/api/errors.ts";
import type {
  KeySelector,
  WatchFilter,
  WatchItem,
  WatchPositions,
  WatchRequest,
} from "../../server/base/api/service.ts";
import { combine, matches, rangesOf } from "../../server/data/watch/filter.ts";
import { WatchHub } from "../../server/data/watch/hub.ts";
import { decodePositions, encodePositions } from "../../server/data/watch/positions.ts";
import type { ChangeEvent } from "../../storage/commands/commands.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { bytes, make } from "../support/shard-harness.ts";
import { type WatchNode, WatchNodes, type WatchNodesOptions } from "./watch-nodes.ts";
import { singleItems } from "../support/watch-items.ts";

const shard = ShardId(1);

/** Returns nodes that all have a replica of the only shard, unless `options` change this. */
async function nodes(
  context: TestContext,
  options: Partial<WatchNodesOptions> = {},
): Promise<WatchNodes> {
  const count = options.nodes ?? 1;
  const all = await WatchNodes.create({
    nodes: count,
    shards: 1,
    holders: () => Array.from({ length: count }, (_, at) => at),
    ...options,
  });
  context.after(() => all.stop());
  return all;
}

/** Returns the filter for all keys with this prefix. */
function under(prefix: string): WatchFilter {
  return { type: "prefix", prefix: bytes(prefix) };
}

function randomSelector(random: Prng, key: () => Uint8Array): KeySelector {
  return random.chance(0.5) ? { type: "key", key: key() } : { type: "prefix", prefix: key() };
}

/** A watch whose items a test reads one by one. */
class Reader {
  readonly abort = new AbortController();
  readonly #items: AsyncIterator<WatchItem>;

  constructor(node: WatchNode, request: Partial<WatchRequest> = {}) {
    const stream = node.watch({ ...request, signal: this.abort.signal });
    this.#items = singleItems(stream);
  }

  /** Returns the next item, or null at the end of the watch. */
  async next(): Promise<WatchItem | null> {
    const result = await this.#items.next();
    const item = result.done === true ? null : result.value;
    return item?.type === "filler" ? this.next() : item;
  }

  /** Returns the next `count` items in a short form, such as `put a=1`, `delete a` or `synced`. */
  async take(count: number): Promise<readonly string[]> {
    const taken: string[] = [];
    for (let i = 0; i < count; i++) {
      taken.push(short(await this.next()));
    }
    return taken;
  }
}

function short(item: WatchItem | null): string {
  if (item === null || item.type !== "change") {
    return item?.type ?? "end";
  }
  const { kind, key, record } = item.event;
  const value = record === null ? "" : `=${Buffer.from(record.value).toString()}`;
  return `${kind} ${Buffer.from(key).toString()}${value}`;
}

function at(index: number, events = 0): WatchPositions {
  return new Map([[shard, { index, events }]]);
}

describe("A watch", () => {
  test("without a position sends its first position at once", async (t) => {
    const all = await nodes(t);
    all.write(make.put("a", "1"));
    const reader = new Reader(all.node(0));
    assert.deepEqual(await reader.next(), { type: "progress", positions: at(1) });
    all.write(make.put("a", "2"), make.delete("a"));
    assert.deepEqual(await reader.take(2), ["put a=2", "delete a"]);
  });

  test("does not begin before what was acknowledged earlier has been applied", async (t) => {
    const all = await nodes(t);
    all.commit(shard, [make.put("a", "1")]);
    const reader = new Reader(all.node(0));
    const first = reader.next();
    await turn();
    all.applyAll();
    assert.deepEqual(await first, { type: "progress", positions: at(1) });
  });

  test("sends the current state, and then all changes since", async (t) => {
    const all = await nodes(t);
    all.write(make.put("a", "1"), make.put("b", "1"), make.put("a", "2"));
    const reader = new Reader(all.node(0), { initial: true });
    assert.deepEqual(await reader.take(1), ["put a=2"]);
    all.write(make.put("a", "3"));
    assert.deepEqual(await reader.take(3), ["put b=1", "synced", "put a=3"]);
  });

  test(
    "sends a state of many pages from another node without waiting for new changes",
    {
      timeout: 8000,
    },
    async (t) => {
      const all = await nodes(t, { nodes: 2, holders: () => [1], waitMsMax: 1e9 });
      for (let i = 0; i < 2500; i++) {
        all.commit(shard, [make.put(`k${i}`, "v")]);
      }
      all.applyAll();
      const reader = new Reader(all.node(0), { filter: under("k"), initial: true });
      for (let told = 0; told < 2500; told++) {
        if (told % 500 === 0) {
          all.write(make.put("other", String(told)));
        }
        assert.match((await reader.take(1)).join(), /^put k/);
      }
      assert.deepEqual(await reader.take(1), ["synced"]);
      reader.abort.abort();
    },
  );

  test("sends a state of many pages that is consistent at one index, despite concurrent changes", async (t) => {
    const all = await nodes(t);
    const name = (at: number): string => `k${String(at).padStart(4, "0")}`;
    for (let i = 0; i < 2500; i++) {
      all.commit(shard, [make.put(name(i), "old")]);
    }
    all.applyAll();
    const reader = new Reader(all.node(0), { initial: true });
    const state = new Map<string, string>();
    for (let told = 0; ; told++) {
      const item = await reader.next();
      if (item?.type !== "change") {
        assert.equal(item?.type, "synced");
        break;
      }
      const key = Buffer.from(item.event.key).toString();
      if (item.event.record === null) {
        assert.ok(state.delete(key));
      } else {
        state.set(key, Buffer.from(item.event.record.value).toString());
      }
      if (told === 500) {
        // Change some keys that the client has already received, and some that it has not received
        // yet.
        all.write(make.put(name(1), "new"), make.delete(name(2)), make.put(name(1500), "new"));
        all.write(make.delete(name(1600)), make.put(`${name(2)}x`, "new"));
      }
    }
    const expected = new Map(Array.from({ length: 2500 }, (_, i) => [name(i), "old"]));
    [2, 1600].forEach((i) => expected.delete(name(i)));
    [name(1), name(1500), `${name(2)}x`].forEach((key) => expected.set(key, "new"));
    assert.deepEqual([...state].sort(), [...expected].sort());
  });

  test("reads no page while its client has no memory left, and holds none when the state is complete", async (t) => {
    const all = await nodes(t);
    all.write(make.put("a", "1"));
    let refusals = 3;
    let heldBytes = 0;
    const held = {
      hold: (count: number) => {
        refusals -= 1;
        heldBytes += refusals < 0 ? count : 0;
        return refusals < 0 ? null : new ServiceError("client_limit", "no memory left");
      },
      release: () => void (heldBytes = 0),
    };
    const reader = new Reader(all.node(0), { initial: true, part: () => held });
    assert.deepEqual(await reader.take(1), ["put a=1"]);
    assert.ok(refusals < 0 && heldBytes > 0);
    assert.deepEqual(await reader.take(1), ["synced"]);
    assert.equal(heldBytes, 0);
  });

  test("resumes between two changes of one entry", async (t) => {
    const all = await nodes(t);
    all.write(make.put("a", "1"), make.put("b", "1"), make.put("a", "2"));
    const reader = new Reader(all.node(0), { after: at(0), filter: under("a") });
    const first = await reader.next();
    assert.deepEqual([short(first), first?.positions], ["put a=1", at(0, 1)]);
    const resumed = new Reader(all.node(0), { after: at(0, 1), filter: under("a") });
    const second = await resumed.next();
    assert.deepEqual([short(second), second?.positions], ["put a=2", at(1)]);
  });

  test("waits when its node is behind the position that it resumes after", async (t) => {
    const all = await nodes(t, { nodes: 2 });
    all.commit(shard, [make.put("a", "1")]);
    all.commit(shard, [make.put("a", "2")]);
    all.node(0).apply();
    const reader = new Reader(all.node(1), { after: at(1) });
    const next = reader.next();
    await turn();
    all.node(1).apply(1);
    await turn();
    all.node(1).apply(1);
    assert.equal(short(await next), "put a=2");
  });

  test("is reset when its position is ahead of everything that was ever committed", async (t) => {
    const all = await nodes(t);
    all.write(make.put("a", "1"));
    const reader = new Reader(all.node(0), { after: at(7) });
    assert.deepEqual(await reader.take(3), ["reset", "put a=1", "synced"]);
    assert.deepEqual(all.node(0).service.counts, { events: 1, resets: 1 });
  });

  test("resumes through another node when its own has lost the history in a restart", async (t) => {
    const all = await nodes(t, { nodes: 2 });
    all.write(make.put("a", "1"));
    all.write(make.put("a", "2"));
    await all.node(0).restart();
    const reader = new Reader(all.node(0), { after: at(1) });
    assert.deepEqual(await reader.take(1), ["put a=2"]);
    all.write(make.put("a", "3"));
    assert.deepEqual(await reader.take(1), ["put a=3"]);
  });

  test("asks every other replica for the history", async (t) => {
    for (const restarted of [1, 2]) {
      const all = await nodes(t, { nodes: 3 });
      all.write(make.put("a", "1"));
      all.write(make.put("a", "2"));
      await Promise.all([0, restarted].map((node) => all.node(node).restart()));
      assert.deepEqual(await new Reader(all.node(0), { after: at(1) }).take(1), ["put a=2"]);
    }
  });

  test("does not begin at the old state of a node that is cut off", async (t) => {
    const all = await nodes(t);
    all.commit(shard, [make.put("a", "1")]);
    all.node(0).isIsolated = true;
    const first = new Reader(all.node(0)).next();
    await turn();
    all.applyAll();
    all.node(0).isIsolated = false;
    assert.deepEqual(await first, { type: "progress", positions: at(1) });
  });

  test("loses nothing where one read ends: after many other changes, or within an entry", async (t) => {
    const all = await nodes(t);
    all.write(...Array.from({ length: 2100 }, () => make.put("other", "")));
    all.write(make.put("a1", "1".padEnd(40_000)), make.put("a2", "2"));
    const reader = new Reader(all.node(0), { after: at(0), filter: under("a") });
    assert.match((await reader.take(1)).join(), /^put a1=/);
    assert.deepEqual(await reader.take(1), ["put a2=2"]);
  });

  for (const [where, holders] of [
    ["here", [0]],
    ["on another node", [1]],
  ] as const) {
    test(`marks the end of each entry that it reads ${where}, also after a full read`, async (t) => {
      const all = await nodes(t, { nodes: 2, holders: () => holders });
      const long = "".padEnd(300_000);
      all.write(make.put("a1", ""), make.put("a2", ""), make.put("other", ""));
      all.write(make.put("a3", long), make.put("a4", ""));
      all.write(make.put("a5", long), make.put("other", ""));
      const reader = new Reader(all.node(0), { after: at(0), filter: under("a") });
      for (const [start, hasMore] of [
        ["put a1", true],
        ["put a2", false],
        ["put a3", true],
        ["put a4", false],
        ["put a5", true],
        ["progress", false],
      ]) {
        const item = await reader.next();
        assert.deepEqual(
          [short(item).split("=")[0], Object(item).entry],
          [start, { shard, hasMore }],
        );
      }
    });
  }

  test("is reset only when no node has the history", async (t) => {
    const all = await nodes(t, { nodes: 3 });
    all.write(make.put("a", "1"));
    all.write(make.put("a", "2"));
    all.write(make.put("b", "1"));
    await Promise.all(all.nodes.map((node) => node.restart()));
    const reader = new Reader(all.node(0), { after: at(1) });
    const reset = await reader.next();
    assert.deepEqual(reset, { type: "reset", positions: new Map() });
    assert.deepEqual(await reader.take(3), ["put a=2", "put b=1", "synced"]);
    all.write(make.put("a", "3"));
    assert.deepEqual(await reader.take(1), ["put a=3"]);
  });

  test("gets the whole state again if it was interrupted while the state was sent", async (t) => {
    const all = await nodes(t);
    all.write(make.put("a", "1"), make.put("b", "1"));
    const reader = new Reader(all.node(0), { initial: true });
    const first = await reader.next();
    const after = decodePositions(encodePositions(first?.positions ?? at(0)));
    const resumed = new Reader(all.node(0), { initial: true, after });
    assert.deepEqual(await resumed.take(4), ["reset", "put a=1", "put b=1", "synced"]);
  });

  test("receives changes of shards without a local replica through a peer", async (t) => {
    const all = await nodes(t, { nodes: 2, holders: () => [1] });
    all.write(make.put("a", "1"));
    const reader = new Reader(all.node(0), { initial: true });
    assert.deepEqual(await reader.take(2), ["put a=1", "synced"]);
    all.write(make.put("a", "2"));
    assert.deepEqual(await reader.take(1), ["put a=2"]);
  });

  test("continues through another node when the replica leaves its node", async (t) => {
    const all = await nodes(t, { nodes: 2 });
    const reader = new Reader(all.node(0));
    assert.deepEqual(await reader.take(1), ["progress"]);
    const next = reader.next();
    await turn();
    all.node(0).unhost(shard);
    all.write(make.put("a", "1"));
    assert.equal(short(await next), "put a=1");
  });

  test("misses nothing when its node's replica installs a snapshot", async (t) => {
    const all = await nodes(t, { nodes: 2 });
    const reader = new Reader(all.node(0));
    assert.deepEqual(await reader.take(1), ["progress"]);
    const next = reader.next();
    await turn();
    all.commit(shard, [make.put("a", "1")]);
    all.commit(shard, [make.put("a", "2")]);
    all.node(1).apply();
    await all.node(0).installSnapshotOf(all.node(1), shard);
    assert.equal(short(await next), "put a=1");
    assert.deepEqual(await reader.take(1), ["put a=2"]);
  });

  for (const way of ["its log", "a snapshot"]) {
    test(`repeats nothing when its node's replica is rebuilt from ${way}`, async (t) => {
      const all = await nodes(t, { nodes: 2 });
      const reader = new Reader(all.node(0));
      assert.deepEqual(await reader.take(1), ["progress"]);
      all.write(make.put("a", "1"));
      all.write(make.put("a", "2"));
      assert.deepEqual(await reader.take(2), ["put a=1", "put a=2"]);
      const next = reader.next();
      await turn();
      await all.node(0).reopen(shard);
      if (way === "a snapshot") {
        await all.node(0).installSnapshotOf(all.node(1), shard);
      }
      all.write(make.put("a", "3"));
      assert.equal(short(await next), "put a=3");
    });
  }

  test("is reset when the map has a shard that no arc move explains", async (t) => {
    const all = await nodes(t, { shards: 2 });
    const [first] = all.shardIds;
    assert.ok(first !== undefined);
    all.shardIds = [first];
    const reader = new Reader(all.node(0));
    assert.deepEqual(await reader.take(1), ["progress"]);
    all.shardIds = [first, ShardId(2)];
    all.node(0).service.refresh();
    assert.deepEqual(await reader.take(2), ["reset", "synced"]);
  });

  test("gives a slow reader every change, as long as the history has it", async (t) => {
    const all = await nodes(t);
    const reader = new Reader(all.node(0));
    assert.deepEqual(await reader.take(1), ["progress"]);
    for (let i = 0; i < 100; i++) {
      all.write(make.put("a", `${i}`.padEnd(100_000)));
    }
    assert.deepEqual(
      (await reader.take(100)).map((item) => item.trim()),
      Array.from({ length: 100 }, (_, i) => `put a=${i}`),
    );
    assert.deepEqual(all.node(0).service.counts, { events: 100, resets: 0 });
  });

  test("is reset while it is connected when the history no longer has the next change", async (t) => {
    const all = await nodes(t, { historyBytes: 10_000 });
    const reader = new Reader(all.node(0));
    assert.deepEqual(await reader.take(1), ["progress"]);
    for (let i = 0; i < 100; i++) {
      all.write(make.put("a", `${i}`.padEnd(1000)));
    }
    assert.deepEqual(
      (await reader.take(3)).map((item) => item.trim()),
      ["reset", "put a=99", "synced"],
    );
  });

  test("sends its position regularly when no selected key changes", async (t) => {
    const all = await nodes(t, { progressMs: 5 });
    const reader = new Reader(all.node(0), { filter: { type: "key", key: bytes("a") } });
    assert.deepEqual(await reader.next(), { type: "progress", positions: at(0) });
    all.write(make.put("b", "1"));
    assert.deepEqual(await reader.next(), { type: "progress", positions: at(1) });
  });

  test("sends previous records only if they were requested", async (t) => {
    const all = await nodes(t);
    all.write(make.put("a", "1"));
    // A watch gets copies of the small changes of a large entry.
    all.write(make.put("a", "2"), make.put("b", "x".repeat(100_000)));
    for (const wantPrevious of [true, false]) {
      const item = await new Reader(all.node(0), { after: at(1), wantPrevious }).next();
      assert.ok(item?.type === "change");
      assert.equal(short(item), "put a=2");
      const value = item.event.previous?.value;
      assert.equal(value && Buffer.from(value).toString(), wantPrevious ? "1" : undefined);
    }
  });

  test("waits until its node has started", async (t) => {
    const all = await nodes(t);
    all.node(0).isReady = false;
    const reader = new Reader(all.node(0));
    const first = reader.next();
    await turn();
    all.node(0).isReady = true;
    assert.deepEqual(await first, { type: "progress", positions: at(0) });
  });

  test("frees everything when it is aborted, and ends when its node stops", async (t) => {
    const all = await nodes(t);
    const node = all.node(0);
    const readers = [
      new Reader(node),
      new Reader(node, { filter: { type: "key", key: bytes("a") } }),
    ];
    await Promise.all(readers.map((reader) => reader.take(1)));
    assert.deepEqual([node.hub.sinkCount, node.service.streamCount], [2, 2]);
    readers[0]?.abort.abort();
    assert.deepEqual([node.hub.sinkCount, node.service.streamCount], [1, 1]);
    assert.equal(await readers[0]?.next(), null);
    const last = readers[1]?.next();
    node.service.stop();
    assert.equal(await last, null);
    assert.deepEqual([node.hub.sinkCount, node.service.streamCount], [0, 0]);
    assert.equal(await new Reader(node).next(), null);
  });
});

test("the hub notifies each sink of the changes that its filter selects", (t) => {
  t.diagnostic(`SEED=${seed}`);
  const random = new Prng(seed);
  const hub = new WatchHub();
  const key = (): Uint8Array =>
    Uint8Array.from({ length: random.range(0, 4) }, () => random.range(0, 2) * 255);
  const heard = new Map<WatchFilter, number[]>();
  const leaving: (() => void)[] = [];
  for (let i = 0; i < 100; i++) {
    const filter = combine(
      Array.from({ length: random.range(1, 4) }, () => randomSelector(random, key)),
    );
    const indexes: number[] = [];
    heard.set(filter, indexes);
    const onChange = (_shard: ShardId, index: number): void => void indexes.push(index);
    leaving.push(hub.add(filter, { onChange, onReplaced: () => {} }));
  }
  const events = Array.from({ length: 200 }, (): ChangeEvent => {
    return { kind: "delete", key: key(), record: null, previous: null, revision: Revision(1) };
  });
  events.forEach((event, index) => hub.publish({ shard, index, events: [event, event] }));
  for (const [filter, told] of heard) {
    assert.deepEqual(
      told,
      events.flatMap((event, index) => (matches(filter, event.key) ? [index] : [])),
    );
  }
  leaving.forEach((leave) => leave());
  leaving.forEach((leave) => leave());
  assert.equal(hub.sinkCount, 0);
  hub.publish({ shard, index: events.length, events });
  assert.ok([...heard.values()].every((told) => !told.includes(events.length)));
});

test("the ranges of a filter contain the keys that match it, and do not overlap", (t) => {
  t.diagnostic(`SEED=${seed}`);
  const random = new Prng(seed);
  const key = (): Uint8Array =>
    Uint8Array.from(
      { length: random.range(0, 4) },
      () => [0, 1, 254, 255][random.range(0, 4)] ?? 0,
    );
  for (let i = 0; i < 5000; i++) {
    const selectors = Array.from({ length: random.range(1, 4) }, () => randomSelector(random, key));
    const filter = combine(selectors);
    const candidate = key();
    const holding = rangesOf(filter).filter(
      ({ start, end }) =>
        Buffer.compare(candidate, start) >= 0 &&
        (end === null || Buffer.compare(candidate, end) < 0),
    );
    const isWanted = selectors.some((each) => matches(each, candidate));
    assert.equal(matches(filter, candidate), isWanted);
    assert.equal(holding.length, isWanted ? 1 : 0);
  }
});
