import assert from "node:assert/strict";
import { setImmediate as turn } from "node:timers/promises";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import type { Configuration, Entry } from "../../cluster/types.ts";
import { LogIndex, NodeId, Revision, ShardId, Term } from "../../cluster/types.ts";
import type { WatchRequest } from "../../server/base/api/service.ts";
import { systemTimers, type Timers } from "../../server/base/runtime/timers.ts";
import type {
  KeyOwners,
  PageRequester,
  ScanPage,
  WatchReader,
} from "../../server/data/watch/reader.ts";
import type { ChangeSource } from "../../server/data/watch/changes.ts";
import { WatchHub } from "../../server/data/watch/hub.ts";
import { WatchService } from "../../server/data/watch/service.ts";
import { encodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import type { ChangeEvent, Command } from "../../storage/commands/commands.ts";
import { encodeEntryPayload } from "../../storage/commands/entry-payload.ts";
import { KvStateMachine } from "../../storage/machine/kv-state-machine.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { MemoryDatabase } from "../storage/memory-database.ts";
import type { ScanQuery } from "../../storage/commands/queries.ts";
import { stateLimits } from "../../storage/state/state-limits.ts";
import { plain } from "../support/shard-harness.ts";

const usualWaitMsMax = 50;
const term = Term(1);
const configuration: Configuration = {
  voters: [NodeId("n1")],
  votersOutgoing: [],
  learners: [],
  learnersNext: [],
  autoLeave: false,
};

/** The changes of one entry. Every replica must report them. */
export interface Told {
  readonly index: number;
  readonly events: readonly ChangeEvent[];
}

export interface WatchNodesOptions {
  readonly nodes: number;
  readonly shards: number;
  /** Returns the nodes that have a replica of the shard, by their position in `nodes`. */
  readonly holders: (shard: ShardId) => readonly number[];
  readonly historyBytes?: number;
  readonly progressMs?: number;
  readonly reserveBytes?: number;
  /** Maximum time of a delayed call. Longer delays are shortened to it. */
  readonly waitMsMax?: number;
}

/**
 * Nodes with real state machines and the real watch service, but without Raft. Instead, each shard
 * has one log, whose entries all count as committed.
 */
export class WatchNodes {
  readonly nodes: readonly WatchNode[];
  readonly options: WatchNodesOptions;
  readonly logs = new Map<ShardId, Entry[]>();
  /** For each shard, the changes of each log entry. */
  readonly truth = new Map<ShardId, Told[]>();
  shardIds: readonly ShardId[];
  readonly #reference = new Map<ShardId, KvStateMachine>();

  private constructor(options: WatchNodesOptions) {
    this.options = options;
    this.shardIds = Array.from({ length: options.shards }, (_, at) => ShardId(at + 1));
    this.nodes = Array.from({ length: options.nodes }, (_, at) => new WatchNode(this, at));
  }

  static async create(options: WatchNodesOptions): Promise<WatchNodes> {
    const all = new WatchNodes(options);
    for (const shard of all.shardIds) {
      const truth: Told[] = [];
      all.logs.set(shard, []);
      all.truth.set(shard, truth);
      const reference = await openMachine(new MemoryDatabase(), shard, 1e6, {
        onChanges: (index, events) => truth.push({ index, events }),
        onReplaced: () => {},
      });
      all.#reference.set(shard, reference);
      for (const at of options.holders(shard)) {
        await all.node(at).host(shard);
      }
    }
    return all;
  }

  node(at: number): WatchNode {
    const node = this.nodes[at];
    assert.ok(node !== undefined);
    return node;
  }

  /** Returns the shard of a key, which depends on the key's last byte. */
  shardOf(key: Uint8Array): ShardId {
    const shard = this.shardIds[(key.at(-1) ?? 0) % this.shardIds.length];
    assert.ok(shard !== undefined);
    return shard;
  }

  log(shard: ShardId): Entry[] {
    return this.logs.get(shard) ?? [];
  }

  /** Commits one entry. Nodes apply it only when `apply` is called. */
  commit(shard: ShardId, commands: readonly Command[]): void {
    const log = this.log(shard);
    const bytes = commands.map((command) => encodeCommandEnvelope(plain(command)));
    const entry: Entry = {
      index: LogIndex(log.length + 1),
      term,
      type: "command",
      payload: encodeEntryPayload(Revision(0), bytes),
    };
    log.push(entry);
    this.#reference.get(shard)?.apply(entry, configuration);
  }

  /** Commits one entry and applies it on all nodes. All keys must be on the same shard. */
  write(...commands: readonly (Command & { readonly key: Uint8Array })[]): void {
    const [first] = commands;
    assert.ok(first !== undefined);
    this.commit(this.shardOf(first.key), commands);
    this.applyAll();
  }

  applyAll(): void {
    this.nodes.forEach((node) => node.apply());
  }

  stop(): void {
    this.nodes.forEach((node) => node.service.stop());
  }
}

interface Replica {
  readonly database: MemoryDatabase;
  machine: KvStateMachine;
}

/** A node with replicas of some shards and a watch service. */
export class WatchNode implements WatchReader {
  readonly id: NodeId;
  readonly hub = new WatchHub();
  service: WatchService;
  isReady = true;
  /** Whether the node is disconnected from all other nodes. */
  isIsolated = false;
  readonly #all: WatchNodes;
  readonly #replicas = new Map<ShardId, Replica>();

  constructor(all: WatchNodes, at: number) {
    this.#all = all;
    this.id = NodeId(`n${at + 1}`);
    this.service = this.#newService();
  }

  get replicas(): readonly ShardId[] {
    return [...this.#replicas.keys()];
  }

  async host(shard: ShardId): Promise<void> {
    const database = new MemoryDatabase();
    this.#replicas.set(shard, { database, machine: await this.#open(database, shard) });
  }

  unhost(shard: ShardId): void {
    this.#replicas.delete(shard);
    this.service.refresh();
  }

  machine(shard: ShardId): KvStateMachine {
    const replica = this.#replicas.get(shard);
    assert.ok(replica !== undefined);
    return replica.machine;
  }

  /**
   * Applies the next `count` entries on all replicas of this node, or only on the replica of the
   * shard `only`.
   */
  apply(count = Infinity, only: ShardId | null = null): void {
    for (const [shard, { machine }] of this.#replicas) {
      const log = this.#all.log(shard);
      for (let i = 0; i < count && (only === null || only === shard); i++) {
        const entry = log[machine.appliedIndex];
        if (entry === undefined) {
          break;
        }
        machine.apply(entry, configuration);
      }
    }
  }

  /** Restarts the node. Its watches end, and it forgets all recent changes. */
  async restart(): Promise<void> {
    this.service.stop();
    for (const [shard, replica] of this.#replicas) {
      await persist(replica);
      replica.machine = await this.#open(replica.database, shard);
    }
    this.service = this.#newService();
  }

  /** Opens the state on disk again while the watches go on, as a replica does when it halts. */
  async reopen(shard: ShardId): Promise<void> {
    const replica = this.#replicas.get(shard) ?? assert.fail();
    replica.machine = await this.#open(replica.database, shard);
  }

  /** Replaces the state of this node's replica by a snapshot of the replica on `from`. */
  async installSnapshotOf(from: WatchNode, shard: ShardId): Promise<void> {
    const theirs = from.#replicas.get(shard);
    const own = this.#replicas.get(shard);
    assert.ok(theirs !== undefined && own !== undefined);
    await persist(theirs);
    const reader = theirs.machine.snapshot();
    const writer = own.machine.receiveSnapshot();
    for await (const chunk of reader.chunks(64 * 1024)) {
      await writer.write(chunk);
    }
    await reader.close();
    const metadata = await writer.finish();
    if (metadata.index <= own.machine.appliedIndex) {
      await writer.abort();
      return;
    }
    const batch = storeOf(own.database).batch();
    own.machine.install(batch, writer);
    batch.resetLog(shard, metadata);
    await batch.write();
    own.machine.onDurable();
  }

  layout(): KeyOwners {
    const shards = this.#all.shardIds;
    const lastMoves = new Map(shards.map((shard) => [shard, 0]));
    return { shards, lastMoves, lastMove: 0, shardOf: (key) => this.shardOf(key) };
  }

  shardOf(key: Uint8Array): ShardId {
    return this.#all.shardOf(key);
  }

  source(shard: ShardId): ChangeSource | null {
    return this.#replicas.get(shard)?.machine ?? null;
  }

  async confirm(shard: ShardId): Promise<boolean> {
    const committed = this.#all.log(shard).length;
    for (let i = 0; i < 1000; i++) {
      if (this.isIsolated) {
        return false;
      }
      const source = this.source(shard);
      if (source === null || source.position >= committed) {
        return source !== null;
      }
      await turn();
    }
    return false;
  }

  async scan(shard: ShardId, query: ScanQuery, { hold }: PageRequester): Promise<ScanPage | null> {
    const holder = this.source(shard) === null ? this.#holders(shard)[0] : this;
    if (holder === undefined || this.isIsolated || !(await holder.confirm(shard))) {
      return null;
    }
    const page = await holder.machine(shard).query(query);
    if (page.type !== "scan") {
      return null;
    }
    const bytes = page.items.reduce((sum, { record }) => sum + record.value.length, 0);
    return hold(bytes) === null ? page : null;
  }

  members(shard: ShardId): readonly NodeId[] {
    return this.#holders(shard).map(({ id }) => id);
  }

  isReachable(node: NodeId): boolean {
    const other = this.#all.nodes.find(({ id }) => id === node);
    return !this.isIsolated && other?.isIsolated === false;
  }

  async ask(to: NodeId, shard: ShardId, poll: Uint8Array): Promise<Uint8Array | null> {
    const other = this.#all.nodes.find(({ id }) => id === to);
    const answer = await (other?.service.answer(shard, poll, () => true) ?? null);
    await turn();
    return this.isReachable(to) ? answer : null;
  }

  async pause(): Promise<void> {
    await turn();
  }

  watch(request: Partial<WatchRequest> & { readonly signal: AbortSignal }) {
    return this.service.watch({
      filter: { type: "prefix", prefix: new Uint8Array(0) },
      after: null,
      initial: false,
      wantPrevious: false,
      ...request,
    });
  }

  isCurrent(shard: ShardId): boolean {
    return this.source(shard) !== null;
  }

  stallError(shard: ShardId): never {
    assert.fail(`no watch asks for an error about shard ${shard}`);
  }

  #holders(shard: ShardId): readonly WatchNode[] {
    return this.#all.nodes.filter((node) => node !== this && node.source(shard) !== null);
  }

  #newService(): WatchService {
    const { progressMs = 10_000, waitMsMax = usualWaitMsMax, reserveBytes = 0 } = this.#all.options;
    const { hub } = this;
    // Use short delays. A node that polls another node for changes learns the new position only
    // when the poll ends, so long polls would slow down this test.
    const timers: Timers = {
      after: (delayMs, run) => systemTimers.after(Math.min(delayMs, waitMsMax), run),
    };
    return new WatchService({
      access: this,
      hub,
      timers,
      progressMs,
      stallMs: 2000,
      pollsMax: 1000,
      reserveBytes,
    });
  }

  #open(database: MemoryDatabase, shard: ShardId): Promise<KvStateMachine> {
    return openMachine(database, shard, this.#all.options.historyBytes ?? 100_000_000, {
      onChanges: (index, events) => this.hub.publish({ shard, index, events }),
      onReplaced: (index) => this.hub.replaced(shard, index),
      onLockWakeup: (lock, owner) => this.hub.wakeLockWaiter(shard, lock, owner),
    });
  }
}

const stores = new WeakMap<MemoryDatabase, DatabaseLogStore>();

function storeOf(database: MemoryDatabase): DatabaseLogStore {
  const store = stores.get(database);
  assert.ok(store !== undefined);
  return store;
}

async function openMachine(
  database: MemoryDatabase,
  shard: ShardId,
  historyBytes: number,
  told: {
    readonly onChanges: (index: LogIndex, events: readonly ChangeEvent[]) => void;
    readonly onReplaced: (index: LogIndex) => void;
    readonly onLockWakeup?: (lock: Uint8Array, owner: string) => void;
  },
): Promise<KvStateMachine> {
  let store = stores.get(database);
  if (store === undefined) {
    store = new DatabaseLogStore(database, null);
    stores.set(database, store);
    await store.recover();
    const batch = store.batch();
    batch.createShard(shard, configuration, false);
    batch.setHardState(shard, { term, vote: null, commit: LogIndex(0) });
    await batch.write();
  }
  return new KvStateMachine({
    database,
    store,
    rowCache: null,
    shard,
    limits: stateLimits,
    deadlines: {
      clock: () => 0,
      idleMs: 1e9,
      reofferMs: 1e9,
      graceMs: 0,
    },
    historyBytes: () => historyBytes,
    clusterLevel: () => newestFeatureLevel,
    ...told,
  });
}

async function persist({ database, machine }: Replica): Promise<void> {
  if (machine.isDirty) {
    const batch = storeOf(database).batch();
    machine.stage(batch);
    await batch.write();
    machine.onDurable();
  }
}
