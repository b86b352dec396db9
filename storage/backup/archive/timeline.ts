import { checkFiles, type ListedBackup } from "../files/catalog.ts";
import { joinedSpans, type ClockSpan } from "../files/lineage.ts";
import { formatVersion, type Manifest } from "../files/manifest.ts";
import { BackupError, refusedFileOrThrow } from "../targets/backup-error.ts";
import {
  type Chain,
  type ChainHead,
  firstNonEmptyFolder,
  listSegmentPage,
  type ChainReadOptions,
  readHead,
  segmentManifest,
  segmentTarget,
} from "./chains.ts";

/** A complete backup, to which segments can be applied. */
export type BaseBackup = ListedBackup & { readonly manifest: Manifest };

/** A range of a chain in which no segment is missing, and the backups that it continues. */
export interface Stretch {
  readonly chain: Chain;
  readonly first: number;
  readonly last: number;
  /** The manifests of the segments `first` and `last`. */
  readonly start: Manifest;
  readonly end: Manifest;
  /** Oldest first. Any state from the first of them to the last segment can be restored. */
  readonly bases: readonly BaseBackup[];
}

/** A chain as its manifests and the names of its folders describe it. */
export interface ScannedChain {
  readonly chain: Chain;
  /** Null if no segment is readable. */
  readonly head: ChainHead | null;
  readonly spans: readonly ClockSpan[];
  readonly stretches: readonly Stretch[];
  /** Why segments are missing or unreadable, by number. A hole has only its first number. */
  readonly problems: ReadonlyMap<number, string>;
  /** Present if the target refuses old segments. They may be intact, but are in no stretch. */
  readonly refusal?: BackupError;
}

/** The part of a stretch that lies in one `ClockSpan`. */
export interface ChainPeriod {
  readonly stretch: Stretch;
  readonly span: ClockSpan;
}

/** Options of `scanChain`. */
export interface ChainScanOptions extends ChainReadOptions {
  /** Also lists the page of folders after this segment, to find holes there. */
  readonly listsAfter?: number;
  /** Segments of any chain whose content a reader has found damaged. */
  readonly damaged?: readonly { readonly chain: string; readonly number: number }[];
}

type NumberRange = readonly [first: number, last: number];

/** Number of the newest segments whose folders are always listed: a day by default. */
const listedMax = 10_000;
const pageSize = 1000;

/** Matches the name of a scheduled backup. Captures the short id of its cluster, and its number. */
export const scheduledName = /^\d{8}T\d{6}Z-(.+)-(\d+)$/;

/** Returns the moment that a backup or a segment shows. */
export function takenAtMs({ taken_at: takenAt }: Manifest): number {
  return Date.parse(takenAt);
}

/**
 * Finds the stretches of a chain. The number of requests does not grow with the chain's length. So
 * in a long chain in a bucket, it finds only the holes near both ends and those that the writer has
 * reported.
 *
 * @param backups oldest first
 */
export async function scanChain(
  chain: Chain,
  backups: readonly BaseBackup[],
  options: ChainScanOptions = {},
): Promise<ScannedChain> {
  const { signal, damaged = [] } = options;
  const [head, problems] = [await readHead(chain, options), new Map<number, string>()];
  const suspects = head?.manifest.lineage?.lost ?? [];
  const places = [...suspects.map((number) => number - 1), options.listsAfter ?? 0];
  const listed = await listRuns(chain, head?.number ?? 0, places, signal);
  let refusal: BackupError | undefined;
  const read = async (number: number, check?: "sizes" | "bytes"): Promise<Manifest | null> => {
    const found = await segmentManifest(chain, number, signal);
    const problem =
      found instanceof BackupError
        ? found
        : check && (await checkFiles(segmentTarget(chain, number), found, check, signal));
    if (problem?.code === "target") {
      throw problem;
    }
    // The segment after the head may still be being written.
    if (problem && (problem.code !== "missing" || number <= (head?.number ?? 0))) {
      problems.set(number, problem.message);
    }
    return problem ? null : (found as Manifest);
  };
  // The newest point needs the head, so only earlier segments may be skipped if they are refused.
  const readUnlessRefused = (number: number, check?: "sizes" | "bytes") =>
    read(number, check).catch((error: unknown) => {
      if (number >= (head?.number ?? 0)) {
        throw error;
      }
      refusal = refusedFileOrThrow(error);
      return undefined;
    });
  for (const number of suspects) {
    if (listed.some(([first, last]) => first <= number && number <= last)) {
      await readUnlessRefused(number, "bytes");
    }
  }
  for (const { number } of damaged.filter((it) => it.chain === chain.name)) {
    problems.set(number, `the segment ${segmentTarget(chain, number).name} is damaged`);
  }
  const stretches: Stretch[] = [];
  const intact = [...problems.keys()].reduce((runs, it) => without(runs, it, it), listed);
  for (let [first, last] of intact) {
    if (last < (head?.number ?? 0) && !problems.has(last + 1)) {
      await readUnlessRefused(last + 1);
    }
    last = Math.min(last, head?.number ?? last);
    let [start, end]: (Manifest | null | undefined)[] = [null, null];
    while (first <= last && !(start = await readUnlessRefused(first))) {
      first = start === null ? first + 1 : await firstNotRefused(chain, [first + 1, last], signal);
    }
    while (start && first <= last && !(end = await readUnlessRefused(last, "sizes"))) {
      last -= 1;
    }
    if (start && end) {
      stretches.push({ chain, first, last, start, end, bases: basesOf(backups, head, start, end) });
    }
  }
  if (head !== null && stretches.at(-1)?.last !== head.number && problems.size === 0) {
    await read(head.number);
  }
  const spans = spansOf(head, stretches[0]);
  return { chain, head, spans, stretches, problems, ...(refusal && { refusal }) };
}

/** Returns the first segment after a range of refused ones, such as those that S3 has archived. */
async function firstNotRefused(
  chain: Chain,
  [low, high]: NumberRange,
  signal?: AbortSignal,
): Promise<number> {
  // The step doubles, so that the search ends near this range, and not at a refused segment later.
  for (let step = 1; low < high; step *= 2) {
    const number = Math.min(low + step - 1, Math.floor((low + high) / 2));
    const isShown = await segmentManifest(chain, number, signal).then(
      () => true,
      (error: unknown) => !refusedFileOrThrow(error),
    );
    [low, high] = isShown ? [low, number] : [number + 1, high];
  }
  return low;
}

/** Returns the ranges of segments that exist, up to `last`. Unlisted pages count as complete. */
async function listRuns(
  chain: Chain,
  last: number,
  further: readonly number[],
  signal?: AbortSignal,
): Promise<NumberRange[]> {
  const start = await listSegmentPage(chain, 0, signal);
  const known = start.numbers.at(-1) ?? 0;
  const ends = Array.from({ length: listedMax / pageSize }, (_, at) => last - (at + 1) * pageSize);
  const places = [...ends, ...further]
    .filter((after) => start.isCut && after + pageSize > known && after < last)
    .map((after) => Math.max(after, known));
  const pages = await Promise.all(
    [...new Set(places)].map(async (after) => ({
      after,
      ...(await listSegmentPage(chain, after, signal)),
    })),
  );
  const [[first = Infinity], end] = [start.numbers, Math.max(known, last)];
  const filled = await firstNonEmptyFolder(chain, first, end, signal);
  let runs: NumberRange[] = filled <= end ? [[filled, end]] : [];
  for (const { after, numbers, isCut } of [{ ...start, after: first }, ...pages]) {
    let before = after;
    for (const number of isCut ? numbers : [...numbers, Infinity]) {
      runs = number > before + 1 ? without(runs, before + 1, number - 1) : runs;
      before = number;
    }
  }
  return runs;
}

/** Removes the numbers from `low` to `high` from a list of ranges. */
function without(runs: readonly NumberRange[], low: number, high: number): NumberRange[] {
  return runs
    .flatMap(([first, last]): NumberRange[] => [
      [first, Math.min(last, low - 1)],
      [Math.max(first, high + 1), last],
    ])
    .filter(([first, last]) => first <= last);
}

/**
 * Returns the backups that the segments from `start` to `end` continue. Two branches can use the
 * same revisions, so a chain with a lineage accepts only the backups that it names.
 */
function basesOf(
  backups: readonly BaseBackup[],
  head: ChainHead | null,
  start: Manifest,
  end: Manifest,
): BaseBackup[] {
  const named = head?.manifest.lineage?.bases;
  const within = backups.filter(({ manifest }) => continues(manifest, start, end));
  if (named !== undefined) {
    return within.filter(({ manifest }) => named.some(({ id }) => id === manifest.backup_id));
  }
  // A backup that is dated after the last segment had a wrong clock, or comes from a copied
  // cluster.
  const credible = within.filter(({ manifest }) => takenAtMs(manifest) <= takenAtMs(end));
  return credible.length > 0 ? credible : within;
}

/** Returns whether the segments from `start` to `end` have every change that a backup lacks. */
function continues(base: Manifest, start: Manifest, end: Manifest): boolean {
  return (
    base.version === formatVersion &&
    base.cluster_id === end.cluster_id &&
    (base.encryption === null) === (end.encryption === null) &&
    (base.lowest_revision ?? -1) >= (start.lowest_revision ?? 0) &&
    base.revision < end.revision
  );
}

/** Returns a message if a chain has no usable base because its oldest segments are missing. */
export function explainMissingStart(
  { chain, head, stretches, refusal }: ScannedChain,
  backups: readonly ListedBackup[],
): string[] {
  const [oldest] = stretches;
  if (
    oldest === undefined ||
    refusal ||
    oldest.first === 1 ||
    stretches.some((it) => it.bases.length > 0)
  ) {
    return [];
  }
  const complete = backups
    .filter((it): it is BaseBackup => it.problem === null)
    .sort(compareBackups);
  const base = basesOf(complete, head, { ...oldest.start, lowest_revision: 0 }, oldest.end).at(-1);
  const { name } = segmentTarget(chain, oldest.first);
  return base
    ? [`the segments before ${name} are missing, and the base ${base.name} needs them`]
    : [];
}

/** Returns the number in the name of a scheduled backup, or else NaN. */
export function scheduledNumber({ name }: BaseBackup): number {
  return Number(scheduledName.exec(name)?.[2]);
}

/** Orders the backups of one history, oldest first: by revision, by number, and then by time. */
export function compareBackups(a: BaseBackup, b: BaseBackup): number {
  return (
    a.manifest.revision - b.manifest.revision ||
    scheduledNumber(a) - scheduledNumber(b) ||
    takenAtMs(a.manifest) - takenAtMs(b.manifest)
  );
}

function spansOf(head: ChainHead | null, oldest: Stretch | undefined): readonly ClockSpan[] {
  if (head === null || oldest === undefined) {
    return [];
  }
  const start = { first: oldest.first, from_ms: takenAtMs(oldest.start) };
  return (head.manifest.lineage?.spans ?? [unwatchedSpan(head)])
    .filter(({ last }) => last >= oldest.first)
    .map((span) => (span.kind === "unwatched" ? { ...span, ...start } : span));
}

/** Returns the span that stands for all segments up to this one, if they have no lineage. */
export function unwatchedSpan({
  number,
  manifest,
}: Pick<ChainHead, "number" | "manifest">): ClockSpan {
  return { first: 1, last: number, from_ms: 0, until_ms: takenAtMs(manifest), kind: "unwatched" };
}

/** Returns the times for which a chain has segments, in the order of the segments. */
export function periodsOf({ spans, stretches }: ScannedChain): ChainPeriod[] {
  return joinedSpans(spans).flatMap((whole) =>
    stretches.flatMap((stretch) => {
      const { first, last, start, end } = stretch;
      const span = {
        ...whole,
        ...(first > whole.first && { first, from_ms: takenAtMs(start) }),
        ...(last < whole.last && { last, until_ms: takenAtMs(end) }),
      };
      return span.first <= span.last ? { stretch, span } : [];
    }),
  );
}

/**
 * Finds the first readable segment for which `passes` is true, by binary search. `passes` must then
 * also be true for all later segments.
 */
export async function searchSegments(
  chain: Chain,
  [low, high]: NumberRange,
  passes: (manifest: Manifest) => boolean,
  signal?: AbortSignal,
): Promise<{ readonly number: number; readonly manifest: Manifest } | null> {
  let [best, refused] = [null as { number: number; manifest: Manifest } | null, 0];
  // Callers allow for one unreadable segment before the result, but not for several.
  const read = (number: number): Promise<Manifest | BackupError> =>
    segmentManifest(chain, number, signal).catch((error: unknown) =>
      (refused ||= number) === number ? refusedFileOrThrow(error) : Promise.reject(error),
    );
  while (low <= high) {
    const middle = Math.floor((low + high) / 2);
    let [number, manifest] = [middle, await read(middle)];
    // A damaged segment elsewhere must not hide the one that is sought.
    while (manifest instanceof BackupError && number < high) {
      manifest = await read(++number);
    }
    if (manifest instanceof BackupError || passes(manifest)) {
      best = manifest instanceof BackupError ? best : { number, manifest };
      high = middle - 1;
    } else {
      low = number + 1;
    }
  }
  return best;
}

/** Returns the number of the first segment that a base needs. */
export async function firstSegmentAfter(
  { chain, first, last }: Pick<Stretch, "chain" | "first" | "last">,
  { lowest_revision: revision = 0 }: Manifest,
  signal?: AbortSignal,
): Promise<number> {
  const found = await searchSegments(chain, [first, last], (it) => it.revision > revision, signal);
  const number = found?.number ?? last;
  // If this segment begins after the base, the base also needs the unreadable one before it.
  return (found?.manifest.lowest_revision ?? 0) > revision ? number - 1 : number;
}
