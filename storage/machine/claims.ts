import type { Fence, KeyRecord, TransactionOperation } from "../commands/commands.ts";
import { latin1Of } from "../disk/key-ranges.ts";
import type { ClaimTerms } from "./lock-row.ts";

/* Tells the writes of a job's holder from those of others; see "Queues" in README.md. */

/** Returns whether a write has the lock of its own key as its fence. */
export function isByHolder(write: { key: Uint8Array; fence: Fence | null }): boolean {
  return write.fence !== null && Buffer.compare(write.fence.lock, write.key) === 0;
}

/** Returns whether somebody other than the holder has written a key since it was claimed. */
export function isRewritten(terms: ClaimTerms | undefined, record: KeyRecord | null): boolean {
  return terms !== undefined && record !== null && record.modRevision !== terms.revision;
}

/** An operation of a branch. `spares` marks a holder's deletion of a rewritten job. */
export type BranchOperation = TransactionOperation & { readonly spares?: boolean };

/**
 * A branch has its fence only once. Returns the branch with that fence on each write of the key
 * that has the name of the lock.
 */
export function withHolders(
  branch: readonly TransactionOperation[],
  isKeyRewritten: (key: Uint8Array) => boolean,
): readonly BranchOperation[] {
  let fences: Map<string, Fence> | undefined;
  for (const each of branch) {
    if (each.type !== "get" && each.fence !== null) {
      (fences ??= new Map()).set(latin1Of(each.fence.lock), each.fence);
    }
  }
  return fences === undefined
    ? branch
    : branch.map((each) => {
        const fence = fences.get(latin1Of(each.key));
        return each.type === "get" || fence === undefined
          ? each
          : {
              ...each,
              fence: each.fence ?? fence,
              spares: each.type === "delete" && isKeyRewritten(each.key),
            };
      });
}
