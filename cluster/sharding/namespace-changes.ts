import { ShardId } from "../types.ts";
import type { ClusterMap, MapChange, ShardRecord } from "./cluster-map.ts";
import { firstNamespaceShard, type NamespaceRecord } from "./namespaces.ts";

/* The life of a namespace in the cluster map: born, growing, open, deleted. */

/** The shard of a namespace. */
export type NamespaceShardRecord = ShardRecord & { readonly namespace: NamespaceRecord };

/** Returns all namespaces, oldest first, even those that are not open yet. */
export function namespacesOf(map: Pick<ClusterMap, "shards">): readonly NamespaceShardRecord[] {
  return map.shards.filter((it): it is NamespaceShardRecord => it.namespace !== undefined);
}

/** Returns the namespace with this name, open or not. */
export function namespaceNamed(
  map: Pick<ClusterMap, "shards">,
  name: string,
): NamespaceShardRecord | undefined {
  return namespacesOf(map).find(({ namespace }) => namespace.name === name);
}

/**
 * Adds a namespace, or returns why not. If it replaces one that was never opened, it gets a new id,
 * because the first group may still exist on a node that is cut off.
 */
export function withNewNamespace(
  map: ClusterMap,
  { name, settings, node }: Extract<MapChange, { readonly type: "addNamespace" }>,
): Partial<ClusterMap> | string {
  const old = namespaceNamed(map, name);
  if (old?.namespace.isOpen === true) {
    return `the namespace ${name} exists already`;
  }
  const id = map.lastNamespaceId === undefined ? firstNamespaceShard : map.lastNamespaceId + 1;
  if (id >= 2 ** 31) {
    return "all ids of namespaces are used up";
  }
  const { quotaBytes, historyMs } = settings;
  const added: ShardRecord = {
    id: ShardId(id),
    voters: [node],
    learners: [],
    weight: 1,
    tokens: [],
    bornOn: map.nodes.find((each) => each.id === node)?.instanceId ?? "",
    namespace: { name, quotaBytes, historyMs, isOpen: false },
  };
  return { shards: [...map.shards.filter((shard) => shard !== old), added], lastNamespaceId: id };
}

/** Changes the record of a namespace, or returns why not. */
export function withNamespace(
  map: ClusterMap,
  id: ShardId,
  changes: Partial<NamespaceRecord>,
): Partial<ClusterMap> | string {
  const old = namespacesOf(map).find((shard) => shard.id === id);
  if (old === undefined) {
    return `shard ${id} is no namespace`;
  }
  const changed = { ...old, namespace: { ...old.namespace, ...changes } };
  return { shards: map.shards.map((shard) => (shard === old ? changed : shard)) };
}
