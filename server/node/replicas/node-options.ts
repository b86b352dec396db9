import type { MultiRaftEvents } from "../../../cluster/multiraft/interfaces/events.ts";
import type { SpaceState } from "../../../cluster/multiraft/interfaces/options.ts";
import type { Replica } from "../../../cluster/multiraft/replica/replica.ts";
import type { Transport } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { ShardId } from "../../../cluster/types.ts";
import type { Identity, Membership } from "../../../storage/directory/identity-file.ts";
import type { Watermarks } from "../../../storage/directory/watermarks.ts";
import type { PayloadStore } from "../../../storage/payloads/payload-store.ts";
import type { KnownDamage } from "../../../storage/log/known-damage.ts";
import type { LoginVerifier } from "../../base/access/logins.ts";
import type { ErrorCode } from "../../base/api/errors.ts";
import type { ClusterEvent } from "../../base/api/events.ts";
import type { NodeLoad } from "../../base/api/node-load.ts";
import type { WorkObserver } from "../../base/api/work-observer.ts";
import type { Tracer } from "../../base/tracing/tracing.ts";
import type { ArchiverOptions } from "../../control/backup/continuous/archiver.ts";
import type { NodeEnv } from "../../routing/node-core.ts";
import type { ReplicasHome } from "./local-replicas.ts";
import type { LargeLimits } from "../../data/large/large-limits.ts";

/** The parts of a data directory that the node's groups use. */
export interface NodeHome extends ReplicasHome {
  readonly damage: HomeDamage;
  readonly identity: Identity;
  readonly watermarks: Watermarks;
  /** The payload files behind both databases. */
  readonly payloads: Pick<PayloadStore, "tick">;
  /** Durably changes the information about the cluster that the directory stores. */
  remember(changes: Partial<Membership>): Promise<void>;
}

/** Damage to the files of a node's store that this start or an earlier one has found. */
export interface HomeDamage extends KnownDamage {
  /** Descriptions of the damage that this start has found, one sentence each. */
  readonly found: readonly string[];
  /** Whether some replicas may still be incomplete because of the damage. */
  readonly isOpen: boolean;
  /** Deletes the damaged files. Must be called when all replicas are complete again. */
  healed(): Promise<void>;
}

/** The dependencies of a node, which include everything that touches disk, network or clock. */
export interface ClusterNodeOptions extends Omit<
  NodeEnv,
  "nodeId" | "instanceId" | "incarnation" | "origin" | "onEvent" | "work"
> {
  readonly home: NodeHome;
  readonly transport: Transport;
  /** SHA-256 of the token of the first administrator in base64. Null if there is none. */
  readonly bootstrapHash: string | null;
  /** Verifies JWTs. Omitted without an issuer. */
  readonly verifier?: LoginVerifier | undefined;
  /** Returns the state of the disk. Omitted if the disk cannot become full. */
  readonly space?: () => SpaceState;
  /** See `DiskSpace.isExhausted`. Omitted like `space`. */
  readonly isDiskExhausted?: () => boolean;
  /** Returns the addresses of this node. They are final once `start()` has been called. */
  readonly addresses: () => NodeAddresses;
  /** Returns the milliseconds since the replica last received a message from its leader. */
  readonly stalenessMs: (replica: Replica) => number;
  /** Returns the total time for which the event loop was idle, if it is a real one. */
  readonly idleMs?: () => number;
  /** Resolves when a long scan may begin, if the event loop is a real one. */
  readonly beginWork?: (restMs: number) => Promise<void>;
  readonly load: (withReport: boolean) => Omit<NodeLoad, "leaderships">;
  readonly events: ClusterNodeEvents;
  /** Receives measurements of the router and of reads. */
  readonly work?: WorkObserver;
  /** Returns the target of continuous backup. Omitted or null without one. */
  readonly archive?: ArchiverOptions["storeOf"];
  /** Resolves to whether the backup target has keys of any cluster. Omitted without a target. */
  readonly targetHasKeys?: (() => Promise<boolean>) | undefined;
  /** Replaces the sizes and times of large values, in simulations. */
  readonly largeLimits?: LargeLimits;
  /** Records spans. Undefined when tracing is off. */
  readonly tracer?: Tracer;
}

/** The addresses of a node, each as `host:port`. */
export interface NodeAddresses {
  readonly peer: string;
  readonly http: string;
}

/**
 * Events for the caller that runs the node. The node has already handled and logged them. Handlers
 * are called synchronously and must not throw.
 */
export type ClusterNodeEvents = Pick<
  MultiRaftEvents,
  "onFatal" | "onLeaderChange" | "onPeerFrame" | "onWrite"
> & {
  readonly onPeerConnected?: MultiRaftEvents["onPeerConnected"];
  readonly onPeerDisconnected?: MultiRaftEvents["onPeerDisconnected"];
  readonly onSnapshot?: MultiRaftEvents["onSnapshot"];
  readonly onOldEntries?: MultiRaftEvents["onOldEntries"];
  readonly onStatesDiffer?: MultiRaftEvents["onStatesDiffer"];
  readonly onHalted?: MultiRaftEvents["onHalted"];
  readonly onDueFailed?: MultiRaftEvents["onDueFailed"];
  readonly onHandOver?: MultiRaftEvents["onHandOver"];
  readonly onExpired?: () => void;
  /** Called for each request of a client that is refused because the node has reached a limit. */
  readonly onRefused?: (code: ErrorCode) => void;
  /** Called for each replica that was found damaged on the disk at the start. */
  readonly onDamaged?: (shard: ShardId) => void;
  /** Called for each replica whose rows do not match its digest. */
  readonly onWrongRows?: (shard: ShardId) => void;
  readonly onTick: (elapsedTicks: number) => void;
  /** Called for changes that an operator may want to know about, such as a moved replica. */
  readonly onEvent?: (event: ClusterEvent) => void;
  /**
   * Called when a reconfiguration that removes this node has moved all its replicas away. The
   * process must then shut down normally. The cluster removes the node from its map as soon as it
   * is disconnected.
   */
  readonly onRemoved: () => void;
  /**
   * Called when this node has given up replicas as an old copy. The caller must then stop the node,
   * and start a new one on the same directory.
   */
  readonly onOutdated: () => void;
};
