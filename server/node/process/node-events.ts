import type { NodeId } from "../../../cluster/types.ts";
import { GroupMetrics } from "../../telemetry/group-metrics.ts";
import type { ClusterNodeEvents } from "../replicas/node-options.ts";
import { clock } from "./clock.ts";
import type { NodeParts } from "./parts.ts";
import type { ObservedNode, Recorders, Reporters } from "./telemetry.ts";

/** The events of a node that go to its telemetry. */
export type TelemetryEvents = Omit<ClusterNodeEvents, "onTick" | "onRemoved" | "onOutdated">;

/** Passes each event of a node to the metrics, recorders and reporters that follow it. */
export function telemetryEventsOf(
  parts: NodeParts & Recorders,
  built: () => ObservedNode & Reporters,
): TelemetryEvents {
  const { config, metrics, recorder, detector, degradation, observer } = parts;
  const { instruments } = metrics;
  const groups = new GroupMetrics(metrics, config.nodeId);
  const heard = (peer: NodeId, roundTripMs: number | null): void => {
    detector.heard(peer, clock());
    built().observation.heard(peer, roundTripMs);
    if (roundTripMs !== null) {
      degradation.heard(peer, roundTripMs);
      instruments.peerRoundTripSeconds.observe({ peer }, roundTripMs / 1000);
    }
  };
  return {
    onFatal: (error) => {
      // A write fails if it needs a new file in a folder that is gone.
      parts.directory.guard.check();
      groups.onFatal(error);
      built().observation.failed(error);
      parts.onFatal(error);
    },
    onLeaderChange: (shard, leader) => {
      const { cluster, observation } = built();
      const replica = cluster.multiRaft.replica(shard);
      groups.onLeaderChange(leader, replica);
      const hasTakenOver =
        leader === config.nodeId && replica?.raft.status().wasAskedToCampaign === false;
      const silenceMs = (old: NodeId): number => observation.silenceMs(old);
      observer.leaderChanged(shard, leader, clock(), silenceMs, hasTakenOver);
    },
    onHandOver: (_shard, reason) => groups.onHandOver(reason),
    onPeerConnected: (peer) => recorder.connected(peer),
    onPeerDisconnected: (peer, evidence) => recorder.disconnected(peer, evidence),
    onPeerFrame: heard,
    onWrite: (durationMs, entries) => {
      groups.onWrite(durationMs, entries);
      degradation.synced(durationMs);
    },
    onSnapshot: (shard, op, error, transfer) => {
      groups.onSnapshot(op, error, transfer);
      if (op === "receive" && error === null) {
        recorder.snapshotReceived(shard);
      }
    },
    onStatesDiffer: (shard, { type }) => {
      if (type === "differ") {
        groups.onStatesDiffer(shard);
      }
    },
    onOldEntries: (entries, bytes) => groups.onOldEntries(entries, bytes),
    onHalted: (shard, halt) => built().observation.halted(shard, halt),
    onExpired: () => groups.onExpired(),
    onRefused: (code) => instruments.httpRejected.inc({ code }, 1),
    onDamaged: () => groups.onDamaged(),
    onWrongRows: () => instruments.wrongReplicas.inc(1),
    onEvent: (event) => built().sharedEvents.add(event),
  };
}
