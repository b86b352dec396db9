import { assert } from "../../cluster/assert.ts";
import type {
  LogPart,
  LogStore,
  RecoveredShard,
} from "../../cluster/multiraft/interfaces/store.ts";
import type { ShardId } from "../../cluster/types.ts";
import type { Database, Databases, KeyRange } from "../disk/database.ts";
import { RangeDeleter } from "./range-deleter.ts";
import type { TurnChanges } from "./journal.ts";
import { JournalIndex } from "./journal-index.ts";
import { Generation } from "../disk/keys.ts";
import { type KnownDamage, noDamage } from "./known-damage.ts";
import { DatabaseLongLog, type LongLogLimits } from "./database-long-log.ts";
import { recoverStore } from "./open-log.ts";
import type { ShardHead } from "./shard-head.ts";
import { type BatchContext, DatabaseTurnBatch } from "./database-turn-batch.ts";
import { DatabaseStateBatch } from "./database-state-batch.ts";
import type { StateChange } from "./state-note.ts";
import type { StoreWriter } from "./store-writer.ts";

/**
 * Remembers, outside of the database, the number of a turn that was durable. If the newest turn in
 * the database has a lower number, the database has lost its newest turns. The marker is a file
 * (storage/directory/file-turn-marker.ts). A database in memory needs none.
 */
export interface TurnMarker {
  /** Number of the newest turn that is known to be on disk. 0 if none is known. */
  readonly sequence: number;
  /**
   * Remembers that turn `sequence` is durable. Fast, and never fails. A power failure may undo it.
   */
  note(sequence: number): void;
}

const journalBytesDefault = 64 * 1024 * 1024;

/**
 * LogStore in two databases, one for the log and one for the state. README.md in this folder
 * explains which damage is detected when the store is opened.
 */
export class DatabaseLogStore implements LogStore {
  readonly longLog: DatabaseLongLog;
  durableTurn = 0;
  readonly #databases: Databases;
  readonly #turnMarker: TurnMarker | null;
  readonly #deleter: RangeDeleter;
  readonly #host: BatchContext;
  readonly #journalBytesMax: number;
  readonly #damage: KnownDamage;
  #journal: JournalIndex;
  #hasLostTurns = false;
  readonly #retained = new Map<ShardId, readonly KeyRange[]>();
  /** Null before `recover`. */
  #writer: StoreWriter | null = null;
  #generation = 0;

  /**
   * Creates a store.
   *
   * @param databases a single database can serve as both, because log and state use different keys
   * @param journalBytesMax size of the journal beyond which old parts of logs are written again;
   *   see JournalIndex
   */
  constructor(
    databases: Databases | Database,
    turnMarker: TurnMarker | null,
    journalBytesMax: number = journalBytesDefault,
    damage: KnownDamage = noDamage,
    longLogLimits: LongLogLimits = { bytesMax: 0 },
  ) {
    this.#databases = "log" in databases ? databases : { log: databases, state: databases };
    this.#turnMarker = turnMarker;
    this.#journalBytesMax = journalBytesMax;
    this.#damage = damage;
    this.#journal = new JournalIndex(journalBytesMax);
    this.longLog = new DatabaseLongLog(this.#databases.log, longLogLimits, journalBytesMax);
    this.#deleter = new RangeDeleter(this.#databases.state);
    this.#host = {
      hasLostTurns: () => this.#hasLostTurns,
      heads: new Map<ShardId, ShardHead>(),
      stateGenerations: new Map<ShardId, Generation>(),
      nextGeneration: () => this.nextGeneration(),
      releaseRetained: (shard) => this.#releaseRetained(shard),
      writeTurn: (changes, intent, garbage) => this.#writeTurn(changes, intent, garbage),
      writeState: (batch) => this.#recovered().writeState(batch),
    };
  }

  get failure(): Error | null {
    return this.#databases.log.failure ?? this.#databases.state.failure;
  }

  async recover(): Promise<readonly RecoveredShard[]> {
    assert(this.#writer === null, "a store recovers once");
    const markedTurn = this.#turnMarker?.sequence ?? 0;
    const recovery = await recoverStore(
      this.#databases,
      markedTurn,
      this.#journalBytesMax,
      this.#damage,
    );
    this.#writer = recovery.writer;
    this.#writer.onTurn = (turn) => this.longLog.add(turn);
    this.longLog.open(recovery.writer.turn, recovery.firstNeeded);
    this.#journal = recovery.journal;
    this.#generation = recovery.generation;
    this.#hasLostTurns = recovery.hasLostTurns;
    for (const [shard, head] of recovery.heads) {
      this.#host.heads.set(shard, head);
    }
    for (const [shard, generation] of recovery.stateGenerations) {
      this.#host.stateGenerations.set(shard, generation);
    }
    for (const [shard, ranges] of recovery.retained) {
      this.#retained.set(shard, ranges);
    }
    this.durableTurn = recovery.writer.turn;
    this.#turnMarker?.note(recovery.writer.turn);
    recovery.garbage.forEach((range) => this.#deleter.schedule(range));
    return recovery.shards;
  }

  /**
   * Whether turns were found to be missing, at this start or at an earlier one. Replicas may have
   * been lost with these turns, so new replicas must be quarantined.
   */
  get hasLostTurns(): boolean {
    return this.#hasLostTurns;
  }

  batch(): DatabaseTurnBatch {
    const { failure } = this;
    if (failure !== null) {
      throw failure;
    }
    return new DatabaseTurnBatch(this.#host);
  }

  stateBatch(): DatabaseStateBatch {
    return new DatabaseStateBatch(this.#host, this.#databases.state.batch());
  }

  outdated(): LogPart | null {
    return this.#journal.outdated();
  }

  /**
   * Returns a number for a new generation. No state on this node has this number, not even one that
   * is about to be deleted.
   */
  nextGeneration(): Generation {
    this.#recovered();
    this.#generation++;
    return Generation(this.#generation);
  }

  /** Deletes data in the background that no record refers to, such as an incomplete snapshot. */
  discard(range: KeyRange): void {
    this.#deleter.schedule(range);
  }

  /** Resolves when all unreferenced data is deleted. Turns can be written in the meantime. */
  async collectGarbage(): Promise<void> {
    await this.#deleter.idle();
    await this.longLog.idle();
  }

  async #writeTurn(
    changes: TurnChanges,
    intent: readonly StateChange[],
    garbage: readonly KeyRange[],
  ): Promise<void> {
    const writer = this.#recovered();
    await writer.writeTurn(changes, intent);
    this.durableTurn = writer.turn;
    this.#turnMarker?.note(writer.turn);
    garbage.forEach((range) => this.#deleter.schedule(range));
  }

  #recovered(): StoreWriter {
    assert(this.#writer !== null, "a store recovers before it is used");
    return this.#writer;
  }

  #releaseRetained(shard: ShardId): readonly KeyRange[] {
    const ranges = this.#retained.get(shard) ?? [];
    this.#retained.delete(shard);
    return ranges;
  }
}
