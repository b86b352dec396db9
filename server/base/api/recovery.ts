import type { Halt } from "../../../cluster/halt.ts";
import type { Arcs } from "../../../cluster/sharding/arcs.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";

/** A shard that has halted, or whose majority is not among the nodes that answer. */
export interface LostShard {
  readonly shard: ShardId;
  /** The replica with the most recent log, or null if no intact replica is left. */
  readonly survivor: {
    readonly node: NodeId;
    readonly lastTerm: number;
    readonly lastIndex: number;
    /** Changes up to this revision are kept. */
    readonly revision: number;
  } | null;
  /** Voters that do not answer or have lost their data. */
  readonly lostVoters: readonly NodeId[];
  /** Says what the recovery may lose. */
  readonly mayLose: string;
  /** Whether it would open without all keys of a restore. That needs the operator's consent. */
  readonly isHalfLoaded?: boolean;
  /** Present if the survivor has halted. The recovery gives up this entry and all later ones. */
  readonly halt?: Halt & {
    readonly losesAcknowledged: boolean;
    /** The key, lock or TTL group of the command, if that is exactly one. */
    readonly key?: Uint8Array;
  };
}

/** Keys that lose more than their last writes, because survivors have missed their move. */
export interface LostKeys {
  readonly shard: ShardId;
  /** `keys`: they may be gone altogether. `writes`: they go back to the time before the move. */
  readonly kind: "keys" | "writes";
  readonly arcs: Arcs;
  /** Their part of the shard's keys, from 0 to 1. */
  readonly share: number;
  readonly mayLose: string;
}

/** The effects that a recovery would have now. */
export interface RecoveryPlan {
  /** Changes whenever the effects change. Null if every shard has a majority. */
  readonly id: string | null;
  /** Nodes that do not answer. Their data directories would be banned. */
  readonly bans: readonly NodeId[];
  /** Readers that would become voters, because no other node answers. */
  readonly promotes: readonly NodeId[];
  readonly shards: readonly LostShard[];
  readonly lostKeys: readonly LostKeys[];
  /** Number of open transactions of these shards that the survivors know. Not part of `id`. */
  readonly openTransactions: number;
}

/** The effects of a recovery that has ended. */
export interface RecoveryResult {
  readonly id: string;
  /** All nodes whose data directories are banned and not replaced yet. */
  readonly banned: readonly NodeId[];
  readonly shards: readonly {
    readonly shard: ShardId;
    readonly node: NodeId;
    readonly isEmpty: boolean;
  }[];
  /** Why the cluster still refuses clients, and how to open it. */
  readonly stillClosed?: string;
}

/** The operator's choices that most recoveries do not need. */
export interface RecoveryChoices {
  /** The revived shards continue above this revision. */
  readonly minRevision?: number;
  /** The shards that may open without all keys of a restore. */
  readonly halfLoaded?: readonly ShardId[];
}

/** Revives shards that have lost their majority for good. Needs no majority of any shard. */
export interface RecoveryService {
  /** Computes the plan of a recovery, and changes nothing. */
  plan(): Promise<RecoveryPlan>;
  /**
   * Carries out a plan, or continues it. Resolves when all its shards have a leader, and their
   * open transactions have ended. Rejects with `cluster_refuses` if the plan does not fit the
   * cluster any more.
   *
   * @param empty the shards without a survivor, which start without any data
   */
  apply(
    id: string,
    empty: readonly ShardId[],
    deadlineMs: number,
    choices?: RecoveryChoices,
  ): Promise<RecoveryResult>;
}
