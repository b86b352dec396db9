import { assert } from "../../../cluster/assert.ts";
import { keysOf } from "../../../storage/commands/command-table.ts";
import type { Command, Fence } from "../../../storage/commands/commands.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { Router } from "../../routing/router.ts";

/** The part of the router that knows the cluster map. Throws `starting` while it has none. */
export type ShardMap = Pick<
  Router,
  "shardOf" | "shardsOf" | "lastMove" | "pauseForMove" | "featureLevel"
>;

/** Returns the name that decides the shard of a command. Throws if its names are on several. */
export function routingKeyOf(map: ShardMap, command: Command): Uint8Array {
  return firstOfOneShard(map, keysOf(command));
}

/** Returns the first of some names. Throws `cross_shard` unless all are on one shard. */
export function firstOfOneShard(map: ShardMap, keys: readonly Uint8Array[]): Uint8Array {
  requireOneShard(map, keys);
  const [first] = keys;
  assert(first !== undefined, "a request of a client names no key");
  return first;
}

/** Throws `cross_shard` unless all these keys, locks and TTL groups are on one shard. */
export function requireOneShard(map: ShardMap, keys: readonly Uint8Array[]): void {
  if (keys.length < 2) {
    return;
  }
  const shards = [...new Set(keys.map((key) => map.shardOf(key)))].sort((a, b) => a - b);
  if (shards.length > 1) {
    throw new ServiceError(
      "cross_shard",
      `the request's keys, with the lock of its fence and its TTL groups, are on the shards ${shards.join(", ")}; give them the same {tag} in their names`,
      { extra: { shards } },
    );
  }
}

/** Throws `cross_shard` unless all keys with a prefix are on the shard of the fence's lock. */
export function requireShardOfFence(map: ShardMap, prefix: Uint8Array, { lock }: Fence): void {
  if (map.shardsOf(prefix).length > 1) {
    throw new ServiceError(
      "cross_shard",
      "keys with this prefix are on several shards; with a fence, the prefix needs the {tag} of the lock",
    );
  }
  requireOneShard(map, [lock, prefix]);
}
