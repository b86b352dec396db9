import type { FeatureLevel } from "../../cluster/feature-level.ts";
import type { GateState, GateCommand } from "../commands/closure.ts";
import type { RequestId } from "../commands/commands.ts";
import type {
  NamespaceRange,
  KeyRequest,
  KeyValue,
  LeaseRecord,
  NamespaceEvent,
  NamespaceStatus,
  HistoryPosition,
  NamespaceRefusal,
} from "./requests.ts";

/** Revisions that a namespace has left out: from `first` to before `end`. */
export interface SkippedRevisions {
  readonly first: number;
  readonly end: number;
}

/* The commands and queries of a namespace's shard. message-codec.ts has their binary forms. */

/** A command in the log. The quota travels with it, because the cluster map may change it. */
export type NamespaceCommand =
  | { readonly type: "run"; readonly request: KeyRequest; readonly quotaBytes: number }
  | { readonly type: "compact"; readonly revision: number }
  | ({ readonly type: "grant"; readonly quotaBytes: number } & LeaseRecord)
  | { readonly type: "revoke"; readonly id: bigint }
  | { readonly type: "renew"; readonly id: bigint }
  /** Ends a lease, unless a log entry after `index` has renewed it. */
  | { readonly type: "expire"; readonly id: bigint; readonly index: number }
  /** Removes some compacted versions. After the last one, it goes on to revision `upTo`. */
  | { readonly type: "sweep"; readonly upTo: number }
  /** Continues at `revision`, and keeps the history. */
  | { readonly type: "skip"; readonly revision: number }
  | GateCommand
  | { readonly type: "load_begin" }
  | FencedStep
  /**
   * Applies `step`, if there is one, unless the namespace has seen a later attempt or is not being
   * loaded.
   */
  | { readonly type: "load_fenced"; readonly attempt: number; readonly step: FencedStep | null };

/** The commands of a load. */
export type FencedStep =
  | {
      readonly type: "load";
      readonly leases: readonly LeaseRecord[];
      readonly kvs: readonly KeyValue[];
      /** Null in a restore, which must bring back a namespace that was above its quota. */
      readonly quotaBytes: number | null;
    }
  /** Removes loaded keys, and the leases that lose their last key. */
  | { readonly type: "load_drop"; readonly keys: readonly Uint8Array[] }
  /** Removes some loaded keys, and these leases if none is left. Needs `restarted_loads`. */
  | { readonly type: "load_clear"; readonly leases: readonly bigint[] }
  /** With `keys`, it is refused unless the namespace has so many. That needs `counted_loads`. */
  | { readonly type: "load_end"; readonly revision: number; readonly keys?: number | undefined }
  /** Like `load_end`, but `revision` may have had deletions. */
  | { readonly type: "import_end"; readonly revision: number };

/** A command, with the id by which the shard recognises a retry. */
export interface NamespaceEnvelope {
  /** The level to which the shard rises first. Left out below that of `long_deletions`. */
  readonly level?: FeatureLevel | undefined;
  readonly request: RequestId | null;
  readonly command: NamespaceCommand;
}

/**
 * A summary of what a `KeyRequest` has done. It has no keys or values, so it is small enough to be
 * kept for retries. The node that answers the client reads them from the history.
 */
export interface RequestTrace {
  readonly type: "verdict";
  /** The revision before the request. */
  readonly revision: number;
  /** For each request that has run: its number of changes, or 1 if its comparisons held. */
  readonly steps: readonly number[];
}

/** A request that has changed nothing. */
export interface Rejection {
  readonly type: "refused";
  readonly reason: NamespaceRefusal;
}

/** The result of a command. `stale` answers a retry whose first answer is no longer kept. */
export type NamespaceOutcome =
  | RequestTrace
  | Rejection
  | { readonly type: "done"; readonly revision: number; readonly ttlSeconds: number }
  | { readonly type: "stale" };

/** A read that takes a few milliseconds at most. A long read is a series of them. */
export type NamespaceQuery =
  | { readonly type: "status" }
  | { readonly type: "gate" }
  /** Runs a request that has no write in any branch. */
  | { readonly type: "verdict"; readonly request: KeyRequest }
  /** Reads the first keys of a range at `at`, or else at `revision`, or else now. */
  | ({
      readonly type: "page";
      readonly at: HistoryPosition | null;
      readonly revision: number;
      readonly limit: number;
      readonly keysOnly: boolean;
    } & NamespaceRange)
  /** Counts the creations and deletions in a range from `from` up to the revision `last`. */
  | ({
      readonly type: "growth";
      readonly from: HistoryPosition;
      readonly last: number;
    } & NamespaceRange)
  | ({
      readonly type: "events";
      readonly from: HistoryPosition;
      readonly wantPrevious: boolean;
    } & NamespaceRange)
  /** Returns the keys of the lease from `keysFrom` on. */
  | { readonly type: "lease"; readonly id: bigint; readonly keysFrom: Uint8Array | null }
  /** Renews leases in the memory of the leader. */
  | { readonly type: "renew"; readonly ids: readonly bigint[] }
  /** With `isOfLoad`, it also works during a load. */
  | { readonly type: "leases"; readonly isOfLoad?: true | undefined }
  /** Like `page`, but while the namespace is being loaded. */
  | { readonly type: "loaded"; readonly start: Uint8Array };

/** The answer to the query of the same type. `revision` is that of the replica. */
export type NamespaceAnswer =
  | Rejection
  | RequestTrace
  | ({ readonly type: "status" } & NamespaceStatus)
  | ({ readonly type: "gate"; readonly revision: number } & GateState)
  | {
      readonly type: "page";
      readonly revision: number;
      readonly at: HistoryPosition;
      readonly kvs: readonly KeyValue[];
      /** The key with which the next page begins. */
      readonly next: Uint8Array | null;
      /** Number of keys that the range has at `revision`. */
      readonly count: number;
    }
  | {
      readonly type: "growth";
      readonly created: number;
      readonly deleted: number;
      readonly next: HistoryPosition;
    }
  | {
      readonly type: "events";
      readonly revision: number;
      readonly compacted: number;
      /**
       * The first revision that can be read. It is below `compacted` until the sweep begins. If it
       * is above the revision of `from`, there are no events.
       */
      readonly oldest: number;
      readonly events: readonly NamespaceEvent[];
      readonly next: HistoryPosition;
      /** The skips that the read has passed, if any. */
      readonly skips?: readonly SkippedRevisions[] | undefined;
    }
  | {
      readonly type: "lease";
      readonly revision: number;
      /** 0 if there is no such lease. */
      readonly ttlSeconds: number;
      readonly remainingMs: number;
      readonly keys: readonly Uint8Array[];
      readonly next: Uint8Array | null;
    }
  | {
      readonly type: "renew";
      readonly revision: number;
      /** The result of `Leases.renew` for each id. */
      readonly ttlSeconds: readonly (number | null)[];
    }
  | { readonly type: "loaded"; readonly kvs: readonly KeyValue[]; readonly next: Uint8Array | null }
  | { readonly type: "leases"; readonly revision: number; readonly ids: readonly bigint[] };

/** The answer to a query that is not refused. */
export type AnswerTo<Type extends NamespaceQuery["type"]> = Extract<
  NamespaceAnswer,
  { type: Type }
>;

/** A query, and the state from which a replica may answer it. */
export interface QueryRequest {
  readonly query: NamespaceQuery;
  /** Whether a quorum must confirm that the state is current. */
  readonly isConfirmed: boolean;
  readonly revisionMin: number;
  /** If above 0, the replica waits so long for `revisionMin`, and then answers in any case. */
  readonly waitMs: number;
}

/** Returns the result of a request that has changed nothing. */
export function rejection(reason: NamespaceRefusal): Rejection {
  return { type: "refused", reason };
}
