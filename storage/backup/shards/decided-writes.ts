import type { FeatureLevel } from "../../../cluster/feature-level.ts";
import type { Revision } from "../../../cluster/types.ts";
import type { TransactionOperation } from "../../commands/commands.ts";
import type { CommitDecision } from "../../commands/transaction-commands.ts";
import { latin1Of } from "../../disk/key-ranges.ts";
import type { FrozenShard } from "../../machine/frozen-shard.ts";
import { planDecided } from "../../machine/keys/branch-plan.ts";
import { decodeStoredRecord, type StoredRecord } from "../../machine/keys/key-record.ts";
import { type BranchOperation, withHolders } from "../../machine/locks/claims.ts";
import { type ClaimState, decodeStoredLock } from "../../machine/locks/lock-row.ts";
import { stateTable } from "../../state/state-tables.ts";
import { isLateCopy, partOf } from "../../transactions/rows.ts";

/** Returns the commit that the home shard had for an attempt at the moment of a backup, or null. */
export type CommitOf = (id: string) => CommitDecision | null;

/** The writes of one transaction to one key. Its key lock has excluded all other writes. */
export interface DecidedKey {
  readonly key: Uint8Array;
  readonly revision: Revision;
  readonly operations: BranchOperation[];
}

/**
 * The writes of committed transactions that a frozen shard has not applied yet, in the order of
 * their keys. New values are computed one at a time, so appends to large values need no memory
 * before that.
 */
export class DecidedWrites {
  /** The lowest key is the last. */
  readonly #keys: DecidedKey[];

  constructor(keys: Iterable<DecidedKey> = []) {
    this.#keys = [...keys].sort((a, b) => Buffer.compare(b.key, a.key));
  }

  /** Resolves to the writes of the prepared parts that `commitOf` counts as committed. */
  static async of(shard: FrozenShard, commitOf: CommitOf): Promise<DecidedWrites> {
    const keys = new Map<string, DecidedKey>();
    for (const part of shard.prepared) {
      const commit = commitOf(part.attempt.id);
      if (commit === null || isLateCopy(part, commit)) {
        continue;
      }
      const { revision, succeeded } = commit;
      const operations = partOf(part)[succeeded ? "success" : "failure"];
      const branch = await withClaims(shard, operations, part.level ?? shard.level);
      for (const operation of branch.filter(({ type }) => type !== "get")) {
        const { key } = operation;
        const decided = keys.get(latin1Of(key)) ?? { key, revision, operations: [] };
        decided.operations.push(operation);
        keys.set(latin1Of(key), decided);
      }
    }
    return new DecidedWrites(keys.values());
  }

  /** Removes and returns the lowest key if it is below `end`. Null stands for no limit. */
  takeBelow(end: Uint8Array | null): DecidedKey | undefined {
    const next = this.#keys.at(-1);
    return next && (end === null || Buffer.compare(next.key, end) < 0)
      ? this.#keys.pop()
      : undefined;
  }

  /** Removes and returns the lowest key if it is this one. */
  take(key: Uint8Array): DecidedKey | undefined {
    const next = this.#keys.at(-1);
    return next && Buffer.compare(next.key, key) === 0 ? this.#keys.pop() : undefined;
  }
}

/**
 * Like `withHolders`, but also decides which deletions of claimed jobs `txn_finish` will skip.
 * Reads only those jobs. The operations on each key keep their order.
 */
async function withClaims(
  shard: FrozenShard,
  operations: readonly TransactionOperation[],
  level: FeatureLevel,
): Promise<readonly BranchOperation[]> {
  const branch = withHolders(operations, () => true);
  const jobs = new Map<string, { record: StoredRecord | null; claim: ClaimState | undefined }>();
  for (const { key } of branch.filter(({ spares }) => spares)) {
    const lock = await shard.state.get(stateTable.locks, key);
    const row = await shard.state.get(stateTable.keys, key);
    const claim = lock === null ? undefined : decodeStoredLock(lock).claim;
    jobs.set(latin1Of(key), { record: row && decodeStoredRecord(row), claim });
  }
  const isOfJob = ({ key }: TransactionOperation): boolean => jobs.has(latin1Of(key));
  const claimOf = (key: Uint8Array) => jobs.get(latin1Of(key))?.claim;
  const find = (key: Uint8Array) => ({ record: jobs.get(latin1Of(key))?.record ?? null });
  const state = { level: shard.level, find, claimOf, lastClaimOf: claimOf };
  const plan = planDecided(branch.filter(isOfJob), level, state);
  return [...plan.branch, ...branch.filter((each) => !isOfJob(each))];
}
