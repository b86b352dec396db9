import assert from "node:assert/strict";
import { test } from "node:test";
import type { RecoveredShard } from "../../cluster/multiraft/interfaces/store.ts";
import type { Entry } from "../../cluster/types.ts";
import { LogIndex, NodeId, ShardId, Term } from "../../cluster/types.ts";
import type { Database, KeyRange } from "../../storage/disk/database.ts";
import { findGenerations } from "../../storage/log/open-log.ts";
import { encodeJournalRecord, type LogChange } from "../../storage/log/journal.ts";
import {
  appliedKey,
  Generation,
  journalKey,
  journalRange,
  prefixRange,
  recordKind,
  stateKey,
  statePrefix,
} from "../../storage/disk/keys.ts";
import type { TurnMarker } from "../../storage/log/database-log-store.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { MemoryDatabase } from "./memory-database.ts";
import { noDamage } from "../../storage/log/known-damage.ts";
import type { ShardHead } from "../../storage/log/shard-head.ts";
import { dump, readApplied } from "./actor.ts";
import { LossyDatabase } from "./lossy-database.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { SimulatedDisk } from "./simulated-disk.ts";
import { configuration, generateTurns } from "./workload.ts";

const one = ShardId(1);
const two = ShardId(2);

class NotedTurnMarker implements TurnMarker {
  sequence: number;

  constructor(sequence: number) {
    this.sequence = sequence;
  }

  note(sequence: number): void {
    this.sequence = sequence;
  }
}

test("a new store is empty", async () => {
  assert.deepEqual(await recover(new MemoryDatabase()), []);
});

test("an undamaged replica is recovered with its log, its applied index and its membership", async () => {
  const database = await twoReplicas();
  const [first, second] = await recover(database);
  assert.deepEqual(first?.verdict, { type: "ok" });
  assert.deepEqual(first.hardState, { term: 3, vote: "n2", commit: 4 });
  assert.deepEqual(
    first.entries.map(({ index, term }) => [index, term]),
    [
      [1, 1],
      [2, 1],
      [3, 2],
      [4, 3],
      [5, 3],
    ],
  );
  assert.deepEqual(first.configuration, configuration);
  assert.equal(first.appliedIndex, 2);
  assert.equal(second?.shard, two);
});

for (const [what, damage, verdict] of [
  ["a flipped bit in an entry", flip(() => journalKey(4), 15), { type: "corrupt", index: 4 }],
  ["a flipped bit in the first head", flip(() => journalKey(2), 1), { type: "corrupt", index: 1 }],
  ["an entry that was never written", change(head({ lastIndex: 6 })), { type: "hole", index: 6 }],
  ["a gap between two entries", change(head({ lastIndex: 7 }), 7), { type: "hole", index: 6 }],
  [
    "a term above the hard state's",
    change(head({ lastIndex: 6 }), 6, 4),
    { type: "corrupt", index: 6 },
  ],
  ["a term that falls", change(head({ lastIndex: 6 }), 6, 2), { type: "corrupt", index: 6 }],
  [
    "a log that begins after its end",
    change(head({ lastIndex: 0 })),
    { type: "corrupt", index: 1 },
  ],
  ["a missing applied record", remove(() => appliedKey(one)), { type: "corrupt", index: 1 }],
  [
    "a flipped bit in the applied record",
    flip(() => appliedKey(one), 9),
    { type: "corrupt", index: 1 },
  ],
  ["a state ahead of its log", aheadOfLog, { type: "corrupt", index: 9 }],
  ["a state behind its log's beginning", behindLog, { type: "corrupt", index: 2 }],
] as const) {
  test(`${what} is found, and quarantines only this replica`, async () => {
    const database = await twoReplicas();
    await damage(database);
    const [first, second] = await recover(database);
    assert.deepEqual(first?.verdict, verdict);
    assert.equal(first.isQuarantined, true);
    assert.deepEqual(first.entries, []);
    assert.equal(first.appliedIndex, 0);
    assert.deepEqual(second?.verdict, { type: "ok" });
    assert.equal(second.isQuarantined, false);
    assert.equal(second.entries.length, 1);

    const [again] = await recover(database);
    assert.equal(
      again?.isQuarantined,
      true,
      "the replica must stay quarantined after another start",
    );
  });
}

for (const [what, damage] of [
  ["a missing turn", remove(() => journalKey(3))],
  ["a missing last turn", remove(() => journalKey(4))],
  ["a turn whose contents have a flipped bit", flip(() => journalKey(3), -14)],
  ["a turn whose seal has a flipped bit", flip(() => journalKey(3), -1)],
  ["a truncated turn", truncate(() => journalKey(3))],
  ["a turn in another's place", swap],
] as const) {
  test(`${what} is found, and quarantines all replicas, because any of them may have lost data`, async () => {
    const database = await twoReplicas();
    await damage(database);
    for (const replica of await new DatabaseLogStore(database, new NotedTurnMarker(4)).recover()) {
      assert.equal(replica.verdict.type, "hole");
      assert.equal(replica.isQuarantined, true);
      assert.deepEqual(replica.entries, []);
    }
    for (const again of await recover(database)) {
      assert.deepEqual([again.verdict.type, again.isQuarantined], ["ok", true]);
    }
  });
}

test("a quarantined replica keeps its term and vote as far as they are known", async () => {
  const database = await twoReplicas();
  await flip(() => journalKey(4), 15)(database);
  const [first] = await recover(database);
  assert.deepEqual(first?.hardState, { term: 3, vote: "n2", commit: 0 });
});

test("the state of a quarantined replica stays until it has recovered by snapshot", async () => {
  const database = await twoReplicas();
  const states: KeyRange = prefixRange(Uint8Array.of(recordKind.state, 0, 0, 0, 1));
  const row = database.batch();
  row.put(stateKey(statePrefix(one, Generation(1)), 1, Buffer.from("a")), Buffer.of(1));
  await row.write(true);
  await flip(() => journalKey(4), 15)(database);
  await recover(database);
  await recover(database);
  assert.equal((await listKeys(database, states)).length, 1);

  const store = new DatabaseLogStore(database, null);
  await store.recover();
  const batch = store.batch();
  batch.resetLog(one, { index: LogIndex(9), term: Term(3), configuration });
  batch.setApplied(one, { ...readApplied(database, one), index: LogIndex(9), term: Term(3) });
  await batch.write();
  await store.collectGarbage();
  assert.deepEqual(await listKeys(database, states), []);
  const [first] = await recover(database);
  assert.deepEqual(
    [first?.isQuarantined, first?.compactedIndex, first?.verdict.type],
    [false, 9, "ok"],
  );
});

test(`a missing turn in the middle is always detected, whatever it changed (seed ${seed})`, async () => {
  const random = new Prng(seed);
  for (let run = 0; run < 150; run++) {
    const turns = generateTurns(random.range(0, 2 ** 31), 25);
    const lostFrom = random.range(0, 23);
    const lostTo = random.range(lostFrom + 1, 25);
    const database = new LossyDatabase((write) => write >= lostFrom + 1 && write < lostTo + 1);
    const disk = await database.run(turns);
    const recovered = await recover(disk);
    assert.ok(
      recovered.every(({ isQuarantined }) => isQuarantined),
      `run ${run}: lost turns ${lostFrom} to ${lostTo} of 25 unnoticed`,
    );
  }
});

test(`missing turns at the end are detected only with a marker (seed ${seed})`, async () => {
  const random = new Prng(seed);
  for (let run = 0; run < 50; run++) {
    const turns = generateTurns(random.range(0, 2 ** 31), 20);
    const lostFrom = random.range(4, 20);
    const lossy = new LossyDatabase((write) => write >= lostFrom + 1);
    const unmarked = await lossy.run(turns);
    const unaware = await recover(unmarked);
    assert.equal(await dump(unmarked, unaware), turns[lostFrom - 1]?.expected);
    const turnMarker = new NotedTurnMarker(turns.length + 1);
    const aware = await new DatabaseLogStore(await lossy.run(turns), turnMarker).recover();
    assert.ok(
      aware.every(({ isQuarantined, verdict }) => isQuarantined && verdict.type === "hole"),
    );
  }
});

for (const begins of ["with a snapshot", "in the middle of its life"]) {
  test(`reading a journal that begins ${begins} visits only existing entries`, async (context) => {
    const database = await oldReplica(LogIndex(2 ** 40));
    if (begins !== "with a snapshot") {
      const turns = await listKeys(database, journalRange);
      const batch = database.batch();
      turns.slice(0, -1).forEach((turn) => batch.del(turn));
      await batch.write(true);
    }
    let visits = 0;
    const remove = Map.prototype.delete;
    context.mock.method(
      Map.prototype,
      "delete",
      function (this: Map<unknown, unknown>, key: unknown) {
        visits += 1;
        assert.ok(visits < 1_000, "the recovery must not visit deleted entries");
        return remove.call(this, key);
      },
    );
    const [replica] = await recover(database);
    assert.deepEqual(replica?.verdict, { type: "ok" });
    assert.deepEqual(
      replica.entries.map(({ index }) => index),
      [2 ** 40 + 2],
    );
  });
}

test("a store that has lost turns creates only quarantined replicas, even after it is opened again", async () => {
  const database = await twoReplicas();
  await database.clear(prefixRange(Uint8Array.of(recordKind.rung)));
  for (let opening = 0; opening < 3; opening++) {
    const store = new DatabaseLogStore(database, null);
    await store.recover();
    assert.equal(store.hasLostTurns, true);
    assert.throws(() => store.batch().createShard(ShardId(7), configuration, false), {
      code: "corrupt",
    });
  }
  const store = new DatabaseLogStore(database, null);
  await store.recover();
  const batch = store.batch();
  batch.createShard(ShardId(7), configuration, true);
  await batch.write();
});

test("a store that has lost all records of its replicas is refused when other nodes cannot restore them", async () => {
  const database = new MemoryDatabase();
  const turnMarker = new NotedTurnMarker(5);
  const alone = { ...noDamage, isReplicated: () => false };
  for (let opening = 0; opening < 2; opening++) {
    const store = new DatabaseLogStore(database, turnMarker, undefined, alone);
    await assert.rejects(store.recover(), /restore a backup into a new cluster/);
  }
  const replicated = new DatabaseLogStore(database, turnMarker);
  assert.deepEqual(await replicated.recover(), []);
  assert.equal(replicated.hasLostTurns, true);
});

test("a store without its rungs quarantines all replicas", async () => {
  const database = await twoReplicas();
  await database.clear(prefixRange(Uint8Array.of(recordKind.rung)));
  assert.ok((await recover(database)).every(({ isQuarantined }) => isQuarantined));
});

test("the remains of earlier crashes are deleted when the store is opened", async () => {
  const database = await twoReplicas();
  const batch = database.batch();
  batch.put(stateKey(statePrefix(ShardId(9), Generation(40)), 1, Buffer.of(1)), Buffer.of(1));
  batch.put(stateKey(statePrefix(one, Generation(41)), 1, Buffer.of(1)), Buffer.of(1));
  await batch.write(true);
  const store = new DatabaseLogStore(database, null);
  await store.recover();
  assert.ok(store.nextGeneration() > 41, "a generation that is in use must not be used again");
  await store.collectGarbage();
  assert.deepEqual(await findGenerations(database), []);
});

test("two concurrent writes of turns, and changes of a missing replica, are refused", async () => {
  const database = await new SimulatedDisk().open();
  const store = new DatabaseLogStore(database, null);
  await store.recover();
  assert.throws(() => store.batch().removeShard(one), /has no replica here/);
  const [a, b] = [store.batch(), store.batch()];
  a.createShard(one, configuration, false);
  b.createShard(two, configuration, false);
  const writing = a.write();
  await assert.rejects(b.write(), /never in flight together/);
  await writing;
});

test("appending beyond the end, below the snapshot, or with a gap is refused", async () => {
  const store = new DatabaseLogStore(await twoReplicas(), null);
  await store.recover();
  const batch = store.batch();
  batch.compact(one, LogIndex(2), Term(1));
  assert.throws(() => batch.append(one, [entry(7, 3)]), /beyond its log's end/);
  assert.throws(() => batch.append(one, [entry(2, 3)]), /below its snapshot/);
  assert.throws(() => batch.append(one, [entry(3, 3), entry(5, 3)]), /with a gap/);
  assert.throws(() => batch.compact(one, LogIndex(99), Term(3)), /beyond its log's end/);
  assert.throws(() => batch.repeat(one, [entry(2, 1)]), /not in its log/);
  assert.throws(() => batch.repeat(one, [entry(6, 3)]), /not in its log/);
});

/**
 * Returns a database with two replicas. Shard 1 has five entries, of which two are applied, and
 * shard 2 has one entry. There are four turns:
 *
 * 1. the recovery
 * 2. the creation of both replicas
 * 3. entries 1 to 3 of shard 1, and entry 1 of shard 2
 * 4. entries 4 and 5 of shard 1
 */
async function twoReplicas(): Promise<MemoryDatabase> {
  const database = new MemoryDatabase();
  const store = new DatabaseLogStore(database, null);
  await store.recover();
  const batch = store.batch();
  for (const shard of [one, two]) {
    batch.createShard(shard, configuration, false);
    batch.setHardState(shard, { term: Term(3), vote: NodeId("n2"), commit: LogIndex(4) });
  }
  await batch.write();
  const next = store.batch();
  next.append(one, [entry(1, 1), entry(2, 1), entry(3, 2)]);
  next.append(two, [entry(1, 3)]);
  next.setApplied(one, { ...readApplied(database, one), index: LogIndex(2), term: Term(1) });
  await next.write();
  const last = store.batch();
  last.append(one, [entry(4, 3), entry(5, 3)]);
  await last.write();
  return database;
}

/**
 * Returns a database with shard 1. The shard has received a snapshot of the first `written`
 * entries, and then two more entries. The first of these two is compacted.
 */
async function oldReplica(written: LogIndex): Promise<MemoryDatabase> {
  const database = new MemoryDatabase();
  const store = new DatabaseLogStore(database, null);
  await store.recover();
  const first = store.batch();
  first.createShard(one, configuration, false);
  first.setHardState(one, { term: Term(3), vote: null, commit: LogIndex(0) });
  await first.write();
  const second = store.batch();
  second.resetLog(one, { index: written, term: Term(3), configuration });
  second.append(one, [entry(written + 1, 3)]);
  await second.write();
  const third = store.batch();
  third.compact(one, LogIndex(written + 1), Term(3));
  third.append(one, [entry(written + 2, 3)]);
  const applied = readApplied(database, one);
  third.setApplied(one, { ...applied, index: LogIndex(written + 1), term: Term(3) });
  await third.write();
  return database;
}

function entry(index: number, term: number): Entry {
  return {
    index: LogIndex(index),
    term: Term(term),
    type: "command",
    payload: Buffer.from(`payload ${index}`),
  };
}

type Damage = (database: Database) => Promise<void>;

function rewrite(key: () => Uint8Array, make: (value: Buffer) => Buffer | null): Damage {
  return async (database) => {
    const value = database.getSync(key());
    assert.ok(value !== undefined, "the record to damage must exist");
    const changed = make(Buffer.from(value));
    const batch = database.batch();
    if (changed === null) {
      batch.del(key());
    } else {
      batch.put(key(), changed);
    }
    await batch.write(true);
  };
}

function remove(key: () => Uint8Array): Damage {
  return rewrite(key, () => null);
}

function truncate(key: () => Uint8Array): Damage {
  return rewrite(key, (value) => value.subarray(0, -1));
}

/** Flips one bit of a record. A negative `at` counts from the end of the record. */
function flip(key: () => Uint8Array, at: number): Damage {
  return rewrite(key, (value) => {
    const place = at < 0 ? value.length + at : at;
    value[place] = (value[place] ?? 0) ^ 0x10;
    return value;
  });
}

async function swap(database: Database): Promise<void> {
  const other = database.getSync(journalKey(2));
  await rewrite(
    () => journalKey(3),
    () => Buffer.from(other ?? []),
  )(database);
}

/**
 * Returns a head of shard 1. A head with `lastIndex` 0 is invalid, because entry 1 is compacted.
 */
function head(changes: { readonly lastIndex: number }): ShardHead {
  return {
    hardState: { term: Term(3), vote: NodeId("n2"), commit: LogIndex(4) },
    compactedIndex: LogIndex(changes.lastIndex === 0 ? 1 : 0),
    compactedTerm: Term(changes.lastIndex === 0 ? 1 : 0),
    isQuarantined: false,
    lastIndex: LogIndex(changes.lastIndex),
  };
}

/**
 * Adds a turn with impossible content for shard 1: this head, and an entry if `index` is not null.
 * All checksums of the turn are correct.
 */
function change(to: ShardHead, index: number | null = null, term = 3): Damage {
  return async (database) => {
    const store = new DatabaseLogStore(database, null);
    await store.recover();
    const batch = store.batch();
    batch.setHardState(two, { term: Term(3), vote: null, commit: LogIndex(0) });
    await batch.write();
    const [turn] = (await listKeys(database, journalRange)).slice(-1);
    assert.ok(turn !== undefined, "the turn must exist");
    const appended = index === null ? [] : [entry(index, term)];
    const wrong: LogChange = { head: to, isReset: false, appended, repeated: [] };
    const record = database.batch();
    record.put(turn, Buffer.from(encodeJournalRecord(turn, new Map([[one, wrong]]))));
    await record.write(true);
  };
}

async function aheadOfLog(database: Database): Promise<void> {
  const store = new DatabaseLogStore(database, null);
  await store.recover();
  const batch = store.batch();
  batch.setApplied(one, { ...readApplied(database, one), index: LogIndex(9), term: Term(3) });
  await batch.write();
}

async function behindLog(database: Database): Promise<void> {
  const store = new DatabaseLogStore(database, null);
  await store.recover();
  const batch = store.batch();
  batch.compact(one, LogIndex(3), Term(2));
  await batch.write();
}

async function recover(database: Database): Promise<readonly RecoveredShard[]> {
  return new DatabaseLogStore(database, null).recover();
}

async function listKeys(database: Database, range: KeyRange): Promise<readonly Uint8Array[]> {
  const iterator = database.iterate(range, { keysOnly: true });
  const pairs = await iterator.next(1_000);
  await iterator.close();
  return pairs.map(([key]) => key);
}
