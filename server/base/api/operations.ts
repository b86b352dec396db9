import type { Reconfiguration } from "../../../cluster/sharding/reconfiguration.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import type { KeyedChange } from "./meta-changes.ts";

/** A shard that would lose its majority, and why. */
export interface StopObjection {
  readonly shard: ShardId;
  readonly detail: string;
}

/** Whether some nodes can be stopped now. */
export interface StopAnswer {
  /** The shards that would lose their majority. Empty if the nodes can be stopped together. */
  readonly objections: readonly StopObjection[];
  /** The given nodes that can each be stopped alone, while all other nodes keep running. */
  readonly alone: readonly NodeId[];
}

/** A request to change the number of shards, or the replication factor. */
export type ShardChange =
  /** Requests with the same `request` are copies of each other. */
  | { readonly type: "add"; readonly count: number; readonly request: string }
  | { readonly type: "remove"; readonly shard: ShardId }
  | { readonly type: "resize"; readonly factor: number };

/**
 * Operations that change the cluster itself. Any node accepts them. They throw a `ServiceError`. A
 * repeated request returns the reconfiguration of the first one while that runs. With `once`, it
 * makes no change that an earlier attempt has made, whatever has happened since.
 */
export interface ClusterOperations {
  /** Returns all reconfigurations that this node knows, oldest first. */
  reconfigurations(): readonly Reconfiguration[];
  /** Resolves to a reconfiguration, even if another node has only just started it. */
  reconfiguration(id: number): Promise<Reconfiguration>;
  /**
   * Moves all replicas away from a node. With `isRemoval`, also removes the node from the cluster.
   * Resolves when the reconfiguration is stored; the moves follow.
   */
  vacate(
    node: NodeId,
    isRemoval: boolean,
    deadlineMs: number,
    once?: KeyedChange,
  ): Promise<Reconfiguration>;
  /** Returns the reconfiguration that `vacate` would start now, without an id. Changes nothing. */
  preview(node: NodeId, isRemoval: boolean): Reconfiguration;
  /**
   * Like `vacate`, for all nodes of a machine. Nothing starts while one of them can take replicas.
   * If all were removed lately and have the machine's name, resolves to those removals.
   */
  vacateMachine(
    name: string,
    isRemoval: boolean,
    deadlineMs: number,
    once?: KeyedChange,
  ): Promise<readonly Reconfiguration[]>;
  /** Returns what `vacateMachine` would start now, without ids. Changes nothing. */
  previewMachine(name: string, isRemoval: boolean): readonly Reconfiguration[];
  /** Like `undrain`, for all nodes of a machine. Resolves to the cancelled reconfigurations. */
  undrainMachine(
    name: string,
    deadlineMs: number,
    once?: KeyedChange,
  ): Promise<readonly Reconfiguration[]>;
  /** Starts a reconfiguration for a change. Rejects if the change is impossible. */
  reshape(change: ShardChange, deadlineMs: number, once?: KeyedChange): Promise<Reconfiguration>;
  /** Resolves to what `reshape` would start now, with its plan. Changes nothing. */
  previewReshape(change: ShardChange): Promise<Reconfiguration>;
  /** Returns whether all shards keep a majority without these nodes. Rejects an unknown node. */
  canStop(nodes: readonly NodeId[]): Promise<StopAnswer>;
  /** Lets a node have replicas again. Cancels and returns its drain or removal, if any. */
  undrain(node: NodeId, deadlineMs: number, once?: KeyedChange): Promise<Reconfiguration | null>;
  /**
   * Cancels a reconfiguration. Moves that cannot be taken back are still completed. Rejects if
   * nothing else is left.
   */
  cancel(reconfiguration: number, deadlineMs: number): Promise<Reconfiguration>;
  /** Lets a voter lead a shard. It takes over within seconds. */
  prefer(shard: ShardId, leader: NodeId, deadlineMs: number, once?: KeyedChange): Promise<void>;
  /**
   * Names the zones in which leaders should be, the most preferred first. An empty list ends the
   * preference. Rejects a new zone that has no voting node.
   */
  setLeaderZones(zones: readonly string[], deadlineMs: number, once?: KeyedChange): Promise<void>;
  /** Resolves when reconfigurations have changed, or when `signal` is aborted. */
  reconfigurationsChanged(signal: AbortSignal): Promise<void>;
}

/** Reads the whole cluster as it is at one moment. */
export interface BackupSource {
  /**
   * Yields a backup as blocks of encoded records (storage/backup/records/records.ts), as fast as
   * the caller takes them. The moment is fixed before the first block. Throws a `ServiceError`, or
   * the reason of `signal`.
   */
  take(signal: AbortSignal): AsyncIterable<Uint8Array>;
}
