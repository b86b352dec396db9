import { timeText } from "../../cluster/health/format.ts";
import type { ClusterMap, NodeState } from "../../cluster/sharding/cluster-map.ts";
import type { NodeId, ShardId } from "../../cluster/types.ts";
import type { NodeEnv } from "../routing/node-core.ts";
import type { EventLog } from "./event-log.ts";
import { OutageLog } from "./outage-log.ts";

interface EventRecorderOptions extends Pick<NodeEnv, "nodeId" | "log" | "clock" | "timers"> {
  readonly eventLog: EventLog;
  readonly map: () => ClusterMap | null;
  readonly leaderOf: (shard: ShardId) => NodeId | null;
}

/** Puts changes of nodes and leaders into words, for the log and for GET /v1/events. */
export class EventRecorder {
  readonly outages: OutageLog;
  readonly #options: EventRecorderOptions;

  constructor(options: EventRecorderOptions) {
    this.#options = options;
    this.outages = new OutageLog(options.log, options.clock, options.timers, {
      lacksLeader: (shard) => this.#lacksLeader(shard),
      stateOf: (peer) => this.stateOf(peer),
    });
  }

  started(addresses: { readonly http: string; readonly peer: string }): void {
    const { nodeId, eventLog, log } = this.#options;
    log.info(addresses, "node started");
    eventLog.add({ kind: "node_started", detail: `${nodeId} has started`, nodeId });
  }

  connected(peer: NodeId): void {
    this.outages.connected(peer);
    const detail = `${peer} is connected`;
    this.#options.eventLog.add({ kind: "node_connected", detail, nodeId: peer });
  }

  disconnected(peer: NodeId, evidence: "gone" | "lost"): void {
    const { eventLog, log, map } = this.#options;
    const state = this.stateOf(peer);
    const votes = map()?.shards.some(({ voters }) => voters.includes(peer));
    if (state === null || (state === "draining" && votes === false)) {
      const detail = `${peer} has left, and no shard needs it`;
      log.info({ peer }, "a drained or removed node has left");
      eventLog.add({ kind: "node_left", detail, nodeId: peer });
    } else {
      this.outages.disconnected(peer, evidence);
      const reason = evidence === "gone" ? "its process has ended" : "it does not answer";
      eventLog.add({ kind: "node_lost", detail: `lost ${peer}: ${reason}`, nodeId: peer });
    }
  }

  /** @param leaderlessMs time for which the shard had no leader, or null if that is not known */
  leaderChanged(shard: ShardId, leader: NodeId, leaderlessMs: number | null): void {
    this.outages.leaderChanged(shard, leader, leaderlessMs ?? 0);
    if (leaderlessMs !== null) {
      const outageMs = Math.round(leaderlessMs);
      const outage = outageMs === 0 ? "" : `, which had no leader for ${timeText(outageMs)}`;
      this.#options.eventLog.add({
        kind: "leader_changed",
        detail: `${leader} leads shard ${shard}${outage}`,
        nodeId: leader,
        shard,
        durationMs: leaderlessMs,
      });
    }
  }

  snapshotReceived(shard: ShardId): void {
    const { nodeId, eventLog } = this.#options;
    const detail = `received the whole state of shard ${shard}`;
    eventLog.add({ kind: "snapshot_received", detail, nodeId, shard });
  }

  /** Returns the state of a node, or null if the map lacks it. Without a map, all are active. */
  stateOf(peer: NodeId): NodeState | null {
    const map = this.#options.map();
    return map === null ? "active" : (map.nodes.find(({ id }) => id === peer)?.state ?? null);
  }

  #lacksLeader(shard: ShardId): boolean {
    const { map, leaderOf } = this.#options;
    const exists = map()?.shards.some(({ id }) => id === shard) ?? true;
    return exists && leaderOf(shard) === null;
  }
}
