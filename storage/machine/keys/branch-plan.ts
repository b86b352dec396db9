/**
 * Runs the operations of a transaction's branch in memory. Verdicts, answers, writes and backups
 * all come from this one run, so they cannot disagree.
 */
import { assert } from "../../../cluster/assert.ts";
import { type FeatureLevel, ruleChanges, predates } from "../../../cluster/feature-level.ts";
import { Revision } from "../../../cluster/types.ts";
import type { TransactionOperation, TransactionOperationResult } from "../../commands/commands.ts";
import { recordIn } from "../../commands/outcome-codec.ts";
import type { BranchResult } from "../../commands/transaction-commands.ts";
import { latin1Of } from "../../disk/key-ranges.ts";
import { type BranchOperation, isSpared, withHolders } from "../locks/claims.ts";
import {
  changeOf,
  type JoinableGroups,
  spared,
  touchAnswer,
  updateAnswer,
  updateOf,
} from "./key-commands.ts";
import { type KeyChange, lifeAfter, recordAfter, type StoredRecord } from "./key-record.ts";
import type { FoundKey } from "./key-table.ts";
import type { ClaimState } from "../locks/lock-row.ts";
import { updated } from "./value-changes.ts";

type Read = Pick<FoundKey, "record">;

/** A change of a key that needs no further check. */
export interface PlannedWrite<Found> {
  readonly operation: Exclude<TransactionOperation, { type: "get" }>;
  /** The new value of the key. Null for a deletion or a touch. */
  readonly value: Uint8Array | null;
  /** The key as the plan has read it. Null if an earlier write of the plan changes it. */
  readonly found: Found | null;
}

/** The refusal of a branch, or its results and its writes. New revisions in its records are 0. */
export interface BranchPlan<Found> extends BranchResult {
  readonly branch: readonly BranchOperation[];
  readonly writes: readonly PlannedWrite<Found>[];
}

/** The tables that planned writes change. */
interface Written<Found> extends JoinableGroups {
  readonly keys: {
    put(found: Found, change: KeyChange): StoredRecord;
    touch(
      found: Found,
      record: StoredRecord,
      ttlMs: number | null,
      revision: Revision,
    ): StoredRecord;
    delete(found: Found, kind: "delete", revision: Revision): void;
  };
}

const noRevision = Revision(0);

/** Tables that discard all writes, for computing a plan. */
const inMemory: Written<Read> = {
  keys: {
    put: ({ record }, change) => recordAfter(record, change),
    touch: (_, record, ttlMs, revision) => ({ ...record, ...lifeAfter(ttlMs, { revision }, null) }),
    delete: () => {},
  },
  groups: { join: () => noRevision },
};

/** Returns the plan of a branch that changes nothing. */
export function refused(refusal: BranchResult["refusal"], bytes: number): BranchPlan<never> {
  return { refusal, results: [], bytes, branch: [], writes: [] };
}

/**
 * Returns the plan of a branch whose conditions and fences hold. Changes nothing.
 *
 * @param bytesMax maximum size of all values that the branch returns or updates
 * @param timed adds the remaining time to live to a record; see `KeyTable.timed`
 */
export function planBranch<Found extends Read>(
  branch: readonly BranchOperation[],
  find: (key: Uint8Array) => Found,
  bytesMax: number,
  timed: (record: StoredRecord) => StoredRecord = (record) => record,
): BranchPlan<Found> {
  const changed = new Map<string, Read>();
  const results: TransactionOperationResult[] = [];
  const writes: PlannedWrite<Found>[] = [];
  let bytes = 0;
  for (const [at, operation] of branch.entries()) {
    const name = latin1Of(operation.key);
    const draft = changed.get(name);
    const found = draft === undefined ? find(operation.key) : null;
    const record = (draft ?? found)?.record ?? null;
    if (operation.type === "get") {
      results.push({ type: "get", record: record && timed(record) });
      bytes += record?.value.length ?? 0;
    } else if (operation.type === "delete" && operation.spares === true) {
      results.push(spared);
    } else if (operation.type === "delete" && record === null) {
      results.push({ type: "delete", deleted: false, previous: null });
    } else if (operation.type === "touch" && record === null) {
      results.push({ type: "not_found" });
    } else {
      const value = valueAfter(record, operation);
      if (value !== null && !(value instanceof Uint8Array)) {
        return refused({ at, result: value }, bytes);
      }
      const planned = { operation, value, found };
      const after = write(planned, { record }, noRevision, inMemory);
      writes.push(planned);
      changed.set(name, { record: after });
      const result = resultOf(operation, record && timed(record), after && timed(after));
      results.push(result);
      const isRewritten = result.type === "update" || result.type === "touch";
      bytes += (isRewritten ? after : recordIn(result))?.value.length ?? 0;
    }
    if (bytes > bytesMax) {
      return refused({ at, result: { type: "value_too_large", bytesMax } }, bytes);
    }
  }
  return { refusal: null, results, bytes, branch, writes };
}

/** Carries out a planned write. Returns the new record of the key, or null after a deletion. */
export function write<Found extends Read>(
  { operation, value }: PlannedWrite<unknown>,
  found: Found,
  revision: Revision,
  tables: Written<Found>,
): StoredRecord | null {
  if (operation.type === "touch") {
    return found.record && tables.keys.touch(found, found.record, operation.ttlMs, revision);
  }
  if (operation.type === "delete" || value === null) {
    tables.keys.delete(found, "delete", revision);
    return null;
  }
  const change =
    operation.type === "put"
      ? changeOf(found, operation, revision, tables)
      : updateOf(found, operation, value, revision, tables);
  return tables.keys.put(found, change);
}

/** The keys and claims that a prepared part has locked, and the level of their shard. */
export interface LockedState<Found> {
  readonly level: FeatureLevel;
  readonly find: (key: Uint8Array) => Found;
  readonly claimOf: (key: Uint8Array) => ClaimState | undefined;
  /** Like `claimOf`, but also for a claim that a recovery has ended. */
  readonly lastClaimOf: (key: Uint8Array) => ClaimState | undefined;
}

/**
 * Returns the plan of a prepared branch whose verdict had no refusal. Its keys are locked, so the
 * same rules give the same plan again.
 *
 * Before `prepared_rules`, a replica follows the present level and claims. If these refuse the
 * branch, they are not those of its verdict.
 *
 * @param level the level that the part has recorded, or else that of its shard
 */
export function planDecided<Found extends Read>(
  operations: readonly TransactionOperation[],
  level: FeatureLevel,
  state: LockedState<Found>,
): BranchPlan<Found> {
  const { find, claimOf, lastClaimOf } = state;
  const planBy = (rules: FeatureLevel, findClaim: typeof claimOf): BranchPlan<Found> | null => {
    const branch = withHolders(operations, (key, isPostponed) =>
      isSpared(rules, findClaim(key), find(key).record, isPostponed),
    );
    const plan = planBranch(branch, find, Infinity);
    return plan.refusal === null ? plan : null;
  };
  const plan =
    (predates(state.level, "prepared_rules") ? planBy(level, claimOf) : null) ??
    planBy(level, lastClaimOf) ??
    // A part does not record that its shard has risen to level 7, so try the rules before it.
    planBy(ruleChanges.job_states, lastClaimOf);
  assert(plan !== null, "the keys of a prepared part stay as they were judged");
  return plan;
}

/** Returns the record of a key after the operations of a decided branch on it. */
export function recordAfterAll(
  stored: StoredRecord | null,
  operations: readonly BranchOperation[],
  revision: Revision,
  groups: JoinableGroups["groups"],
): StoredRecord | null {
  const plan = planBranch(operations, () => ({ record: stored }), Infinity);
  assert(plan.refusal === null, "the keys of a prepared part stay as they were judged");
  const tables = { keys: inMemory.keys, groups };
  return plan.writes.reduce((record, each) => write(each, { record }, revision, tables), stored);
}

/** Returns the new value that a write gives a key, null if it gives none, or the refusal. */
function valueAfter(record: StoredRecord | null, operation: PlannedWrite<unknown>["operation"]) {
  if (operation.type === "delete" || operation.type === "touch") {
    return null;
  }
  return operation.type === "put" ? operation.value : updated(record, operation);
}

function resultOf(
  operation: PlannedWrite<unknown>["operation"],
  before: StoredRecord | null,
  after: StoredRecord | null,
): Exclude<TransactionOperationResult, { type: "get" }> {
  const previous = "wantPrevious" in operation && operation.wantPrevious ? before : null;
  if (operation.type === "delete" || after === null) {
    return { type: "delete", deleted: true, previous };
  }
  if (operation.type === "put") {
    return { type: "put", created: before === null, version: after.version, previous };
  }
  return operation.type === "touch"
    ? touchAnswer(operation, after)
    : updateAnswer(operation, before, after);
}
