import { ShardId } from "../types.ts";

/** The settings of a namespace, in the record of its shard. */
export interface NamespaceRecord {
  readonly name: string;
  /** Size of all versions from which puts and new leases are refused. */
  readonly quotaBytes: number;
  /** Age from which old versions are compacted. With 0, only clients compact. */
  readonly historyMs: number;
  /** Whether the shard has had all its voters. Until then it takes no request. */
  readonly isOpen: boolean;
}

/**
 * The id of the first namespace. The id alone tells which state machine a replica has, because a
 * node opens its replicas before it has the map.
 */
export const firstNamespaceShard: ShardId = ShardId(1_000_001);

/** Returns whether a shard is a namespace. */
export function isNamespace(shard: number): boolean {
  return shard >= firstNamespaceShard;
}
