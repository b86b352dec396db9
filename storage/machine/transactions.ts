import { assert, unreachable } from "../../cluster/assert.ts";
import type { Revision } from "../../cluster/types.ts";
import {
  type AppendCommand,
  type Compare,
  type CompareTarget,
  type IncrementCommand,
  isGroup,
  type Result,
  type ResultOf,
  type TransactionCommand,
  type TransactionOperation,
  type TransactionOperationResult,
  type WriteRefusal,
} from "../commands/commands.ts";
import { textOf } from "../disk/key-ranges.ts";
import {
  changeOf,
  type KeyCommandsOptions,
  refusalOf,
  updateAnswer,
  updateOf,
  type Guarded,
} from "./key-commands.ts";
import type { StoredRecord } from "./key-table.ts";
import { appended, incremented, integerOf, type ValueRefusal } from "./value-changes.ts";

/** The parts of a shard's state machine that transactions use. */
export interface TransactionsOptions extends KeyCommandsOptions {
  /** Maximum size of all values that a transaction returns or updates, in bytes. */
  readonly transactionAnswerBytesMax: number;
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
    const succeeded = this.#succeeds(command.compares);
    if (succeeded === null) {
      return { type: "not_a_number" };
    }
    const operations = succeeded ? command.success : command.failure;
    const refusal = this.#preconditionRefusal(operations) ?? this.#valueRefusal(operations);
    if (refusal !== null) {
      return refusal;
    }
    const changes = new SharedRevision(this.#options.nextRevision);
    const results = operations.map((operation) => this.#operate(operation, changes));
    this.#endClaims(operations);
    const revision = changes.taken ?? this.#options.revision();
    return { type: "transaction", succeeded, revision, results };
  }

  /**
   * Returns whether all comparisons hold. Returns null if a comparison needs a number and the value
   * is not a number. Comparisons after the first one that does not hold are skipped.
   */
  #succeeds(compares: readonly Compare[]): boolean | null {
    for (const compare of compares) {
      const holds = this.#holds(compare);
      if (holds !== true) {
        return holds;
      }
    }
    return true;
  }

  #preconditionRefusal(operations: readonly TransactionOperation[]): Result<WriteRefusal> | null {
    const { keys } = this.#options;
    // Check each fence only once, because the row of a lock can be large.
    const checked = new Set<string | null>();
    for (const operation of operations) {
      if (operation.type !== "get" && isGuarded(operation)) {
        const fence = operation.fence && `${operation.fence.token} ${textOf(operation.fence.lock)}`;
        const guarded = checked.has(fence) ? { ...operation, fence: null } : operation;
        checked.add(fence);
        const refusal = refusalOf(guarded, keys.find(operation.key).record, this.#options);
        if (refusal !== null) {
          return refusal;
        }
      }
    }
    return null;
  }

  /**
   * Checks that every increment finds a number, and that all values are within their limits. Takes
   * into account how the operations will change the values.
   */
  #valueRefusal(operations: readonly TransactionOperation[]): ValueRefusal | null {
    const { keys, transactionAnswerBytesMax: bytesMax } = this.#options;
    const written = new Map<string, Uint8Array | null>();
    let bytes = 0;
    for (const operation of operations) {
      const { key } = operation;
      const name = textOf(key);
      const valueOf = (): Uint8Array | null =>
        written.get(name) ?? (written.has(name) ? null : (keys.find(key).record?.value ?? null));
      if (operation.type === "increment" || operation.type === "append") {
        const value = updated(valueOf(), operation);
        if (!(value instanceof Uint8Array)) {
          return value;
        }
        written.set(name, value);
        bytes += value.length;
      } else {
        bytes += operation.type === "get" || operation.wantPrevious ? (valueOf()?.length ?? 0) : 0;
        if (operation.type !== "get") {
          written.set(name, operation.type === "put" ? operation.value : null);
        }
      }
      if (bytes > bytesMax) {
        return { type: "value_too_large", bytesMax };
      }
    }
    return null;
  }

  /**
   * Ends the claim of a key that was deleted, if one of the operations has the claim's token as its
   * fence.
   */
  #endClaims(operations: readonly TransactionOperation[]): void {
    const deletions = operations.filter(({ type }) => type === "delete");
    const deleted = new Set(deletions.map(({ key }) => textOf(key)));
    for (const operation of operations) {
      const fence = operation.type === "get" ? null : operation.fence;
      if (fence !== null && deleted.delete(textOf(fence.lock))) {
        this.#options.locks.endClaim(fence.lock, fence);
      }
    }
  }

  #operate(operation: TransactionOperation, changes: SharedRevision): TransactionOperationResult {
    const { keys } = this.#options;
    const found = keys.find(operation.key);
    const { record } = found;
    switch (operation.type) {
      case "get":
        return { type: "get", record };
      case "put": {
        const { version } = keys.put(
          found,
          changeOf(found, operation, changes.take(), this.#options),
        );
        const previous = operation.wantPrevious ? record : null;
        return { type: "put", created: record === null, version, previous };
      }
      case "delete": {
        if (record !== null) {
          keys.delete(found, "delete", changes.take());
        }
        const previous = operation.wantPrevious ? record : null;
        return { type: "delete", deleted: record !== null, previous };
      }
      case "increment":
      case "append": {
        const value = updated(record?.value ?? null, operation);
        assert(value instanceof Uint8Array, "an update was checked before");
        const { version } = keys.put(
          found,
          updateOf(found, operation, value, changes.take(), this.#options),
        );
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

  /**
   * Returns whether a comparison holds. Returns null if it needs a number and the value is not a
   * number.
   */
  #holds(compare: Compare): boolean | null {
    const record = this.#options.keys.find(compare.key).record;
    const { target, operator, operand } = compare;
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

function isGuarded({ condition, fence, ttlMs = null }: Guarded): boolean {
  return condition !== null || fence !== null || isGroup(ttlMs);
}

/** Returns the order of two numbers as -1, 0 or 1. */
function orderOf(a: bigint, b: bigint): number {
  return a === b ? 0 : a < b ? -1 : 1;
}

/**
 * Provides one revision for all changes of a transaction. The first change takes it, so a
 * transaction without changes uses up none.
 */
class SharedRevision {
  readonly #next: () => Revision;
  taken: Revision | null = null;

  constructor(next: () => Revision) {
    this.#next = next;
  }

  take(): Revision {
    this.taken ??= this.#next();
    return this.taken;
  }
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
    default:
      return unreachable(operator);
  }
}

/**
 * Returns the value after an increment or append, or the reason why the value cannot be changed.
 */
function updated(
  value: Uint8Array | null,
  operation: IncrementCommand | AppendCommand,
): Uint8Array | ValueRefusal {
  return operation.type === "increment"
    ? incremented(value, operation.by)
    : appended(value, operation.value, operation.valueBytesMax);
}
