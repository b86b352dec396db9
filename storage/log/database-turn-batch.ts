import { assert } from "../../cluster/assert.ts";
import type { TurnBatch } from "../../cluster/multiraft/interfaces/store.ts";
import {
  type Configuration,
  type Entry,
  type HardState,
  LogIndex,
  Revision,
  type ShardId,
  type SnapshotMetadata,
  type Term,
  Term as makeTerm,
} from "../../cluster/types.ts";
import { type AppliedRecord, encodeAppliedRecord } from "./applied-record.ts";
import type { KeyRange } from "../disk/database.ts";
import { rejoinAdvice, StoreFailure } from "../disk/failure.ts";
import type { LogChange, TurnChanges } from "./journal.ts";
import type { Generation } from "../disk/keys.ts";
import { appliedKey, generationPrefix, prefixRange, recordKind } from "../disk/keys.ts";
import type { StateContext, StateRecords } from "./database-state-batch.ts";
import type { StateChange } from "./state-note.ts";
import { newShardHead, type ShardHead } from "./shard-head.ts";

/** All batches of a store share these heads of the replicas, and these writing functions. */
export interface BatchContext extends StateContext {
  /** The head of each replica as of the newest batch, which may not be written yet. */
  readonly heads: Map<ShardId, ShardHead>;
  /** The generation of each shard's state, as of the newest batch. */
  readonly stateGenerations: Map<ShardId, Generation>;
  /** `hasLostTurns` and `nextGeneration` are described in DatabaseLogStore. */
  hasLostTurns(): boolean;
  nextGeneration(): Generation;
  /**
   * Returns the old data of a quarantined replica, which was kept for inspection. The caller
   * deletes it, because the replica now gets a new log or is removed.
   */
  releaseRetained(shard: ShardId): readonly KeyRange[];
  /**
   * Writes the changes of logs and of the state durably, all or none. Deletes the ranges in
   * `garbage` afterwards.
   */
  writeTurn(
    changes: TurnChanges,
    intent: readonly StateChange[],
    garbage: readonly KeyRange[],
  ): Promise<void>;
}

/** A LogChange whose fields can still be replaced. */
type OpenChange = { -readonly [Field in keyof LogChange]: LogChange[Field] };

/**
 * All changes of one turn. Each method also changes the store's memory at once. So a batch with
 * changes must be written before the next one is filled. Otherwise the store must be closed.
 *
 * Records of the state in this batch are written twice, to the log and to the state. So it should
 * have only the few that must change together with a log.
 */
export class DatabaseTurnBatch implements TurnBatch, Omit<StateRecords, "putSplit"> {
  readonly #host: BatchContext;
  readonly #intent: StateChange[] = [];
  readonly #changes = new Map<ShardId, OpenChange | null>();
  readonly #garbage: KeyRange[] = [];
  #entryCount = 0;

  constructor(host: BatchContext) {
    this.#host = host;
  }

  get isEmpty(): boolean {
    return this.#intent.length === 0 && this.#changes.size === 0;
  }

  get entryCount(): number {
    return this.#entryCount;
  }

  put(key: Uint8Array, value: Uint8Array): void {
    this.#intent.push([Buffer.from(key), Buffer.from(value)]);
  }

  del(key: Uint8Array): void {
    this.#intent.push([Buffer.from(key), null]);
  }

  /**
   * Writes the applied record of a shard. Called by state machines. If the record has a new
   * generation, the shard switches to this generation. The old generation is deleted when the batch
   * is durable.
   */
  setApplied(shard: ShardId, record: AppliedRecord): void {
    const before = this.#host.stateGenerations.get(shard);
    if (before !== undefined && before !== record.generation) {
      this.#garbage.push(...stateRanges(shard, before));
    }
    this.#host.stateGenerations.set(shard, record.generation);
    this.put(appliedKey(shard), encodeAppliedRecord(shard, record));
  }

  createShard(
    shard: ShardId,
    configuration: Configuration,
    isQuarantined: boolean,
    isFirst = false,
  ): void {
    assert(!this.#host.heads.has(shard), `shard ${shard} has a replica here already`);
    if (this.#host.hasLostTurns() && !isQuarantined && !isFirst) {
      throw new StoreFailure(
        "corrupt",
        `this store has lost data, perhaps a replica of shard ${shard}. A new replica could contradict votes and acknowledgements of the lost replica: ` +
          rejoinAdvice,
      );
    }
    this.#begin(shard, newShardHead(isQuarantined));
    this.setApplied(shard, {
      generation: this.#host.nextGeneration(),
      index: LogIndex(0),
      term: makeTerm(0),
      revision: Revision(0),
      configuration,
      extra: new Uint8Array(0),
    });
  }

  setHardState(shard: ShardId, hardState: HardState): void {
    const change = this.#change(shard);
    const { head } = change;
    assert(hardState.term >= head.hardState.term, `the term of shard ${shard} goes back`);
    this.#setHead(shard, change, { ...head, hardState });
  }

  append(shard: ShardId, entries: readonly Entry[]): void {
    const change = this.#change(shard);
    const { head } = change;
    const first = entries[0];
    assert(first !== undefined, "an append holds at least one entry");
    assert(first.index > head.compactedIndex, `shard ${shard} appends below its snapshot`);
    assert(first.index <= head.lastIndex + 1, `shard ${shard} appends beyond its log's end`);
    assert(change.appended.length === 0, `shard ${shard} appends once in a turn`);
    let index = first.index - 1;
    for (const entry of entries) {
      index++;
      assert(entry.index === index, `shard ${shard} appends entries with a gap at ${index}`);
    }
    change.appended = entries;
    this.#entryCount += entries.length;
    this.#setHead(shard, change, { ...head, lastIndex: LogIndex(index) });
  }

  repeat(shard: ShardId, entries: readonly Entry[]): void {
    const change = this.#change(shard);
    const { compactedIndex, lastIndex } = change.head;
    const end = change.appended[0]?.index ?? lastIndex + 1;
    const isOfLog = entries.every(({ index }) => index > compactedIndex && index < end);
    assert(isOfLog, `shard ${shard} repeats entries that are not in its log`);
    change.repeated = entries;
  }

  compact(shard: ShardId, index: LogIndex, term: Term): void {
    const head = this.#head(shard);
    assert(index <= head.lastIndex, `shard ${shard} compacts beyond its log's end`);
    if (index > head.compactedIndex) {
      const compacted = { ...head, compactedIndex: index, compactedTerm: term };
      this.#setHead(shard, this.#change(shard), compacted);
    }
  }

  resetLog(shard: ShardId, snapshot: SnapshotMetadata): void {
    const head = this.#head(shard);
    this.#garbage.push(...this.#host.releaseRetained(shard));
    this.#begin(shard, {
      hardState: head.hardState,
      compactedIndex: snapshot.index,
      compactedTerm: snapshot.term,
      lastIndex: snapshot.index,
      isQuarantined: false,
    });
  }

  removeShard(shard: ShardId): void {
    assert(this.#host.heads.has(shard), `shard ${shard} has no replica here`);
    this.#garbage.push(...this.#host.releaseRetained(shard));
    const state = this.#host.stateGenerations.get(shard);
    if (state !== undefined) {
      this.#garbage.push(...stateRanges(shard, state));
    }
    this.#host.heads.delete(shard);
    this.#host.stateGenerations.delete(shard);
    this.#changes.set(shard, null);
    this.del(appliedKey(shard));
  }

  async write(): Promise<void> {
    if (!this.isEmpty) {
      await this.#host.writeTurn(this.#changes, this.#intent, this.#garbage);
    }
  }

  #head(shard: ShardId): ShardHead {
    const head = this.#host.heads.get(shard);
    assert(head !== undefined, `shard ${shard} has no replica here`);
    return head;
  }

  /** Returns the change of the shard's log in this turn, after adding an empty one if needed. */
  #change(shard: ShardId): OpenChange {
    const known = this.#changes.get(shard);
    if (known !== undefined && known !== null) {
      return known;
    }
    const change = { head: this.#head(shard), isReset: false, appended: [], repeated: [] };
    this.#changes.set(shard, change);
    return change;
  }

  /** Starts a new, empty log with this head. */
  #begin(shard: ShardId, head: ShardHead): void {
    this.#host.heads.set(shard, head);
    this.#changes.set(shard, { head, isReset: true, appended: [], repeated: [] });
  }

  #setHead(shard: ShardId, change: OpenChange, head: ShardHead): void {
    change.head = head;
    this.#host.heads.set(shard, head);
  }
}

function stateRanges(shard: ShardId, generation: Generation): readonly KeyRange[] {
  return [recordKind.state, recordKind.stagingRung].map((kind) =>
    prefixRange(generationPrefix(kind, shard, generation)),
  );
}
