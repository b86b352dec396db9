import type { MultiRaft } from "../../cluster/multiraft/multi-raft.ts";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import { namespacesOf } from "../../cluster/sharding/namespace-changes.ts";
import { NamespaceMachine } from "../../storage/namespace/namespace-machine.ts";
import type { Declarations } from "./declarations.ts";
import type { NamespaceSnapshot } from "./metrics-source.ts";

/** Declares the metrics of namespaces. Prometheus uses the label `namespace` for Kubernetes. */
export function declareNamespaces(declare: Declarations) {
  const gauge = (name: string, help: string) => declare.gauge(`namespace_${name}`, help, ["name"]);
  return {
    namespaceUsedBytes: gauge(
      "used_bytes",
      "Size of all versions in a namespace. Each node with a replica reports the metrics of a namespace.",
    ),
    namespaceQuotaBytes: gauge(
      "quota_bytes",
      "Size from which a namespace refuses puts and new leases.",
    ),
    namespaceKeys: gauge("keys", "Keys that exist in a namespace."),
    namespaceLeases: gauge("leases", "Leases of a namespace that have not ended."),
    namespaceRevision: gauge("revision", "Revision of a namespace, as etcd clients see it."),
  };
}

/** Returns the counters of the open namespaces that have a working replica on this node. */
export function namespaceSnapshots(
  map: ClusterMap | null,
  multiRaft: MultiRaft,
): readonly (NamespaceSnapshot & { readonly isLoading: boolean })[] {
  return namespacesOf(map ?? { shards: [] }).flatMap(({ id, namespace }) => {
    const replica = multiRaft.replica(id);
    return namespace.isOpen &&
      replica?.takesPart === true &&
      replica.machine instanceof NamespaceMachine
      ? { ...namespace, ...replica.machine.status }
      : [];
  });
}

/** Sets the gauges, and removes those of namespaces that have left this node. */
export function collectNamespaces(
  into: ReturnType<typeof declareNamespaces>,
  namespaces: readonly NamespaceSnapshot[],
): void {
  const gauges = [
    [into.namespaceUsedBytes, "usedBytes"],
    [into.namespaceQuotaBytes, "quotaBytes"],
    [into.namespaceKeys, "keys"],
    [into.namespaceLeases, "leases"],
    [into.namespaceRevision, "revision"],
  ] as const;
  for (const [gauge, member] of gauges) {
    gauge.reset();
    namespaces.forEach((each) => gauge.set({ name: each.name }, each[member]));
  }
}
