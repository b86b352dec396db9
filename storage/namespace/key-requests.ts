import type { ShardFeatures } from "../state/shard-features.ts";
import { type NamespaceHistory, noValue } from "./history.ts";
import type { Leases } from "./leases.ts";
import { contains, type RangeToDelete, type LongDeletion, without } from "./long-deletion.ts";
import { type Rejection, rejection, type RequestTrace } from "./messages.ts";
import {
  bytesOfVersion,
  type Comparison,
  type KeyRequest,
  type KeyValue,
  namespaceLimits,
  type NamespaceRange,
  type PutRequest,
  type NamespaceRefusal,
  type TxnRequest,
} from "./requests.ts";
import { sweep } from "./sweep.ts";
import type { WriteGate } from "../state/write-gate.ts";

/** The tables that requests use. */
export interface NamespaceTables {
  readonly gate: WriteGate;
  readonly history: NamespaceHistory;
  readonly leases: Leases;
  readonly deletion: LongDeletion;
  readonly features: ShardFeatures;
}

/** One request in a branch that the comparisons have chosen. */
interface Step {
  readonly request: KeyRequest;
  /** Whether the comparisons of a transaction hold. */
  readonly holds: boolean;
}

/** Maximum size of the values that the comparisons of one request read. */
const comparedBytesMax = 32 * 1024 * 1024;
/** Maximum size by which the last request may exceed the quota. */
const crossingBytesMax = 2 * 1024 * 1024;

/**
 * Runs a request. It chooses all branches and checks all requests first, on the state before the
 * first change. So a refused request changes nothing, and one without writes can run as a query.
 */
export function runRequest(
  tables: NamespaceTables,
  request: KeyRequest,
  quotaBytes: number,
): RequestTrace | Rejection {
  const { history } = tables;
  const { revision } = history.counters;
  const plan = new Plan(tables, request);
  const refusal = plan.refusal(quotaBytes);
  if (refusal !== null) {
    return rejection(refusal);
  }
  if (plan.isLong) {
    return { type: "verdict", revision, steps: beginLong(tables, plan.steps) };
  }
  const steps = plan.steps.map((step) => run(history, step));
  // Writers share the work, so that a sweep cannot fall behind them.
  sweep(history, 2 * history.commit());
  return { type: "verdict", revision, steps };
}

function run(history: NamespaceHistory, { request, holds }: Step): number {
  switch (request.type) {
    case "put":
      history.write(request.key, ...contentOf(history, request));
      return 1;
    case "delete": {
      const keys = history.list(request, Infinity);
      keys.forEach((key) => history.write(key, null, 0n));
      return keys.length;
    }
    default:
      return Number(holds);
  }
}

/** Returns the value and the lease that a put gives its key. */
function contentOf(
  history: NamespaceHistory,
  { key, value, lease }: PutRequest,
): [Uint8Array, bigint] {
  const kept = value === null || lease === null ? history.version(key, null, !value) : null;
  return [value ?? kept?.value ?? noValue, lease ?? kept?.lease ?? 0n];
}

/** Like `run` for all steps, but only counts the keys to delete. Later log entries delete them. */
function beginLong({ history, deletion }: NamespaceTables, steps: readonly Step[]): number[] {
  const parts: RangeToDelete[] = [];
  const puts: [sub: number, PutRequest][] = [];
  const taken: NamespaceRange[] = [];
  let changes = 0;
  const counts = steps.map(({ request, holds }) => {
    const before = changes;
    if (request.type === "put") {
      puts.push([changes++, request]);
    } else if (request.type === "delete") {
      for (const piece of without(request, taken)) {
        const keys = history.count(piece);
        parts.push({ ...piece, sub: changes, keys });
        taken.push(piece);
        changes += keys;
      }
      taken.sort((a, b) => Buffer.compare(a.start, b.start));
    }
    return changes - before + Number(holds);
  });
  const revision = ++history.counters.revision;
  for (const [sub, put] of puts) {
    history.writeAt({ revision, sub }, sub === changes - 1, put.key, ...contentOf(history, put));
  }
  deletion.begin({ changes, lease: 0n, parts });
  return counts;
}

/** The steps that a request would run, and the checks that may refuse it. */
class Plan {
  readonly steps: Step[] = [];
  /** Whether the deletions take several log entries. */
  readonly isLong: boolean;
  readonly #tables: NamespaceTables;
  #keysLeft: number = namespaceLimits.touchedKeys;
  #bytesLeft = comparedBytesMax;
  /** Number of keys that the puts add to each lease. */
  #joining: Map<bigint, number> | null = null;
  #addedBytes = 0;
  /** Counts only with the feature `long_deletions`. */
  #deletedKeys = 0;

  constructor(tables: NamespaceTables, request: KeyRequest) {
    this.#tables = tables;
    this.#add(request);
    const isLarge = this.#deletedKeys > namespaceLimits.stepKeys;
    this.isLong = isLarge && !this.#deletesOwnPut();
    if (isLarge && !this.isLong) {
      this.#keysLeft -= this.#deletedKeys;
    }
  }

  /** A long deletion would take such a key in the wrong order. etcd's protocol forbids it. */
  #deletesOwnPut(): boolean {
    const requests = this.steps.map(({ request }) => request);
    const deletions = requests.filter((each) => each.type === "delete");
    return requests.some((it) => it.type === "put" && deletions.some((d) => contains(d, it.key)));
  }

  /** Returns the first refusal, in the order in which etcd finds them. */
  refusal(quotaBytes: number): NamespaceRefusal | null {
    const { revision, compacted, usedBytes } = this.#tables.history.counters;
    if (this.#keysLeft < 0 || this.#bytesLeft < 0) {
      return "too_many_keys";
    }
    for (const { request } of this.steps) {
      const refusal = request.type === "put" ? this.#refusalOfPut(request) : null;
      if (refusal !== null) {
        return refusal;
      }
    }
    for (const { request } of this.steps) {
      if (request.type === "range" && request.revision !== 0) {
        const isSkipped = this.#tables.history.skipOver(request.revision) !== undefined;
        if (request.revision > revision || request.revision < compacted || isSkipped) {
          return request.revision > revision ? "future_revision" : "compacted";
        }
      }
    }
    return this.#fits(usedBytes, quotaBytes) ? null : "no_space";
  }

  /** A request may cross the quota. Otherwise puts would fail without an alarm. */
  #fits(usedBytes: number, quotaBytes: number): boolean {
    const roomBytes = usedBytes < quotaBytes ? quotaBytes - usedBytes + crossingBytesMax : 0;
    return this.#addedBytes <= Math.min(quotaBytes, roomBytes);
  }

  #add(request: KeyRequest): void {
    const holds = request.type === "txn" && this.#allHold(request);
    this.steps.push({ request, holds });
    if (request.type === "txn") {
      (holds ? request.success : request.failure).forEach((each) => this.#add(each));
    } else if (request.type === "delete") {
      const keys = this.#tables.history.count(request);
      if (this.#tables.features.predates("long_deletions")) {
        this.#keysLeft -= keys;
      } else {
        this.#deletedKeys += keys;
      }
    }
  }

  #allHold({ compares }: TxnRequest): boolean {
    const { history } = this.#tables;
    return compares.every((comparison) => {
      const keys = history.list(comparison, this.#keysLeft + 1);
      const isOfValue = comparison.target === "value";
      if (keys.length === 0) {
        return !isOfValue && holds(comparison, null);
      }
      return keys.every((key) => {
        const version = history.version(key, null, isOfValue);
        this.#keysLeft -= 1;
        this.#bytesLeft -= version?.value.length ?? 0;
        return this.#keysLeft >= 0 && this.#bytesLeft >= 0 && holds(comparison, version);
      });
    });
  }

  #refusalOfPut({ key, value, lease }: PutRequest): NamespaceRefusal | null {
    const { history, leases, features } = this.#tables;
    if (key.length > namespaceLimits.keyBytes) {
      return "key_too_long";
    }
    const keeps = value === null || lease === null;
    const before = keeps || lease !== 0n ? history.version(key, null, value === null) : null;
    const lacksLease = lease !== null && lease !== 0n && leases.get(lease) === null;
    // Only in a transaction, etcd looks for the key before it looks for the lease.
    if (keeps && before === null && !(lacksLease && this.steps.length === 1)) {
      return "key_not_found";
    }
    if (lacksLease) {
      return "lease_not_found";
    }
    this.#addedBytes += bytesOfVersion({ key, value: value ?? before?.value ?? noValue });
    if (
      lease === null ||
      lease === 0n ||
      lease === before?.lease ||
      !features.predates("long_deletions")
    ) {
      return null;
    }
    this.#joining ??= new Map();
    const joining = (this.#joining.get(lease) ?? 0) + 1;
    this.#joining.set(lease, joining);
    const isFull = history.countOfLease(lease) + joining > namespaceLimits.touchedKeys;
    return isFull ? "too_many_keys" : null;
  }
}

/** A missing key counts as one whose numbers are 0. */
function holds({ target, operator, number, value }: Comparison, key: KeyValue | null): boolean {
  const own = target === "value" ? 0n : BigInt(key?.[target] ?? 0);
  const order =
    target === "value"
      ? Buffer.compare(key?.value ?? noValue, value)
      : Number(own > number) - Number(own < number);
  return { "=": order === 0, "!=": order !== 0, ">": order > 0, "<": order < 0 }[operator];
}
