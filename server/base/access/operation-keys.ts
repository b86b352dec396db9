import { targetsOfCommand } from "../../../storage/commands/command-table.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import type { Query } from "../../../storage/commands/queries.ts";
import type { WatchFilter } from "../api/service.ts";
import { prefixOfRange } from "./authorize.ts";

/** The target of an operation: a key or lock, all those with a prefix, or a request's path. */
export interface AccessTarget {
  readonly type: "key" | "prefix" | "path";
  readonly name: Uint8Array;
}

/** Returns the keys, locks and prefixes that an operation accesses. Fences are left out. */
export function targetsOf(operation: Command | Query): readonly AccessTarget[] {
  switch (operation.type) {
    case "get":
    case "upload":
    case "chunk":
    case "chunk_put":
      return [keyTarget(operation.key)];
    case "get_many":
      return operation.keys.map(keyTarget);
    case "scan":
      return [{ type: "prefix", name: prefixOfRange(operation) }];
    case "locks":
      return [{ type: "prefix", name: operation.prefix }];
    case "lock":
      return [keyTarget(operation.lock)];
    case "arcs":
    case "restore_progress":
    case "restore_gate":
    case "restore_contents":
    case "held_locks":
    case "holding":
      return [];
    case "txn_judge":
    case "txn_recheck":
      return targetsOf(operation.part);
    default:
      return targetsOfCommand(operation).map(keyTarget);
  }
}

/** Returns the keys and prefixes of a watch. */
export function targetsOfWatch(filter: WatchFilter): readonly AccessTarget[] {
  const selectors = filter.type === "any_of" ? filter.selectors : [filter];
  return selectors.map((selector) =>
    selector.type === "key" ? keyTarget(selector.key) : { type: "prefix", name: selector.prefix },
  );
}

/**
 * Returns the targets of a denied operation, beginning with the name for which a permission is
 * missing. That name may also be a fence or a TTL group.
 */
export function deniedFirst(
  targets: readonly AccessTarget[],
  denied: Uint8Array,
): readonly AccessTarget[] {
  const first = targets.find(({ name }) => Buffer.compare(name, denied) === 0) ?? keyTarget(denied);
  return [first, ...targets.filter((each) => each !== first)];
}

function keyTarget(name: Uint8Array): AccessTarget {
  return { type: "key", name };
}
