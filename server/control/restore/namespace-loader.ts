import { eraOf } from "../../../cluster/raft/force.ts";
import type { ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { RequestContext } from "../../base/api/service.ts";
import type { NamespaceRequests } from "../reconfiguration/namespaces/requests.ts";
import type { LoadStep } from "../../data/keyspace/namespace-service.ts";
import type { NamespaceDirectory } from "../../data/namespaces/directory.ts";
import type { NodeCore } from "../../routing/node-core.ts";

/** The access of a restore to the namespaces. It works while they refuse clients. */
export type NamespaceLoader = ReturnType<typeof namespaceLoaderOf>;

/** Reaches namespaces by their shards, because a name can pass to a new namespace. */
export function namespaceLoaderOf(
  { env, meta, leaders }: NodeCore,
  namespaces: Pick<NamespaceDirectory, "open" | "unopened">,
  admin: Pick<NamespaceRequests, "list" | "put" | "noteLoad" | "delete">,
) {
  const wasRevived = (id: ShardId): boolean =>
    eraOf(leaders.term(id)) > 0 || meta.recovery?.shards.some(({ shard }) => shard === id) === true;
  const open = async (shard: ShardId, context: RequestContext) => {
    const call = { step: () => context, timeoutMs: context.deadlineMs - env.clock(), isOpen: true };
    const name = meta.newestMap?.shards.find(({ id }) => id === shard)?.namespace?.name;
    // A revived namespace has a leader, but may not open before the lost nodes are replaced.
    const unopened = wasRevived(shard) ? namespaces.unopened(shard) : null;
    const namespace = unopened ?? (name === undefined ? null : await namespaces.open(name, call));
    if (namespace?.shard !== shard) {
      throw new ServiceError("no_such_namespace", "a namespace was deleted meanwhile");
    }
    return { namespace, call };
  };
  return {
    admin,
    epoch: () => meta.map?.epoch ?? 0,
    /** Returns the revision to which a restore or a recovery has raised this cluster last. */
    lastJump: () => Math.max(meta.restore?.revision ?? 0, meta.recovery?.floor ?? 0),
    wasRevived,
    load: (shard: ShardId, step: LoadStep, context: RequestContext): Promise<unknown> =>
      open(shard, context).then(({ namespace, call }) => namespace.load(step, call)),
    loaded: (shard: ShardId, start: Uint8Array, context: RequestContext) =>
      open(shard, context).then(({ namespace, call }) => namespace.loaded(start, call)),
    leases: (shard: ShardId, context: RequestContext) =>
      open(shard, context).then(
        async ({ namespace, call }) => (await namespace.loadedLeases(call)).ids,
      ),
    /** Resolves to the counters with all changes that were made before the call. */
    status: (shard: ShardId, context: RequestContext) =>
      open(shard, context).then(({ namespace, call }) => namespace.status(true, call)),
  };
}
