import { type BaseBackup, firstSegmentAfter } from "../archive/timeline.ts";
import type { BackupKey } from "../files/encryption.ts";
import { type Backup, readBackup } from "../read.ts";
import { BackupError, isRefusedFile } from "../targets/backup-error.ts";
import { foldBackup } from "./fold.ts";
import type { RestorePoint } from "./points.ts";
import { segmentsOf } from "./read-segments.ts";

/** Receives the progress of `foldPoint`. */
export interface FoldHooks {
  readonly onSegment?: () => void;
  /** Called with the reason when a base is skipped. */
  readonly onUnusable?: (problem: BackupError) => void;
}

/**
 * Passes the backup of a point to `consume`, as blocks of encoded records. If the base turns out to
 * be unusable, `consume` is called again with the next base. So it must make no lasting change
 * before its stream has ended.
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

/** Opens a base. `onProblem` is called for errors in its files, but not for an outage. */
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
