import type { RowCheck } from "../../storage/state/row-check.ts";

/**
 * Reads all rows of a state. Resolves to its digest at the call if they match, else to the fault.
 */
export async function recomputeDigest(machine: {
  readonly digest: string;
  readonly rows: RowCheck;
}): Promise<string> {
  const { digest, rows } = machine;
  const pass = rows.begin();
  try {
    while (!(await pass.step(300)).isLast) {
      // Only the verdict matters.
    }
  } finally {
    pass.cancel();
  }
  return rows.isVerified ? digest : `${digest} plus ${rows.mismatch}`;
}
