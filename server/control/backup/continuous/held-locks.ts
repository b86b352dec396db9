import type { MovedLock } from "../../../../storage/commands/moved-locks.ts";
import { ownContext } from "../../../base/api/service.ts";
import type { NodeCore } from "../../../routing/node-core.ts";
import type { ObservedCluster } from "./observed-cluster.ts";

const requestMs = 5000;
const linearizable = { type: "linearizable" } as const;

/** Yields the locks and claims of a closed cluster, some at a time. It changes none of them. */
export async function* heldLocks(
  { env, router }: NodeCore,
  { shards }: ObservedCluster,
  signal: AbortSignal,
): AsyncGenerator<readonly MovedLock[]> {
  for (const { id } of shards) {
    let start: Uint8Array | null = new Uint8Array(0);
    while (start !== null) {
      const context = ownContext(env.clock() + requestMs, { signal });
      const query = { type: "held_locks", start } as const;
      const { value } = await router.queryShard(id, query, linearizable, context);
      if (value.type !== "held_locks") {
        throw new Error(`shard ${id} has not listed its locks`);
      }
      yield value.locks;
      start = value.next;
    }
  }
}

/** Resolves to whether `heldLocks` yields any. */
export async function holdsLocks(...args: Parameters<typeof heldLocks>): Promise<boolean> {
  for await (const locks of heldLocks(...args)) {
    if (locks.length > 0) {
      return true;
    }
  }
  return false;
}
