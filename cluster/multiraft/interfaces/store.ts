import type { RestoredState } from "../../raft/options.ts";
import type { OldEntries } from "../../raft/ready.ts";
import type {
  Configuration,
  Entry,
  HardState,
  LogIndex,
  ShardId,
  SnapshotMetadata,
  Term,
} from "../../types.ts";

/**
 * The durable storage of a node: the logs of all its shards, written in one batch per turn, and
 * their states, written in rarer batches beside the turns.
 *
 * The first failed write stops the store. That write and all later ones reject with a StoreFailure.
 * The host then stops acknowledging and voting, closes the store and exits. The next start verifies
 * the store.
 */
export interface LogStore {
  /**
   * Verifies and returns the log of every shard on disk. A valid log has all entries from the
   * compacted index to the recorded end, with correct checksums.
   */
  recover(): Promise<readonly RecoveredShard[]>;
  /**
   * First failed write, during a turn or outside of one. Null if there was none. After a failure,
   * the node must not acknowledge anything.
   */
  readonly failure: Error | null;
  /** Number of the newest turn that is on disk. It grows with each batch, also across restarts. */
  readonly durableTurn: number;
  /** Returns an empty batch. Only one batch is filled and written at a time. */
  batch(): TurnBatch;
  /** Returns an empty batch of the state. Only one is filled and written at a time. */
  stateBatch(): StateBatch;
  /**
   * Returns an old part of a log that prevents the store from freeing much disk space. The next
   * batch should write this part again with `TurnBatch.repeat`, so that its old copy can be
   * deleted. Usually null.
   */
  outdated(): LogPart | null;
}

/**
 * The entries from `first` to `last` of a shard's log. If `last` is less than `first`, the part has
 * no entries. It then means only the shard's head: its term, vote and indexes.
 */
export interface LogPart {
  readonly shard: ShardId;
  readonly first: number;
  readonly last: number;
}

/** The effects of applied entries. The batch is written completely or not at all. */
export interface StateBatch {
  /**
   * Waits for the turn in flight, and resolves when the batch is synced to disk. That turn or an
   * earlier one must have the applied entries. Later turns do not wait for this batch, unless they
   * create, replace or remove a state.
   */
  write(): Promise<void>;
}

/** All changes of one turn, for all shards. The batch is written completely or not at all. */
export interface TurnBatch {
  /**
   * Adds a replica with an empty log and the members in `configuration`. `isQuarantined` says that
   * the replica may have lost a log on which other members rely. `isFirst` says that the group has
   * never had another member.
   */
  createShard(
    shard: ShardId,
    configuration: Configuration,
    isQuarantined: boolean,
    isFirst?: boolean,
  ): void;
  setHardState(shard: ShardId, hardState: HardState): void;
  /**
   * Replaces the log from the index of the first entry on. `entries` must not be empty. May be
   * called once per shard and batch.
   */
  append(shard: ShardId, entries: readonly Entry[]): void;
  /** Rewrites the entries that `LogStore.outdated` has returned. Must follow `append`. */
  repeat(shard: ShardId, entries: readonly Entry[]): void;
  /**
   * Removes all entries up to and including `index`. `term` is the term of the entry at `index`.
   * The effects of these entries must be durable. The entries stay in the long log for a while.
   */
  compact(shard: ShardId, index: LogIndex, term: Term): void;
  /**
   * Empties the log because a snapshot replaces it, and ends a quarantine. `StateMachine.install`
   * replaces the state.
   */
  resetLog(shard: ShardId, snapshot: SnapshotMetadata): void;
  /** Deletes all data of a shard whose replica has left this node. */
  removeShard(shard: ShardId): void;
  /** Number of appended entries, for metrics. */
  readonly entryCount: number;
  /** Resolves when the batch is synced to disk. If it rejects, the store has stopped. */
  write(): Promise<void>;
}

/** A shard as it was found on disk, after verification. */
export interface RecoveredShard extends RestoredState {
  readonly shard: ShardId;
  readonly verdict: LogVerdict;
  /** The last entry that a damaged replica had applied, if its id can still be read. */
  readonly lost?: Pick<Entry, "index" | "term">;
}

/**
 * Result of verifying a log. `hole` and `corrupt` mean that acknowledged entries are missing from
 * `index` on. The replica is then in quarantine.
 */
export type LogVerdict =
  | { readonly type: "ok" }
  | { readonly type: "hole"; readonly index: LogIndex }
  | { readonly type: "corrupt"; readonly index: LogIndex };

/** Number of turns in a segment. A store keeps a segment as long as any of its turns is needed. */
export const segmentTurns = 64;

/**
 * The entries that replicas have compacted in memory, and that the store still has on disk. Nothing
 * relies on them: a member receives a snapshot if they are missing or damaged.
 */
export interface LongLog {
  /**
   * Reads entries of several shards in one pass, about `bytesMax` in all. The oldest entries come
   * first, so the result may lack a shard, which must then be asked for again. The value is null
   * for a shard whose first wanted entry is not available. Never rejects.
   */
  read(
    ranges: readonly EntryRange[],
    bytesMax: number,
  ): Promise<ReadonlyMap<ShardId, OldEntries | null>>;
  /** The present end of the long log. It grows with every write. */
  readonly position: number;
  /** The size of its entries on disk. */
  readonly bytes: number;
  /** Allows the store to delete the compacted entries that it has written up to `position`. */
  release(position: number): void;
}

/** The entries from `first` to `last` of a shard. They must be committed and durable. */
export interface EntryRange {
  readonly shard: ShardId;
  readonly first: LogIndex;
  readonly last: LogIndex;
}
