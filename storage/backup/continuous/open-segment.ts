import { type Chain, checkSegmentId, withSegmentName, segmentTarget } from "../archive/chains.ts";
import type { BackupKey } from "../files/encryption.ts";
import { type Backup, readBackup, type ReadOptions } from "../read.ts";
import { BackupError } from "../targets/backup-error.ts";

/** The segments of a chain from one number to another. */
export interface SegmentRange {
  readonly first: number;
  readonly last: number;
  /** Throws a `BackupError` that names the segment if it is missing, damaged or out of place. */
  open(number: number): Promise<Backup>;
}

/** Returns a range of segments that is read with these keys. */
export function segmentsOf(
  { chain, first, last }: { readonly chain: Chain; readonly first: number; readonly last: number },
  keys: readonly BackupKey[],
): SegmentRange {
  return { first, last, open: (number) => openSegment(chain, number, { keys }) };
}

/** Opens a segment like `SegmentRange.open`. */
export async function openSegment(
  chain: Chain,
  number: number,
  options: ReadOptions,
): Promise<Backup> {
  const segment = await readBackup(segmentTarget(chain, number), options).catch(
    (error: unknown) => {
      throw error instanceof BackupError ? withSegmentName(chain, number, error) : error;
    },
  );
  checkSegmentId(chain, number, segment.manifest);
  return segment;
}
