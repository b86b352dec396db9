import {
  type Archive,
  branchOf,
  headOf,
  type ClusterHistory,
  isNamed,
  headFingerprint,
  succeeds,
  scanArchive,
} from "../archive/archive.ts";
import {
  type Chain,
  chainIn,
  listChains,
  readHead,
  readSignOfLife,
  segmentManifest,
} from "../archive/chains.ts";
import type { ChainScanOptions } from "../archive/timeline.ts";
import type { BackupKey } from "../files/encryption.ts";
import { comparePositions, type SegmentPosition } from "../files/lineage.ts";
import type { Manifest } from "../files/manifest.ts";
import { BackupError } from "../targets/backup-error.ts";
import type { Target } from "../targets/target.ts";
import { newestPoints, type RestorePoint, verifyBaseOf } from "./points.ts";
import { openSegment } from "./read-segments.ts";

/**
 * How far a standby has come: it has the state at the end of the segment `applied`. That segment
 * may have expired, and is 0 before the first load.
 */
export interface ChainPosition {
  readonly chain: string;
  readonly applied: number;
  /** The revision of that segment, if the replicator knows it. */
  readonly revision?: number | undefined;
  /** The last segment that it has begun to apply, if that is not `applied`. */
  readonly applying?: number | undefined;
  /** The stamp of that last segment, if the replicator knows it. */
  readonly stamp?: string | undefined;
}

interface NextStepOptions extends Pick<ChainScanOptions, "damaged"> {
  readonly keys: readonly BackupKey[];
  /** Like `damaged`, for a segment of the replicator's chain. */
  readonly unreadable?: number | undefined;
  /** Whether backups without segments count as points, too. That needs a scan of the target. */
  readonly isThorough?: boolean;
  /** The value of `--cluster`. Branches that do not match it are ignored. */
  readonly given?: string | undefined;
  readonly signal?: AbortSignal | undefined;
}

/** A replicator's next step towards the newest point of its history. */
export type ReplicationStep =
  /** The segments up to `last` follow the position. */
  | { readonly type: "segments"; readonly chain: Chain; readonly last: number }
  /** Nothing is newer. The source still had this state at `atMs`, if the target says so. */
  | { readonly type: "current"; readonly atMs: number | null }
  /** No unbroken range of segments leads to the newest point, so it must be loaded from a base. */
  | { readonly type: "gap"; readonly point: RestorePoint; readonly reason: string }
  /**
   * The source has newer changes that cannot be applied yet. `isNewest` is true if the position is
   * certainly the newest point that can be restored.
   */
  | { readonly type: "blocked"; readonly reason: string; readonly isNewest: boolean }
  /** The source has continued from another state, so it may lack changes of the standby. */
  | { readonly type: "diverged"; readonly reason: string };

/**
 * Returns what a standby should do next. No step leaves the standby's branch, because a new branch
 * means that the source may have lost changes. Throws the code `key` if the newest point needs
 * another key.
 */
export async function nextStep(
  target: Target,
  position: ChainPosition,
  { unreadable, ...rest }: NextStepOptions,
): Promise<ReplicationStep> {
  const own = unreadable === undefined ? [] : [{ chain: position.chain, number: unreadable }];
  const options = { ...rest, damaged: [...(rest.damaged ?? []), ...own] };
  const chain = chainIn(target, position.chain);
  if (chain === null) {
    throw new BackupError("foreign", `${JSON.stringify(position.chain)} is no chain`);
  }
  const { applied } = position;
  const mismatch = applied > 0 ? await mismatchAt(chain, position, options) : null;
  if (mismatch !== null) {
    return { type: "diverged", reason: `the target has another past: ${mismatch}` };
  }
  const quick =
    (await segmentsAfter(chain, applied, options)) ??
    (options.isThorough || applied === 0
      ? null
      : await stepIfUpToDate(target, chain, applied, options));
  if (quick !== null) {
    return quick;
  }
  const all = await scanArchive(target, { ...options, cluster: chain.cluster });
  const archive = { ...all, histories: all.histories.filter((it) => isNamed(it, options.given)) };
  // A segment that has arrived meanwhile is no gap.
  return (
    (await segmentsAfter(chain, applied, options)) ??
    stepInArchive(archive, chain, position, options)
  );
}

/** Describes how the target's segments differ from those that were applied, or returns null. */
async function mismatchAt(
  chain: Chain,
  { applied, applying = applied, revision, stamp }: ChainPosition,
  options: NextStepOptions,
): Promise<string | null> {
  if (revision === undefined) {
    return null;
  }
  const end = await endOf(chain, applied, options);
  if (end !== null && end.revision !== revision) {
    return `its segment ${chain.name}/${applied} ends at the revision ${end.revision}, and the one that was applied at ${revision}`;
  }
  const last = stamp && applying > applied ? await endOf(chain, applying, options) : end;
  return stamp && (last?.stamp ?? stamp) !== stamp
    ? `its segment ${chain.name}/${applying} is not the one that was applied`
    : null;
}

/** Returns the revision and stamp at the end of a segment, even if the segment has expired. */
async function endOf(
  chain: Chain,
  number: number,
  options: NextStepOptions,
): Promise<{ readonly revision: number; readonly stamp?: string } | null> {
  const known = ({ revision, lineage }: Manifest) => ({ revision, stamp: lineage?.stamp ?? "" });
  const at = await segmentManifest(chain, number, options.signal);
  if (!(at instanceof BackupError)) {
    return known(at);
  }
  const next = await segmentManifest(chain, number + 1, options.signal);
  if (!(next instanceof BackupError)) {
    return next.lowest_revision === undefined ? null : { revision: next.lowest_revision };
  }
  const sign = await readSignOfLife(chain, options);
  return sign?.number === number ? known(sign.manifest) : null;
}

/** Number of segments that one step may have. */
const segmentsMax = 100;

async function segmentsAfter(
  chain: Chain,
  applied: number,
  { damaged = [], signal }: NextStepOptions,
): Promise<ReplicationStep | null> {
  let [last, before]: [number, Manifest | null] = [applied, null];
  const isDamaged = (number: number): boolean =>
    damaged.some((it) => it.chain === chain.name && it.number === number);
  while (last > 0 && last < applied + segmentsMax && !isDamaged(last + 1)) {
    const next: Manifest | BackupError = await segmentManifest(chain, last + 1, signal);
    if (next instanceof BackupError || (before && before.revision !== next.lowest_revision)) {
      break;
    }
    [last, before] = [last + 1, next];
  }
  return last > applied ? { type: "segments", chain, last } : null;
}

/** Returns `current` if the source has written nothing new, or else null. Needs no full scan. */
async function stepIfUpToDate(
  target: Target,
  chain: Chain,
  applied: number,
  options: NextStepOptions,
): Promise<ReplicationStep | null> {
  const sign = await readSignOfLife(chain, options);
  const head = sign?.number === applied ? sign : await readHead(chain, options, applied);
  if (head?.number !== applied) {
    return null;
  }
  for (const other of await listChains(target, options.signal)) {
    const isLater = other.cluster === chain.cluster && other.number > chain.number;
    const end =
      isLater && ((await readSignOfLife(other, options)) ?? (await readHead(other, options)));
    if (
      end &&
      (branchOf(end) === branchOf(head) ||
        end.manifest.lineage?.after.includes(headFingerprint(head)))
    ) {
      return null;
    }
  }
  return { type: "current", atMs: head.untilMs };
}

async function stepInArchive(
  archive: Archive,
  chain: Chain,
  position: ChainPosition,
  options: NextStepOptions,
): Promise<ReplicationStep> {
  const { own, successors } = historiesAround(archive, chain);
  // The replicator first takes all that its own branch has.
  const step: ReplicationStep =
    typeof own === "string"
      ? { type: "blocked", reason: own, isNewest: false }
      : await stepInHistory(archive, own, chain, position, options);
  if (step.type === "gap" || successors.length === 0) {
    return step;
  }
  const names = successors.map(({ name }) => `--cluster ${name}`).join(" or ");
  const reason = `the source has been recovered or put back to an older copy, and goes on in another branch (${names})`;
  return { type: "diverged", reason };
}

async function stepInHistory(
  archive: Archive,
  history: ClusterHistory,
  chain: Chain,
  position: ChainPosition,
  options: NextStepOptions,
): Promise<ReplicationStep> {
  const { applied, revision: known } = position;
  const own = history.chains.find((it) => it.chain.name === chain.name);
  const at = await segmentManifest(chain, applied, options.signal);
  // If the segment has expired, a later one bounds its revision. Otherwise an old backup could seem
  // newer.
  const later = own?.stretches.find(({ first }) => first > applied)?.start.lowest_revision;
  const end = own?.head && own.head.number >= applied ? own.head.manifest.revision : undefined;
  const bound = known ?? later ?? end;
  const revision = applied === 0 ? -1 : at instanceof BackupError ? bound : at.revision;
  const isNewer = ({ chain: other, last, bases }: RestorePoint): boolean =>
    other === null
      ? options.isThorough === true && (bases[0]?.manifest.revision ?? 0) > (revision ?? 0)
      : applied === 0 || (other.number - chain.number || last - applied) > 0;
  const reason =
    own === undefined
      ? `the segments of ${chain.name} have expired`
      : ([...own.problems].find(([number]) => number > applied)?.[1] ??
        `the segments after ${chain.name}/${applied} have expired, or the source has had a gap`);
  const passed: string[] = [];
  for (const point of newestPoints(history).filter(isNewer)) {
    if (point.chain === null && revision === undefined) {
      const why = `${chain.name}/${applied} is gone, so the command cannot tell whether a backup is newer`;
      return { type: "blocked", reason: why, isNewest: false };
    }
    const problem = point.chain === null ? await verifyBaseOf(point, options) : null;
    if (problem?.code === "key") {
      throw problem;
    }
    if (problem === null) {
      const doubt = applied > 0 ? whyDescentIsUncertain(history, chain, position) : null;
      if (doubt !== null) {
        return { type: "diverged", reason: `the source may run from an older copy: ${doubt}` };
      }
      if (point.chain !== null) {
        await openSegment(point.chain, point.last, options);
      }
      return { type: "gap", point: { ...point, warnings: [...point.warnings, ...passed] }, reason };
    }
    passed.push(`a newer backup is passed over: ${problem.message}`);
  }
  const head = headOf(history);
  const successor = archive.histories.find(
    (it) =>
      it.clusterId === history.clusterId &&
      newestPoints(it).length > 0 &&
      headOf(it)?.manifest.lineage?.after.includes(head ? headFingerprint(head) : ""),
  );
  if (successor !== undefined && options.isThorough) {
    const why = `the branch ${successor.name} has just begun, and may take the place of ${history.name}`;
    return { type: "blocked", reason: why, isNewest: false };
  }
  return head !== null && head === own?.head && head.number === applied
    ? { type: "current", atMs: head.untilMs }
    : {
        type: "blocked",
        reason: `${reason}, and no later base can be restored yet`,
        isNewest: true,
      };
}

/** Returns why the chains after a gap may not descend from the standby's position, or null. */
function whyDescentIsUncertain(
  { chains }: ClusterHistory,
  chain: Chain,
  { applied, applying = applied, revision = 0, stamp }: ChainPosition,
): string | null {
  // A source that runs from an old copy begins a new branch only if it sees the segments it lacks.
  const head = chains.find((it) => it.chain.name === chain.name)?.head;
  if (head?.manifest.lineage && head.number < applied) {
    return `the target knows ${chain.name} only up to the segment ${head.number}, and ${applied} was applied`;
  }
  const [next] = chains.flatMap((it) => (it.chain.number > chain.number ? it.stretches : []));
  const isReached = (end: SegmentPosition & { readonly stamp: string }): boolean => {
    const order = comparePositions(end, { chain: chain.number, number: applied });
    // The replicator knows only the stamp of the segment `applying`.
    return order > 0 || (order === 0 && (!stamp || applying > applied || end.stamp === stamp));
  };
  if (next?.start.lineage?.continues?.some(isReached) === false) {
    return `${next.chain.name} continues a state before the segment ${chain.name}/${applied}, which was applied`;
  }
  return next !== undefined && next.start.revision < revision
    ? `${next.chain.name} begins at the revision ${next.start.revision}, and ${revision} was applied`
    : null;
}

/** Returns the history of a chain, or why it is unknown, and the branches that have replaced it. */
function historiesAround(
  { target, histories }: Archive,
  chain: Chain,
): { readonly own: ClusterHistory | string; readonly successors: readonly ClusterHistory[] } {
  const branches = histories.filter(({ clusterId }) => clusterId.startsWith(chain.cluster));
  const usable = branches.filter((it) => newestPoints(it).length > 0);
  const own = branches.find((it) => it.chains.some((each) => each.chain.name === chain.name));
  if (own !== undefined) {
    return { own, successors: usable.filter((it) => succeeds(it, own)) };
  }
  // A branch has the number of its first chain, so an expired chain was in no branch above its
  // number.
  const [only, other] = usable.filter((it) => it.branch <= chain.number);
  const successors = usable.filter(
    (it) => it.branch > chain.number && (!only || succeeds(it, only)),
  );
  if (only === undefined) {
    return { own: `${target.name} has nothing of the cluster ${chain.cluster}`, successors };
  }
  return other === undefined
    ? { own: only, successors }
    : { own: `the source has the branches ${only.name} and ${other.name}`, successors };
}
