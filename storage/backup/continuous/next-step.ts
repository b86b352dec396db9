import {
  type Archive,
  branchOf,
  headOf,
  type ClusterHistory,
  isNamed,
  markOf,
  succeeds,
  surveyArchive,
} from "../archive.ts";
import { type Chain, chainIn, listChains, readHead, readSign, segmentManifest } from "../chains.ts";
import type { BackupKey } from "../encryption.ts";
import { BackupError } from "../failure.ts";
import type { Manifest } from "../manifest.ts";
import type { Target } from "../target.ts";
import type { SurveyOptions } from "../timeline.ts";
import { openSegment } from "./open-segment.ts";
import { newestPoints, type Point, problemOf } from "./points.ts";

/** A follower has the state at the end of the segment `applied`. That may be gone, or 0. */
export interface ChainPosition {
  readonly chain: string;
  readonly applied: number;
  /** The revision of that segment, if the follower knows it. */
  readonly revision?: number | undefined;
}

/** Options of `nextStep`. */
export interface StepOptions extends Pick<SurveyOptions, "damaged"> {
  readonly keys: readonly BackupKey[];
  /** Like `damaged`, for a segment of the follower's chain. */
  readonly unreadable?: number | undefined;
  /** Whether backups by themselves count as points, too. That costs a survey of the target. */
  readonly isThorough?: boolean;
  /** The text of `--cluster`. No step leads to a branch that it does not name. */
  readonly given?: string | undefined;
  readonly signal?: AbortSignal | undefined;
}

/** A follower's next step towards the newest point of its history. */
export type Step =
  /** The segments up to `last` follow the position. */
  | { readonly type: "segments"; readonly chain: Chain; readonly last: number }
  /** Nothing is newer. The source still had this state at `atMs`, if the target says so. */
  | { readonly type: "current"; readonly atMs: number | null }
  /** No segments lead to the newest point. */
  | { readonly type: "gap"; readonly point: Point; readonly reason: string }
  /**
   * The source has gone on, but there is no step yet. `isNewest`: the position is certainly the
   * newest point that can be restored. `isOtherPast`: the target has another segment there.
   */
  | {
      readonly type: "blocked";
      readonly reason: string;
      readonly isNewest: boolean;
      readonly isOtherPast?: true;
    };

/**
 * Returns the next step from a position. It leaves a branch only for one that has succeeded it.
 * Throws the code `key` if the newest point needs another key.
 */
export async function nextStep(
  target: Target,
  position: ChainPosition,
  { unreadable, ...rest }: StepOptions,
): Promise<Step> {
  const own = unreadable === undefined ? [] : [{ chain: position.chain, number: unreadable }];
  const options = { ...rest, damaged: [...(rest.damaged ?? []), ...own] };
  const chain = chainIn(target, position.chain);
  if (chain === null) {
    throw new BackupError("foreign", `${JSON.stringify(position.chain)} is no chain`);
  }
  const { applied, revision } = position;
  const stored =
    applied > 0 && revision !== undefined ? await revisionAt(chain, applied, options) : null;
  if (stored !== null && stored !== revision) {
    const reason = `the target has another past: its segment ${chain.name}/${applied} ends at the revision ${stored}, and the one that was applied at ${revision}. To change to that past, add --cluster ${chain.cluster}`;
    return { type: "blocked", reason, isNewest: false, isOtherPast: true };
  }
  const quick =
    (await segmentsAfter(chain, applied, options)) ??
    (options.isThorough || applied === 0 ? null : await quietEnd(target, chain, applied, options));
  if (quick !== null) {
    return quick;
  }
  const all = await surveyArchive(target, { ...options, cluster: chain.cluster });
  const archive = { ...all, histories: all.histories.filter((it) => isNamed(it, options.given)) };
  // A segment that has arrived meanwhile is no gap.
  return (
    (await segmentsAfter(chain, applied, options)) ?? stepIn(archive, chain, position, options)
  );
}

/** Returns the revision at which a segment ends, even if it is gone. Null if nothing tells. */
async function revisionAt(
  chain: Chain,
  number: number,
  options: StepOptions,
): Promise<number | null> {
  const at = await segmentManifest(chain, number, options.signal);
  if (!(at instanceof BackupError)) {
    return at.revision;
  }
  const next = await segmentManifest(chain, number + 1, options.signal);
  if (!(next instanceof BackupError)) {
    return next.lowest_revision ?? null;
  }
  const sign = await readSign(chain, options);
  return sign?.number === number ? sign.manifest.revision : null;
}

/** Number of segments that one step may have. */
const segmentsMax = 100;

async function segmentsAfter(
  chain: Chain,
  applied: number,
  { damaged = [], signal }: StepOptions,
): Promise<Step | null> {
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

/** Returns the step of a follower whose source is idle or dead, without a survey. Else null. */
async function quietEnd(
  target: Target,
  chain: Chain,
  applied: number,
  options: StepOptions,
): Promise<Step | null> {
  const sign = await readSign(chain, options);
  const head = sign?.number === applied ? sign : await readHead(chain, options, applied);
  if (head?.number !== applied) {
    return null;
  }
  for (const other of await listChains(target, options.signal)) {
    const isLater = other.cluster === chain.cluster && other.number > chain.number;
    const end = isLater && ((await readSign(other, options)) ?? (await readHead(other, options)));
    if (
      end &&
      (branchOf(end) === branchOf(head) || end.manifest.lineage?.after.includes(markOf(head)))
    ) {
      return null;
    }
  }
  return { type: "current", atMs: head.untilMs };
}

async function stepIn(
  archive: Archive,
  chain: Chain,
  { applied, revision: known }: ChainPosition,
  options: StepOptions,
): Promise<Step> {
  const history = historyAfter(archive, chain);
  if (typeof history === "string") {
    return { type: "blocked", reason: history, isNewest: false };
  }
  const own = history.chains.find((it) => it.chain.name === chain.name);
  const at = await segmentManifest(chain, applied, options.signal);
  // If the segment is gone, a later one keeps an older backup from counting as newer.
  const later = own?.stretches.find(({ first }) => first > applied)?.start.lowest_revision;
  const end = own?.head && own.head.number >= applied ? own.head.manifest.revision : undefined;
  const bound = known ?? later ?? end;
  const revision = applied === 0 ? -1 : at instanceof BackupError ? bound : at.revision;
  const isNewer = ({ chain: other, last, bases }: Point): boolean =>
    other === null
      ? options.isThorough === true && (bases[0]?.manifest.revision ?? 0) > (revision ?? 0)
      : applied === 0 || (other.number - chain.number || last - applied) > 0;
  const reason =
    own === undefined
      ? `the source goes on in the branch ${history.name}, or its old segments have expired`
      : ([...own.problems].find(([number]) => number > applied)?.[1] ??
        `the segments after ${chain.name}/${applied} have expired, or the source has had a gap`);
  const passed: string[] = [];
  for (const point of newestPoints(history).filter(isNewer)) {
    if (point.chain === null && revision === undefined) {
      const why = `${chain.name}/${applied} is gone, so the command cannot tell whether a backup is newer`;
      return { type: "blocked", reason: why, isNewest: false };
    }
    const problem = point.chain === null ? await problemOf(point, options) : null;
    if (problem?.code === "key") {
      throw problem;
    }
    if (problem === null) {
      await (point.chain && openSegment(point.chain, point.last, options));
      return { type: "gap", point: { ...point, warnings: [...point.warnings, ...passed] }, reason };
    }
    passed.push(`a newer backup is passed over: ${problem.message}`);
  }
  const head = headOf(history);
  const heir = archive.histories.find(
    (it) =>
      it.clusterId === history.clusterId &&
      newestPoints(it).length > 0 &&
      headOf(it)?.manifest.lineage?.after.includes(head ? markOf(head) : ""),
  );
  if (heir !== undefined && options.isThorough) {
    const why = `the branch ${heir.name} has just begun, and may take the place of ${history.name}`;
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

/** Returns the history of a chain, or the one that has succeeded it. A text says why none is. */
function historyAfter({ target, histories: all }: Archive, chain: Chain): ClusterHistory | string {
  const branches = all.filter(({ clusterId }) => clusterId.startsWith(chain.cluster));
  const own = branches.find((it) => it.chains.some((each) => each.chain.name === chain.name));
  const histories = branches.filter((it) => it === own || newestPoints(it).length > 0);
  const heirs = histories.filter((it) => own === undefined || it === own || succeeds(it, own));
  const [open, other] = heirs.filter((it) => !histories.some((later) => succeeds(later, it)));
  if (open === undefined) {
    return own ?? `${target.name} has nothing of the cluster ${chain.cluster}`;
  }
  return other === undefined ? open : `the source has the branches ${open.name} and ${other.name}`;
}
