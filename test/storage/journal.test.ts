import assert from "node:assert/strict";
import { test } from "node:test";
import type { LogPart } from "../../cluster/multiraft/interfaces/store.ts";
import type { Entry } from "../../cluster/types.ts";
import { LogIndex, ShardId, Term } from "../../cluster/types.ts";
import type { Database } from "../../storage/disk/database.ts";
import type { LogChange } from "../../storage/log/journal.ts";
import { JournalIndex } from "../../storage/log/journal-index.ts";
import { journalRange } from "../../storage/disk/keys.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { MemoryDatabase } from "./memory-database.ts";
import type { DatabaseTurnBatch } from "../../storage/log/database-turn-batch.ts";
import { readApplied } from "./actor.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { configuration } from "./workload.ts";

const journalBytesMax = 8 * 1024;
const busy = ShardId(1);
/** Shards that are written rarely. */
const quiet = [2, 3, 4].map(ShardId);
/** A shard that is written only once. */
const silent = ShardId(5);
const turns = 3_000;
/**
 * Number of entries that a shard keeps. It is so small that most of the journal could be deleted if
 * there were no idle shards.
 */
const keptEntries = 20;

/** The expected content of one shard. */
interface Model {
  compacted: number;
  entries: Entry[];
}

/**
 * Uses a store like a host does: appends, truncates, compacts and replaces logs, and writes old
 * data again when the store asks for it.
 */
class Life {
  readonly #database: Database;
  readonly #random: Prng;
  readonly #repeats: boolean;
  #store: DatabaseLogStore;
  #models = new Map<ShardId, Model>();
  repeatedEntries = 0;

  private constructor(database: Database, store: DatabaseLogStore, repeats: boolean) {
    this.#database = database;
    this.#store = store;
    this.#repeats = repeats;
    this.#random = new Prng(seed);
  }

  static async begin(repeats: boolean): Promise<Life> {
    const database = new MemoryDatabase();
    const store = new DatabaseLogStore(database, null, journalBytesMax);
    await store.recover();
    const life = new Life(database, store, repeats);
    const batch = store.batch();
    for (const shard of [busy, ...quiet, silent]) {
      batch.createShard(shard, configuration, false);
      batch.setHardState(shard, { term: Term(1), vote: null, commit: LogIndex(0) });
      life.#models.set(shard, { compacted: 0, entries: [] });
    }
    life.#append(batch, silent);
    await batch.write();
    return life;
  }

  async turn(): Promise<void> {
    const batch = this.#store.batch();
    this.#append(batch, busy);
    const shard = quiet[this.#random.range(0, 20 * quiet.length)];
    if (shard !== undefined) {
      this.#disturb(batch, shard);
    }
    const outdated = this.#store.outdated();
    if (outdated !== null && outdated.shard !== shard && this.#repeats) {
      this.#repeat(batch, outdated);
    }
    await batch.write();
  }

  /** Opens the store again and compares its content with the model. */
  async reopen(): Promise<void> {
    this.#store = new DatabaseLogStore(this.#database, null, journalBytesMax);
    const recovered = await this.#store.recover();
    const found = recovered.map(({ shard, verdict, compactedIndex, entries }) => [
      shard,
      verdict.type,
      compactedIndex,
      entries.map(textOf),
    ]);
    const expected = [...this.#models]
      .sort(([a], [b]) => a - b)
      .map(([shard, { compacted, entries }]) => [shard, "ok", compacted, entries.map(textOf)]);
    assert.deepEqual(found, expected);
  }

  async journal(): Promise<{ readonly turns: number; readonly bytes: number }> {
    await this.#store.collectGarbage();
    const iterator = this.#database.iterate(journalRange);
    const pairs = await iterator.next(1_000_000);
    await iterator.close();
    return { turns: pairs.length, bytes: pairs.reduce((sum, [, { length }]) => sum + length, 0) };
  }

  #disturb(batch: DatabaseTurnBatch, shard: ShardId): void {
    switch (this.#random.range(0, 8)) {
      case 0:
        return this.#overwrite(batch, shard);
      case 1:
        return this.#reset(batch, shard);
      case 2:
        return this.#beginAnew(batch, shard);
      default:
        return this.#append(batch, shard);
    }
  }

  #append(batch: DatabaseTurnBatch, shard: ShardId): void {
    const model = this.#model(shard);
    const entries = this.#entries(model.compacted + model.entries.length + 1);
    batch.append(shard, entries);
    model.entries.push(...entries);
    if (model.entries.length > 2 * keptEntries) {
      const gone = model.entries.splice(0, keptEntries);
      model.compacted += gone.length;
      batch.compact(shard, LogIndex(model.compacted), Term(1));
      this.#apply(batch, shard, model.compacted);
    }
  }

  #overwrite(batch: DatabaseTurnBatch, shard: ShardId): void {
    const model = this.#model(shard);
    const kept = this.#random.range(0, model.entries.length + 1);
    const entries = this.#entries(model.compacted + kept + 1);
    batch.append(shard, entries);
    model.entries = [...model.entries.slice(0, kept), ...entries];
  }

  #reset(batch: DatabaseTurnBatch, shard: ShardId): void {
    const model = this.#model(shard);
    model.compacted += model.entries.length + this.#random.range(1, 100);
    model.entries = [];
    const snapshot = { index: LogIndex(model.compacted), term: Term(1), configuration };
    batch.resetLog(shard, snapshot);
    this.#apply(batch, shard, model.compacted);
  }

  #beginAnew(batch: DatabaseTurnBatch, shard: ShardId): void {
    batch.removeShard(shard);
    batch.createShard(shard, configuration, false);
    batch.setHardState(shard, { term: Term(1), vote: null, commit: LogIndex(0) });
    this.#models.set(shard, { compacted: 0, entries: [] });
  }

  #repeat(batch: DatabaseTurnBatch, { shard, first, last }: LogPart): void {
    const { compacted, entries } = this.#model(shard);
    const isInLog = first > compacted && last <= compacted + entries.length;
    if (isInLog || last < first) {
      const part = last < first ? [] : entries.slice(first - compacted - 1, last - compacted);
      batch.repeat(shard, part);
      this.repeatedEntries += part.length;
    }
  }

  #apply(batch: DatabaseTurnBatch, shard: ShardId, index: number): void {
    const applied = readApplied(this.#database, shard);
    batch.setApplied(shard, { ...applied, index: LogIndex(index), term: Term(1) });
  }

  #entries(from: number): Entry[] {
    return Array.from({ length: this.#random.range(1, 4) }, (_, at) => ({
      index: LogIndex(from + at),
      term: Term(1),
      type: "command" as const,
      payload: this.#random.bytes(this.#random.range(1, 100)),
    }));
  }

  #model(shard: ShardId): Model {
    const model = this.#models.get(shard);
    assert.ok(model !== undefined, "the model must contain the shard");
    return model;
  }
}

function textOf({ index, payload }: Entry): string {
  return `${index}:${Buffer.from(payload).toString("hex")}`;
}

test(`a journal without its deleted turns restores every log, and stays small even if some shards are idle (seed ${seed})`, async (context) => {
  const life = await Life.begin(true);
  for (let turn = 1; turn <= turns; turn++) {
    await life.turn();
    if (turn % 150 === 0) {
      await life.reopen();
      const { bytes } = await life.journal();
      assert.ok(bytes < 8 * journalBytesMax, `the journal has ${bytes} bytes after ${turn} turns`);
    }
  }
  context.diagnostic(`${life.repeatedEntries} entries were repeated`);
  assert.ok(life.repeatedEntries > 0, "entries of quiet shards must have been repeated");
});

test(`a host that does not repeat old entries loses only disk space (seed ${seed})`, async () => {
  const life = await Life.begin(false);
  for (let turn = 1; turn <= turns; turn++) {
    await life.turn();
  }
  await life.reopen();
  const { bytes } = await life.journal();
  assert.ok(bytes > 20 * journalBytesMax, `the journal has only ${bytes} bytes`);
});

const head = {
  hardState: { term: Term(1), vote: null, commit: LogIndex(0) },
  compactedIndex: LogIndex(0),
  compactedTerm: Term(0),
  isQuarantined: false,
};

function appending(first: number, last: number, compacted = 0): LogChange {
  const appended = Array.from({ length: last - first + 1 }, (_, at) => entry(first + at));
  return {
    head: { ...head, compactedIndex: LogIndex(compacted), lastIndex: LogIndex(last) },
    isReset: false,
    appended,
    repeated: [],
  };
}

function entry(index: number): Entry {
  return { index: LogIndex(index), term: Term(1), type: "command", payload: new Uint8Array(100) };
}

/**
 * Adds the turns `from` to `to`. In each turn, the busy shard writes one entry and compacts all
 * earlier entries.
 */
function pass(index: JournalIndex, from: number, to: number): void {
  for (let turn = from; turn <= to; turn++) {
    index.add(turn, 150, new Map([[busy, appending(turn, turn, turn - 1)]]));
  }
}

test("a replay begins with the oldest segment that is needed", () => {
  const index = new JournalIndex(1_000_000);
  pass(index, 1, 63);
  assert.equal(index.firstNeeded, 1, "the segment of the current turn must remain");
  pass(index, 64, 64);
  assert.equal(index.firstNeeded, 64);
});

test("a turn with the newest head of a shard is kept until the head is written again", () => {
  const [shard = busy] = quiet;
  const index = new JournalIndex(10_000);
  index.add(1, 50, new Map([[shard, appending(3, 2, 2)]]));
  pass(index, 2, 300);
  assert.equal(index.firstNeeded, 1);
  assert.deepEqual(index.outdated(), { shard, first: 1, last: 0 });
  index.add(301, 50, new Map([[shard, { ...appending(3, 2, 2), appended: [] }]]));
  assert.equal(index.outdated(), null);
  assert.equal(index.firstNeeded, 256);
});

test("old entries are repeated in parts, and only if they are still in the log", () => {
  const [shard = busy] = quiet;
  const index = new JournalIndex(10_000);
  index.add(1, 300, new Map([[shard, appending(1, 3)]]));
  pass(index, 2, 70);
  index.add(71, 300, new Map([[shard, appending(4, 6)]]));
  pass(index, 72, 200);
  index.add(201, 100, new Map([[shard, appending(3, 4, 1)]]));
  pass(index, 202, 300);
  assert.deepEqual(index.outdated(), { shard, first: 2, last: 2 });
  const again = { ...appending(5, 4, 1), appended: [], repeated: [entry(2)] };
  index.add(301, 100, new Map([[shard, again]]));
  assert.equal(index.firstNeeded, 192, "entries 3 and 4 are in turn 201");
  assert.deepEqual(index.outdated(), { shard, first: 3, last: 4 });
});

test("a large log that is in use is not repeated", () => {
  const index = new JournalIndex(1_000);
  for (let turn = 1; turn <= 500; turn++) {
    index.add(turn, 150, new Map([[busy, appending(turn, turn)]]));
    assert.equal(index.outdated(), null);
  }
});
