import { EventEmitter } from "node:events";
import type { MultiRaft } from "../../cluster/multiraft/multi-raft.ts";
import { deletedIn } from "../../cluster/sharding/shard-changes.ts";
import type { NodeId, ShardId } from "../../cluster/types.ts";
import { AccessControl } from "../base/access/access-control.ts";
import { RevocationBound } from "../base/access/revocation-bound.ts";
import { Budget } from "../base/budget/budget.ts";
import { Usage } from "../base/budget/usage.ts";
import { Ticker } from "../base/runtime/ticker.ts";
import { EntryTracing } from "../base/tracing/entry-tracing.ts";
import { namespaceCheckOf } from "../data/namespaces/forwarded-rights.ts";
import { NamespaceReplicas } from "../data/namespaces/replicas.ts";
import { BulkPace } from "../data/keyspace/bulk-pace.ts";
import { WatchHub } from "../data/watch/hub.ts";
import { ClientRights } from "../routing/client-rights.ts";
import { Forwarder, idsOfStart } from "../routing/forwarder.ts";
import { FreeKeys } from "../routing/free-keys.ts";
import { KeyQueues } from "../routing/key-queues.ts";
import { LeaderTable } from "../routing/leader-table.ts";
import { LeaseLimit } from "../routing/lease-limit.ts";
import { LocalReads } from "../routing/local-reads.ts";
import { LocalWrites } from "../routing/local-writes.ts";
import { Majorities } from "../routing/majorities.ts";
import { MetaShard } from "../routing/meta-shard.ts";
import type { NodeCore, NodeEnv, NodeSignals } from "../routing/node-core.ts";
import { NodeLoads } from "../routing/node-loads.ts";
import { PeerCalls } from "../routing/peer-calls.ts";
import { KeyCounter } from "../routing/key-counter.ts";
import { RecentLoads } from "../routing/recent-loads.ts";
import { RequestWindow } from "../routing/request-window.ts";
import { Router } from "../routing/router.ts";
import { AddressBook } from "./replicas/address-book.ts";
import { LocalReplicas } from "./replicas/local-replicas.ts";
import { MapReconciler } from "./replicas/map-reconciler.ts";
import type { ClusterNodeOptions } from "./replicas/node-options.ts";
import { raftEventsOf } from "./replicas/raft-events.ts";

/** The core with the parts that only the wiring needs. */
export interface WholeCore extends NodeCore, LocalWork {
  readonly replicas: LocalReplicas;
  readonly multiRaft: MultiRaft;
  readonly hub: WatchHub;
  readonly bulk: BulkPace;
  readonly namespaceReplicas: NamespaceReplicas;
  readonly forwarder: Forwarder;
  readonly rights: ClientRights;
  readonly addresses: AddressBook;
  readonly reconciler: MapReconciler;
  readonly ticker: Ticker;
  readonly tracing: EntryTracing | null;
}

/** The parts that serve requests with the replicas of this node. */
interface LocalWork {
  readonly majorities: Majorities;
  readonly localReads: LocalReads;
  readonly keyQueues: KeyQueues;
  readonly localWrites: LocalWrites;
  readonly freeKeys: FreeKeys;
}

/**
 * Builds the core of a node. The replicas and the router call back into some parts that are built
 * from them. They do so only after `start`, and only through the functions that are passed here.
 */
export function buildCore(options: ClusterNodeOptions): WholeCore {
  const { config, transport, tracer, clock, timers } = options;
  const env = envOf(options);
  const signals = new EventEmitter<NodeSignals>();
  const hub = new WatchHub();
  const bulk = new BulkPace(options);
  const leaseLimit = new LeaseLimit(config);
  const leaders = leadersOf(env, signals);
  const ticker = tickerOf(env, signals);
  const tracing: EntryTracing | null = tracer ? new EntryTracing(tracer, () => multiRaft) : null;
  const namespaceReplicas: NamespaceReplicas = new NamespaceReplicas({
    ...env,
    machine: (shard) => replicas.namespace(shard),
    localReads: () => local.localReads,
  });
  const listeners = { signals, leaders, leaseLimit, tracing, forwarder: () => forwarder };
  const replicas: LocalReplicas = new LocalReplicas({
    ...options,
    hub,
    namespaces: namespaceReplicas,
    events: raftEventsOf(options, listeners),
    onMap: (map) => reconciler.follow(map),
    onReconfigurations: () => signals.emit("reconfigurations"),
    onRestore: (mark, before) => signals.emit("restore", mark, before),
    onUnlocked: (shard, locks) => local.keyQueues.wake(shard, locks),
    onExpired: () => options.events.onExpired?.(),
    inBackground: (begin) => bulk.inBackground(begin),
    after: (delayMs, run) => timers.after(delayMs, run),
    loadOf: (node) => recentLoads.of(node),
    isTraced: () => tracing?.isActive === true,
    space: options.space ?? (() => "ok"),
  });
  const { multiRaft } = replicas;
  const missedTicks = (): number => ticker.overdueTicks + leaseLimit.missingTicks;
  const local = localWorkOf(options, env, replicas, leaders, missedTicks);
  const forwarder: Forwarder = forwarderOf(options, multiRaft, local);
  const peers = new PeerCalls(forwarder);
  const access = accessOf(options, env, () => meta);
  const rights = new ClientRights(
    access,
    namespaceCheckOf(() => meta.map, replicas),
  );
  const base = { ...local, signals, multiRaft, leaders, forwarder, rights, tracing };
  const router: Router = new Router({
    ...env,
    ...base,
    window: windowOf(env, signals),
    isReachable: (peer) => multiRaft.peers.isReachable(peer),
    recoveryTerm: () => meta.recovery?.term ?? 0,
    meta: () => meta,
  });
  const addresses = addressBookOf(options, multiRaft);
  const reconciler: MapReconciler = new MapReconciler({ ...env, ...base, router, addresses });
  const meta: MetaShard = new MetaShard({ ...env, ...base, replicas, reconciler, router });
  const isConnected = (id: NodeId): boolean =>
    id === env.nodeId || transport.status().get(id)?.isConnected === true;
  const usage = new Usage({ ...env, access });
  const loads = loadsOf(options, { env, replicas, meta, peers, isConnected, usage });
  const recentLoads: RecentLoads = new RecentLoads(env.nodeId, loads, clock);
  const leaderOf = (shard: ShardId): NodeId | null => sureLeader(env, multiRaft, leaders, shard);
  const budget = new Budget(config);
  const offered = { env, replicas, meta, router, peers, loads, access, budget, leaderOf };
  const own = { isConnected, usage, hub, bulk, namespaceReplicas, addresses, reconciler, ticker };
  return { ...base, ...offered, ...own };
}

function envOf(options: ClusterNodeOptions): NodeEnv {
  const { config, clock, wallClock, timers, schedule, random, log, audit, events } = options;
  const { nodeId, incarnation, instanceId } = options.home.identity;
  return {
    nodeId,
    instanceId,
    incarnation,
    config,
    clock,
    wallClock,
    suspendedMs: options.suspendedMs,
    timers,
    schedule,
    random,
    log,
    audit,
    origin: `${nodeId}/${incarnation}/${instanceId}`,
    onEvent: (event) => events.onEvent?.(event),
    work: options.work ?? null,
  };
}

function forwarderOf(
  { timers, home }: ClusterNodeOptions,
  { forwarding }: MultiRaft,
  { majorities }: LocalWork,
): Forwarder {
  const send = forwarding.request.bind(forwarding);
  return new Forwarder(timers, majorities.limit, send, idsOfStart(home.identity));
}

function tickerOf(env: NodeEnv, signals: NodeCore["signals"]): Ticker {
  const onTick = (elapsedTicks: number): void => void signals.emit("tick", elapsedTicks);
  return new Ticker({ ...env, intervalMs: env.config.tickMs, onTick });
}

function leadersOf({ timers, clock }: NodeEnv, signals: NodeCore["signals"]): LeaderTable {
  const leaders = new LeaderTable(timers, clock);
  signals.on("map", (map) => leaders.forget(deletedIn(map)));
  return leaders;
}

function windowOf({ origin }: NodeEnv, signals: NodeCore["signals"]): RequestWindow {
  const window = new RequestWindow(origin);
  signals.on("map", (map) => window.forget(deletedIn(map)));
  return window;
}

function localWorkOf(
  { beginWork, stalenessMs }: ClusterNodeOptions,
  env: NodeEnv,
  replicas: LocalReplicas,
  leaders: LeaderTable,
  overdueTicks: () => number,
): LocalWork {
  const { multiRaft } = replicas;
  const machine = replicas.machine.bind(replicas);
  const leads = (shard: ShardId): boolean => multiRaft.replica(shard)?.raft.isLeader ?? false;
  const majorities = new Majorities({
    ...env,
    groupOf: (shard) => {
      const replica = multiRaft.replica(shard);
      return replica?.followsGroup === true ? replica.raft.configuration : null;
    },
    isReachable: (peer) => multiRaft.peers.isReachable(peer),
    haltOf: (shard) => multiRaft.replica(shard)?.shardHalt ?? leaders.halt(shard),
    isDiskLow: (voters) => multiRaft.peers.isDiskLow(voters),
    isDiskHanging: (node) => multiRaft.peers.isDiskHanging(node),
  });
  const localReads = new LocalReads({
    ...env,
    multiRaft,
    machine,
    majorities,
    overdueTicks,
    stalenessMs,
    beginWork,
  });
  const keyQueues = new KeyQueues({
    ...env,
    led: (shard) => (leads(shard) ? machine(shard) : null),
    isLost: (shard) => majorities.isLost(shard),
  });
  const localWrites = new LocalWrites({
    ...env,
    machine,
    queues: keyQueues,
    faultOf: (shard) => replicas.faultOf(shard),
    shortageFor: (shard, envelope) =>
      replicas.shortageFor(shard, envelope, majorities.isDiskLow(shard)),
  });
  const freeKeys = new FreeKeys({ ...env, leads, localReads, machine });
  return { majorities, localReads, keyQueues, localWrites, freeKeys };
}

function accessOf(options: ClusterNodeOptions, env: NodeEnv, meta: () => MetaShard): AccessControl {
  const boundMs = env.config.revocationDelayMax;
  let changes = 0;
  return new AccessControl({
    state: () => meta().access,
    bootstrapHash: options.bootstrapHash,
    isRecovering: env.config.recoverAdministrator,
    confirm: () => meta().confirm(),
    loss: () => meta().loss(),
    propose: (command, once) =>
      (once ?? meta()).changeAccess({ ...command, id: `${env.origin}/${++changes}` }),
    wallClock: env.wallClock,
    verifier: options.verifier,
    bound: boundMs === null ? undefined : new RevocationBound(boundMs, env.clock),
  });
}

function addressBookOf(
  { config, transport }: ClusterNodeOptions,
  multiRaft: MultiRaft,
): AddressBook {
  return new AddressBook(new Map([...config.initialCluster, ...config.siblings]), (peers) => {
    transport.setPeers(peers);
    multiRaft.setPeers(peers.map(({ id }) => id));
  });
}

function loadsOf(
  { load }: ClusterNodeOptions,
  {
    env,
    replicas,
    meta,
    peers,
    isConnected,
    usage,
  }: Pick<NodeCore, "env" | "replicas" | "meta" | "peers" | "isConnected" | "usage">,
): NodeLoads {
  const sizes = new KeyCounter({
    ...env,
    replicas: () =>
      [...replicas.multiRaft.replicas()].flatMap(({ shard, raft, canServe }) => {
        const count = canServe ? replicas.machine(shard)?.keyCount : undefined;
        return count === undefined ? [] : [{ shard, isLeader: raft.isLeader, count }];
      }),
  });
  return new NodeLoads({
    ...env,
    peers,
    sizes: () => sizes.own(),
    usage: () => usage.list(),
    own: (withReport) => {
      const led = [...replicas.multiRaft.replicas()].filter(({ raft }) => raft.isLeader);
      return {
        ...load(withReport),
        ...replicas.multiRaft.peers.distances(),
        leaderships: led.length,
      };
    },
    members: () => meta.newestMap?.nodes.map(({ id }) => id) ?? [env.nodeId],
    isConnected,
  });
}

/** Returns null if the leader is out of reach, or has not reported for three election timeouts. */
function sureLeader(
  { nodeId, config }: NodeEnv,
  multiRaft: MultiRaft,
  leaders: LeaderTable,
  shard: ShardId,
): NodeId | null {
  const replica = multiRaft.replica(shard);
  const isFollowing = replica?.followsGroup === true;
  const leader = isFollowing ? replica.raft.leader : leaders.leader(shard);
  if (leader === null || leader === nodeId) {
    return leader;
  }
  const isRecent = leaders.ageMs(shard) < 3 * config.electionTicks * config.tickMs;
  // Only a voter campaigns, and so forgets a leader that has stepped down.
  const wouldNotice = isFollowing && replica.raft.configuration.voters.includes(nodeId);
  return multiRaft.peers.isReachable(leader) && (wouldNotice || isRecent) ? leader : null;
}
