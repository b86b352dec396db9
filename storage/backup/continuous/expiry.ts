import { type Archive, succeeds } from "../archive/archive.ts";
import {
  type Chain,
  firstNonEmptyFolder,
  listSegmentPage,
  segmentTarget,
  signOfLifeFile,
} from "../archive/chains.ts";
import {
  type BaseBackup,
  type ScannedChain,
  firstSegmentAfter,
  searchSegments,
  takenAtMs,
} from "../archive/timeline.ts";
import { checkFiles, deleteBackup } from "../files/catalog.ts";
import { provenLengthMs } from "../files/lineage.ts";
import { type BackupError, isArchived, refusedFileOrThrow } from "../targets/backup-error.ts";

/** The history whose segments expire, and for how long its points must stay restorable. */
export interface SegmentExpiryOptions {
  readonly clusterId: string;
  readonly branch: number;
  readonly keepMs: number;
  readonly intervalMs: number;
}

/** The names of backups that retention must not delete. */
export interface KeptBackups {
  /** The bases that the remaining segments need. One is kept per day, so segments expire daily. */
  readonly needed: readonly string[];
  /** The backups of branches that may still run. */
  readonly foreign: readonly string[];
  /** Why some expired segments are still there. No backup is kept for them. */
  readonly refusal?: BackupError;
}

interface ExpiryHooks {
  readonly signal: AbortSignal;
  readonly onProgress: () => void;
}

/** The state of one call of `expireSegments`. */
interface ExpiryRun extends ExpiryHooks {
  /** The first deletion that the target has refused, if any. */
  readonly refusals: BackupError[];
}

/** Deleting stops after this many refusals in a row: newer segments are probably locked, too. */
const refusalsMax = 100;

/**
 * Deletes the segments that only points older than `keepMs` need, in a history and in the branches
 * that it has replaced. The age of a point is the total length of the clock spans after it, so a
 * jump of the clock cannot expire it early.
 */
export async function expireSegments(
  { histories, backups }: Archive,
  options: SegmentExpiryOptions,
  { signal, onProgress }: ExpiryHooks,
): Promise<KeptBackups> {
  const work: ExpiryRun = { signal, onProgress, refusals: [] };
  const branches = histories.filter(({ clusterId }) => clusterId === options.clusterId);
  const own = branches.find(({ branch }) => branch === options.branch);
  const line = branches.filter((it) => own !== undefined && (it === own || succeeds(own, it)));
  const chains = line.flatMap((it) => it.chains).sort((a, b) => b.chain.number - a.chain.number);
  // An unreadable backup is kept, because segments may need it.
  const needed = backups.filter(({ problem }) => problem?.code === "target");
  const foreign = branches.filter((it) => !line.includes(it) && it.chains.length > 0);
  const hidden = foreign.flatMap((it) => it.chains).filter((it) => it.refusal && !it.head);
  let leftMs = options.keepMs;
  for (const scanned of chains) {
    if (leftMs < 0) {
      await deleteSegments(scanned.chain, Infinity, work);
      continue;
    }
    let oldest: BaseBackup | null = null;
    for (const span of scanned.spans.toReversed()) {
      const lengthMs = provenLengthMs(span, options.intervalMs);
      if (leftMs >= 0 && lengthMs > leftMs) {
        // Segments without a lineage are at least one interval apart.
        const last =
          span.last - Math.ceil(span.kind === "unwatched" ? leftMs / options.intervalMs : 0);
        oldest = await expireBefore(scanned, [span.first, last], span.until_ms - leftMs, work);
      }
      leftMs -= lengthMs;
    }
    needed.push(...(await basesToKeep(scanned, oldest, work)));
    if (scanned.refusal && oldest === null) {
      hidden.push(scanned);
    }
  }
  // Unreadable segments may need any backup that is older than the next readable segment.
  for (const { chain } of hidden) {
    const later = branches
      .flatMap((it) => it.chains)
      .filter((it) => it.chain.number >= chain.number);
    const revision = Math.min(...later.map((it) => it.stretches[0]?.start.revision ?? Infinity));
    needed.push(...backups.filter(({ manifest }) => manifest && manifest.revision < revision));
  }
  return {
    ...(work.refusals[0] && { refusal: work.refusals[0] }),
    needed: needed.map(({ name }) => name),
    foreign: foreign.flatMap(({ chains }) => chains.flatMap(foldersOf)),
  };
}

function foldersOf({ head, stretches }: ScannedChain): string[] {
  const named = head?.manifest.lineage?.bases.map(({ folder }) => folder) ?? [];
  return [...named, ...stretches.flatMap(({ bases }) => bases.map(({ name }) => name))];
}

/** Returns the last intact base before `atMs`, and deletes the segments that precede it. */
async function expireBefore(
  { chain, stretches }: ScannedChain,
  [first, last]: readonly [number, number],
  atMs: number,
  work: ExpiryRun,
): Promise<BaseBackup | null> {
  for (const stretch of stretches.toReversed().filter((it) => it.first <= last)) {
    const range = [Math.max(first, stretch.first), Math.min(last, stretch.last)] as const;
    const next = await searchSegments(chain, range, (it) => takenAtMs(it) > atMs, work.signal);
    const end = await searchSegments(chain, [range[1], range[1]], () => true, work.signal);
    const revision = next?.manifest.lowest_revision ?? end?.manifest.revision ?? 0;
    for (const base of stretch.bases.filter((it) => it.manifest.revision < revision).reverse()) {
      const needs = await firstSegmentAfter(stretch, base.manifest, work.signal);
      const isSettled = needs <= (stretches[0]?.first ?? 0);
      if (isSettled || (await isIntact(base, work))) {
        await deleteSegments(chain, needs, work);
        return base;
      }
    }
  }
  return null;
}

/** Returns the first intact base of each day. With the segments, it covers the day's others. */
async function basesToKeep(
  { stretches }: ScannedChain,
  oldest: BaseBackup | null,
  work: ExpiryHooks,
): Promise<BaseBackup[]> {
  const dayOf = (base?: BaseBackup): string | undefined => base?.manifest.taken_at.slice(0, 10);
  const [kept, revision] = [new Array<BaseBackup>(), oldest?.manifest.revision ?? 0];
  for (const stretch of stretches) {
    const bases = stretch.bases.filter((it) => it === oldest || it.manifest.revision > revision);
    let covered: string | undefined;
    for (const [at, base] of bases.entries()) {
      if (dayOf(base) !== covered) {
        kept.push(base);
        const isSound = dayOf(bases[at + 1]) !== dayOf(base) || (await isIntact(base, work));
        covered = isSound ? dayOf(base) : undefined;
      }
    }
  }
  return kept;
}

/** Verifies a base. An archived one counts as intact, or else nothing would ever expire. */
async function isIntact({ target, manifest }: BaseBackup, work: ExpiryHooks): Promise<boolean> {
  const problem = await checkFiles(target, manifest, "bytes", work.signal, work.onProgress);
  return problem === null || isArchived(problem);
}

/** Deletes the segments below a number, oldest first. Skips those that the target refuses. */
async function deleteSegments(chain: Chain, below: number, work: ExpiryRun): Promise<void> {
  // The files behind a link are outside the target.
  if (await chain.target.isLink?.()) {
    return below === Infinity ? chain.target.prune() : undefined;
  }
  let refusalsInRow = 0;
  const recordRefusal = (error: unknown): void => {
    const refusal = refusedFileOrThrow(error);
    work.refusals[0] ??= refusal;
    refusalsInRow += 1;
  };
  for (let [after, isOver] = [0, false]; !isOver;) {
    const { numbers, isCut } = await listSegmentPage(chain, after, work.signal);
    const old = numbers.filter((each) => each < below);
    const filled = await firstNonEmptyFolder(chain, old[0] ?? 1, old.at(-1) ?? 0, work.signal);
    // In a directory, an interrupted deletion may have left one empty folder.
    for (const number of old.filter((each) => each >= filled - 1)) {
      const target = segmentTarget(chain, number);
      await deleteBackup(target, work.signal, { isOwn: true }).then(
        () => (refusalsInRow = 0),
        recordRefusal,
      );
      work.onProgress();
      if (refusalsInRow === refusalsMax) {
        return;
      }
    }
    after = numbers.at(-1) ?? Infinity;
    isOver = !isCut || after >= below;
  }
  if (below === Infinity) {
    const files = (await chain.target.list(work.signal))?.files ?? [];
    // A killed writer may have left a draft.
    for (const file of files.filter((name) => name.startsWith(signOfLifeFile))) {
      await chain.target.remove(file, work.signal).catch(recordRefusal);
    }
    await chain.target.prune();
  }
}
