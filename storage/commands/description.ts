import type { Form } from "../codec/fields.ts";
import type { Permission } from "../access/access.ts";
import type { Fence, LockParty, TransactionOperation } from "./key-commands.ts";

/** Things that can expire: a key, its delay, a lock, a place in its queue, or a TTL group. */
export type DeadlineKind = "key" | "lock_holder" | "lock_waiter" | "group" | "delay";

/** A permission that a client needs. */
export interface RequiredPermission {
  readonly permission: Permission;
  /** The key, lock or prefix for which the client needs the permission. */
  readonly on: Uint8Array;
}

/** A key, a lock or a TTL group that a command changes, or only depends on. */
export interface NameUse {
  readonly name: Uint8Array;
  readonly changes: boolean;
}

/** The state of a shard, as far as its leader needs it to admit a command. */
export interface LeaderView {
  hasKey(key: Uint8Array): boolean;
  hasGroup(name: Uint8Array): boolean;
  holderOf(lock: Uint8Array): Pick<LockParty, "owner" | "token"> | null;
  /** Returns the name of the TTL group with which a key expires, or null. */
  groupOf(key: Uint8Array): Uint8Array | null;
  hasDeadline(kind: DeadlineKind, key: Uint8Array, owner?: string): boolean;
}

/** Estimates the size in bytes of the stored rows that a command reads; see `StoredBytes`. */
export interface RowSizes {
  ofKey(key: Uint8Array): number;
  ofChunk(chunkKey: Uint8Array): number;
  ofLock(lock: Uint8Array): number;
  ofGroup(name: Uint8Array): number;
  /**
   * Also counts their fences and TTL groups, and notes how they enlarge rows. `isAlone` is true
   * outside of a transaction, where a put or a deletion needs only the head of a row.
   */
  ofOperations(operations: readonly TransactionOperation[], isAlone?: boolean): number;
  /** Includes the keys that change when the lock or the TTL group ends. */
  ofEnd(kind: "lock_holder" | "group", name: Uint8Array): number;
}

/** Collects the rows that are read from a cold disk before a command needs them. */
export interface RowCollector extends RowSizes {
  ofDeadline(deadline: { readonly kind: DeadlineKind; readonly key: Uint8Array }): void;
}

/** Everything about one type of command, except how to apply it. It includes the binary form. */
export interface CommandDescription<C> extends Form<C> {
  /** Returns the keys, locks and TTL groups that the command is about, the primary one first. */
  readonly targets: (command: C) => readonly Uint8Array[];
  /** Returns the fences that must hold. */
  readonly fences: (command: C) => readonly Fence[];
  /** Returns the TTL groups that its keys join. */
  readonly joins: (command: C) => readonly Uint8Array[];
  /** Whether an Idempotency-Key belongs to the first target. Decides what shards store. */
  readonly hasResource: boolean;
  /** Returns whether the command could store more data; see `mayGrow`. */
  readonly grows: (command: C, shard: LeaderView | null) => boolean;
  /** Returns the kind of deadline that the command could add. A renewal adds none. */
  readonly deadline: (command: C, shard: LeaderView) => DeadlineKind | null;
  /** Returns the names for which the command has to wait if a transaction has locked them. */
  readonly uses: (command: C, shard: LeaderView) => readonly NameUse[];
  /** Returns whether the command waits for those names, which is the default, or is refused. */
  readonly waits?: (command: C) => boolean;
  /** Returns the size of the stored rows that the command reads, and usually writes again. */
  readonly reads: (command: C, sizes: RowSizes) => number;
  /** Names the rows to read ahead, if they are not those of `reads`. */
  readonly ahead?: (command: C, rows: RowCollector) => void;
  /** Returns the permissions that a client needs; see `needsOf`. */
  readonly needs: (command: C) => readonly RequiredPermission[];
  /**
   * Returns whether the command is scheduled as light or as heavy work, if that does not depend on
   * its size. Heavy commands pause for light ones.
   */
  readonly share?: (command: C) => "light" | "heavy";
}

/** A description for each command of a family. */
export type CommandDescriptions<C extends { readonly type: string }> = {
  readonly [Type in C["type"]]: CommandDescription<Extract<C, { type: Type }>>;
};

/** The empty name. As a prefix, it stands for all keys. */
export const noName: Uint8Array = new Uint8Array(0);
/** The empty list, which all descriptions share. */
export const empty: readonly never[] = [];
/** The property of a command that has no such names. */
export const none = (): readonly never[] => empty;
/** The property of a command that adds no deadline. */
export const nothing = (): null => null;
/** A property that holds for every command of a type. */
export const always = (): boolean => true;
/** A property that holds for no command of a type. */
export const never = (): boolean => false;

/** Common to the commands that have no fence, join no TTL group and take no Idempotency-Key. */
export const plain = { fences: none, joins: none, hasResource: false } as const;

/** Common to the commands that only nodes send. Most go to a shard, not to a key. */
export const ofNodes = {
  ...plain,
  targets: none,
  grows: never,
  deadline: nothing,
  uses: none,
  reads: () => 0,
  needs: () => [need("admin", noName)],
} as const;

/** Returns the use of a name that a command changes. */
export function changed(name: Uint8Array): NameUse {
  return { name, changes: true };
}

/** Returns the use of a name on which a command only depends. */
export function observed(name: Uint8Array): NameUse {
  return { name, changes: false };
}

/** Returns the requirement of a permission on a key, a lock or a prefix. */
export function need(permission: Permission, on: Uint8Array): RequiredPermission {
  return { permission, on };
}
