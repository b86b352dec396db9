import { type FeatureLevel, predates } from "../../../cluster/feature-level.ts";
import type { Fence, KeyRecord, TransactionOperation } from "../../commands/commands.ts";
import { latin1Of } from "../../disk/key-ranges.ts";
import type { ClaimState } from "./lock-row.ts";

/* Tells the writes of a job's holder from those of others; see ../queues/README.md. */

/** Returns whether a write has the lock of its own key as its fence. */
export function isByHolder(write: { key: Uint8Array; fence: Fence | null }): boolean {
  return write.fence !== null && Buffer.compare(write.fence.lock, write.key) === 0;
}

/** Returns whether somebody other than the holder has written a key since it was claimed. */
export function isRewritten(claim: ClaimState | undefined, record: KeyRecord | null): boolean {
  return claim !== undefined && record !== null && record.modRevision !== claim.revision;
}

/**
 * Returns whether a write by the holder asks for another run of its job: true for a put that names
 * a start, false for one that ends a delay. Returns undefined if the write leaves that as it is.
 */
export function postpones(write: TransactionOperation): boolean | undefined {
  if (write.type !== "put" || write.keepsDelay) {
    return undefined;
  }
  return write.job !== undefined && (write.job.delayMs > 0 || write.job.attempts === 0);
}

/**
 * Returns whether a job stays when its holder deletes it, because it is to run again.
 *
 * @param level the level whose rules apply
 */
export function isSpared(
  level: FeatureLevel,
  claim: ClaimState | undefined,
  record: KeyRecord | null,
  isPostponed: boolean | undefined = claim?.isPostponed,
): boolean {
  if (claim === undefined || record === null) {
    return false;
  }
  // Such a job never runs again. If it stayed, its move to the dead letter would copy it.
  if (record.job?.deadLetter && !predates(level, "postponed_dead_letters")) {
    return false;
  }
  return isRewritten(claim, record) || (isPostponed === true && !predates(level, "job_starts"));
}

/** An operation of a branch. `spares` marks a holder's deletion of a job that stays. */
export type BranchOperation = TransactionOperation & { readonly spares?: boolean };

/**
 * A branch has its fence only once. Returns the branch with that fence on each write of the key
 * that has the name of the lock.
 *
 * @param isKeySpared gets the result of `postpones` for the earlier writes of the branch
 */
export function withHolders(
  branch: readonly TransactionOperation[],
  isKeySpared: (key: Uint8Array, isPostponed: boolean | undefined) => boolean,
): readonly BranchOperation[] {
  let fences: Map<string, Fence> | undefined;
  for (const each of branch) {
    if (each.type !== "get" && each.fence !== null) {
      (fences ??= new Map()).set(latin1Of(each.fence.lock), each.fence);
    }
  }
  if (fences === undefined) {
    return branch;
  }
  const postponed = new Map<string, boolean | undefined>();
  return branch.map((each) => {
    const name = latin1Of(each.key);
    const fence = fences.get(name);
    if (each.type === "get" || fence === undefined) {
      return each;
    }
    postponed.set(name, postpones(each) ?? postponed.get(name));
    const spares = each.type === "delete" && isKeySpared(each.key, postponed.get(name));
    return { ...each, fence: each.fence ?? fence, spares };
  });
}
