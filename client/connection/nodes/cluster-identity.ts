/**
 * Decides which cluster a client works with. The addresses that the program has given decide,
 * because their names may move to another cluster, as they do in a switchover. An address that the
 * client has learned counts only for the cluster that has advertised it.
 */
import { clusterBodyOf, type ClusterBody } from "../../../cluster/health/cluster-body.ts";
import { paths, type Document } from "../http/wire.ts";
import { ConnectError } from "../transport/transport.ts";
import type { Endpoint } from "./endpoint.ts";

/** Asks the node at an address for a JSON document. Rejects if the node does not answer soon. */
export type AskNode = (url: string, path: string) => Promise<Document>;

/** The description of a cluster, with the address that it came from. */
export interface ClusterAnswer {
  readonly view: ClusterBody;
  readonly endpoint: Endpoint;
}

/** Asks for the node and the cluster at an address, and records them in `endpoint`. */
export async function identify(endpoint: Endpoint, ask: AskNode): Promise<ClusterAnswer> {
  const view = clusterBodyOf(await ask(endpoint.url, paths.cluster));
  if (!endpoint.isGiven && endpoint.clusterId && endpoint.clusterId !== view.cluster_id) {
    // The node may have moved, so its advertised address must be checked again.
    endpoint.nodeId = null;
    throw view.cluster_id === ""
      ? new Error(`${endpoint.url} does not know its cluster yet`)
      : new ConnectError(`another cluster has taken ${endpoint.url}`);
  }
  // On a shared port, the next connection may reach another node.
  endpoint.nodeId = view.is_shared_port === true ? null : view.node_id;
  endpoint.clusterId = view.cluster_id;
  return { view, endpoint };
}

/**
 * Returns the answer of the cluster to work with. Prefers a cluster that serves clients, then an
 * address that the program has named, and then the current cluster.
 *
 * @param isFound whether a search has found the given address, so that nobody has named it. The
 *   client then leaves its cluster only when that is certainly gone, and throws before that.
 */
export function chooseCluster(
  earliest: ClusterAnswer,
  results: readonly PromiseSettledResult<ClusterAnswer>[],
  currentId: string | null,
  isFound: boolean,
): ClusterAnswer {
  const answers = answersIn(results);
  const current = answers.filter(({ view }) => view.cluster_id === currentId);
  const isSilent = results.some(
    (each) => each.status === "rejected" && !(each.reason instanceof ConnectError),
  );
  if (isFound && isSilent && current.length === 0) {
    throw new Error("the present cluster may only be slow");
  }
  const rankOf = ({ view, endpoint }: ClusterAnswer): number => {
    const isActive =
      view.cluster_id !== "" &&
      view.switchover === undefined &&
      view.restoring_backup_id === undefined;
    const isCurrent = view.cluster_id === currentId;
    const isNamed = endpoint.isGiven && !isFound;
    const isSuccessor = current.some((it) => it.view.switchover?.standby_id === view.cluster_id);
    const isIntended = isNamed || isCurrent || isSuccessor;
    return 4 * Number(isActive && isIntended) + 2 * Number(isNamed) + Number(isCurrent);
  };
  return answers.reduce((a, b) => (rankOf(b) > rankOf(a) ? b : a), earliest);
}

/** Returns the answers of the addresses that have answered. */
export function answersIn(
  results: readonly PromiseSettledResult<ClusterAnswer>[],
): ClusterAnswer[] {
  return results.flatMap((each) => (each.status === "fulfilled" ? [each.value] : []));
}
