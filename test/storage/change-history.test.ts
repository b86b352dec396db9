import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { LogIndex, Revision } from "../../cluster/types.ts";
import { ChangeHistory, type EntryChanges } from "../../storage/machine/keys/change-history.ts";
import type { ChangeEvent, KeyRecord } from "../../storage/commands/commands.ts";
import { comparable } from "../support/comparable.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { bytes, make, ShardHarness } from "../support/shard-harness.ts";

function event(key: string): ChangeEvent {
  return { kind: "delete", key: bytes(key), record: null, previous: null, revision: Revision(1) };
}

function anyEvent(random: Prng): ChangeEvent {
  const isPut = random.chance(0.6);
  return {
    kind: isPut ? "put" : random.chance(0.5) ? "delete" : "expire",
    key: random.bytes(random.range(1, 40)),
    record: isPut ? anyRecord(random) : null,
    previous: random.chance(0.5) ? anyRecord(random) : null,
    revision: Revision(random.range(1, 2 ** 40)),
  };
}

function anyRecord(random: Prng): KeyRecord {
  return {
    value: random.bytes(random.chance(0.02) ? 5_000 : random.range(0, 300)),
    contentType: random.chance(0.9) ? "text/plain" : "application/x-own",
    createRevision: Revision(random.range(1, 1000)),
    modRevision: Revision(random.range(1000, 2 ** 40)),
    version: random.range(1, 50),
    ttlMs: random.chance(0.8) ? null : random.range(1, 1e9),
  };
}

function indexes(history: ChangeHistory, after: number): readonly number[] | null {
  const changes = history.since(LogIndex(after));
  return changes === null ? null : [...changes].map(({ index }) => index);
}

describe("the history of changes", () => {
  it("returns the changes after a position, or null if it does not have them", () => {
    const history = new ChangeHistory(() => 100_000, LogIndex(10));
    assert.equal(indexes(history, 9), null);
    assert.deepEqual(indexes(history, 10), []);
    history.add(LogIndex(12), [event("a")]);
    history.add(LogIndex(15), [event("b"), event("c")]);
    assert.deepEqual(indexes(history, 10), [12, 15]);
    assert.deepEqual(indexes(history, 11), [12, 15]);
    assert.deepEqual(indexes(history, 12), [15]);
    assert.deepEqual(indexes(history, 14), [15]);
    assert.deepEqual(indexes(history, 15), []);
    assert.deepEqual(indexes(history, 99), []);
  });

  it("keeps no large log entries alive for their small changes", () => {
    const history = new ChangeHistory(() => 100_000, LogIndex(0));
    for (let index = 1; index <= 20; index++) {
      history.add(LogIndex(index), [{ ...event("a"), key: new Uint8Array(1e6).subarray(0, 1) }]);
    }
    const events = [...(history.since(LogIndex(0)) ?? [])].flatMap((entry) => entry.events);
    assert.equal(events.length, 20);
    assert.equal(events.filter(({ key }) => key.buffer.byteLength === 1e6).length, 1);
  });

  it("removes whole entries, the oldest first", () => {
    let bytesMax = 200;
    const history = new ChangeHistory(() => bytesMax, LogIndex(0));
    for (let index = 1; index <= 50; index++) {
      history.add(LogIndex(index), [event("a"), event("b")]);
      bytesMax = index === 2 ? history.bytes + 1 : bytesMax;
      assert.ok(history.bytes <= bytesMax);
    }
    assert.equal(history.goneIndex, 48);
    assert.equal(indexes(history, 47), null);
    assert.deepEqual(indexes(history, 48), [49, 50]);
  });

  it("removes all but the newest entry if it has too many bytes", () => {
    const history = new ChangeHistory(() => 1000, LogIndex(0));
    history.add(LogIndex(1), [event("a")]);
    history.add(LogIndex(2), [event("x".repeat(2000))]);
    assert.equal(indexes(history, 0), null);
    assert.deepEqual(indexes(history, 1), [2]);
    assert.deepEqual(indexes(history, 2), []);
    history.add(LogIndex(3), [event("a")]);
    assert.equal(indexes(history, 1), null);
    assert.deepEqual(indexes(history, 2), [3]);
  });

  it(`returns every change unmodified (seed ${seed})`, () => {
    const random = new Prng(seed);
    const history = new ChangeHistory(() => 60_000, LogIndex(0));
    const made: EntryChanges[] = [];
    for (let index = 1; index <= 800; index += random.range(1, 3)) {
      const events = Array.from({ length: random.range(1, 5) }, () => anyEvent(random));
      history.add(LogIndex(index), events);
      made.push({ index: LogIndex(index), events });
      const after = random.range(history.goneIndex, index + 1);
      const told = history.since(LogIndex(after));
      assert.ok(told !== null);
      const wanted = made.filter((changes) => changes.index > after);
      assert.deepEqual(comparable([...told]), comparable(wanted));
    }
    assert.ok(history.goneIndex > 400, "most changes must have been removed");
  });

  it("does not modify returned changes when it removes them", () => {
    const history = new ChangeHistory(() => 100_000, LogIndex(0));
    const key = (index: number): string => `${index}`.padStart(100);
    const add = (index: number): void => history.add(LogIndex(index), [event(key(index))]);
    for (let index = 1; index <= 500; index++) {
      add(index);
    }
    const told = [...(history.since(LogIndex(0)) ?? [])];
    for (let index = 501; index <= 3000; index++) {
      add(index);
    }
    assert.ok(history.goneIndex > 1500);
    told.forEach(({ events }, at) => assert.deepEqual(events[0]?.key, bytes(key(at + 1))));
  });

  it("returns the newest changes to all readers in the same objects", () => {
    const history = new ChangeHistory(() => 100_000, LogIndex(0));
    const events = [event("a")];
    history.add(LogIndex(1), events);
    assert.equal([...(history.since(LogIndex(0)) ?? [])][0]?.events, events);
  });

  it("begins when the shard is opened, and again after a snapshot", async () => {
    const source = await ShardHarness.create();
    source.run(make.put("a", "1"), make.put("b", "2"), make.put("c", "3"));
    assert.deepEqual(indexes(source.machine.history, 0), [1, 2, 3]);
    await source.persist();
    const target = await ShardHarness.create();
    target.run(make.put("a", "1"));
    await source.sendSnapshot(target);
    assert.equal(indexes(target.machine.history, 2), null);
    assert.deepEqual(indexes(target.machine.history, 3), []);
    await source.restart();
    assert.equal(indexes(source.machine.history, 2), null);
    assert.deepEqual(indexes(source.machine.history, 3), []);
  });
});

describe("the history of a node whose watches come and go", () => {
  it("returns every change once", () => {
    let isWatched = true;
    const history = new ChangeHistory(
      () => 100_000,
      LogIndex(0),
      () => isWatched,
    );
    for (let index = 1; index <= 6; index += 1) {
      isWatched = index % 3 !== 0;
      history.add(LogIndex(index), [event("a")]);
      assert.deepEqual(indexes(history, 0), [1, 2, 3, 4, 5, 6].slice(0, index));
    }
  });

  it("gives all readers the same object for a large old change", () => {
    const history = new ChangeHistory(
      () => 100_000,
      LogIndex(0),
      () => false,
    );
    history.add(LogIndex(1), [event("a".repeat(10_000))]);
    const [first] = history.since(LogIndex(0)) ?? [];
    const [second] = history.since(LogIndex(0)) ?? [];
    assert.ok(first !== undefined && first === second);
  });
});

describe("large changes in the history", () => {
  const put = (value: Uint8Array): ChangeEvent[] => [
    { ...event(""), key: value.subarray(0, 3), record: { ...anyRecord(new Prng(1)), value } },
  ];
  const eventsAfter = (history: ChangeHistory, index: number) =>
    [...(history.since(LogIndex(index)) ?? [])].map(({ events }) => events);

  it("are kept without a copy between small ones, and count towards the limit", () => {
    const history = new ChangeHistory(
      () => 140_000,
      LogIndex(0),
      () => false,
    );
    const added = [1, 2, 3, 4, 5, 6].map((index) => {
      const events = index % 2 === 1 ? put(new Uint8Array(65_536).fill(index)) : [event("small")];
      history.add(LogIndex(index), events);
      return events;
    });
    assert.equal(history.goneIndex, 1);
    assert.deepEqual(comparable(eventsAfter(history, 1)), comparable(added.slice(1)));
    assert.equal(eventsAfter(history, 4)[0], added[4]);
  });

  it("are copied if they would keep a much larger buffer alive", () => {
    const history = new ChangeHistory(
      () => 140_000,
      LogIndex(0),
      () => false,
    );
    history.add(LogIndex(1), put(new Uint8Array(1_000_000).subarray(0, 65_536)));
    const kept = eventsAfter(history, 0)[0]?.[0]?.record?.value;
    assert.ok(kept?.length === 65_536 && kept.buffer.byteLength < 70_000);
  });
});
