import assert from "node:assert/strict";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import { changeMap } from "../../cluster/sharding/map-change.ts";
import { namespacesOf } from "../../cluster/sharding/namespace-changes.ts";
import { NamespaceRequests } from "../../server/control/reconfiguration/namespaces/requests.ts";
import type { Namespace, Namespaces } from "../../server/data/keyspace/namespace-service.ts";
import { forbidden } from "../../server/base/access/authorize.ts";
import type { Call } from "../../server/data/keyspace/call.ts";
import { NamespaceRights, needsOf } from "../../server/data/namespaces/rights.ts";
import type { KeyRequest } from "../../storage/namespace/requests.ts";
import { systemTimers } from "../../server/base/runtime/timers.ts";
import type { MapCommand, MetaOutcome } from "../../storage/commands/meta-commands.ts";
import { change } from "../support/maps.ts";

/** Returns the operations on a map in memory, where each namespace opens at once. */
export function memoryNamespaceAdmin(
  first: ClusterMap,
  deliver = (apply: () => MetaOutcome): MetaOutcome => apply(),
): NamespaceRequests {
  let map = first;
  const apply = (command: MapCommand): MetaOutcome => {
    assert.equal(command.type, "change");
    if (command.ifEpoch !== map.epoch) {
      return { type: "stale", epoch: map.epoch };
    }
    const next = changeMap(map, command.change);
    if (next.type === "refused") {
      return { ...next, epoch: map.epoch };
    }
    const replicas = namespacesOf(next.map).filter(({ namespace }) => !namespace.isOpen);
    const openings = replicas.map(({ id }) => ({ type: "openNamespace", id }) as const);
    map = change(next.map, { type: "setReplicas", replicas }, ...openings);
    return { type: "changed", epoch: map.epoch };
  };
  return new NamespaceRequests({
    clock: () => performance.now(),
    timers: systemTimers,
    map: () => map,
    mayTake: () => true,
    isDiskLow: () => false,
    propose: (command) => Promise.resolve().then(() => deliver(() => apply(command))),
    catchUp: () => Promise.resolve(),
    archive: { flush: () => Promise.resolve(null), expedite() {} },
    log: { warn() {} },
  });
}

const counters = { revision: 1, compacted: -1, usedBytes: 0, keys: 0, leases: 0 };
const empty: Pick<Namespace, "status" | "run"> = {
  run: (request: KeyRequest, { principal }: Call) => {
    const rule = new NamespaceRights("any").rule(request.type, () => needsOf(request));
    const denial = rule.check(principal);
    return denial === null
      ? Promise.resolve({ type: "range", revision: 1, kvs: [], count: 0, more: false } as const)
      : Promise.reject(forbidden(principal, denial));
  },
  status: () => Promise.resolve({ ...counters, isSweeping: false, isLoading: false }),
};
const open = () => Promise.resolve(empty as Namespace);

/** Namespaces that are always empty. */
export const emptyNamespaces: Namespaces = { open, find: open };
