import type { IncomingHttpHeaders } from "node:http";
import { ServiceError } from "../../../base/api/errors.ts";
import type { ClusterService } from "../../../base/api/service.ts";

/** Describes the header with which a request names its cluster. Every route honours it. */
export const clusterHeader = {
  "Flotilla-Cluster-Id": "Refuse the request with `wrong_cluster` unless this is the cluster's id.",
};

/** Returns an error if a request names a cluster, and this node is not known to belong to it. */
export function clusterRefusal(
  headers: IncomingHttpHeaders,
  service: Pick<ClusterService, "map">,
): ServiceError | null {
  const named = headers["flotilla-cluster-id"];
  try {
    // The client has shown no token yet, so the error does not name this cluster.
    return named === undefined || named === service.map.clusterId
      ? null
      : new ServiceError("wrong_cluster", `this node is not of the cluster ${String(named)}`);
  } catch (error) {
    if (error instanceof ServiceError) {
      return error;
    }
    throw error;
  }
}
