import { MultiRaft } from "../../../cluster/multiraft/multi-raft.ts";
import type {
  MultiRaftLimits,
  MultiRaftOptions,
  RevisionJump,
} from "../../../cluster/multiraft/interfaces/options.ts";
import type { StateMachine } from "../../../cluster/multiraft/interfaces/state-machine.ts";
import type { TermStore } from "../../../cluster/multiraft/interfaces/term-history.ts";
import { firstFeatureLevel } from "../../../cluster/feature-level.ts";
import type { Replica } from "../../../cluster/multiraft/replica/replica.ts";
import type { ClusterMap, ArchiverRecord } from "../../../cluster/sharding/cluster-map.ts";
import { lastMoveOf } from "../../../cluster/sharding/shard-changes.ts";
import { isNamespace } from "../../../cluster/sharding/namespaces.ts";
import { metaShard, type ShardId } from "../../../cluster/types.ts";
import type { Database } from "../../../storage/disk/database.ts";
import { changesData, mayGrow, readsData } from "../../../storage/commands/command-table.ts";
import { encodeEntryPayload } from "../../../storage/commands/entry-payload.ts";
import type { CommandEnvelope } from "../../../storage/commands/commands.ts";
import { hasRecords, type RestoreMark } from "../../../storage/commands/restore-commands.ts";
import type { ClockTime } from "../../../storage/commands/time-commands.ts";
import type { KeyLock } from "../../../storage/transactions/key-locks.ts";
import { KvStateMachine } from "../../../storage/machine/kv-state-machine.ts";
import { DatabaseLogStore, type TurnMarker } from "../../../storage/log/database-log-store.ts";
import type { KnownDamage } from "../../../storage/log/known-damage.ts";
import { MetaStateMachine } from "../../../storage/meta/meta-state-machine.ts";
import { NamespaceMachine } from "../../../storage/namespace/namespace-machine.ts";
import { RowCache } from "../../../storage/state/row-cache.ts";
import { stateLimits } from "../../../storage/state/state-limits.ts";
import type { Config } from "../../base/config/config.ts";
import { hasOnlyWrongRows } from "../../../cluster/multiraft/digests/wrong-rows.ts";
import type { Fault, Shortage } from "../../routing/failures.ts";
import type { NodeEnv, NodeReplicas } from "../../routing/node-core.ts";
import type { WatchHub } from "../../data/watch/hub.ts";
import { archiverOf } from "../../base/config/backups.ts";
import type { Membership } from "../../../storage/directory/identity-file.ts";
import { RowCheck } from "../../../storage/state/row-check.ts";
import { isAccepted } from "./row-scrub.ts";
import { FeedStamps } from "./feed-stamps.ts";
import { raiseOf } from "./revision-raise.ts";

/** The durable storage of the Raft groups. */
export interface ReplicasHome {
  /** The database of the state. */
  readonly database: Database;
  /** The database of the Raft logs. By default, they are in `database`, too. */
  readonly log?: Database;
  readonly turnMarker: TurnMarker | null;
  readonly terms?: TermStore;
  readonly identity?: Pick<Membership, "wrongRows">;
  readonly damage: KnownDamage & { readonly isFound?: boolean };
  /** The free disk space for the long log. Omitted if the disk cannot become full. */
  readonly space?: { readonly longLogBytes: number };
}

interface LocalReplicasOptions
  extends
    Pick<NodeEnv, "config" | "clock" | "wallClock" | "schedule" | "random">,
    Pick<MultiRaftOptions, "transport" | "events" | "inBackground" | "after" | "loadOf" | "space"> {
  readonly home: ReplicasHome;
  readonly hub: WatchHub;
  readonly onMap: (map: ClusterMap) => void;
  readonly onReconfigurations: () => void;
  readonly onRestore?: (mark: RestoreMark, before: RestoreMark | null) => void;
  /** Called when a replica on this node has deleted keys whose time to live has ended. */
  readonly onExpired?: () => void;
  /** Called when a transaction has unlocked names of a shard; see `KvStateMachineOptions`. */
  readonly onUnlocked?: (shard: ShardId, locks: readonly KeyLock[] | null) => void;
  /** Whether the entries of some shard are traced. */
  readonly isTraced?: () => boolean;
  /** Is told of new revisions of namespaces, for which reads and watches wait. */
  readonly namespaces?: {
    readonly isWatched: boolean;
    isAwaited(shard: ShardId): boolean;
    reached(shard: ShardId, revision: number): void;
  };
}

/**
 * Ratio of the maximum size of the turns that a start replays to `logRetainedBytes`. They contain
 * the logs of all shards, which may take twice `logRetainedBytes`, mixed with compacted entries.
 */
const journalPerRetainedLog = 6;

/** Part of `deadlineBytesMax` that keys may fill before `stamped_time` moves them to disk. */
const keyDeadlineShare = 0.9;

/** The Raft groups of a node with their state machines, storage and transport. */
export class LocalReplicas implements NodeReplicas {
  readonly multiRaft: MultiRaft;
  readonly store: DatabaseLogStore;
  readonly stamps: FeedStamps;
  readonly #options: LocalReplicasOptions;
  readonly #rowCache: RowCache;
  #meta: MetaStateMachine | null = null;

  constructor(options: LocalReplicasOptions) {
    this.#options = options;
    this.#rowCache = new RowCache(options.config.rowCacheBytes);
    const { database: state, log = state, turnMarker, damage } = options.home;
    const journalBytesMax = journalPerRetainedLog * options.config.logRetainedBytes;
    this.store = new DatabaseLogStore({ log, state }, turnMarker, journalBytesMax, damage, {
      bytesMax: options.config.logDiskBytes,
      roomBytes: () => options.home.space?.longLogBytes ?? Infinity,
    });
    const { config, transport, events, clock, schedule, after, random, loadOf, space } = options;
    this.stamps = this.#makeStamps();
    this.multiRaft = new MultiRaft({
      nodeId: config.nodeId,
      raft: {
        electionTicks: config.electionTicks,
        electionJitterTicks: config.electionJitterTicks,
        heartbeatTicks: config.heartbeatTicks,
        fastElectionJitterTicks: 1,
        electionPriorityDelayTicks: 0,
        inflightMessagesMax: config.inflightMessagesMax,
        inflightBytesMax: config.inflightBytesPerFollowerMax,
        appendBytesMax: config.appendBytesMax,
        uncommittedBytesMax: config.uncommittedBytesMax,
        pendingReadsMax: 4096,
        leaseMarginTicks: Math.max(2, Math.floor(config.electionTicks / 10)),
        hasLongLog: config.logDiskBytes > 0,
        skippedTermsMax: 4096,
      },
      limits: raftLimits(config),
      store: this.store,
      longLog: this.store.longLog,
      terms: options.home.terms,
      revisionJumpOf: (shard) => this.#raiseOf(shard),
      openStateMachine: (shard) => this.#withKnownRows(shard, this.#open(shard)),
      transport,
      encodePayload: (floor, commands, shard) =>
        encodeEntryPayload(floor, commands, this.stamps.of(shard), this.#timeOf(shard)),
      clock,
      schedule,
      inBackground: options.inBackground,
      after,
      random,
      loadOf,
      isWatched: () =>
        options.hub.isWatched ||
        options.namespaces?.isWatched === true ||
        options.isTraced?.() === true,
      isAwaited: (shard) => this.#isAwaited(shard),
      space,
      refusesWrites: (shard) => this.refusesWrites(shard),
      events,
    });
  }

  #timeOf(shard: ShardId): ClockTime | undefined {
    const machine = this.multiRaft.replica(shard)?.machine;
    return machine instanceof KvStateMachine ? machine.timeOfEntry() : undefined;
  }

  #isAwaited(shard: ShardId): boolean {
    const { hub, namespaces } = this.#options;
    return isNamespace(shard) ? namespaces?.isAwaited(shard) === true : hub.isAwaited(shard);
  }

  #raiseOf(shard: ShardId): RevisionJump {
    const { config, wallClock } = this.#options;
    const namespace = this.refusesWrites(shard) ? null : this.namespace(shard);
    return raiseOf({
      nowMs: wallClock(),
      namespaceRevision: namespace?.ownRevision ?? null,
      acceptsOldCopy: config.acceptOldCopy,
    });
  }

  #makeStamps(): FeedStamps {
    const sizeOf = ({ shard, machine }: Replica) => {
      const hasFeed = machine instanceof KvStateMachine || machine instanceof NamespaceMachine;
      return hasFeed && machine.feed.exists ? [[shard, machine.feed.head.bytes] as const] : [];
    };
    const own = archiverOf(this.#options.config);
    let adopted: ArchiverRecord | null = null;
    return new FeedStamps({
      ...this.#options,
      // The last map counts while the replica of the meta shard is being repaired.
      settings: () =>
        own ?? (adopted = this.#meta?.map ? (this.#meta.map.archivers?.[0] ?? null) : adopted),
      sizes: () => new Map([...this.multiRaft.replicas()].flatMap(sizeOf)),
      isDiskLow: (shard) =>
        this.#options.space() !== "ok" ||
        this.multiRaft.peers.isDiskLow(
          this.multiRaft.replica(shard)?.raft.configuration.voters ?? [],
        ),
    });
  }

  machine(shard: ShardId): KvStateMachine | null {
    const machine = this.#current(shard);
    return machine instanceof KvStateMachine ? machine : null;
  }

  namespace(shard: ShardId): NamespaceMachine | null {
    const machine = this.#current(shard);
    return machine instanceof NamespaceMachine ? machine : null;
  }

  #current(shard: ShardId): StateMachine | undefined {
    const replica = this.multiRaft.replica(shard);
    replica?.applyCommitted();
    return replica?.machine;
  }

  /**
   * Returns whether this node has the only copy of a shard, on a disk with known damage. All shards
   * share their files, so any write can make a compaction spread the damage. The meta shard is
   * exempt, because backups and recoveries need its few writes.
   */
  refusesWrites(shard: ShardId): boolean {
    const { database, damage } = this.#options.home;
    const isDamaged = damage.isFound === true || (database.lost?.all.length ?? 0) > 0;
    return (
      isDamaged && shard !== metaShard && this.multiRaft.replica(shard)?.hasOtherVoters === false
    );
  }

  /** Returns why a shard takes no change of its data on this node, or null. */
  faultOf(shard: ShardId): Fault | null {
    if (this.refusesWrites(shard)) {
      return "intact_disk";
    }
    const replica = shard === metaShard ? null : this.multiRaft.replica(shard);
    return replica !== null && hasOnlyWrongRows(replica) ? "right_rows" : null;
  }

  /** Returns what a shard lacks to apply a command, or null. Only its leader knows for sure. */
  shortageFor(
    shard: ShardId,
    envelope: Omit<CommandEnvelope, "request">,
    isDiskLow: boolean,
  ): Shortage | null {
    const fault = this.faultOf(shard);
    const { command } = envelope;
    if (
      fault !== null &&
      (changesData(command) || (fault === "right_rows" && readsData(command)))
    ) {
      return fault;
    }
    const isLeader = this.multiRaft.replica(shard)?.raft.isLeader === true;
    const machine = isLeader ? this.machine(shard) : null;
    if (isDiskLow && mayGrow(command, machine?.view)) {
      return "disk";
    }
    const kind = machine?.deadlineAddedBy(envelope) ?? null;
    if (kind === null) {
      return null;
    }
    let bytes = 0;
    for (const { machine } of this.multiRaft.replicas()) {
      bytes += machine instanceof KvStateMachine ? machine.deadlineBytes : 0;
    }
    const share = kind === "key" ? keyDeadlineShare : 1;
    const { deadlineBytesMax } = this.#options.config;
    return bytes >= share * deadlineBytesMax ? `deadlines ${deadlineBytesMax}` : null;
  }

  *led<T>(partOf: (machine: KvStateMachine) => T): Iterable<readonly [ShardId, T]> {
    for (const { shard, raft, machine } of this.multiRaft.replicas()) {
      if (raft.isLeader && machine instanceof KvStateMachine) {
        yield [shard, partOf(machine)];
      }
    }
  }

  /** The state of the meta shard, or null if this node has never had a replica of it. */
  get metaMachine(): MetaStateMachine | null {
    return this.#meta;
  }

  /**
   * Returns the maximum size in bytes of a shard's change history, from which watches read. A busy
   * shard may use all memory that the other shards do not need, so its watches do not lose changes.
   * Every shard may use at least half of an equal share. While this node has no watches, all
   * histories together are limited to a third of `watchHistoryBytes`.
   */
  #historyBytes(shard: ShardId): number {
    const { config, hub } = this.#options;
    const allBytes = config.watchHistoryBytes / (hub.sinkCount > 0 ? 1 : 3);
    let otherBytes = 0;
    for (const { machine } of this.multiRaft.replicas()) {
      if (machine instanceof KvStateMachine && machine.shard !== shard) {
        otherBytes += machine.history.bytes;
      }
    }
    const equalShare = allBytes / Math.max(1, this.multiRaft.replicaCount);
    return Math.max(equalShare / 2, allBytes - otherBytes);
  }

  /** Returns whether other shards may be copying the rows of a shard after a recovery. */
  #isMisaligned(shard: ShardId): boolean {
    const { map = null, recovery = null } = this.#meta ?? {};
    const machine = recovery && this.multiRaft.replica(shard)?.machine;
    const isData = machine instanceof KvStateMachine;
    return map !== null && isData && machine.ownership.lastMove !== lastMoveOf(map, shard);
  }

  #onRestore(mark: RestoreMark, before: RestoreMark | null): void {
    if (mark.phase === "done") {
      // The shards may have opened long ago, if the restore was interrupted in its last step.
      for (const { machine } of this.multiRaft.replicas()) {
        if (machine instanceof KvStateMachine) {
          machine.restartDeadlines();
        }
      }
    }
    this.#options.onRestore?.(mark, before);
  }

  #openNamespace(shard: ShardId): NamespaceMachine {
    const { home, clock, namespaces } = this.#options;
    return new NamespaceMachine({
      database: home.database,
      store: this.store,
      rowCache: this.#rowCache,
      shard,
      clock,
      historyMs: () =>
        this.#meta?.map?.shards.findLast(({ id }) => id === shard)?.namespace?.historyMs ?? 0,
      isTimeStopped: () => hasRecords(this.#meta?.restore ?? null),
      stamp: () => this.stamps.of(shard),
      onRevision: (revision) => namespaces?.reached(shard, revision),
    });
  }

  /** A restart must not make wrong rows look right until they have been compared again. */
  #withKnownRows(shard: ShardId, machine: StateMachine): StateMachine {
    const { home, config } = this.#options;
    const difference = home.identity?.wrongRows?.[shard];
    const { rows } = machine;
    if (difference !== undefined && rows instanceof RowCheck && !isAccepted(config, difference)) {
      rows.recall(difference);
    }
    return machine;
  }

  #open(shard: ShardId): StateMachine {
    const { home, hub, onMap, onReconfigurations, clock } = this.#options;
    const { database } = home;
    if (shard === metaShard) {
      const onRestore = this.#onRestore.bind(this);
      this.#meta = new MetaStateMachine({
        database,
        store: this.store,
        clock,
        onMap,
        onReconfigurations,
        onRestore,
      });
      return this.#meta;
    }
    if (isNamespace(shard)) {
      return this.#openNamespace(shard);
    }
    return new KvStateMachine({
      database,
      store: this.store,
      rowCache: this.#rowCache,
      shard,
      limits: stateLimits,
      deadlines: {
        clock,
        wallClock: this.#options.wallClock,
        idleMs: 10_000,
        reofferMs: 2000,
        graceMs: 500,
      },
      historyBytes: () => this.#historyBytes(shard),
      isWatched: () => hub.sinkCount > 0,
      isTimeStopped: () => hasRecords(this.#meta?.restore ?? null) || this.#isMisaligned(shard),
      isStandby: () => this.#meta?.restore?.standby !== undefined && !this.#isMisaligned(shard),
      stamp: () => this.stamps.of(shard),
      clusterLevel: () => this.#meta?.map?.featureLevel ?? firstFeatureLevel,
      onChanges: (index, events) => hub.publish({ shard, index, events }),
      onReplaced: (index) => hub.replaced(shard, index),
      onMoved: ({ released, activated }) => hub.moved(shard, (activated ?? released).position),
      onExpired: () => this.#options.onExpired?.(),
      onUnlocked: (locks) => this.#options.onUnlocked?.(shard, locks),
      onLockWakeup: (lock, owner) => hub.wakeLockWaiter(shard, lock, owner),
    });
  }
}

function raftLimits(config: Config): MultiRaftLimits {
  const electionMs = config.electionTicks * config.tickMs;
  return {
    tickMs: config.tickMs,
    queuedCommandsMax: config.inflightRequestsMax,
    queuedBytesMax: config.uncommittedBytesMax,
    entryCommandsMax: 512,
    entryBytesMax: config.appendBytesMax,
    queuedReadsMax: config.inflightRequestsMax,
    readRetryMs: electionMs,
    readPatienceMs: 2 * config.tickMs,
    // By default, a node repeats a forwarded write after 5 s. The refusal should arrive earlier.
    heavyPatienceMs: 4000,
    retainedBytes: config.logRetainedBytes,
    retainedEntries: config.logRetainedEntries,
    heldBytesMax: 16 * 1024,
    // Under load, a replica reaches this size, and writes its state to disk, before the garbage
    // collector moves the state to the old generation, where collecting it would cost more.
    unstagedBytesMax: 32 * 1024,
    unstagedStateMax: config.unstagedStateMax,
    turnBytesMax: 1024 * 1024,
    snapshotChunkBytes: config.snapshotChunkBytes,
    snapshotSendsMax: 2,
    stuckWriteMs: electionMs,
    quiesceTicks: Math.max(1, Math.floor(config.electionTicks / 2)),
    // A peer is silent when two heartbeats are missing.
    silentPeerTicks: 2 * config.heartbeatTicks + 2,
    superviseTicks: Math.max(1, Math.floor(config.electionTicks / 4)),
    rebalanceTicks: 5 * config.electionTicks,
    compareTicks: config.electionTicks - config.heartbeatTicks,
  };
}
