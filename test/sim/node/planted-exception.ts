import type { TestContext } from "node:test";
import { inspect } from "node:util";
import type { Entry, ShardId } from "../../../cluster/types.ts";
import { KvStateMachine } from "../../../storage/machine/kv-state-machine.ts";
import { MetaStateMachine } from "../../../storage/meta/meta-state-machine.ts";
import { NamespaceMachine } from "../../../storage/namespace/namespace-machine.ts";
import { StateStore } from "../../../storage/state/state-store.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";

/** A bug in the state machines. A test may change it at any time, as another release would. */
export interface PlantedException {
  nodes: readonly string[];
  hits: (entry: Entry, shard: ShardId) => boolean;
  /** If set, writing the row of a lock with this owner throws, whenever that happens. */
  deferredRow?: string;
  error: Error;
}

/**
 * Makes each entry that contains the word `poison` throw on all nodes, after it has written its
 * first row. So the entry is applied in part.
 */
export function plantException(context: TestContext, cluster: ScriptedCluster): PlantedException {
  const bug: PlantedException = {
    nodes: cluster.machines.map(({ id }) => id),
    hits: ({ payload }) => Buffer.from(payload).includes("poison"),
    error: new TypeError("a planted bug"),
  };
  cluster.machines.forEach((machine) => (machine.mayHalt = true));
  let isArmed = false;
  const replace = (object: object, name: string, wrap: (original: Function) => Function): void => {
    const original = Reflect.get(object, name);
    Reflect.set(object, name, wrap(original));
    context.after(() => Reflect.set(object, name, original));
  };
  for (const { prototype } of [KvStateMachine, NamespaceMachine, MetaStateMachine]) {
    replace(
      prototype,
      "apply",
      (apply) =>
        function (this: unknown, entry: Entry, ...rest: unknown[]) {
          const replica = cluster.nodes
            .flatMap(({ multiRaft }) => [...multiRaft.replicas()])
            .find(({ machine }) => machine === this);
          const isBuggy = replica !== undefined && bug.nodes.includes(replica.raft.id);
          isArmed = isBuggy && entry.type === "command" && bug.hits(entry, replica.shard);
          try {
            return apply.call(this, entry, ...rest);
          } finally {
            isArmed = false;
          }
        },
    );
  }
  replace(
    StateStore.prototype,
    "put",
    (put) =>
      function (this: unknown, ...given: unknown[]) {
        const size = put.apply(this, given);
        const isDeferred =
          bug.deferredRow !== undefined &&
          inspect(given[2], { depth: 4 }).includes(`owner: '${bug.deferredRow}'`);
        if (isArmed || isDeferred) {
          throw bug.error;
        }
        return size;
      },
  );
  return bug;
}
