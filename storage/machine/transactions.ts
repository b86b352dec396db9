import { assert, unreachable } from "../../cluster/assert.ts";
import { Revision, type ShardId } from "../../cluster/types.ts";
import {
  type Compare,
  type CompareTarget,
  isGroup,
  type ResultOf,
  type TransactionCommand,
  type TransactionOperation,
  type TransactionOperationResult,
} from "../commands/commands.ts";
import type { Commit, Holds, Trial, PartVerdict } from "../commands/step-commands.ts";
import { latin1Of } from "../disk/key-ranges.ts";
import {
  changeOf,
  type KeyCommandsOptions,
  refusalOf,
  spared,
  updateAnswer,
  updateOf,
  type WriteConditions,
  type Joining,
} from "./key-commands.ts";
import {
  type FoundKey,
  type KeyChange,
  type KeyTable,
  recordAfter,
  type StoredRecord,
} from "./key-table.ts";
import { type Content, integerOf, updated } from "./value-changes.ts";
import { type BranchOperation, isByHolder, isSpared, postpones, withHolders } from "./claims.ts";

/** The parts of a shard's state machine that transactions use. */
export interface TransactionsOptions extends KeyCommandsOptions {
  /** Maximum size of all values that a transaction returns or updates, in bytes. */
  readonly transactionAnswerBytesMax: number;
  /** Returns this shard if events name their transaction, otherwise null. */
  readonly home: () => ShardId | null;
}

/**
 * Applies transactions. Everything that can refuse a transaction is checked before its first
 * change, so a refused transaction has changed nothing.
 */
export class Transactions {
  readonly #options: TransactionsOptions;

  constructor(options: TransactionsOptions) {
    this.#options = options;
  }

  run(command: TransactionCommand): ResultOf<"transaction"> {
    const { nextRevision, revision, home } = this.#options;
    const last = this.#compare(command.compares).at(-1);
    if (last === null || last === "large") {
      return { type: last === null ? "not_a_number" : "large_value" };
    }
    const succeeded = last ?? true;
    const operations = succeeded ? command.success : command.failure;
    const { refusal } = this.#check(operations);
    if (refusal !== null) {
      return refusal.result;
    }
    // The first change takes the revision, so a transaction without changes uses up none.
    const changes: { revision?: Revision } = {};
    const results = this.#apply(operations, () => (changes.revision ??= nextRevision()), home());
    return { type: "transaction", succeeded, revision: changes.revision ?? revision(), results };
  }

  /** Returns what a part would do, without changing anything. */
  judge(part: TransactionCommand, revision: Revision): PartVerdict {
    const holds = this.#compare(part.compares);
    const success = holds.every((each) => each === true) ? this.#try(part.success) : noTrial;
    return { revision, holds, success, failure: this.#try(part.failure) };
  }

  /** Applies a branch of a part. Its verdict had no refusal, and has stayed true. */
  commit(
    part: TransactionCommand,
    { succeeded, revision }: Commit,
    home: ShardId,
  ): readonly TransactionOperationResult[] {
    return this.#apply(succeeded ? part.success : part.failure, () => revision, home);
  }

  #try(operations: readonly TransactionOperation[]): Trial {
    if (operations.length === 0) {
      return noTrial;
    }
    const { refusal, bytes } = this.#check(operations);
    const draft = { keys: new Draft(this.#options.keys), groups: { join: noRevision } };
    const results = refusal
      ? []
      : this.#withHolders(operations).map((each) => operate(each, draft, noRevision));
    return { refusal, results, bytes };
  }

  #apply(
    operations: readonly TransactionOperation[],
    revision: () => Revision,
    home: ShardId | null,
  ): readonly TransactionOperationResult[] {
    const { keys, locks } = this.#options;
    const branch = this.#withHolders(operations);
    const apply = (each: BranchOperation): TransactionOperationResult => {
      if (each.type !== "get" && each.type !== "delete" && isByHolder(each)) {
        const before = keys.find(each.key, false).record?.modRevision;
        locks.wrote(each.key, before, revision(), postpones(each));
      }
      return operate(each, this.#options, revision);
    };
    const run = () => branch.map(apply);
    const results = home === null ? run() : keys.inTransaction(home, run);
    this.#endClaims(branch);
    return results;
  }

  #withHolders(operations: readonly TransactionOperation[]): readonly BranchOperation[] {
    const { keys, locks } = this.#options;
    return withHolders(operations, (key, isPostponed) =>
      isSpared(locks.termsOf(key), keys.find(key, false).record, locks.mayPostpone && isPostponed),
    );
  }

  /** Returns whether each comparison holds, up to the first that does not; see `#holds`. */
  #compare(compares: readonly Compare[]): readonly Holds[] {
    const holds: Holds[] = [];
    for (const compare of compares) {
      holds.push(this.#holds(compare));
      if (holds.at(-1) !== true) {
        break;
      }
    }
    return holds;
  }

  #check(operations: readonly TransactionOperation[]): Omit<Trial, "results"> {
    const { locks, transactionAnswerBytesMax: bytesMax } = this.#options;
    const refusal = this.#preconditionRefusal(operations);
    if (refusal !== null) {
      return { refusal, bytes: 0 };
    }
    const branch = this.#withHolders(operations);
    if (locks.mayPostpone || !branch.some(({ spares }) => spares)) {
      return this.#checkValues(branch, bytesMax);
    }
    // Below level 7, replicas of release 0.5.0 add up the sizes as if a spared key were deleted.
    const older = this.#checkValues(operations, bytesMax);
    return { ...older, refusal: older.refusal ?? this.#checkValues(branch, Infinity).refusal };
  }

  #preconditionRefusal(operations: readonly TransactionOperation[]): Trial["refusal"] {
    const { keys } = this.#options;
    // Check each fence only once, because the row of a lock can be large.
    const checked = new Set<string | null>();
    for (const [at, operation] of withHolders(operations, () => false).entries()) {
      if (operation.type !== "get" && mayBeRefused(operation)) {
        const fence =
          operation.fence && `${operation.fence.token} ${latin1Of(operation.fence.lock)}`;
        const isChecked = checked.has(fence) && !isByHolder(operation);
        const unchecked = isChecked ? { ...operation, fence: null } : operation;
        checked.add(fence);
        const refusal = refusalOf(unchecked, keys.find(operation.key).record, this.#options);
        if (refusal !== null) {
          return { at, result: refusal };
        }
      }
    }
    return null;
  }

  /**
   * Checks that every increment finds a number, and that all values are within their limits. Takes
   * into account how the operations will change the values.
   */
  #checkValues(operations: readonly BranchOperation[], bytesMax: number): Omit<Trial, "results"> {
    const { keys } = this.#options;
    const written = new Map<string, Content | null>();
    let bytes = 0;
    for (const [at, operation] of operations.entries()) {
      const { key } = operation;
      const name = latin1Of(key);
      const valueOf = (): Content | null =>
        written.get(name) ?? (written.has(name) ? null : keys.find(key).record);
      if (operation.type === "increment" || operation.type === "append") {
        const value = updated(valueOf(), operation);
        if (!(value instanceof Uint8Array)) {
          return { refusal: { at, result: value }, bytes };
        }
        written.set(name, { value });
        bytes += value.length;
      } else if (operation.spares !== true) {
        bytes +=
          operation.type === "get" || operation.wantPrevious ? (valueOf()?.value.length ?? 0) : 0;
        if (operation.type !== "get") {
          written.set(name, operation.type === "put" ? operation : null);
        }
      }
      if (bytes > bytesMax) {
        return { refusal: { at, result: { type: "value_too_large", bytesMax } }, bytes };
      }
    }
    return { refusal: null, bytes };
  }

  /**
   * Ends the claim of a key that was deleted, if one of the operations has the claim's token as its
   * fence.
   */
  #endClaims(operations: readonly BranchOperation[]): void {
    const deletions = operations.filter(({ type }) => type === "delete");
    const deleted = new Set(deletions.map(({ key }) => latin1Of(key)));
    for (const operation of operations) {
      const fence = operation.type === "get" ? null : operation.fence;
      if (fence !== null && deleted.delete(latin1Of(fence.lock))) {
        const stays = deletions.some(({ key, spares }) => spares && isByHolder({ key, fence }));
        this.#options.locks.endClaim(fence.lock, fence, stays);
      }
    }
  }

  #holds(compare: Compare): Holds {
    const record = this.#options.keys.find(compare.key).record;
    const { target, operator, operand } = compare;
    if (record?.large !== undefined && (target === "value" || target === "number")) {
      return "large";
    }
    if (target === "value") {
      return record === null
        ? operator === "not_equal"
        : isOrdered(Buffer.compare(record.value, operand), operator);
    }
    if (target === "number") {
      const number = integerOf(record?.value ?? null);
      return number === null ? null : isOrdered(orderOf(number, operand), operator);
    }
    return isOrdered(numberOf(target, record) - operand, operator);
  }
}

/** The tables that operations change. */
interface Written<Found> extends Joining {
  readonly keys: {
    find(key: Uint8Array): Found;
    put(found: Found, change: KeyChange): StoredRecord;
    delete(found: Found, kind: "delete", revision: Revision): void;
  };
}

/** Changes of keys that stay in memory, so that a branch can be tried. */
class Draft {
  readonly #keys: Pick<KeyTable, "find">;
  readonly #records = new Map<string, StoredRecord | null>();

  constructor(keys: Pick<KeyTable, "find">) {
    this.#keys = keys;
  }

  find(key: Uint8Array): FoundKey {
    const found = this.#keys.find(key);
    const record = this.#records.get(latin1Of(key));
    return record === undefined ? found : { ...found, record };
  }

  put(found: FoundKey, change: KeyChange): StoredRecord {
    const record = recordAfter(found.record, change);
    this.#records.set(latin1Of(found.key), record);
    return record;
  }

  delete(found: FoundKey): void {
    this.#records.set(latin1Of(found.key), null);
  }
}

const noRevision = (): Revision => Revision(0);
const noTrial: Trial = { refusal: null, results: [], bytes: 0 };

/** Returns the record of a key after operations on it, whose verdict had no refusal. */
export function recordAfterAll(
  stored: StoredRecord | null,
  operations: readonly BranchOperation[],
  revision: Revision,
  groups: Joining["groups"],
): StoredRecord | null {
  const found = { record: stored };
  const keys = {
    find: () => found,
    put: (_: typeof found, change: KeyChange) => (found.record = recordAfter(found.record, change)),
    delete: () => (found.record = null),
  };
  operations.forEach((each) => operate(each, { keys, groups }, () => revision));
  return found.record;
}

function operate<Found extends Pick<FoundKey, "record">>(
  operation: BranchOperation,
  tables: Written<Found>,
  revision: () => Revision,
): TransactionOperationResult {
  const { keys } = tables;
  const found = keys.find(operation.key);
  const { record } = found;
  switch (operation.type) {
    case "get":
      return { type: "get", record };
    case "put": {
      const { version } = keys.put(found, changeOf(found, operation, revision(), tables));
      const previous = operation.wantPrevious ? record : null;
      return { type: "put", created: record === null, version, previous };
    }
    case "delete": {
      if (operation.spares === true) {
        return spared;
      }
      if (record !== null) {
        keys.delete(found, "delete", revision());
      }
      const previous = operation.wantPrevious ? record : null;
      return { type: "delete", deleted: record !== null, previous };
    }
    case "increment":
    case "append": {
      const value = updated(record, operation);
      assert(value instanceof Uint8Array, "an update was checked before");
      const { version } = keys.put(found, updateOf(found, operation, value, revision(), tables));
      return {
        type: "update",
        created: record === null,
        version,
        value: updateAnswer(operation, value),
      };
    }
    default:
      return unreachable(operation);
  }
}

function mayBeRefused({
  condition,
  fence,
  ttlMs = null,
  large,
  keepsDelay,
}: WriteConditions): boolean {
  return (
    condition !== null ||
    fence !== null ||
    isGroup(ttlMs) ||
    large !== undefined ||
    keepsDelay === true
  );
}

/** Returns the order of two numbers as -1, 0 or 1. */
function orderOf(a: bigint, b: bigint): number {
  return a === b ? 0 : a < b ? -1 : 1;
}

function numberOf(
  target: Exclude<CompareTarget, "value" | "number">,
  record: StoredRecord | null,
): number {
  switch (target) {
    case "version":
      return record?.version ?? 0;
    case "create_revision":
      return record?.createRevision ?? 0;
    case "mod_revision":
      return record?.modRevision ?? 0;
    case "exists":
      return record === null ? 0 : 1;
    default:
      return unreachable(target);
  }
}

/**
 * Returns whether a comparison holds.
 *
 * @param difference negative if the current value is less than the operand, 0 if they are equal,
 *   otherwise positive
 */
function isOrdered(difference: number, operator: Compare["operator"]): boolean {
  switch (operator) {
    case "equal":
      return difference === 0;
    case "not_equal":
      return difference !== 0;
    case "less":
      return difference < 0;
    case "greater":
      return difference > 0;
    case "at_most":
      return difference <= 0;
    case "at_least":
      return difference >= 0;
    default:
      return unreachable(operator);
  }
}
