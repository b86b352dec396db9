import type {
  Configuration,
  Entry,
  LogIndex,
  Revision,
  ShardId,
  SnapshotMetadata,
  Term,
} from "../../types.ts";
import type { StateBatch, TurnBatch } from "./store.ts";

/**
 * The state of a shard, to which the entries of its log are applied. It is deterministic: the same
 * entries give the same state and the same results on every replica. Batches, restarts and
 * snapshots make no difference. Expected failures are results. An exception in `apply` halts the
 * replica, unless it is a failure of the store, which ends the process.
 *
 * Applying an entry only changes an overlay, which is in memory. `stage` adds the changes in the
 * overlay to a batch. Reads use the overlay until `onDurable` reports that the batch is on
 * disk.
 *
 * `Batch` is the type of the store's turns, and `Received` that of the machine's received
 * snapshots. `MultiRaft` passes both on without knowing their contents.
 */
export interface StateMachine<
  Batch extends TurnBatch = TurnBatch,
  Received extends SnapshotWriter = SnapshotWriter,
> {
  /** Index of the last applied entry. */
  readonly appliedIndex: LogIndex;
  readonly revision: Revision;
  /** Digest of the state at `appliedIndex`, as 16 hex digits. It is equal on all replicas. */
  readonly digest: string;
  /** Says whether the stored rows match `digest`. Absent if the state has no rows on a disk. */
  readonly rows?: RowVerdict;
  /**
   * Applies the next entry. `configuration` is the membership from this entry on. Returns the
   * result of each command in the entry (see storage/commands/entry-payload.ts). Only entries of
   * type `command` contain commands.
   */
  apply(entry: Entry, configuration: Configuration): readonly AppliedResult[];
  /**
   * Called with the entries of other leaders when they are added to the log, and so before this
   * replica can lead. They may never be committed. Changes no state.
   */
  logged?(entries: readonly Entry[]): void;
  /** Describes the command for which `apply` has just thrown. Null if it threw between commands. */
  failedCommand?(): FailedCommand | null;
  /**
   * Whether each entry continues a long piece of work. A replica then applies one entry in each
   * turn, and the leader asks for `dueCommands` after each.
   */
  readonly isBusy?: boolean;
  /** Reads the rows of entries before they are applied. Absent if the state is always small. */
  readonly ahead?: EntriesAhead;
  /**
   * Writes to the overlay what applied entries have changed only in memory, such as the row of a
   * busy lock. It finishes their work, so an exception halts the replica like one of `apply`.
   */
  flush?(): void;
  /** Adds all changes since the last `stage` to the batch, together with the applied index. */
  stage(batch: StateBatch): void;
  /** Called when the batch of the last `stage` is on disk, so the overlay can drop it. */
  onDurable(): void;
  /** Whether there are changes that are in no batch yet. */
  readonly isDirty: boolean;
  /** Total size of the rows that were written since the last `stage`. */
  readonly unstagedBytes: number;
  /**
   * Returns at most `limit` commands that are due, such as expirations and checkpoints. The leader
   * of `term` calls this at each tick, and proposes them. It changes no state. An exception that
   * concerns only one record may go to `onException`, so that the other records are not held up.
   */
  dueCommands(
    limit: number,
    term: Term,
    scope?: DueScope,
    onException?: (thrown: unknown) => void,
  ): readonly Uint8Array[];
  /** Returns a command that a leader should propose before its node stops, or null. */
  lastCommand?(): Uint8Array | null;
  /** Whether `dueCommands` has left commands that it returns only with the scope `all`. */
  readonly hasBacklog?: boolean;
  /** Returns a consistent view of the durable state. The caller must close it. */
  snapshot(): SnapshotReader;
  /**
   * Starts to receive a snapshot of another replica. Its data is stored separately from the current
   * state, as a new generation, and is invisible until `install`.
   */
  receiveSnapshot(): Received;
  /**
   * Replaces the state with the received snapshot. The batch also resets the log. Readers see the
   * new state when the batch is on disk.
   */
  install(batch: Batch, received: Received): void;
}

/** A command that has thrown an exception. */
export interface FailedCommand {
  /** Its type, such as `increment`. */
  readonly kind: string;
  /** The key, lock or TTL group that it is about, if that is exactly one. */
  readonly key?: Uint8Array | undefined;
  /** Reads the rows of its keys, which the report of the exception must not show. */
  readonly rows?: () => readonly Uint8Array[];
  /** The id of the decided transaction whose part it should have applied. */
  readonly transaction?: string | undefined;
}

/** The result of the last comparison of a state's rows with its digest. */
export interface RowVerdict {
  /** Whether they have matched. False before the first comparison. */
  readonly isVerified: boolean;
  /** Their difference as 16 hex digits, which later writes do not change. Null if none is known. */
  readonly mismatch: string | null;
  /** Returns whether `other` would be the digest `own`, had this replica not accepted its rows. */
  explains(own: string, other: string): boolean;
}

/** Reads rows in the background, so that applying entries does not wait for a cold disk. */
export interface EntriesAhead {
  /** Whether reading ahead is worth its cost now. */
  readonly isCold: boolean;
  /** Returns null if the rows of these entries are in memory. Never rejects. */
  ofEntries(entries: readonly Entry[]): Promise<unknown> | null;
}

/**
 * The result of one command. It is encoded only when it must leave this process or be kept, because
 * most results concern no other node.
 */
export interface AppliedResult {
  encode(): Uint8Array;
}

/** Reads a snapshot, with its version and checksums. Backups have the same format. */
export interface SnapshotReader {
  readonly metadata: SnapshotMetadata;
  /** Returns the data from byte `offset` on, in chunks of at most `chunkBytesMax` bytes. */
  chunks(chunkBytesMax: number, offset?: number): AsyncIterable<Uint8Array>;
  close(): Promise<void>;
}

/** Receives a snapshot. Until it is installed, it is invisible, and a crash discards it. */
export interface SnapshotWriter {
  /**
   * Adds the next chunk. The data may be split at any position. Rejects with a typed error if it is
   * not a snapshot of this shard.
   */
  write(chunk: Uint8Array): Promise<void>;
  /** Resolves when the snapshot is complete and on disk, and its checksum is correct. */
  finish(): Promise<SnapshotMetadata>;
  /** Deletes the received data. May be called more than once, and after `finish`. */
  abort(): Promise<void>;
}

/** Opens the state machine of a shard. */
export type OpenStateMachine = (shard: ShardId) => StateMachine;

/**
 * Selects due commands. `prompt` has only a few of each kind. Of a kind with a backlog, it has as
 * many as were added meanwhile. `all` is the default.
 */
export type DueScope = "prompt" | "all";
