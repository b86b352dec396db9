import { clusterBodyOf, type ClusterBody } from "../../../cluster/health/cluster-body.ts";
import type { ApiRequest, Caller, CallOptions } from "../../connection/caller.ts";
import { parseDocument, paths } from "../../connection/http/wire.ts";

type ClusterView = ClusterBody & { readonly url: string };

const request: ApiRequest = { method: "GET", path: paths.cluster, kind: "repeatable" };

/**
 * Resolves to the cluster as a node sees it, and to the address of that node. A node that does not
 * know its cluster yet describes an empty one, so the call waits for another answer.
 */
export function askCluster(caller: Caller, options?: CallOptions): Promise<ClusterView> {
  return askAnyNode(caller, options, { ...request, isTooEarly });
}

/** Like `askCluster`, but also takes the answer of a node that does not know its cluster yet. */
export async function askAnyNode(
  caller: Caller,
  options?: CallOptions,
  sent = request,
): Promise<ClusterView> {
  const { body, url } = await caller.call(sent, options);
  return { ...clusterBodyOf(parseDocument(body)), url };
}

function isTooEarly(body: Uint8Array): boolean {
  try {
    return parseDocument(body)["cluster_id"] === "";
  } catch {
    // `askAnyNode` reports an answer that is no document.
    return false;
  }
}
