import { type Feature, firstFeatureLevel, hasFeature } from "../../../cluster/feature-level.ts";
import { eraOf } from "../../../cluster/raft/force.ts";
import type { ShardId } from "../../../cluster/types.ts";
import type { NamespaceStatus } from "../../../storage/namespace/requests.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { RequestContext } from "../../base/api/service.ts";
import type { NamespaceRequests } from "../reconfiguration/namespaces/requests.ts";
import type { LoadStep, Namespace } from "../../data/keyspace/namespace-service.ts";
import type { NamespaceDirectory } from "../../data/namespaces/directory.ts";
import type { NodeCore } from "../../routing/node-core.ts";

/** The access of a restore to the namespaces. It works while they refuse clients. */
export interface NamespaceLoader {
  readonly admin: Pick<NamespaceRequests, "list" | "put" | "noteLoad" | "delete">;
  readonly load: (shard: ShardId, step: LoadStep, context: RequestContext) => Promise<unknown>;
  /** Resolves to the counters with all changes that were made before the call. */
  readonly status: (shard: ShardId, context: RequestContext) => Promise<NamespaceStatus>;
  readonly loaded: (
    shard: ShardId,
    start: Uint8Array,
    context: RequestContext,
  ) => ReturnType<Namespace["loaded"]>;
  readonly leases: (shard: ShardId, context: RequestContext) => Promise<readonly bigint[]>;
  /** Returns the epoch of the cluster map. */
  readonly epoch: () => number;
  /** Returns the revision to which a restore or a recovery has raised this cluster last. */
  readonly lastJump: () => number;
  /** Returns whether the namespaces understand the commands of a feature. */
  readonly has: (feature: Feature) => boolean;
  /** Returns whether a recovery has ever restarted the shard. */
  readonly wasRevived: (shard: ShardId) => boolean;
}

/** Reaches namespaces by their shards, because a name can pass to a new namespace. */
export function namespaceLoaderOf(
  { env, meta, leaders }: NodeCore,
  namespaces: Pick<NamespaceDirectory, "open" | "unopened">,
  admin: NamespaceLoader["admin"],
): NamespaceLoader {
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
    lastJump: () => Math.max(meta.restore?.revision ?? 0, meta.recovery?.floor ?? 0),
    has: (feature) => hasFeature(meta.map?.featureLevel ?? firstFeatureLevel, feature),
    wasRevived,
    load: (shard, step, context) =>
      open(shard, context).then(({ namespace, call }) => namespace.load(step, call)),
    loaded: (shard, start, context) =>
      open(shard, context).then(({ namespace, call }) => namespace.loaded(start, call)),
    leases: (shard, context) =>
      open(shard, context).then(
        async ({ namespace, call }) => (await namespace.loadedLeases(call)).ids,
      ),
    status: (shard, context) =>
      open(shard, context).then(({ namespace, call }) => namespace.status(true, call)),
  };
}
