import type { Entry, HardState, LogIndex, NodeId, SnapshotMetadata, Term } from "../types.ts";
import type { Message } from "./message.ts";

/**
 * Everything that the host has to do since the last `ready()`. Only the messages of
 * `commitNotices()` are missing, because they may wait.
 *
 * The host follows this order:
 * 1. It sends `messages` at once. So followers receive entries while the leader writes them to its
 *    own disk (thesis 10.2.1).
 * 2. It applies `committed` in order, and answers the `reads` whose index is applied.
 * 3. It makes `write` durable in one atomic batch.
 * 4. It sends `write.messages` and calls `advance()`.
 *
 * Only one write is outstanding at a time. Until the host calls `advance()`, `write` is null in
 * every further `Ready`, but the other fields may have content. A host whose disk is busy with
 * other groups calls `ready(false)`. Then `write` is null too, and its data waits for a later call.
 */
export interface Ready {
  readonly messages: readonly Message[];
  readonly committed: readonly Entry[];
  readonly reads: readonly ReadState[];
  readonly write: Write | null;
}

/** The data that must be durable before the host sends `messages`. */
export interface Write {
  /** Null if unchanged. A new commit index alone causes no write. The next write stores it. */
  readonly hardState: HardState | null;
  /** Entries that replace the log from `entries[0].index` on. */
  readonly entries: readonly Entry[];
  /**
   * A snapshot that replaces the state and the log before `entries` are written. The host has
   * received its data already.
   */
  readonly snapshot: SnapshotMetadata | null;
  /**
   * Whether the batch must be synced to disk. A host may sync every batch, as storage/ does. The
   * simulator of the core loses unsynced batches in a crash, to test this flag.
   */
  readonly mustSync: boolean;
  /**
   * Votes and acknowledgements that rely on this write. Those that rely only on durable state are
   * in `Ready.messages`.
   */
  readonly messages: readonly Message[];
}

/**
 * The answer to `readIndex(context)`. A replica that has applied the log up to `index` can answer
 * the read, and the read is linearizable. `index` is null if no leader could confirm the read. The
 * host should then ask again.
 */
export interface ReadState {
  readonly context: number;
  readonly index: LogIndex | null;
}

/**
 * Compacted entries that a member lacks. The host reads the entries from `first` on from its long
 * log, as many as it likes, but none after `last`. All of them are committed and durable.
 */
export interface WantedEntries {
  readonly to: NodeId;
  readonly first: LogIndex;
  readonly last: LogIndex;
}

/** One or more entries from the long log, and the term of the entry before them. */
export interface OldEntries {
  readonly prevTerm: Term;
  readonly entries: readonly Entry[];
}

/** The result of `propose`. A refused proposal is in no replica's log. */
export type ProposeResult =
  | { readonly type: "accepted"; readonly term: Term; readonly index: LogIndex }
  | {
      readonly type: "refused";
      readonly reason: "not_leader" | "transferring" | "uncommitted_full";
    };

/**
 * The result of `proposeConfChange`. `pending` means that the previous change is not complete, or
 * that a new voter has not caught up. `invalid` means that the group cannot have these members.
 */
export type ConfChangeResult =
  | { readonly type: "accepted"; readonly term: Term; readonly index: LogIndex }
  | {
      readonly type: "refused";
      readonly reason: "not_leader" | "transferring" | "pending" | "invalid";
      readonly detail: string;
    };

/** The complete new membership. Members that are in neither list are removed. */
export interface ConfChange {
  readonly voters: readonly NodeId[];
  readonly learners: readonly NodeId[];
}

/**
 * How the host noticed that a peer cannot be reached. `gone` means that the peer's process closed
 * or refused the connection. Only `gone` starts an early election.
 */
export type UnreachableEvidence = "gone" | "lost";
