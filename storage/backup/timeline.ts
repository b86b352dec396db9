import { deleteBackup, type ListedBackup } from "./catalog.ts";
import { BackupError } from "./failure.ts";
import { formatVersion, type Manifest } from "./manifest.ts";
import { type Chain, listSegments, segmentManifest, segmentTarget } from "./chains.ts";

/** A complete backup. */
export type Base = ListedBackup & { readonly manifest: Manifest };

/** Segments of a chain whose folders follow each other, and the backups that they continue. */
export interface Stretch {
  readonly chain: Chain;
  readonly first: number;
  readonly last: number;
  /** The manifest of the last segment. */
  readonly end: Manifest;
  /** Oldest first. Any moment from the first of them to the last segment can be restored. */
  readonly bases: readonly Base[];
}

/** What the manifests say about a chain. Damage between the ends of a stretch is not found. */
export interface ChainSurvey {
  readonly chain: Chain;
  readonly numbers: readonly number[];
  readonly stretches: readonly Stretch[];
  /** The segments that are missing or unreadable. */
  readonly problems: readonly string[];
}

/** Returns the moment that a backup or a segment shows. */
export function takenAtMs({ taken_at: takenAt }: Manifest): number {
  return Date.parse(takenAt);
}

/** Lists a chain, and reads the manifests at the ends of its stretches. */
export async function surveyChain(
  chain: Chain,
  backups: readonly ListedBackup[],
  signal?: AbortSignal,
): Promise<ChainSurvey> {
  const numbers = await listSegments(chain, signal);
  const [stretches, problems] = [new Array<Stretch>(), new Array<string>()];
  const read = async (number: number): Promise<Manifest | null> => {
    const found = await segmentManifest(chain, number, signal);
    // The last segment may be on its way.
    if (found instanceof BackupError && (found.code !== "missing" || number !== numbers.at(-1))) {
      problems.push(found.message);
    }
    return found instanceof BackupError ? null : found;
  };
  for (let [first, last] of runsOf(numbers)) {
    if (last !== numbers.at(-1)) {
      await read(last + 1);
    }
    let [start, end]: (Manifest | null)[] = [null, null];
    while (first <= last && (start = await read(first)) === null) {
      first += 1;
    }
    while (start && first <= last && (end = await read(last)) === null) {
      last -= 1;
    }
    if (start && end) {
      stretches.push({ chain, first, last, end, bases: basesOf(backups, start, end) });
    }
  }
  return { chain, numbers, stretches, problems };
}

function runsOf(numbers: readonly number[]): (readonly [first: number, last: number])[] {
  const firsts = numbers.filter((number, at) => numbers[at - 1] !== number - 1);
  const lasts = numbers.filter((number, at) => numbers[at + 1] !== number + 1);
  return firsts.map((first, at) => [first, lasts[at] ?? first]);
}

/** Returns whether the segments from `start` to `end` have every change that a backup lacks. */
export function continues(base: Manifest, start: Manifest, end: Manifest): boolean {
  return (
    base.version === formatVersion &&
    base.cluster_id === end.cluster_id &&
    (base.lowest_revision ?? -1) >= (start.lowest_revision ?? 0) &&
    base.revision <= end.revision &&
    takenAtMs(base) <= takenAtMs(end)
  );
}

function basesOf(backups: readonly ListedBackup[], start: Manifest, end: Manifest): Base[] {
  return backups
    .filter((each): each is Base => each.manifest !== null && continues(each.manifest, start, end))
    .sort((a, b) => takenAtMs(a.manifest) - takenAtMs(b.manifest));
}

/** Returns the number of the first segment that a base needs. */
export async function firstSegmentAfter(
  { chain, first, last }: Stretch,
  { lowest_revision: revision = 0 }: Manifest,
  signal?: AbortSignal,
): Promise<number> {
  let [low, high] = [first, last];
  while (low < high) {
    const middle = Math.ceil((low + high) / 2);
    let probe = middle;
    let found = await segmentManifest(chain, probe, signal);
    // A damaged segment before the base must not keep it from being used.
    while (found instanceof BackupError && probe < high) {
      found = await segmentManifest(chain, ++probe, signal);
    }
    const isEarly = !(found instanceof BackupError) && (found.lowest_revision ?? 0) <= revision;
    [low, high] = isEarly ? [probe, high] : [low, middle - 1];
  }
  return low;
}

/**
 * Deletes the segments that no moment from `sinceMs` on needs, the oldest first. Returns the names
 * of the backups that must stay: the first base of each day, so that segments go day by day.
 *
 * @param isLive whether the chain still grows, and so must keep its end
 */
export async function expireChain(
  { chain, numbers, stretches }: ChainSurvey,
  { sinceMs, isLive }: { readonly sinceMs: number; readonly isLive: boolean },
  work: { readonly signal: AbortSignal; readonly onProgress: () => void },
): Promise<string[]> {
  const kept = stretches.filter(
    (it) => takenAtMs(it.end) >= sinceMs || (isLive && it === stretches.at(-1)),
  );
  const [oldest] = kept;
  const pivot = oldest?.bases.findLast(({ manifest }) => takenAtMs(manifest) <= sinceMs);
  const first =
    oldest && pivot ? await firstSegmentAfter(oldest, pivot.manifest, work.signal) : null;
  // Without a readable segment, a chain is only beginning, or its age is unknown.
  const mustStay = oldest || isLive || numbers.length > 1;
  const before = first ?? (oldest === stretches[0] && mustStay ? 0 : oldest?.first) ?? Infinity;
  for (const number of numbers.filter((each) => each < before)) {
    await deleteBackup(segmentTarget(chain, number), work.signal);
    work.onProgress();
  }
  await chain.target.prune();
  const all = kept.flatMap(({ bases }) => bases);
  const needed = all.slice(pivot ? all.indexOf(pivot) : 0);
  const dayOf = (base?: Base): string | undefined => base?.manifest.taken_at.slice(0, 10);
  const firsts = kept.flatMap(({ bases }) => bases.slice(0, 1));
  return needed
    .filter((base, at) => dayOf(base) !== dayOf(needed[at - 1]) || firsts.includes(base))
    .map(({ name }) => name);
}
