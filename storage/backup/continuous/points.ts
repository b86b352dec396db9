import {
  type Archive,
  candidatesOf,
  type HistoryChoice,
  chooseHistory,
  mapConcurrently,
  headOf,
  type ClusterHistory,
  parentOf,
  ambiguousHistory,
  revisionOf,
  scanArchive,
} from "../archive/archive.ts";
import {
  type Chain,
  chainIn,
  type ChainReadOptions,
  segmentId,
  segmentManifest,
} from "../archive/chains.ts";
import { restorablePeriods } from "../archive/inventory.ts";
import {
  type BaseBackup,
  type ChainPeriod,
  periodsOf,
  searchSegments,
  type Stretch,
  takenAtMs,
} from "../archive/timeline.ts";
import { comparePositions, clockSlackMs } from "../files/lineage.ts";
import type { Manifest } from "../files/manifest.ts";
import { verifyBackup } from "../read.ts";
import { allKeysOf } from "../records/counts.ts";
import {
  BackupError,
  ArchiveRefusal,
  ambiguousTime,
  hasCode,
  refusedFileOrThrow,
} from "../targets/backup-error.ts";
import type { Target } from "../targets/target.ts";
import type { MomentCut } from "./last-changes.ts";

/** A state that can be restored, and its files. */
export interface RestorePoint {
  /** The name of its history. */
  readonly history: string;
  readonly clusterId: string;
  /** The time that is shown to users. Points are never ordered by it. */
  readonly atMs: number;
  /** The backups from which it can be reached, the best one first. There is at least one. */
  readonly bases: readonly BaseBackup[];
  /** Null if the point is a backup without segments. */
  readonly chain: Chain | null;
  /** The range of available segments. A base needs only those after its revision. */
  readonly first: number;
  readonly last: number;
  /** Null if the point is the end of the last segment. */
  readonly cut: MomentCut | null;
  /** The clock has not jumped between this time and the point. */
  readonly steadyMs: number;
  /** The highest revision that its history has reached, even after the point. */
  readonly revision: number;
  /** Messages about backups and segments that may be newer, but were skipped. */
  readonly warnings: readonly string[];
  /** Set on a newest point if the target shows a later state, which cannot be restored. */
  readonly isOutdated?: boolean;
  /** See `FoldRequest.needed`. */
  readonly needed?: readonly string[] | undefined;
}

/** A time, the end of a segment such as `changes-5bac58ad5c76-1/42`, or the newest point. */
export type WantedPoint = number | { readonly segment: string } | "latest";

/** Options of `findPoint`. `showTime` writes a time for people. */
export interface FindPointOptions extends ChainReadOptions {
  readonly showTime?: (atMs: number) => string;
}

/** A position in a history whose time is the wanted one. `point` is null if it has no base. */
interface TimeMatch {
  readonly history: ClusterHistory;
  readonly chain: Chain;
  /** The last segment that had ended by that time. */
  readonly whole: number;
  readonly point: RestorePoint | null;
}

/** Without a lineage, this many segments on each side of a time are checked for their order. */
const neighboursMax = 100;

/** Scans a target for `findPoint`. If the cluster is known, the chains of others are not read. */
export async function scanForPoint(
  target: Target,
  wanted: WantedPoint,
  { given, ownId, isWhole }: HistoryChoice,
  options: ChainReadOptions,
): Promise<Archive> {
  const chain = typeof wanted === "object" && chainIn(target, wanted.segment.split("/")[0] ?? "");
  const named = chain ? chain.cluster : given;
  const cluster = named ?? (isWhole ? undefined : ownId);
  const archive = await scanArchive(target, { ...options, cluster });
  // If the cluster has no history in the target, the error must list those of the other clusters.
  const isForeign = cluster !== named && !archive.histories.some((it) => it.clusterId === ownId);
  return isForeign ? scanArchive(target, options) : archive;
}

/** Returns the wanted point. Throws an `ArchiveRefusal` if there is none, or more than one. */
export async function findPoint(
  archive: Archive,
  wanted: WantedPoint,
  choice: HistoryChoice,
  options: FindPointOptions = {},
): Promise<RestorePoint> {
  if (typeof wanted === "object") {
    return pointOfSegment(archive, wanted.segment, choice, options);
  }
  const history = chooseHistory(archive, choice);
  if (wanted === "latest") {
    return newestIntact(history, options);
  }
  // A time before the start of a history may belong to one of the histories that it has replaced.
  const histories = candidatesOf(archive, choice);
  const found: TimeMatch[] = [];
  for (const each of histories) {
    found.push(...(await matchesInHistory(archive, each, wanted, options)));
  }
  const matches = found.filter((it, at) => at === found.findIndex((other) => isSame(it, other)));
  const { showTime = (atMs) => new Date(atMs).toISOString() } = options;
  if (matches.some((it) => it.history !== matches[0]?.history)) {
    throw ambiguousHistory(`several histories have ${showTime(wanted)}`, [
      ...new Set(matches.map((it) => it.history)),
    ]);
  }
  if (matches.length > 1) {
    const ends = matches.map(({ chain, whole }) => segmentId(chain.name, whole));
    throw ambiguousTime(
      `a clock was wrong, and has shown ${showTime(wanted)} more than once`,
      ends,
    );
  }
  const plain = histories.flatMap((each) =>
    each.backups
      .filter((it) => takenAtMs(it.manifest) === wanted)
      .map((it) => pointOfBackup(each, it)),
  );
  const point = matches[0]?.point ?? plain.at(-1);
  if (point === undefined) {
    throw unrestorableTime(archive, histories, wanted, showTime);
  }
  return point;
}

function isSame(a: TimeMatch, b: TimeMatch): boolean {
  return a.chain === b.chain && a.whole === b.whole;
}

/** Returns the newest points of a history, newest first: backups, and the end of its segments. */
export function newestPoints(history: ClusterHistory): RestorePoint[] {
  const scanned = history.chains.findLast(({ stretches }) => stretches.some(hasBase));
  const stretch = scanned?.stretches.findLast(hasBase);
  const span = scanned && periodsOf(scanned).findLast((it) => it.stretch === stretch)?.span;
  const times = span?.last === stretch?.last ? span : undefined;
  const end = stretch && {
    ...endPoint(history, stretch, stretch.last, stretch.end),
    ...(times && { atMs: times.until_ms, steadyMs: times.from_ms }),
  };
  // A backup with the revision of the last segment has the same keys.
  const later = history.backups.filter(
    ({ manifest }) =>
      (manifest.revision - (stretch?.end.revision ?? -1) ||
        takenAtMs(manifest) - (end?.atMs ?? 0)) > 0,
  );
  const doubtful = backupsOfUnknownDescent(history);
  const points = [
    ...later
      .filter((base) => !doubtful.includes(base))
      .reverse()
      .map((base) => pointOfBackup(history, base)),
    ...(end ? [end] : []),
  ];
  const warnings = history.chains.flatMap(({ problems }) => [...problems.values()]);
  const head = headOf(history)?.manifest;
  return points.map((point) => {
    const reached = point.chain ? stretch?.end : point.bases[0]?.manifest;
    const isBehind = head !== undefined && (reached?.revision ?? 0) < head.revision;
    const behind = `the cluster has gone on until ${head?.taken_at}, but no base reaches that`;
    return {
      ...point,
      isOutdated: isBehind,
      warnings: isBehind ? [...warnings, behind] : warnings,
    };
  });
}

/**
 * Returns the backups that have a higher revision than a history, but may not descend from it.
 * Their branch is unknown, or they were taken before its last chain began, as when the cluster was
 * rolled back to an old copy.
 */
export function backupsOfUnknownDescent(history: ClusterHistory): BaseBackup[] {
  const { head, spans = [] } = history.chains.findLast((it) => it.head !== null) ?? {};
  const beginMs = Math.min(...spans.map((span) => span.from_ms), head?.untilMs ?? 0);
  const earlier = history.backups.filter(
    ({ manifest }) =>
      manifest.revision > (head?.manifest.revision ?? Infinity) &&
      takenAtMs(manifest) < beginMs - clockSlackMs,
  );
  return [...earlier, ...history.unassignedBackups];
}

/** Returns the newest point of a history, or null. It checks the content of no file. */
export function newestPoint(
  history: ClusterHistory,
  { needsChain = false } = {},
): RestorePoint | null {
  return newestPoints(history).find(({ chain }) => chain !== null || !needsChain) ?? null;
}

/** Like `newestPoint`, but skips backups that are damaged or have another key. */
async function newestIntact(
  history: ClusterHistory,
  options: ChainReadOptions,
): Promise<RestorePoint> {
  const points = newestPoints(history);
  const passed = new Array<string>();
  const doubtful = backupsOfUnknownDescent(history).at(-1);
  if (doubtful !== undefined) {
    const lines = [
      `a backup that may be of another branch has a higher revision than the segments. Restore it without --at, or the end of the segments:`,
      `  ${doubtful.target.name}  ${doubtful.manifest.taken_at}`,
      ...points.flatMap(({ chain, last }) =>
        chain ? `  --at ${segmentId(chain.name, last)}` : [],
      ),
    ];
    throw new ArchiveRefusal("ambiguous", lines.join("\n"));
  }
  for (const point of points) {
    const problem = point === points.at(-1) ? null : await verifyBaseOf(point, options);
    if (problem === null) {
      // A survey takes the last intact manifest for the end of a chain.
      const next =
        point.chain &&
        (await segmentManifest(point.chain, point.last + 1, options.signal).catch(
          refusedFileOrThrow,
        ));
      if (point.isOutdated !== true && hasCode(next, "damaged")) {
        passed.push(next.message);
      }
      return {
        ...point,
        isOutdated: point.isOutdated === true || passed.length > 0,
        warnings: [...point.warnings, ...passed, ...warningsAboutOrder(history, point)],
      };
    }
    passed.push(`a newer backup is passed over: ${problem.message}`);
  }
  throw new ArchiveRefusal(
    "absent",
    `no segment of the cluster ${history.name} has a complete base`,
  );
}

/**
 * Returns a warning about backups with a later time but a lower revision than a point. Either a
 * clock was wrong, or the cluster was rolled back to an old copy. Only a chain shows which, so this
 * throws if there is none.
 */
function warningsAboutOrder({ backups, chains }: ClusterHistory, point: RestorePoint): string[] {
  const named = chains.flatMap(({ head }) => head?.manifest.lineage?.bases ?? []);
  const [newest] = point.bases;
  const rivals = backups.filter(
    ({ manifest }) =>
      takenAtMs(manifest) > point.atMs + clockSlackMs &&
      manifest.revision < (point.chain ? point.revision : (newest?.manifest.revision ?? 0)) &&
      !named.some(({ id }) => id === manifest.backup_id),
  );
  if (rivals.length > 0 && chains.length === 0 && newest !== undefined) {
    const lines = [newest, ...rivals.slice(-1)].map(
      ({ target, manifest }) =>
        `  ${target.name}  ${manifest.taken_at}, revision ${manifest.revision}, keys: ${allKeysOf(manifest.counts)}`,
    );
    const why =
      "times and revisions disagree about the newest backup. Restore one of these without --at:";
    throw new ArchiveRefusal("ambiguous", [why, ...lines].join("\n"));
  }
  return rivals
    .slice(-1)
    .map(({ target }) => `${target.name} has a later time, but an earlier revision`);
}

/** Verifies the first base of a point. Resolves to the reason why it is unusable, or to null. */
export async function verifyBaseOf(
  { bases: [base] }: RestorePoint,
  options: ChainReadOptions,
): Promise<BackupError | null> {
  return verifyBackup((base as BaseBackup).target, options).then(
    () => null,
    (error: unknown) =>
      error instanceof BackupError && error.code !== "target" ? error : Promise.reject(error),
  );
}

function hasBase({ bases }: Stretch): boolean {
  return bases.length > 0;
}

function pointOfBackup(history: ClusterHistory, base: BaseBackup): RestorePoint {
  const atMs = takenAtMs(base.manifest);
  return {
    ...{ history: history.name, clusterId: history.clusterId, revision: revisionOf(history) },
    ...{ atMs, steadyMs: atMs, bases: [base], chain: null, first: 0, last: 0, cut: null },
    warnings: [],
  };
}

/** Returns the point at the end of a segment. It has no bases if no backup precedes it. */
function endPoint(
  history: ClusterHistory,
  stretch: Stretch,
  last: number,
  end: Manifest,
): RestorePoint {
  const atMs = takenAtMs(end);
  const bases = stretch.bases.filter(({ manifest }) => manifest.revision < end.revision).reverse();
  return {
    ...{ history: history.name, clusterId: history.clusterId, revision: revisionOf(history) },
    ...{ atMs, steadyMs: end.lineage?.spans.at(-1)?.from_ms ?? 0, bases, cut: null },
    ...{ chain: stretch.chain, first: stretch.first, last, warnings: [] },
  };
}

async function pointOfSegment(
  archive: Archive,
  id: string,
  choice: HistoryChoice,
  { signal }: ChainReadOptions,
): Promise<RestorePoint> {
  const name = id.split("/")[0];
  const number = Number(id.split("/")[1]);
  const history = archive.histories.find((it) =>
    it.chains.some(({ chain }) => chain.name === name),
  );
  const stretch = history?.chains
    .flatMap(({ stretches }) => stretches)
    .find(({ chain, first, last }) => chain.name === name && first <= number && number <= last);
  const end = stretch && (await segmentManifest(stretch.chain, number, signal));
  if (end instanceof BackupError) {
    throw end;
  }
  const point = history && stretch && end && endPoint(history, stretch, number, end);
  if (!history || !point || point.bases.length === 0) {
    throw new ArchiveRefusal("absent", `no base and segments reach ${id}.`);
  }
  // The name of a segment names its branch, but writing into another cluster needs `--cluster`.
  const given = choice.given ?? (choice.isWhole ? history.clusterId : undefined);
  const wanted = { ...choice, given, ownBranch: undefined };
  chooseHistory({ ...archive, histories: [history] }, wanted);
  return point;
}

/** Returns the positions in a history that have this time, or else those before it branched off. */
async function matchesInHistory(
  archive: Archive,
  history: ClusterHistory,
  atMs: number,
  options: ChainReadOptions,
): Promise<TimeMatch[]> {
  const matches: TimeMatch[] = [];
  for (const period of history.chains.flatMap(periodsOf)) {
    if (period.span.from_ms <= atMs && atMs <= period.span.until_ms) {
      matches.push(...(await matchesInPeriod(history, period, atMs, options.signal)));
    }
  }
  const parent = parentOf(archive, history);
  const inherited = parent ? await matchesInHistory(archive, parent.history, atMs, options) : [];
  const isShared = ({ chain, whole, point }: TimeMatch): boolean => {
    const hasPart = point?.cut?.isInside === true && atMs > point.cut.sinceMs;
    const place = { chain: chain.number, number: whole + Number(hasPart) };
    return parent !== null && comparePositions(place, parent.fork) <= 0;
  };
  // The parent may have stayed idle long after this branch began, so own matches come first.
  return matches.length > 0 ? matches : inherited.filter(isShared);
}

async function matchesInPeriod(
  history: ClusterHistory,
  { stretch, span }: ChainPeriod,
  atMs: number,
  signal?: AbortSignal,
): Promise<TimeMatch[]> {
  const { chain } = stretch;
  const isLater = (manifest: Manifest): boolean => takenAtMs(manifest) > atMs;
  const next = await searchSegments(chain, [span.first + 1, span.last], isLater, signal);
  const whole = next === null ? span.last : next.number - 1;
  const end = await segmentManifest(chain, whole, signal);
  if (end instanceof BackupError) {
    throw end;
  }
  const point = { ...endPoint(history, stretch, whole, end), atMs, steadyMs: span.from_ms };
  const others = span.kind === "unwatched" ? await crossingsNear(stretch, whole, isLater) : [];
  const matchesWith = (found: RestorePoint): TimeMatch[] =>
    [...new Set([whole, ...others])]
      .sort((a, b) => a - b)
      .map((it) => ({ history, chain, whole: it, point: found.bases.length > 0 ? found : null }));
  if (atMs === takenAtMs(end) || (next === null && whole === span.first)) {
    return matchesWith(point);
  }
  // A segment before the span was dated before the clock jumped, so its time is not comparable.
  const lateMs = whole > span.first || takenAtMs(end) === span.from_ms ? takenAtMs(end) : null;
  if (next === null) {
    return matchesWith({
      ...point,
      cut: { lateMs, isInside: false, sinceMs: atMs, untilMs: atMs },
    });
  }
  const sinceMs = next.manifest.lineage?.since_ms ?? takenAtMs(end);
  const isBefore = ({ manifest }: BaseBackup): boolean =>
    manifest.revision >= end.revision &&
    manifest.revision < next.manifest.revision &&
    takenAtMs(manifest) <= atMs &&
    (manifest.revision === end.revision || takenAtMs(manifest) >= sinceMs - clockSlackMs);
  const bases = [...stretch.bases.filter(isBefore).reverse(), ...point.bases];
  const deleted = ({ lineage }: Manifest): number => lineage?.deleted_namespaces ?? NaN;
  const hasDeletion = deleted(next.manifest) > deleted(end);
  const cut = { lateMs, isInside: true, sinceMs, untilMs: takenAtMs(next.manifest), hasDeletion };
  return matchesWith({ ...point, bases, last: next.number, cut });
}

/** Returns the segments near `number` that are not later than a time, while their successor is. */
async function crossingsNear(
  { chain, first, last }: Stretch,
  number: number,
  isLater: (manifest: Manifest) => boolean,
): Promise<number[]> {
  const low = Math.max(first, number - neighboursMax);
  const high = Math.min(last, number + neighboursMax);
  const numbers = Array.from({ length: high - low + 1 }, (_, at) => low + at);
  const sides = await mapConcurrently(chain.target, numbers, async (each) => {
    const found = await segmentManifest(chain, each);
    return found instanceof BackupError ? each > number : isLater(found);
  });
  return numbers.filter((_, at) => sides[at] === false && sides[at + 1] !== false);
}

/** Returns the error for a time that cannot be restored. It names the nearest ones that can. */
function unrestorableTime(
  archive: Archive,
  histories: readonly ClusterHistory[],
  atMs: number,
  showTime: (atMs: number) => string,
): ArchiveRefusal {
  const borders = histories.flatMap((history) => [
    ...restorablePeriods(history).flatMap(({ span }) => [span.from_ms, span.until_ms]),
    ...history.backups.map(({ manifest }) => takenAtMs(manifest)),
  ]);
  const beforeMs = Math.max(...borders.filter((ms) => ms < atMs));
  const afterMs = Math.min(...borders.filter((ms) => ms > atMs));
  const before = beforeMs > -Infinity;
  const after = afterMs < Infinity;
  const place = !before ? "before the oldest" : after ? "in a gap between the" : "after the newest";
  const chains = histories.flatMap((history) => history.chains);
  const others = archive.histories.length > histories.length;
  const unread = archive.backups.findLast(({ problem }) => problem?.code === "target")?.problem;
  const lines = [
    `${showTime(atMs)} lies ${place} moment${before && after ? "s" : ""} that can be restored.`,
    ...(before ? [`The nearest earlier one is ${showTime(beforeMs)}.`] : []),
    ...(after ? [`The nearest later one is ${showTime(afterMs)}.`] : []),
    ...chains.flatMap(({ problems }) => [...problems.values()]),
    ...chains.flatMap(({ refusal }) => refusal?.message ?? []),
    ...(unread ? [unread.message] : []),
    ...(chains.length > 0 ? [] : ["The target has no continuous backup; see --backup-continuous."]),
    ...(others ? ["`flotilla backups` lists other histories, which --cluster chooses."] : []),
  ];
  const mayCome = histories.some((history) => (headOf(history)?.untilMs ?? Infinity) < atMs);
  return new ArchiveRefusal(mayCome ? "early" : "absent", lines.join("\n"));
}
