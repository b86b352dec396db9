import type { EventEmitter } from "node:events";
import type { MultiRaft } from "../../cluster/multiraft/multi-raft.ts";
import type { ForwardRequest, ProcessStart } from "../../cluster/multiraft/interfaces/transport.ts";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import type { NodeId, ShardId } from "../../cluster/types.ts";
import type { RestoreMark } from "../../storage/commands/restore-commands.ts";
import type { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import type { KvStateMachine } from "../../storage/machine/kv-state-machine.ts";
import type { NamespaceMachine } from "../../storage/namespace/namespace-machine.ts";
import type { AccessControl } from "../base/access/access-control.ts";
import type { AuditLog } from "../base/access/audit-log.ts";
import type { ClusterEvent } from "../base/api/events.ts";
import type { WorkObserver } from "../base/api/work-observer.ts";
import type { Budget } from "../base/budget/budget.ts";
import type { Usage } from "../base/budget/usage.ts";
import type { Config } from "../base/config/config.ts";
import type { Log } from "../base/runtime/log.ts";
import type { Timers } from "../base/runtime/timers.ts";
import type { LeaderTable } from "./leader-table.ts";
import type { LocalReads } from "./local-reads.ts";
import type { Majorities } from "./majorities.ts";
import type { MetaShard } from "./meta-shard.ts";
import type { NodeLoads } from "./node-loads.ts";
import type { PeerCalls } from "./peer-calls.ts";
import type { Router } from "./router.ts";

/** The basic parts of a node, on which its features are built. It is complete before they are. */
export interface NodeCore {
  readonly env: NodeEnv;
  readonly replicas: NodeReplicas;
  readonly meta: MetaShard;
  readonly router: Router;
  readonly peers: PeerCalls;
  readonly leaders: LeaderTable;
  readonly majorities: Majorities;
  readonly localReads: LocalReads;
  readonly loads: NodeLoads;
  /** Counts and limits the work of each user. */
  readonly usage: Usage;
  /** Checks the tokens and the rights of clients. */
  readonly access: AccessControl;
  /** Limits the memory that clients and other nodes can make this node hold. */
  readonly budget: Budget;
  /** The only way from the core to the features: they listen here. */
  readonly signals: EventEmitter<NodeSignals>;
  /** Returns the leader of a shard, or null if this node cannot be sure of it. */
  readonly leaderOf: (shard: ShardId) => NodeId | null;
  /** Returns whether a node is this one, or has an open stream to it. */
  readonly isConnected: (node: NodeId) => boolean;
}

/** The identity and the environment of a process. A simulation replaces time and randomness. */
export interface NodeEnv {
  readonly nodeId: NodeId;
  readonly instanceId: string;
  /** The number of this start of the data directory. */
  readonly incarnation: number;
  /** The name under which this process sends requests and coordinates transactions. */
  readonly origin: string;
  readonly config: Config;
  /** Returns monotonic milliseconds. */
  readonly clock: () => number;
  /** Returns the time of day in milliseconds since 1970. */
  readonly wallClock: () => number;
  /** Returns a number that grows while the machine is suspended, which stops `clock`. */
  readonly suspendedMs: () => number;
  readonly timers: Timers;
  /** Runs a function after the input that is already queued, never synchronously. */
  readonly schedule: (run: () => void) => void;
  readonly random: () => number;
  readonly log: Log;
  readonly audit: AuditLog;
  /** Reports a change that an operator may want to know about. */
  readonly onEvent: (event: ClusterEvent) => void;
  readonly work: WorkObserver | null;
}

/** The replicas on this node. */
export interface NodeReplicas {
  readonly multiRaft: MultiRaft;
  readonly store: DatabaseLogStore;
  /** Returns the state of a data shard with all committed entries, or null without a replica. */
  machine(shard: ShardId): KvStateMachine | null;
  /** Like `machine`, for a namespace. */
  namespace(shard: ShardId): NamespaceMachine | null;
  /** Yields a part of each data shard that this node leads. */
  led<T>(partOf: (machine: KvStateMachine) => T): Iterable<readonly [ShardId, T]>;
}

/** The core calls the listeners of a signal synchronously, in the order of their addition. */
export interface NodeSignals {
  /** A newer cluster map has taken effect on this node. */
  map: [map: ClusterMap];
  reconfigurations: [];
  restore: [mark: RestoreMark, before: RestoreMark | null];
  request: [from: NodeId, request: ForwardRequest];
  connected: [peer: NodeId, start: ProcessStart];
  /** Something has arrived from a peer. See `Frame.turn`. */
  heard: [peer: NodeId, turn: number | undefined];
  /** See `MultiRaftEvents.onContradicted`. */
  contradicted: [shard: ShardId, leader: NodeId];
  /** This node has followed a decision about copies. Logs on other nodes may have gone back. */
  copiesAccepted: [];
  /** A replica on this node differs from its majority, and has stopped serving. */
  wrongReplica: [];
  tick: [elapsedTicks: number];
}
