import type { TransportHandlers } from "../../cluster/multiraft/interfaces/transport.ts";
import { metaShard } from "../../cluster/types.ts";
import { notStarted } from "../base/api/errors.ts";
import type { ClusterService } from "../base/api/service.ts";
import { pause } from "../base/runtime/timers.ts";
import { Backups } from "../control/backup/backups.ts";
import { Archiver } from "../control/backup/continuous/archiver.ts";
import { Reconfigurations } from "../control/reconfiguration/reconfigurations.ts";
import { MajorityRecovery } from "../control/recovery/coordinator.ts";
import { type Restorer, restorerOf } from "../control/restore/restorer.ts";
import { NamespaceDirectory } from "../data/namespaces/directory.ts";
import { RequestServer } from "../routing/request-server.ts";
import { buildCore, type WholeCore } from "./core.ts";
import { buildData, type DataParts } from "./data.ts";
import { warnOfIgnoredSettings } from "./membership/ignored-settings.ts";
import { Member } from "./membership/member.ts";
import { Healing } from "./replicas/healing.ts";
import { RowScrub } from "./replicas/row-scrub.ts";
import type { ClusterNodeOptions } from "./replicas/node-options.ts";

/** The core of a node, and all its features. */
interface Parts extends WholeCore, DataParts {
  readonly reconfigurations: Reconfigurations;
  readonly namespaces: NamespaceDirectory;
  readonly restorer: Restorer;
  readonly recovery: MajorityRecovery;
  readonly backups: Backups;
  readonly archiver: Archiver;
  readonly member: Member;
  readonly healing: Healing;
  readonly rowScrub: RowScrub;
}

/**
 * One member of a cluster without ports for clients. The caller provides disk, network and clock,
 * so servers and simulations run the same code.
 */
export interface ClusterNode extends Parts {
  /** The caller must start the transport with these handlers before it calls `start`. */
  transportHandlers(): TransportHandlers;
  /**
   * Opens the replicas, joins or founds the cluster, and starts the ticks. Resolves to false when
   * the node was stopped before it had a cluster.
   */
  start(): Promise<boolean>;
  /** Hands over all leaderships. Resolves when this node leads no shard, or at `deadlineMs`. */
  handOver(deadlineMs: number): Promise<void>;
  /**
   * Answers all waiting callers. Resolves when the write in flight has ended. The caller must then
   * close the transport and the data directory. May be called again.
   */
  stop(): Promise<void>;
}

/** Interval between two attempts to hand over the remaining leaderships. */
const handOverPauseMs = 20;
/** Time for which a node that stops waits until its shards have recorded their time. */
const lastCommandMs = 250;

/** Builds a node. Each part is complete before a later one gets it. */
export function buildNode(options: ClusterNodeOptions): ClusterNode {
  const core = buildCore(options);
  const { env, meta, router, signals, namespaceReplicas } = core;
  const member = new Member(core, options);
  const archiver = new Archiver(core, {
    storeOf: options.archive ?? null,
    onArchived: (marks) => (core.replicas.stamps.archived = marks),
    close: (promotion) => restorer.closures.closeAsReplaced(promotion),
  });
  const data = buildData(core, options, archiver, member.oldCopy);
  const reconfigurations = new Reconfigurations(core, archiver, () => options.events.onRemoved());
  const namespaces = new NamespaceDirectory({
    ...env,
    calls: router.calls,
    replicas: namespaceReplicas,
    checker: data.keyspace.checks.checker,
    rightsMonitor: data.keyspace.rightsMonitor,
    map: () => (router.hasTable ? meta.newestMap : null),
    catchUp: () => core.access.catchUp(),
    featureLevel: () => router.featureLevel,
    isReplaced: () => meta.owedGate() !== null,
    ensureDefault: () => reconfigurations.namespaces.put("default", {}),
    isDiskLow: (shard) => core.majorities.isDiskLow(shard),
  });
  const restorer: Restorer = restorerOf(core, namespaces, reconfigurations.namespaces, archiver);
  const recovery = new MajorityRecovery(core, reconfigurations.alignment, restorer);
  const backups = new Backups(core, options.isDiskExhausted ?? (() => false));
  const healing = new Healing(options, core);
  const rowScrub = new RowScrub({
    ...options,
    replicas: () => core.replicas.multiRaft.replicas(),
    onAccepted: (shard) => core.replicas.multiRaft.wake(shard),
    onWrong: (shard) => options.events.onWrongRows?.(shard),
  });
  const requests = new RequestServer({ ...env, ...core, ...data, namespaces: namespaceReplicas });
  const control = {
    member,
    reconfigurations,
    restorer,
    recovery,
    backups,
    archiver,
    healing,
    rowScrub,
  };
  const node = { ...core, ...data, ...control, namespaces };
  signals.on("request", (from, request) => requests.onRequest(from, request));
  signals.on("tick", (elapsedTicks) => tick(node, options, elapsedTicks));
  return {
    ...node,
    transportHandlers: () => transportHandlersOf(node),
    start: () => start(node, options),
    handOver: (deadlineMs) => handOver(node, deadlineMs),
    stop: () => stop(node),
  };
}

/** Returns the operations on the cluster, as a node offers them to its protocols. */
export function clusterServiceOf(node: Parts, cluster: ClusterService["cluster"]): ClusterService {
  return {
    operations: node.reconfigurations.requests,
    namespaces: node.reconfigurations.namespaces,
    isCutOff: () => node.majorities.isLost(metaShard),
    restores: node.restorer,
    backups: node.backups,
    recovery: node.recovery,
    keyedChange: (resource, idempotency) => node.meta.keyedChange(resource, idempotency),
    get map() {
      if (node.meta.newestMap === null) {
        throw notStarted();
      }
      return node.meta.newestMap;
    },
    ring: () => node.router.table.ring,
    loads: (addition) => node.loads.all(addition),
    sizes: () => node.loads.sizes(),
    cluster,
  };
}

function transportHandlersOf({ multiRaft, reconfigurations, member }: Parts): TransportHandlers {
  return {
    onFrame: (from, frame) => multiRaft.inbox.onFrame(from, frame),
    onSnapshot: (from, header, chunks) => multiRaft.inbox.onSnapshot(from, header, chunks),
    onPeerConnected: (peer) => multiRaft.inbox.onPeerConnected(peer),
    onPeerDisconnected: (peer, evidence) => multiRaft.inbox.onPeerDisconnected(peer, evidence),
    onHello: (request) => {
      reconfigurations.heard(request);
      return member.answer(request);
    },
  };
}

async function start(node: Parts, { home, log }: ClusterNodeOptions): Promise<boolean> {
  const { meta } = node;
  void meta.known.then(() => warnOfIgnoredSettings(node.env, node.reconciler));
  node.healing.recovered(await node.multiRaft.start());
  if (!(await node.member.enter())) {
    return false;
  }
  if (meta.map === null) {
    node.addresses.connect();
  } else {
    node.reconciler.follow(meta.map);
  }
  node.ticker.start();
  log.debug({ clusterId: home.identity.clusterId }, "node has joined its cluster");
  return true;
}

function tick(node: Parts, options: ClusterNodeOptions, elapsedTicks: number): void {
  const { home, clock, space, events, log, config } = options;
  node.multiRaft.tick(elapsedTicks);
  node.majorities.tick();
  node.member.tick();
  node.keyQueues.tick();
  node.access.tick();
  if (!node.router.awaitsLevel) {
    tickFeatures(node);
  }
  node.healing.check();
  node.rowScrub.tick();
  home.payloads.tick(clock(), (space?.() ?? "ok") !== "ok");
  events.onTick(elapsedTicks);
  if (elapsedTicks > 2) {
    const level = elapsedTicks >= config.electionTicks ? "warn" : "debug";
    const pausedMs = elapsedTicks * config.tickMs;
    log[level]({ pausedMs }, "this process was paused or its event loop was blocked");
  }
}

/** Runs the work in the background that sends commands. */
function tickFeatures(node: Parts): void {
  node.reconfigurations.tick();
  node.finisher.tick();
  node.collector.tick();
  node.queueCensus.tick();
  node.restorer.tick();
  node.namespaces.tick();
  node.backups.holder.tick();
  node.archiver.tick();
}

async function handOver({ env, member, multiRaft }: Parts, deadlineMs: number): Promise<void> {
  member.stop();
  multiRaft.announceStop();
  let recording = 0;
  for (const replica of multiRaft.replicas()) {
    const command = replica.raft.isLeader ? (replica.machine.lastCommand?.() ?? null) : null;
    if (command !== null && multiRaft.propose(replica.shard, command, () => recording--) === null) {
      recording++;
    }
  }
  const recordedMs = Math.min(deadlineMs, env.clock() + lastCommandMs);
  while (recording > 0 && env.clock() < recordedMs) {
    await pause(env.timers, handOverPauseMs);
  }
  while (multiRaft.handOverAll() > 0 && env.clock() < deadlineMs) {
    await pause(env.timers, handOverPauseMs);
  }
}

async function stop(node: Parts): Promise<void> {
  node.member.stop();
  node.ticker.stop();
  node.watches.stop();
  node.namespaceReplicas.stop();
  node.finisher.stop();
  node.reconfigurations.stop();
  node.archiver.stop();
  node.collector.cleanup.stop();
  node.forwarder.stop();
  node.leaders.wakeAll();
  await Promise.all([node.backups.stop(), node.multiRaft.stop()]);
  node.keyQueues.stop();
}
