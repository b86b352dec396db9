import type { Permission } from "../../../storage/access/access.ts";
import { endOfPrefix, keyAfter, startsWith } from "../../../storage/disk/key-ranges.ts";
import { isOneKey, noValue } from "../../../storage/namespace/history.ts";
import type { NamespaceCommand } from "../../../storage/namespace/messages.ts";
import {
  type NamespaceRange,
  type KeyRequest,
  partsOf,
} from "../../../storage/namespace/requests.ts";
import {
  type Denial,
  lacksInRange,
  prefixOfRange,
  namespacesPrefix,
} from "../../base/access/authorize.ts";
import type { AccessTarget } from "../../base/access/operation-keys.ts";
import type { Principal } from "../../base/api/principal.ts";
import type { OperationRule } from "../keyspace/rights-checker.ts";

/** A permission that a client needs for some keys of a namespace. */
export type RangeNeed = readonly [Permission, NamespaceRange];

/** All keys of a namespace. */
export const allKeys: NamespaceRange = { start: noValue, end: null };

/** Returns the range of one key. */
export function rangeOfKey(key: Uint8Array): NamespaceRange {
  return { start: key, end: keyAfter(key) };
}

/** Returns the needs of both branches, so that a refusal does not reveal which one would run. */
export function needsOf(request: KeyRequest): readonly RangeNeed[] {
  return partsOf(request).flatMap((part): readonly RangeNeed[] => {
    if (part.type === "txn" || part.type === "range") {
      return (part.type === "txn" ? part.compares : [part]).map((range) => ["read", range]);
    }
    const range = part.type === "put" ? rangeOfKey(part.key) : part;
    const reading: readonly RangeNeed[] = part.wantPrevious ? [["read", range]] : [];
    return [["write", range], ...reading];
  });
}

/** Returns the needs of a watch. As for native keys, one key needs only `read`. */
export function needsOfWatch(range: NamespaceRange): readonly RangeNeed[] {
  const watching: readonly RangeNeed[] = isOneKey(range.start, range.end) ? [] : [["watch", range]];
  return [...watching, ["read", range]];
}

/** The rules for one namespace. Roles and the audit log name its key K `namespaces/NAME/K`. */
export class NamespaceRights {
  readonly #prefix: Uint8Array;

  constructor(name: string) {
    this.#prefix = Buffer.from(`${namespacesPrefix}${name}/`);
  }

  /** Returns the rule of an operation that has these needs. */
  rule(operation: string, needs: () => readonly RangeNeed[]): OperationRule {
    return {
      name: `namespace_${operation}`,
      targets: () => needs().map(([, range]) => this.#target(range)),
      check: (principal) => {
        const isFree = principal.kind !== "user";
        if (!isFree) {
          for (const [permission, range] of needs()) {
            const denial = lacksInRange(principal, permission, this.#named(range));
            if (denial !== null) {
              return { permission, on: this.#target(range).name };
            }
          }
        }
        return null;
      },
    };
  }

  /** Returns the rule of an operation on leases, which needs a permission for any key. */
  ruleForAnyKey(operation: string, permission: Permission): OperationRule {
    const on = this.#prefix;
    const check = ({ rights }: Principal): Denial | null =>
      rights[permission].some((granted) => startsWith(on, granted) || startsWith(granted, on))
        ? null
        : { permission, on };
    return { ...this.rule(operation, () => [[permission, allKeys]]), check };
  }

  /** Returns the rule of a command. For `revoke`, the rights to the lease's keys also suffice. */
  ruleOfCommand(command: NamespaceCommand): OperationRule {
    switch (command.type) {
      case "run":
        return this.rule(command.request.type, () => needsOf(command.request));
      case "grant":
      case "renew":
        return this.ruleForAnyKey(command.type, "write");
      case "compact":
      case "revoke":
      case "expire":
      case "sweep":
      case "skip":
        return this.rule(command.type, () => [["write", allKeys]]);
      case "load_begin":
      case "load":
      case "load_drop":
      case "load_clear":
      case "load_fenced":
      case "load_end":
      case "import_end":
      case "write_gate":
        return this.rule("load", () => [["admin", allKeys]]);
    }
  }

  #named({ start, end }: NamespaceRange): NamespaceRange {
    const named = (key: Uint8Array): Uint8Array => Buffer.concat([this.#prefix, key]);
    return { start: named(start), end: end === null ? endOfPrefix(this.#prefix) : named(end) };
  }

  #target(range: NamespaceRange): AccessTarget {
    const named = this.#named(range);
    return isOneKey(range.start, range.end)
      ? { type: "key", name: named.start }
      : { type: "prefix", name: prefixOfRange(named) };
  }
}
