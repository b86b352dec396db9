import type { LogVerdict, RecoveredShard } from "../../cluster/multiraft/interfaces/store.ts";
import { type Entry, LogIndex, Revision, type ShardId, Term } from "../../cluster/types.ts";
import { type AppliedRecord, decodeAppliedRecord, encodeAppliedRecord } from "./applied-record.ts";
import { type Database, type Databases, type KeyRange, pairsOf } from "../disk/database.ts";
import { StoreFailure } from "../disk/failure.ts";
import { allKeys, startsWith } from "../disk/key-ranges.ts";
import { DamagedRead } from "../disk/lost-ranges.ts";
import type { LogChange } from "./journal.ts";
import { JournalIndex } from "./journal-index.ts";
import { type FoundLog, replayJournal } from "./journal-replay.ts";
import { type KnownDamage, noRepairAdvice } from "./known-damage.ts";
import { readStagingLadder } from "./staging-ladder.ts";
import { putRung, readStateLadder } from "./state-ladder.ts";
import { addChanges, readStateNote, type StateChange } from "./state-note.ts";
import { type StorePosition, StoreWriter } from "./store-writer.ts";
import {
  appliedKey,
  generationPrefix,
  Generation,
  journalKey,
  journalRange,
  lostTurnsKey,
  prefixRange,
  recordKind,
  rungKey,
  shardOf,
  shardAndGenerationOf,
  statePrefixBytes,
  successor,
} from "../disk/keys.ts";
import { emptyConfiguration, newShardHead, type ShardHead } from "./shard-head.ts";

const lostWrites = `the store has lost writes, and too few other nodes have them. ${noRepairAdvice}`;

/** The content of a store after it was opened and repaired. */
export interface OpenedLog {
  readonly shards: readonly RecoveredShard[];
  readonly heads: ReadonlyMap<ShardId, ShardHead>;
  readonly stateGenerations: ReadonlyMap<ShardId, Generation>;
  readonly journal: JournalIndex;
  /**
   * Whether turns were found to be missing, at this start or at an earlier one. Replicas may have
   * been lost with these turns.
   */
  readonly hasLostTurns: boolean;
  /** Continues after the turn that the recovery has written. */
  readonly writer: StoreWriter;
  /** Turns before this one can be deleted. */
  readonly firstNeeded: number;
  /** The highest generation on disk. */
  readonly generation: number;
  /** Ranges of keys that no record refers to. The caller deletes them. */
  readonly garbage: readonly KeyRange[];
  /**
   * Ranges of keys of quarantined replicas. They are kept for inspection until the replica has
   * received a snapshot.
   */
  readonly retained: ReadonlyMap<ShardId, readonly KeyRange[]>;
}

/**
 * Reads and verifies the whole store. A replica that may have lost acknowledged data is durably
 * replaced by an empty, quarantined replica. Its old data stays on disk until the new replica has
 * received a snapshot. If other nodes cannot send a snapshot, the function throws StoreFailure
 * `corrupt` and changes nothing.
 *
 * @param markedTurn number of a turn that is known to have been durable
 * @param journalBytesMax see JournalIndex
 */
export async function recoverStore(
  databases: Databases,
  markedTurn: number,
  journalBytesMax: number,
  damage: KnownDamage,
): Promise<OpenedLog> {
  const { log, state } = databases;
  const found = await replayJournal(log, journalBytesMax);
  const link = await linkStores(databases, found.lastTurn);
  const replicas = await readReplicas(state, found.logs);
  const generations = await findGenerations(state);
  const isIncomplete =
    found.isBroken ||
    link.isBroken ||
    found.lastTurn < markedTurn ||
    (link.rungs.length === 0 && replicas.size > 0) ||
    damage.keys.some((keys) => holdsNeededTurns(keys, found.firstTurn));
  if (isIncomplete && !damage.isReplicated(null)) {
    // The missing turns may have created replicas of which the store has no other record.
    throw new StoreFailure("corrupt", lostWrites);
  }
  const repair = new Repair(generations, replicas);
  const shards: RecoveredShard[] = [];
  const heads = new Map<ShardId, ShardHead>();
  const stateGenerations = new Map<ShardId, Generation>();
  for (const [shard, replica] of [...replicas].sort(([a], [b]) => a - b)) {
    const { verdict, intact } = await inspect(state, shard, replica, isIncomplete, damage);
    if (intact === null) {
      checkReplicated(shard, replica, damage);
    }
    const { head, applied, entries } = intact ?? repair.replace(shard, replica.log?.head ?? null);
    const lost = intact === null ? replica.applied : null;
    heads.set(shard, head);
    stateGenerations.set(shard, applied.generation);
    shards.push({
      shard,
      hardState: head.hardState,
      compactedIndex: head.compactedIndex,
      compactedTerm: head.compactedTerm,
      entries,
      appliedIndex: applied.index,
      configuration: applied.configuration,
      isQuarantined: head.isQuarantined,
      verdict,
      ...(lost !== null && lost.index > 0 && { lost: { index: lost.index, term: lost.term } }),
    });
  }

  const hasLostTurns = isIncomplete || state.getSync(lostTurnsKey) !== undefined;
  const journal = isIncomplete ? new JournalIndex(journalBytesMax) : found.index;
  const turn = Math.max(markedTurn, link.turn);
  const writer = new StoreWriter(databases, journal, { ...link, turn });
  await repair.write(writer, link.rungs, isIncomplete);
  if (isIncomplete) {
    // All replicas were replaced, so the turn of the recovery is the first of a new journal.
    await log.clear({ gte: journalRange.gte, lt: journalKey(turn + 1) });
  }
  await damage.settled();
  return {
    shards,
    heads,
    stateGenerations,
    journal,
    hasLostTurns,
    writer,
    firstNeeded: isIncomplete ? writer.turn : found.firstTurn,
    generation: repair.generation,
    ...sortRemains(generations, heads, stateGenerations),
  };
}

/** The result of comparing log and state. The position has the highest numbers of either. */
interface StoreLink extends StorePosition {
  /** Whether the state has lost batches, or the log has lost turns on which the state relies. */
  readonly isBroken: boolean;
  /** Numbers of all rungs of the state. */
  readonly rungs: readonly number[];
}

/**
 * Checks that log and state belong together. Each records how far the other one was durable, so it
 * is noticed if one is older or empty. If a crash came between the newest turn and its changes of
 * the state, writes these changes.
 *
 * @param lastTurn number of the newest turn in the log, or 0 if there is none
 */
async function linkStores({ log, state }: Databases, lastTurn: number): Promise<StoreLink> {
  const key = journalKey(lastTurn);
  const note = readStateNote(key, log.getSync(key));
  const { rungs, turn } = await readStateLadder(state);
  const rung = rungs.at(-1) ?? 0;
  const position = {
    turn: Math.max(lastTurn, turn ?? 0),
    stateSequence: Math.max(rung, note?.sequence ?? 0),
  };
  if (note === null || turn === null || rungs.length > 1) {
    return { ...position, rungs, isBroken: true };
  }
  // Only a state that was never written has no rung.
  const isStateBehind = rung < note.sequence || (rungs.length === 0 && lastTurn > 1);
  if (isStateBehind || lastTurn < turn) {
    return { ...position, rungs, isBroken: true };
  }
  if (note.intent.length === 0 || rung > note.sequence) {
    return { ...position, rungs, isBroken: false };
  }
  const batch = state.batch();
  addChanges(batch, note.intent);
  putRung(batch, rung + 1, lastTurn);
  await batch.write(true);
  return { turn: lastTurn, stateSequence: rung + 1, rungs: [rung + 1], isBroken: false };
}

/** A generation of a shard's state that has keys on disk, of the kind state or stagingRung. */
interface FoundGeneration {
  readonly kind: number;
  readonly shard: ShardId;
  readonly generation: Generation;
}

/** Finds all generations on disk. Reads only one key of each generation, however large it is. */
export async function findGenerations(database: Database): Promise<readonly FoundGeneration[]> {
  const found: FoundGeneration[] = [];
  for (const kind of [recordKind.state, recordKind.stagingRung]) {
    const lt = Uint8Array.of(kind + 1);
    for (let gte: Uint8Array = Uint8Array.of(kind); ;) {
      const first = await firstKeyIn(database, { gte, lt });
      if (first === undefined) {
        break;
      }
      const { shard, generation } = shardAndGenerationOf(first);
      found.push({ kind, shard, generation });
      gte = successor(generationPrefix(kind, shard, generation));
    }
  }
  return found;
}

/** A lost range counts as a key if it lies within one generation, and so can hide no other. */
async function firstKeyIn(database: Database, range: KeyRange): Promise<Uint8Array | undefined> {
  const iterator = database.iterate(range, { keysOnly: true });
  try {
    return (await iterator.next(1))[0]?.[0];
  } catch (error) {
    const lost = error instanceof DamagedRead ? error.range : allKeys;
    const prefix = lost.gte.subarray(0, statePrefixBytes);
    if (prefix.length === statePrefixBytes && startsWith(lost.lt, prefix)) {
      return lost.gte;
    }
    throw error;
  } finally {
    await iterator.close();
  }
}

/** The turn that the recovery writes. It replaces damaged replicas by empty replicas. */
class Repair {
  readonly #intent: StateChange[] = [];
  readonly #changes = new Map<ShardId, LogChange>();
  /** The highest generation in use. */
  generation: number;

  constructor(generations: readonly FoundGeneration[], replicas: ReadonlyMap<ShardId, Replica>) {
    const applied = [...replicas.values()].map((replica) => replica.applied?.generation ?? 0);
    this.generation = Math.max(0, ...generations.map((each) => each.generation), ...applied);
  }

  /**
   * Returns an empty, quarantined replica, which waits for a snapshot. It keeps the term and vote
   * of the damaged replica if they are known.
   */
  replace(shard: ShardId, damaged: ShardHead | null): IntactReplica {
    const fresh = newShardHead(true);
    const head = damaged === null ? fresh : { ...fresh, hardState: clearedCommit(damaged) };
    this.generation += 1;
    const applied: AppliedRecord = {
      generation: Generation(this.generation),
      index: LogIndex(0),
      term: Term(0),
      revision: Revision(0),
      configuration: emptyConfiguration,
      extra: new Uint8Array(0),
    };
    this.#changes.set(shard, { head, isReset: true, appended: [], repeated: [] });
    this.#intent.push([appliedKey(shard), encodeAppliedRecord(shard, applied)]);
    return { head, applied, entries: [] };
  }

  /** Writes the turn. It also replaces all rungs of the state by one new rung. */
  async write(writer: StoreWriter, rungs: readonly number[], hasLostTurns: boolean): Promise<void> {
    // Rung 0 is listed so that the state gets its first rung even if it has none yet.
    new Set([0, ...rungs]).forEach((rung) => this.#intent.push([rungKey(rung), null]));
    if (hasLostTurns) {
      this.#intent.push([lostTurnsKey, new Uint8Array(0)]);
    }
    await writer.writeTurn(this.#changes, this.#intent);
  }
}

/** Returns whether damaged keys may include a turn from `firstTurn` on, or a record about turns. */
function holdsNeededTurns({ gte, lt }: KeyRange, firstTurn: number): boolean {
  const isLongLog =
    Buffer.compare(gte, journalRange.gte) >= 0 && Buffer.compare(lt, journalKey(firstTurn)) <= 0;
  return !isLongLog && Buffer.compare(gte, firstStateKey) < 0;
}

/** The data that was found for one replica. Null for missing or damaged data. */
interface Replica {
  log: FoundLog | null;
  applied: AppliedRecord | null;
}

interface IntactReplica {
  readonly head: ShardHead;
  readonly applied: AppliedRecord;
  readonly entries: readonly Entry[];
}

async function readReplicas(
  database: Database,
  logs: ReadonlyMap<ShardId, FoundLog | null>,
): Promise<Map<ShardId, Replica>> {
  const replicas = new Map<ShardId, Replica>();
  for (const [shard, log] of logs) {
    replicas.set(shard, { log, applied: null });
  }
  const range = prefixRange(Uint8Array.of(recordKind.applied));
  for await (const [key, value] of pairsOf(database, range)) {
    const shard = shardOf(key);
    const applied = unlessCorrupt(() => decodeAppliedRecord(shard, value));
    replicas.set(shard, { log: logs.get(shard) ?? null, applied });
  }
  return replicas;
}

/**
 * Returns null if the data is damaged, because the damage affects only one shard. Throws all other
 * errors, such as a newer format, because they affect the whole node.
 */
function unlessCorrupt<T>(decode: () => T): T | null {
  try {
    return decode();
  } catch (error) {
    if (error instanceof StoreFailure && error.code === "corrupt") {
      return null;
    }
    throw error;
  }
}

interface Inspection {
  readonly verdict: LogVerdict;
  /** Null when the replica cannot be trusted. */
  readonly intact: IntactReplica | null;
}

async function inspect(
  database: Database,
  shard: ShardId,
  { log, applied }: Replica,
  isIncomplete: boolean,
  damage: KnownDamage,
): Promise<Inspection> {
  if (isIncomplete) {
    const index = LogIndex((log?.head.lastIndex ?? 0) + 1);
    return { verdict: { type: "hole", index }, intact: null };
  }
  if (log === null || applied === null) {
    return { verdict: { type: "corrupt", index: LogIndex(1) }, intact: null };
  }
  const { head, entries, verdict } = log;
  if (verdict.type !== "ok") {
    return { verdict, intact: null };
  }
  const staging = await readStagingLadder(database, shard, applied.generation);
  const isStateDamaged = damage.keys.some((keys) => holdsState(keys, shard, applied.generation));
  if (staging === "broken" || isStateDamaged || !isStateWithinLog(head, applied, entries)) {
    return { verdict: { type: "corrupt", index: applied.index }, intact: null };
  }
  return { verdict, intact: { head, applied, entries } };
}

const firstStateKey = Uint8Array.of(recordKind.state);

function holdsState(keys: KeyRange, shard: ShardId, generation: Generation): boolean {
  return [recordKind.state, recordKind.stagingRung].some((kind) => {
    const state = prefixRange(generationPrefix(kind, shard, generation));
    return Buffer.compare(keys.gte, state.lt) < 0 && Buffer.compare(state.gte, keys.lt) < 0;
  });
}

/** Throws if other nodes cannot restore the replica. */
function checkReplicated(shard: ShardId, { log, applied }: Replica, damage: KnownDamage): void {
  const isGivenUp = log?.head.isQuarantined === true;
  if (!isGivenUp && !damage.isReplicated(applied?.configuration ?? null)) {
    throw new StoreFailure(
      "corrupt",
      `the replica of shard ${shard} is damaged, and too few other nodes have its data. ${noRepairAdvice}`,
    );
  }
}

/**
 * Returns whether state and log fit together. The applied index must be within the log, and the
 * entry at this index must have the applied term.
 */
function isStateWithinLog(
  head: ShardHead,
  applied: AppliedRecord,
  entries: readonly Entry[],
): boolean {
  if (applied.index < head.compactedIndex || applied.index > head.lastIndex) {
    return false;
  }
  const term =
    applied.index === head.compactedIndex
      ? head.compactedTerm
      : entries[applied.index - head.compactedIndex - 1]?.term;
  return applied.term === term;
}

function clearedCommit(head: ShardHead): ShardHead["hardState"] {
  return { ...head.hardState, commit: LogIndex(0) };
}

/**
 * Decides what happens to the generations that no applied record refers to. Generations of
 * quarantined replicas are retained, all others are garbage.
 */
function sortRemains(
  found: readonly FoundGeneration[],
  heads: ReadonlyMap<ShardId, ShardHead>,
  stateGenerations: ReadonlyMap<ShardId, Generation>,
): Pick<OpenedLog, "garbage" | "retained"> {
  const garbage: KeyRange[] = [];
  const retained = new Map<ShardId, KeyRange[]>();
  for (const { kind, shard, generation } of found) {
    if (generation === stateGenerations.get(shard)) {
      continue;
    }
    const range = prefixRange(generationPrefix(kind, shard, generation));
    if (heads.get(shard)?.isQuarantined === true) {
      retained.set(shard, [...(retained.get(shard) ?? []), range]);
    } else {
      garbage.push(range);
    }
  }
  return { garbage, retained };
}
