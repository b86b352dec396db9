import { randomBytes } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { foldBackup } from "../../../storage/backup/continuous/fold.ts";
import { firstSegmentAfter, takenAtMs } from "../../../storage/backup/timeline.ts";
import { DirectoryTarget } from "../../../storage/backup/directory-target.ts";
import type { BackupKey } from "../../../storage/backup/encryption.ts";
import { BackupError } from "../../../storage/backup/failure.ts";
import { explainNoFolder, listFolder } from "../../../storage/backup/hints.ts";
import { surveyTarget, type TargetSurvey } from "../../../storage/backup/inventory.ts";
import { type Backup, readBackup } from "../../../storage/backup/read.ts";
import type { Target } from "../../../storage/backup/target.ts";
import { writeBackup } from "../../../storage/backup/write.ts";
import { after } from "../../time.ts";
import { momentText, parseMoment } from "../backup/moment.ts";
import {
  bordersOf,
  type ClusterChoice,
  latestOf,
  newestOf,
  noPoint,
  type Point,
  pointAt,
  segmentsOf,
} from "../backup/points.ts";
import { Exit, exitCodes } from "../failure.ts";
import { note } from "../output.ts";
import { startProgress } from "../progress.ts";
import { restoreSignals } from "./unfinished.ts";

/** A moment of this age may still be on its way to the target. The command waits so long for it. */
const recentMs = 30_000;
const lookMs = 1000;

/** Returns the point that the text of `--at` names, and says what it has understood. */
export async function findPoint(
  target: Target,
  text: string,
  choice: ClusterChoice,
): Promise<Point> {
  const atMs = text.trim().toLowerCase() === "latest" ? null : parseMoment(text, "--at");
  if ((await listFolder(target)) === null) {
    throw new Exit(exitCodes.notFound, await explainNoFolder(target));
  }
  for (let looks = 0; ; looks++) {
    const survey = await surveyTarget(target);
    const newest = newestOf(bordersOf(survey, choice), choice);
    if (newest === undefined) {
      const whose = choice.given === undefined ? "" : ` of the cluster ${choice.given}`;
      throw new Exit(exitCodes.notFound, `${target.name} has no complete backup${whose}`);
    }
    const point =
      atMs === null ? latestOf(bordersOf(survey, choice), choice) : pointAt(survey, atMs, choice);
    if (point) {
      noteProblems(atMs === null ? survey : null);
      note(
        `Restoring the cluster ${point.base.manifest.cluster_id} as of ${momentText(point.atMs)}.`,
      );
      return point;
    }
    const ageMs = Date.now() - (atMs ?? 0);
    if (
      !survey.inventory.continuous ||
      newest.atMs > (atMs ?? 0) ||
      ageMs > recentMs ||
      ageMs < -lookMs
    ) {
      throw noPoint(survey, atMs ?? 0, choice);
    }
    if (looks === 0) {
      note("Waiting for the next segment of the continuous backup.");
    }
    await new Promise<void>((resolve) => after(lookMs, resolve));
  }
}

/** The newest point may be older than it should be, because of these. */
function noteProblems(survey: TargetSurvey | null): void {
  survey?.inventory.continuous?.problems.forEach((problem) => note(`Warning: ${problem}`));
}

/**
 * Calls `use` with a backup of the point. It folds one in a temporary folder, encrypted with a key
 * that only this process has, so even a killed command leaves nothing readable.
 */
export async function withPoint<T>(
  point: Point,
  key: BackupKey | null,
  use: (backup: Backup) => Promise<T>,
): Promise<T> {
  const { stretch, atMs } = point;
  const base = await readBackup(point.base.target, { key });
  if (stretch === null) {
    return use(base);
  }
  const segments = segmentsOf(stretch, await firstSegmentAfter(stretch, base.manifest), key);
  const folder = mkdtempSync(join(tmpdir(), "flotilla-restore-"));
  const remove = (): void => rmSync(folder, { recursive: true, force: true });
  const onSignal = (signal: NodeJS.Signals): void => {
    remove();
    // Another listener explains the interruption, and then ends the process.
    if (process.listenerCount(signal) === 0) {
      process.kill(process.pid, signal);
    }
  };
  restoreSignals.forEach((signal) => process.once(signal, onSignal));
  try {
    const [folded, own] = [
      new DirectoryTarget(folder),
      { secret: randomBytes(32), source: "of this command" },
    ];
    const progress = startProgress("Reading segments", null);
    const request = {
      base,
      segments,
      atMs,
      revision: stretch.end.revision,
      isWhole: atMs === takenAtMs(stretch.end),
      onSegment: () => progress.advance(1),
    };
    await writeBackup(folded, foldBackup(request), { key: own })
      .catch(withAdvice(folder))
      .finally(() => progress.end());
    return await use(await readBackup(folded, { key: own }));
  } finally {
    restoreSignals.forEach((signal) => process.off(signal, onSignal));
    remove();
  }
}

function withAdvice(folder: string): (error: unknown) => never {
  return (error) => {
    if (!(error instanceof BackupError) || error.code === "key") {
      throw error;
    }
    const advice = error.message.includes(folder)
      ? "The command needs room for one backup there. TMPDIR chooses another folder."
      : "Moments before a damaged segment can be restored, and so can those after the next backup.";
    throw new Error(`${error.message}\nNothing was changed. ${advice}`, { cause: error });
  };
}
