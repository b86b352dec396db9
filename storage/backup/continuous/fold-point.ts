import { type BaseBackup, firstSegmentAfter } from "../archive/timeline.ts";
import type { BackupKey } from "../files/encryption.ts";
import { type Backup, readBackup } from "../read.ts";
import { BackupError, isRefusedFile } from "../targets/backup-error.ts";
import { foldBackup } from "./fold.ts";
import { segmentsOf } from "./open-segment.ts";
import type { RestorePoint } from "./points.ts";

/** Receives the progress of `foldPoint`. */
export interface FoldHooks {
  readonly onSegment?: () => void;
  /** Receives the reason why a base is passed over. */
  readonly onUnusable?: (problem: BackupError) => void;
}

/**
 * Passes the backup of a point with a chain to `consume`, as blocks of encoded records. If the base
 * turns out to be unusable, it calls `consume` again with the next one, so `consume` must change
 * nothing that lasts before its stream has ended.
 */
export async function foldPoint<T>(
  point: RestorePoint,
  keys: readonly BackupKey[],
  consume: (stream: AsyncIterable<Uint8Array>) => Promise<T>,
  { onSegment, onUnusable }: FoldHooks = {},
): Promise<T> {
  const { chain, last } = point;
  const problems: BackupError[] = [];
  for (const each of point.bases) {
    const count = problems.length;
    try {
      const base = await openBase(each, keys, (problem) => problems.push(problem));
      if (chain === null) {
        return await consume(bytesOf(base));
      }
      const first = await firstSegmentAfter({ ...point, chain }, base.manifest);
      const segments = segmentsOf({ chain, first, last }, keys);
      return await consume(foldBackup({ ...point, base, segments, onSegment }));
    } catch (error) {
      const problem = problems[count];
      if (problem === undefined) {
        throw error;
      }
      if (each !== point.bases.at(-1)) {
        onUnusable?.(problem);
      }
    }
  }
  throw problems[0] ?? new Error("a point has a base");
}

/** Opens a base. `onProblem` receives each failure of its own files, but no outage. */
async function openBase(
  { target }: BaseBackup,
  keys: readonly BackupKey[],
  onProblem: (problem: BackupError) => void,
): Promise<Backup> {
  const fail = (error: unknown): never => {
    if (error instanceof BackupError && (error.code !== "target" || isRefusedFile(error))) {
      onProblem(error);
    }
    throw error;
  };
  const backup = await readBackup(target, { keys }).catch(fail);
  return {
    manifest: backup.manifest,
    async *batches() {
      try {
        yield* backup.batches();
      } catch (error) {
        fail(error);
      }
    },
  };
}

async function* bytesOf(backup: Backup): AsyncGenerator<Uint8Array> {
  for await (const { bytes } of backup.batches()) {
    yield bytes;
  }
}
