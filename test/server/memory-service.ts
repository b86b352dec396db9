import { Readable } from "node:stream";
import assert from "node:assert/strict";
import { type FeatureLevel, newestFeatureLevel } from "../../cluster/feature-level.ts";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import { foundingMap } from "../../cluster/sharding/map-change.ts";
import { Ring } from "../../cluster/sharding/ring.ts";
import type {
  Configuration,
  Entry,
  Revision as RevisionType,
  ShardId,
} from "../../cluster/types.ts";
import { LogIndex, NodeId, Revision, Term } from "../../cluster/types.ts";
import type {
  ClusterView,
  Consistency,
  ClusterService,
  RequestContext,
  Served,
  WatchRequest,
  WatchStream,
} from "../../server/base/api/service.ts";
import { ServiceError } from "../../server/base/api/errors.ts";
import type { BackupSource, ClusterOperations } from "../../server/base/api/operations.ts";
import { LockRequests } from "../../server/data/locks/lock-requests.ts";
import { TakeRequests } from "../../server/data/queues/take-requests.ts";
import { systemTimers } from "../../server/base/runtime/timers.ts";
import { WatchHub } from "../../server/data/watch/hub.ts";
import { LockWakeups } from "../../server/data/watch/lock-wakeups.ts";
import { encodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import type { Command, CommandOutcome, IdempotencyKey } from "../../storage/commands/commands.ts";
import { encodeEntryPayload } from "../../storage/commands/entry-payload.ts";
import { KvStateMachine } from "../../storage/machine/kv-state-machine.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { MemoryDatabase } from "../storage/memory-database.ts";
import type { AppliedOutcome } from "../../storage/commands/outcome-codec.ts";
import type { Query, QueryResult } from "../../storage/commands/queries.ts";
import { type StateLimits, stateLimits } from "../../storage/state/state-limits.ts";
import { idleLoad } from "../support/loads.ts";
import type { NodeLoad, ShardSize } from "../../server/base/api/node-load.ts";
import { memoryNamespaceAdmin } from "./memory-namespaces.ts";
import { memoryOperations } from "./memory-operations.ts";
import { watchMachines, type ChangeListener } from "./memory-watch.ts";

const nodeId = NodeId("n1");
const term = Term(1);
const configuration: Configuration = {
  voters: [nodeId],
  votersOutgoing: [],
  learners: [],
  learnersNext: [],
  autoLeave: false,
};
const shardCount = 4;
/**
 * Number of applied entries after which the state is written to the database, so that its changes
 * do not fill the memory in long benchmarks.
 */
const entriesPerFlush = 256;

const noRestore = () => Promise.reject(new ServiceError("cluster_refuses", "no meta shard"));

interface Shard {
  readonly machine: KvStateMachine;
  index: number;
}

/**
 * The router and the cluster of a node in one process. It has real state machines and a real ring,
 * but no Raft and no disk. Time advances only when a test calls `advance`.
 */
export class MemoryService implements ClusterService {
  /** Whether the node knows the cluster map. */
  hasTable = true;
  /** Called before each operation. Tests replace it to delay an operation or to make it fail. */
  intercept: (context: RequestContext, operation: Command | Query) => Promise<void> | void =
    () => {};
  leader: string | null = null;
  /** The feature level of the simulated cluster. */
  featureLevel: FeatureLevel = newestFeatureLevel;
  nowMs = 0;
  /** Age of the answers to stale reads. */
  stalenessMs = 7;
  readonly takes = new TakeRequests({
    node: {
      router: {
        lastMove: 0,
        shardsOf: (prefix) => this.shardsOf(prefix),
        chooseKeys: (shard, { prefix, count }) => this.#chooseKeys(shard, prefix, count),
        execute: (...command) => this.execute(...command),
        query: (...query) => this.query(...query),
        queryShard: (...query) => this.queryShard(...query),
      },
      watches: { watch: (request) => this.watch(request) },
    },
    clock: () => performance.now(),
    timers: systemTimers,
  });
  /** A restore needs a meta shard, so only real and simulated nodes can do one. */
  readonly restores: ClusterService["restores"] = {
    mark: null,
    closure: null,
    readClosure: noRestore,
    changeClosure: noRestore,
    begin: noRestore,
    load: noRestore,
    finish: noRestore,
    abandon: noRestore,
    loadPrefix: noRestore,
    standby: noRestore,
    follow: noRestore,
    contents: noRestore,
    loadNamespace: noRestore,
  };
  /** Only a meta shard keeps these answers. */
  /** There is no meta shard to keep notes. */
  readonly keyedChange = () => undefined;
  readonly map: ClusterMap;
  readonly operations: ClusterOperations;
  readonly namespaces: ClusterService["namespaces"];
  /** Tests replace it. By default, a backup has no bytes but one empty block. */
  backups: BackupSource = { take: () => Readable.from([new Uint8Array(0)]) };
  readonly recovery: ClusterService["recovery"] = {
    plan: () =>
      Promise.resolve({
        id: null,
        bans: [],
        promotes: [],
        shards: [],
        lostKeys: [],
        openTransactions: 0,
      }),
    apply: (id) => Promise.resolve({ id, banned: [], shards: [] }),
  };
  readonly #ring: Ring;
  readonly #store: DatabaseLogStore;
  readonly #limits: Partial<StateLimits>;
  readonly #shards = new Map<ShardId, Shard>();
  readonly #listeners = new Set<ChangeListener>();
  readonly #hub = new WatchHub();
  readonly #wakeups = new LockWakeups({
    access: {
      shardOf: (key) => this.shardOf(key),
      source: (shard) => this.#shard(shard).machine,
      members: () => [],
      isReachable: () => false,
      ask: () => Promise.resolve(null),
      pause: () => Promise.resolve(),
    },
    hub: this.#hub,
    timers: systemTimers,
    pollsMax: 0,
  });
  readonly locks = new LockRequests({
    node: { router: this, watches: { wakeups: this.#wakeups } },
    identity: { nodeId, incarnation: 1 },
    clock: () => performance.now(),
    timers: systemTimers,
  });
  #lastRevision: RevisionType = Revision(0);
  #unflushed = 0;
  #isFlushing = false;

  private constructor(map: ClusterMap, store: DatabaseLogStore, limits: Partial<StateLimits>) {
    this.map = map;
    this.operations = memoryOperations(map);
    this.namespaces = memoryNamespaceAdmin(map);
    this.#limits = limits;
    this.#store = store;
    this.#ring = new Ring(map);
  }

  static async create(limits: Partial<StateLimits> = {}): Promise<MemoryService> {
    const founding = foundingMap({
      featureLevel: newestFeatureLevel,
      clusterId: "c1",
      nodes: [
        {
          id: nodeId,
          peerAddress: "127.0.0.1:7080",
          httpAddress: "127.0.0.1:8080",
          zone: "default",
          instanceId: "i1",
        },
      ],
      shardCount,
      replicationFactor: 1,
      tokensPerShard: 32,
    });
    if (founding.type !== "ok") {
      throw new Error(founding.reason);
    }
    const database = new MemoryDatabase();
    const store = new DatabaseLogStore(database, null);
    await store.recover();
    const service = new MemoryService(founding.map, store, limits);
    for (const shard of service.shards()) {
      const batch = store.batch();
      batch.createShard(shard, configuration, false);
      batch.setHardState(shard, { term, vote: null, commit: LogIndex(0) });
      await batch.write();
      service.#openShard(shard, database);
    }
    return service;
  }

  execute(
    routingKey: Uint8Array,
    command: Command,
    context: RequestContext,
    idempotency: IdempotencyKey | null,
  ): Promise<Served<CommandOutcome>> {
    return this.executeShard(this.shardOf(routingKey), command, context, idempotency);
  }

  async executeShard(
    shard: ShardId,
    command: Command,
    context: RequestContext,
    idempotency: IdempotencyKey | null = null,
  ): Promise<Served<CommandOutcome>> {
    await this.intercept(context, command);
    const bytes = encodeCommandEnvelope({
      level: this.featureLevel,
      request: null,
      idempotency,
      command,
    });
    const [result] = this.#apply(shard, [bytes]);
    assert(result !== undefined, "an entry has a result for each command");
    return { value: result.outcome, shard, servedBy: nodeId, stalenessMs: 0 };
  }

  /** Returns the first free keys of a queue. Does not reserve them for the request. */
  async #chooseKeys(shard: ShardId, prefix: Uint8Array, count: number): Promise<Uint8Array[]> {
    const free = await this.#shard(shard).machine.freeKeys(prefix, count, () => true);
    return free.map(({ key }) => key);
  }

  query(
    routingKey: Uint8Array,
    query: Query,
    consistency: Consistency,
    context: RequestContext,
  ): Promise<Served<QueryResult>> {
    return this.queryShard(this.shardOf(routingKey), query, consistency, context);
  }

  async queryShard(
    shard: ShardId,
    query: Query,
    consistency: Consistency,
    context: RequestContext,
  ): Promise<Served<QueryResult>> {
    await this.intercept(context, query);
    const value = await this.#shard(shard).machine.query(query);
    const stalenessMs = consistency.type === "stale" ? this.stalenessMs : 0;
    return { value, shard, servedBy: nodeId, stalenessMs };
  }

  shards(): readonly ShardId[] {
    return this.map.shards.map(({ id }) => id).filter((id) => id !== 0);
  }

  readonly lastMove = 0;
  readonly localPosition = (shard: ShardId): number => this.#shard(shard).machine.position;
  readonly pauseForMove = (): Promise<void> => Promise.resolve();

  shardsOf(prefix: Uint8Array): readonly ShardId[] {
    const shard = this.#ring.shardOfPrefix(prefix);
    return shard === null ? this.shards() : [shard];
  }

  ring(): Ring {
    return this.#ring;
  }

  shardOf(routingKey: Uint8Array): ShardId {
    assert(this.hasTable, "a shard was looked up before the map was known");
    return this.#ring.shardOf(routingKey);
  }

  watch(request: WatchRequest): WatchStream {
    const machines = new Map([...this.#shards].map(([id, { machine }]) => [id, machine]));
    const signal = AbortSignal.any([request.signal, request.lost ?? request.signal]);
    return watchMachines(machines, this.#listeners, { ...request, signal });
  }

  cluster(): ClusterView {
    return {
      clusterId: this.map.clusterId,
      nodeId,
      epoch: this.map.epoch,
      featureLevel: this.map.featureLevel,
      replicationFactor: this.map.replicationFactor,
      leaderZones: this.map.leaderZones ?? [],
      recommendation: null,
      nodes: [
        {
          id: nodeId,
          httpAddress: "127.0.0.1:8080",
          peerAddress: "127.0.0.1:7080",
          zone: "default",
          machine: nodeId,
          role: "voter",
          state: "active",
          isConnected: true,
          suspicion: 0,
          roundTripMs: null,
          featureLevel: newestFeatureLevel,
        },
      ],
      shards: [...this.#shards].map(([id, { machine }]) => ({
        id,
        leader: nodeId,
        leaderUnknownMs: 0,
        emptyVoters: [],
        voters: [nodeId],
        learners: [],
        local: {
          role: "leader",
          term,
          commitIndex: machine.appliedIndex,
          appliedIndex: machine.appliedIndex,
          revision: machine.revision,
          digest: machine.digest,
          lagEntries: {},
          lagBytes: {},
        },
      })),
    };
  }

  loads(addition?: "usage"): Promise<ReadonlyMap<NodeId, NodeLoad | null>> {
    const counts = { operations: 1, inBytes: 2, outBytes: 3, limited: 0 };
    const usage = [{ user: "checkout", total: counts, perSecond: counts }];
    return Promise.resolve(new Map([[nodeId, addition ? { ...idleLoad, usage } : idleLoad]]));
  }

  sizes(): Promise<ReadonlyMap<number, ShardSize>> {
    return Promise.resolve(new Map([[1, { shard: 1, isLeader: true, keys: 2, bytes: 70 }]]));
  }

  /** Advances the time, and deletes the keys and locks that have expired. */
  async advance(ms: number): Promise<void> {
    this.nowMs += ms;
    for (const [id, { machine }] of this.#shards) {
      // The first round finds the keys in the index.
      for (let round = 0; round < 2; round++) {
        const due = machine.dueCommands(1000);
        if (due.length > 0) {
          this.#apply(id, due);
        }
        await machine.deadlinesRead();
      }
    }
  }

  get watcherCount(): number {
    return this.#listeners.size;
  }

  #openShard(shard: ShardId, database: MemoryDatabase): void {
    const machine = new KvStateMachine({
      database,
      store: this.#store,
      rowCache: null,
      shard,
      limits: { ...stateLimits, ...this.#limits },
      deadlines: {
        clock: () => this.nowMs,
        idleMs: 1e9,
        reofferMs: 1,
        graceMs: 0,
      },
      historyBytes: () => 10_000,
      clusterLevel: () => newestFeatureLevel,
      onLockWakeup: (lock, owner) => this.#hub.wakeLockWaiter(shard, lock, owner),
      onChanges: (index, events) => {
        for (const listener of this.#listeners) {
          listener(shard, index, events);
        }
      },
    });
    this.#shards.set(shard, { machine, index: 0 });
  }

  #apply(id: ShardId, commands: readonly Uint8Array[]): readonly AppliedOutcome[] {
    const shard = this.#shard(id);
    shard.index += 1;
    const entry: Entry = {
      index: LogIndex(shard.index),
      term,
      type: "command",
      payload: encodeEntryPayload(
        this.#lastRevision,
        commands,
        undefined,
        shard.machine.timeOfEntry(),
      ),
    };
    const results = shard.machine.apply(entry, configuration);
    this.#lastRevision = Revision(Math.max(this.#lastRevision, shard.machine.revision));
    this.#unflushed += 1;
    if (this.#unflushed >= entriesPerFlush && !this.#isFlushing) {
      void this.#flush();
    }
    return results;
  }

  async #flush(): Promise<void> {
    this.#isFlushing = true;
    this.#unflushed = 0;
    const batch = this.#store.batch();
    const dirty = [...this.#shards.values()].filter(({ machine }) => machine.isDirty);
    dirty.forEach(({ machine }) => machine.stage(batch));
    await batch.write();
    dirty.forEach(({ machine }) => machine.onDurable());
    this.#isFlushing = false;
  }

  #shard(id: ShardId): Shard {
    const shard = this.#shards.get(id);
    if (shard === undefined) {
      throw new Error(`there is no shard ${id}`);
    }
    return shard;
  }
}
