import { lowestServedLevel } from "../../../cluster/feature-level.ts";
import { type ClusterBody, clusterBodyOf } from "../../../cluster/health/cluster-body.ts";
import type { Caller } from "../../connection/caller.ts";
import { answerWith } from "../../connection/failed-attempt.ts";
import { now, sleep } from "../../base/time.ts";
import { paths } from "../../connection/http/wire.ts";
import { exitCodes, refusal } from "../base/failure.ts";
import type { NodeAnswer } from "../../connection/direct-requests.ts";

const pollMs = 200;

/**
 * Binds a caller to the cluster that its addresses lead to now. Nodes of any other cluster then
 * refuse its requests, also if a name moves. Throws if the addresses lead to several clusters.
 */
export async function pin(caller: Caller): Promise<ClusterBody> {
  if (caller.endpoints.urls.length > 1) {
    refuseMixed(await caller.direct.askAll(paths.cluster));
  }
  const endMs = now() + caller.timeoutMs;
  let cluster = await readCluster(caller);
  while (cluster.cluster_id === "" || cluster.feature_level < lowestServedLevel) {
    if (now() >= endMs) {
      const text =
        cluster.cluster_id === ""
          ? "the node has not joined a cluster yet; see `flotilla status`"
          : `the cluster needs feature level ${lowestServedLevel}; see docs/upgrade.md`;
      throw refusal(text, exitCodes.unavailable);
    }
    await sleep(pollMs, caller.closing);
    cluster = await readCluster(caller);
  }
  caller.clusterId = cluster.cluster_id;
  return cluster;
}

/** Resolves to the cluster as one node sees it. Throws if the answer does not come from a node. */
export async function readCluster(caller: Caller): Promise<ClusterBody> {
  const answer = await caller.call({ method: "GET", path: paths.cluster, kind: "repeatable" });
  return clusterBodyOf(answerWith(answer, "cluster_id"));
}

function refuseMixed(answers: readonly NodeAnswer[]): void {
  const known = answers.map((it) => ({ url: it.url, id: idIn(it) })).filter(({ id }) => id !== "");
  if (new Set(known.map(({ id }) => id)).size > 1) {
    const lines = known.map(({ url, id }) => `  ${url}  ${id}`);
    const text = "the addresses lead to several clusters. Give only those of one:";
    throw refusal([text, ...lines].join("\n"), exitCodes.usage);
  }
}

/** Returns "" if the answer names no cluster. */
function idIn(answer: NodeAnswer): string {
  try {
    return answer.status === 200 ? String(answerWith(answer, "cluster_id")["cluster_id"]) : "";
  } catch {
    return "";
  }
}
