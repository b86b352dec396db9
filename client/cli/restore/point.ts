import { randomBytes } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { HistoryChoice } from "../../../storage/backup/archive/archive.ts";
import { segmentId } from "../../../storage/backup/archive/chains.ts";
import { foldPoint } from "../../../storage/backup/continuous/fold-point.ts";
import {
  findPoint,
  type RestorePoint,
  scanForPoint,
  type WantedPoint,
} from "../../../storage/backup/continuous/points.ts";
import { DirectoryTarget } from "../../../storage/backup/targets/directory-target.ts";
import type { BackupKey } from "../../../storage/backup/files/encryption.ts";
import { BackupError, ArchiveRefusal } from "../../../storage/backup/targets/backup-error.ts";
import { explainNoFolder, listFolder } from "../../../storage/backup/hints.ts";
import { type Backup, readBackup } from "../../../storage/backup/read.ts";
import type { Target } from "../../../storage/backup/targets/target.ts";
import { writeBackup } from "../../../storage/backup/write.ts";
import { after } from "../../base/time.ts";
import { momentText, parseMoment } from "../backup/moment.ts";
import { Exit, exitCodes, refusal } from "../base/failure.ts";
import { note } from "../base/output.ts";
import { startProgress } from "../base/progress.ts";
import { restoreSignals } from "./interruptions.ts";
import { asExit } from "../backup/arguments.ts";

/** A moment of this age may still be on its way to the target. The command waits so long for it. */
const recentMs = 30_000;
const pollMs = 1000;

/** Returns the point that the text of `--at` names, and says what it has understood. */
export async function awaitPoint(
  target: Target,
  text: string,
  choice: HistoryChoice,
  keys: readonly BackupKey[],
): Promise<RestorePoint> {
  const wanted = wantedBy(text.trim());
  if ((await listFolder(target)) === null) {
    throw new Exit(exitCodes.notFound, await explainNoFolder(target));
  }
  for (let polls = 0; ; polls++) {
    const archive = await scanForPoint(target, wanted, choice, { keys });
    try {
      const point = await findPoint(archive, wanted, choice, { keys, showTime: momentText });
      if (wanted === "latest" && point.isOutdated === true) {
        throw outdated(point);
      }
      point.warnings.forEach((warning) => note(`Warning: ${warning}`));
      note(`Restoring the cluster ${point.history} as of ${momentText(point.atMs)}.`);
      return point;
    } catch (error) {
      const ageMs = typeof wanted === "number" ? Date.now() - wanted : Infinity;
      const isRecent = ageMs <= recentMs && ageMs >= -pollMs && polls * pollMs <= recentMs;
      if (!(error instanceof ArchiveRefusal && error.kind === "early" && isRecent)) {
        throw asExit(error);
      }
    }
    if (polls === 0) {
      note("Waiting for the next segment of the continuous backup.");
    }
    await new Promise<void>((resolve) => after(pollMs, resolve));
  }
}

function outdated({ warnings, atMs, chain, last, bases: [base] }: RestorePoint): Exit {
  const way = chain ? `give --at ${segmentId(chain.name, last)}` : `restore ${base?.target.name}`;
  const lines = [
    "the latest state cannot be restored:",
    ...warnings.map((warning) => `  ${warning}`),
    `To accept the state of ${momentText(atMs)}, ${way}`,
  ];
  return refusal(lines.join("\n"), exitCodes.notFound);
}

function wantedBy(text: string): WantedPoint {
  if (/^changes-[\w-]+\/\d{1,9}$/.test(text)) {
    return { segment: text };
  }
  return text.toLowerCase() === "latest" ? "latest" : parseMoment(text, "--at");
}

/**
 * Calls `use` with a backup of the point. It folds one in a temporary folder, encrypted with a key
 * that only this process has, so even a killed command leaves nothing readable. `signals` are
 * those that end the command.
 */
export async function withPoint<T>(
  point: RestorePoint,
  keys: readonly BackupKey[],
  use: (backup: Backup) => Promise<T>,
  signals: readonly NodeJS.Signals[] = restoreSignals,
): Promise<T> {
  if (point.chain === null && point.bases[0] !== undefined) {
    return use(await readBackup(point.bases[0].target, { keys }));
  }
  const folder = mkdtempSync(join(tmpdir(), "flotilla-restore-"));
  const remove = (): void => rmSync(folder, { recursive: true, force: true });
  const onSignal = (signal: NodeJS.Signals): void => {
    remove();
    // Another listener explains the interruption, and then ends the process.
    if (process.listenerCount(signal) === 0) {
      process.kill(process.pid, signal);
    }
  };
  signals.forEach((signal) => process.once(signal, onSignal));
  try {
    const folded = new DirectoryTarget(folder);
    const own = { secret: randomBytes(32), source: "of this command" };
    const progress = startProgress("Reading segments", null);
    await foldPoint(point, keys, (stream) => writeBackup(folded, stream, { key: own }), {
      onSegment: () => progress.advance(1),
      onUnusable: ({ message }) => note(`Warning: an earlier base is used, because ${message}`),
    })
      .catch(withAdvice(folder))
      .finally(() => progress.end());
    return await use(await readBackup(folded, { key: own }));
  } finally {
    signals.forEach((signal) => process.off(signal, onSignal));
    remove();
  }
}

function withAdvice(folder: string): (error: unknown) => never {
  return (error) => {
    if (!(error instanceof BackupError) || error.code === "key") {
      throw asExit(error);
    }
    const advice = error.path?.startsWith(folder)
      ? "The command needs room for one backup there. TMPDIR chooses another folder."
      : "Moments before a damaged segment can be restored, and so can those after the next backup.";
    throw refusal(`${error.message}\n${advice}`, exitCodes.error, error);
  };
}
