import { clusterServiceOf } from "./node/cluster-node.ts";
import type { WiredNode } from "./node/process/wiring.ts";
import type { EtcdServer } from "./protocols/etcd/server.ts";
import { HttpServer } from "./protocols/http/server.ts";

/** Builds the server for HTTP. */
export function httpServerOf(node: WiredNode): HttpServer {
  const { config, log, version, audit, nodeToken, cluster, diagnostics } = node;
  return new HttpServer({
    config,
    log,
    version,
    keyspace: cluster.keyspace,
    queues: cluster.queues,
    namespaces: cluster.namespaces,
    service: clusterServiceOf(cluster, () => node.observation.cluster()),
    certificate: node.certificates.forClients,
    access: cluster.access,
    audit,
    nodeToken,
    budget: cluster.budget,
    observer: diagnostics,
    tracer: node.tracing?.tracer ?? null,
    diagnostics,
    backupHistory: node.backups,
    compactor: node.upkeep.compactions,
  });
}

/** Builds the server for clients of etcd. Its code is loaded only by this call. */
export async function loadEtcdServer(node: WiredNode): Promise<EtcdServer> {
  const { etcdServerOf } = await import("./protocols/etcd/services/all.ts");
  const { config, log, audit, certificates } = node;
  const { instruments } = node.metrics;
  const own = { config, log, audit, instruments, certificate: certificates.forClients };
  return etcdServerOf(node.cluster, own, node.diagnostics);
}
