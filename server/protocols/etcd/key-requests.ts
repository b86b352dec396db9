import type {
  Comparison,
  DeleteRequest,
  NamespaceRange,
  KeyRequest,
  PutRequest,
  RangeRequest,
  TxnRequest,
} from "../../../storage/namespace/requests.ts";
import { etcdErrors, own } from "./errors.ts";
import { bigintOf, type Bytes, bytesOf, type Int64, type KeysMessage } from "./messages.ts";
import { numberOf } from "./messages.ts";

/** Limits of a transaction. etcd has only the first. */
export const txnLimits = {
  /** Entries of one list. The longest list of a transaction reduces this for those within it. */
  operations: 128,
  depth: 32,
  /** Operations and comparisons at all depths together. */
  total: 2048,
} as const;

/** A decoded `RangeRequest`. */
export interface RangeMessage extends KeysMessage {
  readonly limit: Int64;
  readonly revision: Int64;
  readonly sort_order: number;
  readonly sort_target: number;
  readonly serializable: boolean;
  readonly keys_only: boolean;
  readonly count_only: boolean;
  readonly min_mod_revision: Int64;
  readonly max_mod_revision: Int64;
  readonly min_create_revision: Int64;
  readonly max_create_revision: Int64;
}

/** A decoded `PutRequest`. */
export interface PutMessage {
  readonly key: Bytes;
  readonly value: Bytes;
  readonly lease: Int64;
  readonly prev_kv: boolean;
  readonly ignore_value: boolean;
  readonly ignore_lease: boolean;
}

/** A decoded `DeleteRangeRequest`. */
export interface DeleteMessage extends KeysMessage {
  readonly prev_kv: boolean;
}

interface CompareMessage extends KeysMessage {
  readonly result: number;
  readonly target: number;
  readonly version: Int64 | null;
  readonly create_revision: Int64 | null;
  readonly mod_revision: Int64 | null;
  readonly value: Bytes | null;
  readonly lease: Int64 | null;
}

interface OperationMessage {
  readonly request_range: RangeMessage | null;
  readonly request_put: PutMessage | null;
  readonly request_delete_range: DeleteMessage | null;
  readonly request_txn: TxnMessage | null;
}

/** A decoded `TxnRequest`. */
export interface TxnMessage {
  readonly compare: readonly CompareMessage[];
  readonly success: readonly OperationMessage[];
  readonly failure: readonly OperationMessage[];
}

const sortOrders = ["none", "ascend", "descend"] as const;
const sortTargets = ["key", "version", "createRevision", "modRevision", "value"] as const;
const operators = ["=", ">", "<", "!="] as const;
const compareTargets = ["version", "createRevision", "modRevision", "value", "lease"] as const;
const zeroByte = Buffer.of(0);

/** Returns the key in a field. Throws if it is empty. */
export function keyOf(field: Bytes): Uint8Array {
  if (field.length === 0) {
    throw etcdErrors.emptyKey;
  }
  return bytesOf(field);
}

/** Returns the keys that a message selects. Throws if it has no key. */
export function keysOf({ key, range_end }: KeysMessage): NamespaceRange {
  const start = keyOf(key);
  const end = bytesOf(range_end);
  if (end.length === 0) {
    return { start, end: Buffer.concat([start, zeroByte]) };
  }
  return { start, end: end.length === 1 && end[0] === 0 ? null : end };
}

/** Checks and converts a read. */
export function rangeOf(message: RangeMessage): RangeRequest {
  const { start, end } = keysOf(message);
  const sortOrder = sortOrders[message.sort_order];
  const sortTarget = sortTargets[message.sort_target];
  if (sortOrder === undefined || sortTarget === undefined) {
    throw etcdErrors.invalidSort;
  }
  const modMax = numberOf(message.max_mod_revision);
  const createMax = numberOf(message.max_create_revision);
  return {
    type: "range",
    start,
    end,
    revision: Math.max(0, numberOf(message.revision)),
    limit: Math.max(0, numberOf(message.limit)),
    sortOrder,
    sortTarget,
    isSerializable: message.serializable,
    keysOnly: message.keys_only,
    countOnly: message.count_only,
    modRevisionMin: lowerBound(numberOf(message.min_mod_revision), modMax),
    modRevisionMax: Math.max(0, modMax),
    createRevisionMin: lowerBound(numberOf(message.min_create_revision), createMax),
    createRevisionMax: Math.max(0, createMax),
  };
}

/** Returns a lower bound that is not negative. No revision is below a negative upper bound. */
function lowerBound(min: number, max: number): number {
  return max < 0 ? Number.MAX_SAFE_INTEGER : min < 0 ? 1 : min;
}

/** Checks and converts a put. */
export function putOf(message: PutMessage): PutRequest {
  const key = keyOf(message.key);
  const lease = bigintOf(message.lease);
  if (message.ignore_value && message.value.length > 0) {
    throw etcdErrors.valueProvided;
  }
  if (message.ignore_lease && lease !== 0n) {
    throw etcdErrors.leaseProvided;
  }
  return {
    type: "put",
    key,
    value: message.ignore_value ? null : bytesOf(message.value),
    lease: message.ignore_lease ? null : lease,
    wantPrevious: message.prev_kv,
  };
}

/** Checks and converts a deletion. */
export function deleteOf(message: DeleteMessage): DeleteRequest {
  const { start, end } = keysOf(message);
  return { type: "delete", start, end, wantPrevious: message.prev_kv };
}

/** Checks and converts a transaction. */
export function txnOf(message: TxnMessage): TxnRequest {
  const request = nestedTxnOf(message, txnLimits.operations, 1, { total: 0 });
  writesOf(request);
  return request;
}

function nestedTxnOf(
  { compare, success, failure }: TxnMessage,
  operationsMax: number,
  depth: number,
  seen: { total: number },
): TxnRequest {
  const longest = Math.max(compare.length, success.length, failure.length);
  seen.total += compare.length + success.length + failure.length;
  if (longest > operationsMax || depth > txnLimits.depth || seen.total > txnLimits.total) {
    throw etcdErrors.tooManyOperations;
  }
  const operationOf = (operation: OperationMessage): KeyRequest => {
    if (operation.request_range) {
      return rangeOf(operation.request_range);
    }
    if (operation.request_put) {
      return putOf(operation.request_put);
    }
    if (operation.request_delete_range) {
      return deleteOf(operation.request_delete_range);
    }
    if (operation.request_txn) {
      return nestedTxnOf(operation.request_txn, operationsMax - longest, depth + 1, seen);
    }
    // etcd gives this error for an empty operation.
    throw etcdErrors.keyNotFound;
  };
  return {
    type: "txn",
    compares: compare.map(comparisonOf),
    success: success.map(operationOf),
    failure: failure.map(operationOf),
  };
}

function comparisonOf(message: CompareMessage): Comparison {
  const { start, end } = keysOf(message);
  const operator = operators[message.result];
  const target = compareTargets[message.target];
  if (operator === undefined || target === undefined) {
    throw own("InvalidArgument", "a comparison has an unknown result or target");
  }
  // An operand for another target counts as 0, or as the empty value.
  const { version, create_revision, mod_revision, lease } = message;
  const operand = [version, create_revision, mod_revision, null, lease][message.target];
  const value = bytesOf(target === "value" ? (message.value ?? []) : []);
  return { start, end, target, operator, number: operand ? bigintOf(operand) : 0n, value };
}

type Write = PutRequest | DeleteRequest;

/** Returns all writes in a request. Throws if two that can run together put the same key. */
function writesOf(request: KeyRequest): readonly Write[] {
  if (request.type !== "txn") {
    return request.type === "range" ? [] : [request];
  }
  return [request.success, request.failure].flatMap((branch) => {
    const earlier: Write[] = [];
    for (const operation of branch) {
      const writes = writesOf(operation);
      if (writes.some((write) => earlier.some((other) => overlap(write, other)))) {
        throw etcdErrors.duplicateKey;
      }
      earlier.push(...writes);
    }
    return earlier;
  });
}

/** Returns whether one write puts a key that the other puts or deletes. */
function overlap(a: Write, b: Write): boolean {
  if (a.type === "delete") {
    return b.type === "put" && overlap(b, a);
  }
  if (b.type === "put") {
    return a.key.at(-1) === b.key.at(-1) && Buffer.compare(a.key, b.key) === 0;
  }
  const isBeforeEnd = b.end === null || Buffer.compare(a.key, b.end) < 0;
  return isBeforeEnd && Buffer.compare(b.start, a.key) <= 0;
}
