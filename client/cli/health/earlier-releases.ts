import {
  supports,
  type ClusterState,
  type HealthEvidence,
  type NodeFacts,
} from "../../../cluster/health/evidence.ts";
import { decodeUtf8 } from "../../base/values.ts";
import { ClusterAdmin } from "../../calls/admin/cluster-admin.ts";
import { hasEnded } from "../../calls/admin/cluster-jobs.ts";
import type { ClusterHealth } from "../../calls/admin/health.ts";
import type { Caller, CallOptions } from "../../connection/caller.ts";
import { paths } from "../../connection/http/wire.ts";
import { readBackups } from "../backup/history.ts";

/** Timeout for fetching the metrics of a node. */
const metricsTimeoutMs = 3000;

/**
 * Collects the input of the health checks for nodes that are too old to report their own health,
 * from routes that old releases have. `answer` is a newer node's report on the other nodes, if any.
 */
export async function readEvidence(
  caller: Caller,
  options: CallOptions,
  state: ClusterState,
  answer?: ClusterHealth,
): Promise<HealthEvidence> {
  const { nodes, views = [] } = state;
  const [reconfigurations, backups, metrics] = await Promise.all([
    supports(state, "jobs") ? new ClusterAdmin(caller).jobs(options) : [],
    readBackups(caller, options),
    caller.direct.askAll(paths.metrics, metricsTimeoutMs),
  ]);
  const facts = views.flatMap(({ nodeId, url }) => {
    const found = metrics.find((each) => each.url === url && each.status === 200);
    return found === undefined ? [] : [[nodeId, factsOf(decodeUtf8(found.body))] as const];
  });
  return {
    state,
    facts: new Map(facts),
    unexamined: nodes
      .filter(({ id, isUp }) => isUp && !views.some(({ nodeId }) => nodeId === id))
      .map(({ id }) => id)
      .filter((id) => answer?.unreported.includes(id) ?? true),
    reconfigurations: reconfigurations.filter((it) => !hasEnded(it)),
    backups,
  };
}

/** Extracts the health data of a node from its metrics, in the text format of Prometheus. */
export function factsOf(metrics: string): NodeFacts {
  const samplesOf = (name: string) =>
    [...metrics.matchAll(new RegExp(`^flotilla_${name}(\\{.*\\})? (\\S+)$`, "gm"))].map(
      ([, labels = "", value]) => ({ labels, value: Number(value) }),
    );
  const labelOf = (name: string, labels = ""): string =>
    new RegExp(`\\b${name}="([^"]*)"`).exec(labels)?.[1] ?? "unknown";
  const sum = (name: string): number => samplesOf(name).reduce((a, b) => a + b.value, 0);
  const seconds = samplesOf("certificate_remaining_seconds").map(({ value }) => value);
  const build = ["version", "commit"].map((name) =>
    labelOf(name, samplesOf("build_info")[0]?.labels),
  );
  return {
    release: build.filter((part) => part !== "unknown").join(" "),
    certificateMs: seconds.length > 0 ? 1000 * Math.min(...seconds) : null,
    damagedReplicas: sum("storage_damaged_replicas_total"),
    damagedFiles: sum("storage_damaged_files"),
    digestMismatches: sum("digest_mismatches_total"),
    slowSyncMs: 1000 * sum("storage_slow_sync_seconds"),
    incompleteShards: samplesOf("raft_is_quarantined")
      .filter(({ value }) => value > 0)
      .map(({ labels }) => Number(labelOf("shard", labels))),
    splitFrom: [],
  };
}
