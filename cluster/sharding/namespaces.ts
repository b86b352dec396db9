import { ShardId } from "../types.ts";

/** The settings of a namespace that users can change. */
export interface NamespaceSettings {
  /** Size of all versions from which puts and new leases are refused. */
  readonly quotaBytes: number;
  /** Age from which old versions are compacted. With 0, only clients compact. */
  readonly historyMs: number;
}

/** A namespace, in the record of its shard. */
export interface NamespaceRecord extends NamespaceSettings {
  readonly name: string;
  /** Whether the shard has had all its voters. Until then it takes no request. */
  readonly isOpen: boolean;
  /** Whether a restore or an import has begun to fill it. */
  readonly hasLoad?: true | undefined;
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

/** The settings of a namespace whose creator names none. */
export const namespaceDefaults: NamespaceSettings = { quotaBytes: 2 ** 31, historyMs: 3_600_000 };

/** The form of a name. It is safe in a URL, in a file name and as a part of a key. */
export const namespaceNamePattern = /^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$/;

/** Returns why a text is no name of a namespace, or null. */
export function wrongNamespaceName(name: string): string | null {
  return namespaceNamePattern.test(name)
    ? null
    : `the name of a namespace has 1 to 63 letters, digits, ".", "_" or "-", and begins with a letter or digit; ${JSON.stringify(name.slice(0, 80))} does not fit`;
}
