import type { GrpcTransport } from "../../../cluster/transport/grpc-transport.ts";
import { systemTimers as timers } from "../../base/runtime/timers.ts";
import { type BackupMonitor, backupMonitorOf } from "../../control/backup/schedule/monitor.ts";
import { EventLog } from "../../telemetry/event-log.ts";
import { EventRecorder } from "../../telemetry/event-recorder.ts";
import { FailureDetector } from "../../telemetry/failure-detector.ts";
import { HealthExaminer } from "../../telemetry/findings/examiner.ts";
import { HotKeys } from "../../telemetry/hot-keys.ts";
import { Diagnostics } from "../../telemetry/diagnostics.ts";
import { LoadHistory } from "../../telemetry/load-history.ts";
import { measureWork } from "../../telemetry/load-meter.ts";
import { Observation } from "../../telemetry/observation.ts";
import { ShardObserver } from "../../telemetry/shard-observer.ts";
import { SharedEvents } from "../../telemetry/shared-events.ts";
import { DegradationDetector } from "../../telemetry/degradation.ts";
import { type ClusterNode, clusterServiceOf } from "../cluster-node.ts";
import { clock } from "./clock.ts";
import type { NodeParts } from "./parts.ts";

/** The parts that record what a node does. They are built before the node. */
export interface Recorders {
  readonly eventLog: EventLog;
  readonly recorder: EventRecorder;
  readonly detector: FailureDetector;
  readonly degradation: DegradationDetector;
  readonly observer: ShardObserver;
  readonly hotKeys: HotKeys;
}

/** The parts that read a node, and report on it. They are built after the node. */
export interface Reporters {
  readonly sharedEvents: SharedEvents;
  readonly history: LoadHistory;
  readonly backups: BackupMonitor;
  readonly observation: Observation;
  readonly examiner: HealthExaminer;
  readonly diagnostics: Diagnostics;
}

/** A node and its connections to the other nodes. */
export interface ObservedNode {
  readonly cluster: ClusterNode;
  readonly transport: GrpcTransport;
}

/** Builds the recorders. They call `observed` only after the node has been built. */
export function buildRecorders(parts: NodeParts, observed: () => ObservedNode): Recorders {
  const { config, log, directory, metrics } = parts;
  const { nodeId, tickMs } = config;
  const map = () => observed().cluster.meta.newestMap;
  const eventLog = new EventLog(String(directory.identity.incarnation), {
    namespaceOf: (shard) => map()?.shards.find(({ id }) => id === shard)?.namespace?.name ?? null,
  });
  parts.events.forEach((event) => eventLog.add(event));
  const recorder = new EventRecorder({
    nodeId,
    eventLog,
    log,
    clock,
    timers,
    map,
    leaderOf: (shard) => observed().cluster.leaderOf(shard),
  });
  const detector = new FailureDetector({
    heartbeatMs: config.heartbeatTicks * tickMs,
    samplesMax: 200,
    deviationMinMs: tickMs,
    acceptablePauseMs: 2 * tickMs,
  });
  const degradation = new DegradationDetector({
    tickMs,
    clock,
    links: () => observed().transport.status(),
    stalledSecondsOf: async (peer) =>
      (await observed().cluster.loads.of(peer))?.stalledSeconds ?? null,
    writeAgeMs: () => observed().cluster.multiRaft.writeAgeMs(),
  });
  const observer = new ShardObserver((shard, leader, leaderlessMs) => {
    recorder.leaderChanged(shard, leader, leaderlessMs);
    if (leaderlessMs !== null) {
      metrics.instruments.shardLeaderlessSeconds.observe(leaderlessMs / 1000);
    }
  });
  const hotKeys = new HotKeys({ clock, random: Math.random });
  return { eventLog, recorder, detector, degradation, observer, hotKeys };
}

/** Builds the reporters. */
export function buildReporters(node: NodeParts & Recorders & ObservedNode): Reporters {
  const { config, log, metrics, directory, cluster, transport, eventLog } = node;
  const { nodeId } = config;
  const { peers, isConnected, meta } = cluster;
  const members = () => meta.newestMap?.nodes.map(({ id }) => id) ?? [nodeId];
  const reach = { nodeId, peers, isConnected, members, clock };
  const sharedEvents = new SharedEvents({ ...reach, record: (event) => eventLog.add(event) });
  const history = new LoadHistory({ ...reach, work: () => measureWork(metrics.instruments) });
  const backups = backupMonitorOf(cluster, node.backupStore);
  const observation = new Observation({
    ...cluster,
    config,
    directory,
    transport,
    detector: node.detector,
    degradation: node.degradation,
    isOldCopy: (id) => cluster.member.oldCopy.waits(id),
    clock,
  });
  const examiner = examinerOf(node, observation, backups);
  const diagnostics = new Diagnostics({
    logsRequests: node.logsRequests,
    config,
    log,
    metrics,
    parts: cluster,
    observation,
    observer: node.observer,
    events: eventLog,
    hotKeys: node.hotKeys,
    history,
    examiner,
    backups: () => backups.status(),
    slowSyncMs: () => node.degradation.slowSyncMs,
  });
  return { sharedEvents, history, backups, observation, examiner, diagnostics };
}

function examinerOf(
  { config, metrics, verifier, newProcesses, cluster }: NodeParts & ObservedNode,
  observation: Observation,
  backups: BackupMonitor,
): HealthExaminer {
  const { loads, member } = cluster;
  return new HealthExaminer({
    nodeId: config.nodeId,
    service: clusterServiceOf(cluster, () => observation.cluster()),
    ask: () => loads.all(true),
    facts: () => ({
      incompleteShards: observation.incompleteShards(),
      splitFrom: member.split.otherSide,
      wrongReplicas: cluster.rowScrub.wrongReplicas(),
      haltedReplicas: observation.haltedReplicas(),
      dueFailures: observation.dueFailures(),
      newProcesses: newProcesses(),
      issuers: verifier?.facts() ?? [],
      limitedUsers: cluster.usage.limitedUsers(),
      reachedLimits: cluster.budget.refusals.reached(),
      isAccessLapsed: cluster.access.isLapsedInVain,
    }),
    absentFounders: () => member.absentFounders,
    backups: () => backups.status(),
    instruments: metrics.instruments,
    timers,
  });
}
