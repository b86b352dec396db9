import { performance } from "node:perf_hooks";
import { GrpcTransport } from "../../../cluster/transport/grpc-transport.ts";
import { formatAddress } from "../../../cluster/transport/probe.ts";
import type { NodeLoad } from "../../base/api/node-load.ts";
import { planFiles } from "../../base/budget/open-files.ts";
import { advertised, listenHost } from "../../base/config/addresses.ts";
import { beginWork } from "../../base/runtime/long-work.ts";
import { soon, systemTimers as timers } from "../../base/runtime/timers.ts";
import type { OutageLog } from "../../telemetry/outage-log.ts";
import { diskIdOf, measureLoad } from "../../telemetry/load-meter.ts";
import { WorkMetrics } from "../../telemetry/work-metrics.ts";
import { buildNode, type ClusterNode } from "../cluster-node.ts";
import type { ClusterNodeEvents } from "../replicas/node-options.ts";
import { clock, suspendedMs } from "./clock.ts";
import { telemetryEventsOf } from "./node-events.ts";
import type { NodeParts } from "./parts.ts";
import {
  buildRecorders,
  buildReporters,
  type ObservedNode,
  type Recorders,
  type Reporters,
} from "./telemetry.ts";
import { DiskUpkeep } from "./upkeep.ts";

/** A node on a real disk, network and clock, with its telemetry. It lacks the ports for clients. */
export interface WiredNode extends NodeParts, Recorders, ObservedNode, Reporters {
  readonly upkeep: DiskUpkeep;
}

/** The calls of a node to its owner. None comes before the start. */
export interface NodeOwner extends Pick<ClusterNodeEvents, "onTick" | "onRemoved" | "onOutdated"> {
  /** Returns the address at which clients reach the node, as `host:port`. */
  readonly httpAddress: () => string;
  /** Returns the ports for clients of etcd, if there are any. */
  readonly etcdPorts: () => Pick<NodeLoad, "etcd"> | undefined;
}

/** Builds a node from the parts that its process has opened. Starts nothing. */
export function wireNode(parts: NodeParts, owner: NodeOwner): WiredNode {
  const { config, directory, metrics, tracing } = parts;
  const built = (): WiredNode => node;
  const recorders = buildRecorders(parts, built);
  const upkeep = new DiskUpkeep(parts, {
    map: () => cluster.meta.newestMap,
    replicas: () => cluster.multiRaft.replicas(),
    longLog: () => cluster.replicas.store.longLog,
    canStop: () => cluster.reconfigurations.requests.canStop([config.nodeId]),
    takeCensus: (map) => cluster.member.takeCensus(map),
  });
  const transport = transportOf(parts, recorders.recorder.outages, () => cluster.member);
  const diskId = diskIdOf(config);
  const cluster: ClusterNode = buildNode({
    config,
    home: directory,
    transport,
    log: parts.log,
    audit: parts.audit,
    clock,
    wallClock: Date.now,
    suspendedMs,
    timers,
    bootstrapHash: parts.bootstrapHash,
    verifier: parts.verifier,
    archive: parts.archive,
    targetHasKeys: parts.backupStore?.hasKeys,
    schedule: soon,
    random: Math.random,
    space: () => directory.space.state,
    isDiskExhausted: () => directory.space.isExhausted,
    addresses: () => ({ peer: peerAddressOf(node), http: owner.httpAddress() }),
    stalenessMs: (replica) => node.observation.stalenessMs(replica),
    idleMs: () => performance.nodeTiming.idleTime,
    beginWork,
    load: (withReport) => ({
      ...measureLoad(metrics.instruments, node.observation.disk, config.processCount),
      diskId,
      ...owner.etcdPorts(),
      version: parts.version,
      stalledSeconds: node.degradation.stalledSeconds,
      ...(withReport && { report: node.examiner.report() }),
    }),
    events: {
      ...telemetryEventsOf({ ...parts, ...recorders }, built),
      onTick: owner.onTick,
      onRemoved: owner.onRemoved,
      onOutdated: owner.onOutdated,
    },
    work: new WorkMetrics(metrics, recorders.hotKeys),
    ...(tracing === null ? {} : { tracer: tracing.tracer }),
  });
  const observed = { ...parts, ...recorders, cluster, transport };
  const node: WiredNode = { ...observed, ...buildReporters(observed), upkeep };
  return node;
}

/** Returns the address at which other nodes reach this one. It is final once the port is open. */
export function peerAddressOf({ config, transport }: WiredNode): string {
  const { peerAdvertise, initialCluster, nodeId, peerHost } = config;
  return peerAdvertise ?? initialCluster.get(nodeId) ?? advertised(peerHost, transport.port);
}

function transportOf(
  { config, credentials, log, metrics }: NodeParts,
  outages: OutageLog,
  member: () => ClusterNode["member"],
): GrpcTransport {
  const { peerHost, peerPort, peerQueueBytesMax, peerInsecure } = config;
  if (peerInsecure) {
    log.warn(
      {},
      "other machines can act as nodes of this cluster without a certificate or its secret; see --peer-insecure",
    );
  }
  return new GrpcTransport({
    listenAddress: formatAddress(listenHost(peerHost), peerPort),
    own: (peer) => member().hello(peer),
    verifyPeer: (peer) => member().objectionTo(peer),
    onProblem: (peer, problem) => outages.notConnected(peer, problem),
    onRefused: (reason, problem) => {
      metrics.instruments.peerRefusals.inc({ reason }, 1);
      if (problem !== null) {
        // Log the refusal of a node from another cluster only at debug level. It is harmless, and
        // normal while a cluster is being founded.
        const level = reason === "identity" ? "debug" : "warn";
        log[level]({ reason, problem }, "refused a connection on the peer port");
      }
    },
    credentials,
    limits: { queueBytesMax: peerQueueBytesMax, ...planFiles().peerPort },
  });
}
