import type { RaftOptions } from "../../raft/options.ts";
import {
  type Configuration,
  type NodeId,
  type Revision,
  type ShardId,
  LogIndex,
  Term,
} from "../../types.ts";
import type { MultiRaftEvents } from "./events.ts";
import type { LeaderLoad } from "./load.ts";
import type { OpenStateMachine } from "./state-machine.ts";
import type { LongLog, LogStore, RecoveredShard } from "./store.ts";
import type { TermStore } from "./term-history.ts";
import type { Transport } from "./transport.ts";

/**
 * Everything that the Raft groups of a node need from outside. They get time, randomness and I/O
 * only from here, so a simulation can replace them.
 */
export interface MultiRaftOptions {
  readonly nodeId: NodeId;
  readonly raft: Omit<RaftOptions, "id" | "random">;
  readonly limits: MultiRaftLimits;
  readonly store: LogStore;
  /** The compacted entries that the store still has. Without it, members need snapshots. */
  readonly longLog?: LongLog;
  /** Without it, a restarted replica knows only the terms of the entries that it still has. */
  readonly terms?: TermStore | undefined;
  /** Returns how the leader of a shard raises its revisions after an outage; see ../README.md. */
  readonly revisionJumpOf?: (shard: ShardId) => RevisionJump;
  readonly openStateMachine: OpenStateMachine;
  readonly transport: Transport;
  /** Encodes the commands of one entry. `floor` is the largest revision that the node knows. */
  readonly encodePayload: (
    floor: Revision,
    commands: readonly Uint8Array[],
    shard: ShardId,
  ) => Uint8Array;
  /** Returns monotonic time in milliseconds. */
  readonly clock: () => number;
  /** Returns the state of the disk. It changes rarely. */
  readonly space: () => SpaceState;
  /** Returns whether a replica must not propose the commands that are due. By default, it may. */
  readonly refusesWrites?: (shard: ShardId) => boolean;
  /**
   * Begins a piece of bulk work when clients have had their turn, but never synchronously. The
   * piece calls `onEnd` at its end.
   */
  readonly inBackground: (begin: (onEnd: () => void) => void) => void;
  /** Runs a function soon, after the input that is already queued. Never runs it synchronously. */
  readonly schedule: (run: () => void) => void;
  /** Runs a function once after `delayMs`. Never runs it synchronously. */
  readonly after: (delayMs: number, run: () => void) => { cancel(): void };
  readonly random: () => number;
  /**
   * Returns the load of this node or of a connected node. Returns null if the load is not known.
   * Then no leadership moves to or from that node because of loads. Must be cheap, because it is
   * called for each write to disk.
   */
  readonly loadOf: (node: NodeId) => LeaderLoad | null;
  /** Returns whether a watch, a wait for a lock or a trace on this node needs the changes. */
  readonly isWatched: () => boolean;
  /** Returns whether a watch or a wait needs the next change of a shard from this node. */
  readonly isAwaited: (shard: ShardId) => boolean;
  readonly events: MultiRaftEvents;
}

/** How a leader raises revisions: the new floor, and the commands that it proposes first. */
export interface RevisionJump {
  readonly floor: Revision;
  readonly commands: readonly Uint8Array[];
}

/** Limits of a shard's queue of commands, and of a single log entry. */
export interface ProposalLimits {
  /**
   * Maximum number of commands of one shard that wait for the next turn. Further commands are
   * refused with the error `overloaded`.
   */
  readonly queuedCommandsMax: number;
  readonly queuedBytesMax: number;
  /** Limits of the commands in one log entry. A larger command gets an entry of its own. */
  readonly entryCommandsMax: number;
  readonly entryBytesMax: number;
}

/** Limits of a node. Each has a setting (see server/base/config/config.ts). */
export interface MultiRaftLimits extends ProposalLimits {
  /** Length of a tick, the unit of Raft's time. */
  readonly tickMs: number;
  /**
   * Maximum number of reads of one shard that wait to be confirmed by the leader. Further reads are
   * refused with the error `overloaded`.
   */
  readonly queuedReadsMax: number;
  /** Time after which the leader is asked again to confirm reads, in case a message was lost. */
  readonly readRetryMs: number;
  /**
   * Maximum time that a read on a follower waits until the local state has all entries that the
   * read must see. After that, the leader must serve the read.
   */
  readonly readPatienceMs: number;
  /** Time after which a heavy command that still waits for a turn is refused. */
  readonly heavyPatienceMs: number;
  /**
   * Limits for the applied log entries that are kept for followers that are slightly behind:
   * `retainedBytes` for the whole node, `retainedEntries` for each shard.
   */
  readonly retainedBytes: number;
  readonly retainedEntries: number;
  /**
   * If the committed entries that a follower has not applied yet have at least this size, it
   * applies them without waiting for more.
   */
  readonly heldBytesMax: number;
  /**
   * The next batch of the state includes a replica that has at least this much new state. A smaller
   * amount can wait for a later batch.
   */
  readonly unstagedBytesMax: number;
  /**
   * Maximum size of the state that waits for a batch. Above it, a replica applies no more entries,
   * and turns do not write, until the batch in flight has completed.
   */
  readonly unstagedStateMax: number;
  /** Maximum total weight of the heavy commands that one turn proposes. See `HeavyCommands`. */
  readonly turnBytesMax: number;
  readonly snapshotChunkBytes: number;
  /** Maximum number of snapshots that this node sends at the same time. */
  readonly snapshotSendsMax: number;
  /** Duration of a write after which the node hands over its groups to nodes with faster disks. */
  readonly stuckWriteMs: number;
  /** Number of ticks without work after which a leader makes its group idle. */
  readonly quiesceTicks: number;
  /** Ticks without a frame after which a peer counts as silent, and its idle groups wake. */
  readonly silentPeerTicks: number;
  /** Interval at which a leader compares the members of its group with the cluster map. */
  readonly superviseTicks: number;
  /** Number of ticks for which a reason to move leaderships must last before they move. */
  readonly rebalanceTicks: number;
  /** Number of ticks between two comparisons of the states of a group's replicas. */
  readonly compareTicks: number;
}

/**
 * State of the disk of a node.
 * - `low`: nearly full. The node leads no groups if another node can lead them.
 * - `full`: the node also stores no more entries, unless they can free space.
 */
export type SpaceState = "ok" | "low" | "full";

/** A replica to create on this node. */
export interface NewReplica {
  readonly shard: ShardId;
  readonly configuration: Configuration;
  readonly isQuarantined: boolean;
  /** Term of the replica that this one replaces, if any. It follows no leader of an older term. */
  readonly term?: Term;
  /** Whether this is the first member of a new group, on which no other member relies. */
  readonly isFirst?: boolean;
}

/** Returns the stored form of a new replica, which has members but no entries. */
export function emptyShard(replica: NewReplica): RecoveredShard {
  const { shard, configuration, isQuarantined, term = Term(0) } = replica;
  return {
    shard,
    hardState: { term, vote: null, commit: LogIndex(0) },
    compactedIndex: LogIndex(0),
    compactedTerm: Term(0),
    entries: [],
    appliedIndex: LogIndex(0),
    configuration,
    isQuarantined,
    verdict: { type: "ok" },
  };
}
