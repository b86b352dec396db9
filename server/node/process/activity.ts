import type { Activity } from "../../../cluster/daemon/service-manager.ts";
import type { Config } from "../../base/config/config.ts";
import type { HealthReport, HealthSnapshot } from "../../telemetry/health.ts";

/** Returns the activity of a node that belongs to no cluster yet. */
export function enteringActivity(config: Config, absentFounders: readonly string[]): Activity {
  if (absentFounders.length > 0) {
    const text = `waiting for ${absentFounders.join(", ")} to found the cluster`;
    return { type: "waiting", text };
  }
  const founders = [...config.initialCluster.keys()].filter((id) => id !== config.nodeId);
  const others = [...founders, ...config.join];
  return others.length === 0
    ? { type: "settling", text: "founding the cluster" }
    : { type: "waiting", text: `waiting for ${others.join(", ")} to admit this node` };
}

/** The state from which the activity of a cluster member is derived. */
export interface MemberState {
  readonly url: string;
  readonly readiness: HealthReport;
  readonly health: HealthSnapshot;
  /** The other nodes to which this node has no connection. */
  readonly absent: readonly string[];
}

/** Returns the activity of a node that has entered its cluster. */
export function memberActivity({ url, readiness, health, absent }: MemberState): Activity {
  const names = absent.join(", ");
  if (readiness.ok) {
    return { type: "serving", text: `serving at ${url}${names && `; no connection to ${names}`}` };
  }
  const copied = health.replicas.find(({ isReceivingSnapshot }) => isReceivingSnapshot);
  if (copied !== undefined) {
    return { type: "working", text: `copying shard ${copied.shard} from another node` };
  }
  if (absent.length > 0 && health.shards.every(({ leader }) => leader === null)) {
    return { type: "waiting", text: `waiting for ${names}: no shard has a leader` };
  }
  const failed = readiness.checks.find(({ ok, required }) => required && !ok);
  return { type: "settling", text: `not ready: ${failed?.detail}` };
}
