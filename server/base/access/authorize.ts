import { Buffer } from "node:buffer";
import type { Permission } from "../../../storage/access/access.ts";
import { fencesOf, needsOf } from "../../../storage/commands/command-table.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import type { RequiredPermission } from "../../../storage/commands/description.ts";
import type { Query } from "../../../storage/commands/queries.ts";
import { endOfPrefix, startsWith } from "../../../storage/disk/key-ranges.ts";
import { ServiceError } from "../api/errors.ts";
import type { Principal } from "../api/principal.ts";
import type { WatchFilter } from "../api/service.ts";

/** A permission that a client lacks. */
export type Denial = RequiredPermission & { readonly advice?: string };

/** The beginning of the names that roles use for the keys of all namespaces. */
export const namespacesPrefix = "namespaces/";
const namespacesRoot = Buffer.from(namespacesPrefix);

/** Returns a permission that a client lacks for this operation, or null if it has all of them. */
export function authorize(principal: Principal, operation: Command | Query): Denial | null {
  if (principal.kind === "node") {
    return null;
  }
  switch (operation.type) {
    case "get":
    case "upload":
    case "chunk":
      return lacks(principal, "read", operation.key);
    case "get_many":
      return first(operation.keys, (key) => lacks(principal, "read", key));
    case "scan":
      return startsWith(operation.start, namespacesRoot)
        ? lacks(principal, "read", prefixOfRange(operation))
        : lacksInRange(principal, "read", operation);
    case "lock":
      return lacks(principal, "lock", operation.lock);
    case "locks":
      return lacks(principal, "lock", operation.prefix);
    case "arcs":
    case "restore_progress":
    case "restore_gate":
    case "restore_contents":
    case "held_locks":
    case "holding":
      return lacks(principal, "admin", everyKey);
    case "txn_judge":
    case "txn_recheck":
      return authorize(principal, operation.part);
    default:
      return (
        first(needsOf(operation), ({ permission, on }) => lacks(principal, permission, on)) ??
        first(fencesOf(operation), ({ lock }) => lacksFence(principal, lock))
      );
  }
}

/**
 * Returns null if the client may use a lock as a fence, which tells whether a token is right. The
 * holder may pass its token to a process without `lock`, so `read` or `write` suffices, too.
 */
function lacksFence(principal: Principal, lock: Uint8Array): Denial | null {
  return (
    lacks(principal, "write", lock) &&
    lacks(principal, "read", lock) &&
    lacks(principal, "lock", lock)
  );
}

/**
 * Returns a permission that a client lacks to take keys from the queue with this prefix, or null.
 * With `failed`, its claims can move keys from the queue to that prefix.
 */
export function authorizeQueue(
  principal: Principal,
  prefix: Uint8Array,
  failed?: Uint8Array,
): Denial | null {
  const written = failed === undefined ? [] : [prefix, failed];
  return (
    lacks(principal, "read", prefix) ??
    lacks(principal, "lock", prefix) ??
    first(written, (each) => lacks(principal, "write", each))
  );
}

/**
 * Returns a permission that a client lacks to watch these keys, or null. For a prefix, the client
 * needs `watch` and `read`. For a single key, `read` is enough, because the client could also read
 * it repeatedly.
 */
export function authorizeWatch(principal: Principal, filter: WatchFilter): Denial | null {
  const selectors = filter.type === "any_of" ? filter.selectors : [filter];
  return first(selectors, (selector) =>
    selector.type === "key"
      ? lacks(principal, "read", selector.key)
      : (lacks(principal, "watch", selector.prefix) ?? lacks(principal, "read", selector.prefix)),
  );
}

/** Returns the permission that a client lacks for metrics or administration, or null. */
export function authorizeCluster(
  principal: Principal,
  permission: "metrics" | "admin",
): Denial | null {
  return lacks(principal, permission, everyKey);
}

/** Returns the error for a client that lacks a permission. It reveals nothing about the key. */
export function forbidden(principal: Principal, { permission, on, advice }: Denial): ServiceError {
  const who = principal.user === null ? "this client" : `user ${principal.user}`;
  const where = on.length === 0 ? "all keys" : JSON.stringify(Buffer.from(on).toString());
  const detail = `${who} needs the permission ${permission} for ${where}`;
  return new ServiceError("forbidden", advice === undefined ? detail : `${detail}: ${advice}`);
}

/** Returns the error for a client whose token was valid when its request began. */
export function noLongerValid(): ServiceError {
  return new ServiceError("unauthenticated", "the token is no longer valid");
}

/** Returns the error for a client of a node that does not know yet whether clients need a token. */
export function notSureYet(): ServiceError {
  return new ServiceError("starting", "this node does not know yet who may use it");
}

/**
 * Returns the error of a node that needs the newest users and roles, and cannot get them. It names
 * the `refusal` that the known ones give, because another token may be all that the client needs.
 */
export function notConfirmed(refusal?: ServiceError): ServiceError {
  const known = refusal === undefined ? "" : `as far as this node knows, ${refusal.message}; but `;
  const detail = `${known}shard 0 does not confirm that this node has the newest users and roles; nothing was done`;
  const extra = refusal === undefined ? {} : { unconfirmed: refusal.code };
  return new ServiceError("no_leader", detail, { retryAfterMs: 1000, extra });
}

/**
 * Returns the error for a client that has lost the right to a request since the request began, or
 * null if the client still has the right. `present` is the client with its present rights, or null
 * if its token is no longer valid.
 */
export function refusalOf(
  present: Principal | null,
  check: (present: Principal) => Denial | null,
): ServiceError | null {
  if (present === null) {
    return noLongerValid();
  }
  const denial = check(present);
  return denial === null ? null : forbidden(present, denial);
}

const everyKey = new Uint8Array(0);

/**
 * Returns null if the client has the permission for all native keys that begin with `prefix`. A
 * grant for a namespace opens none of them.
 */
function lacks(principal: Principal, permission: Permission, prefix: Uint8Array): Denial | null {
  for (const granted of principal.rights[permission]) {
    if (startsWith(prefix, granted) && !startsWith(granted, namespacesRoot)) {
      return null;
    }
  }
  const advice = `a grant below ${namespacesPrefix} opens only namespaces, so rename this native key`;
  return startsWith(prefix, namespacesRoot)
    ? { permission, on: everyKey, advice }
    : { permission, on: prefix };
}

/** Returns null if one grant covers the whole range. */
export function lacksInRange(
  principal: Principal,
  permission: Permission,
  { start, end }: { readonly start: Uint8Array; readonly end: Uint8Array | null },
): Denial | null {
  for (const granted of principal.rights[permission]) {
    const grantedEnd = endOfPrefix(granted);
    const isEndInside =
      grantedEnd === null || (end !== null && Buffer.compare(end, grantedEnd) <= 0);
    if (isEndInside && Buffer.compare(start, granted) >= 0) {
      return null;
    }
  }
  return { permission, on: prefixOfRange({ start, end }) };
}

/** Returns the longest prefix that all keys of a range have. */
export function prefixOfRange({
  start,
  end,
}: {
  readonly start: Uint8Array;
  readonly end: Uint8Array | null;
}): Uint8Array {
  for (let length = start.length; length > 0; length--) {
    const prefix = start.subarray(0, length);
    const last = endOfPrefix(prefix);
    if (last === null || (end !== null && Buffer.compare(end, last) <= 0)) {
      return prefix;
    }
  }
  return everyKey;
}

function first<T>(items: readonly T[], deny: (item: T) => Denial | null): Denial | null {
  for (const item of items) {
    const denial = deny(item);
    if (denial !== null) {
      return denial;
    }
  }
  return null;
}
