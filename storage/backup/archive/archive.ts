import { basename } from "node:path";
import { followsClock, jumpMin } from "../../../cluster/jumps.ts";
import { recoveryJump } from "../../../cluster/types.ts";
import { checkFiles, findBackup, type ListedBackup } from "../files/catalog.ts";
import { firstBranch, provenLengthMs, type SegmentPosition } from "../files/lineage.ts";
import { formatVersion } from "../files/manifest.ts";
import { allKeysOf } from "../records/counts.ts";
import {
  ArchiveRefusal,
  BackupError,
  hasCode,
  isArchived,
  isRefusedFile,
} from "../targets/backup-error.ts";
import type { Target } from "../targets/target.ts";
import { type Chain, chainIn, shortIdLength, type ChainHead, readSignOfLife } from "./chains.ts";
import {
  type BaseBackup,
  type ScannedChain,
  compareBackups,
  scheduledName,
  scanChain,
  type ChainScanOptions,
  takenAtMs,
} from "./timeline.ts";

/**
 * One line of descent of a cluster's states: the chains and backups of one branch. A cluster begins
 * a new branch when it may have lost changes, as after a recovery.
 */
export interface ClusterHistory {
  /** The value of `--cluster` that selects this history. */
  readonly name: string;
  readonly clusterId: string;
  readonly branch: number;
  /** Chains and backups are sorted oldest first. Only complete backups are listed. */
  readonly chains: readonly ScannedChain[];
  readonly backups: readonly BaseBackup[];
  /** Backups that are newer than the segments of all branches, so that their branch is unknown. */
  readonly unassignedBackups: readonly BaseBackup[];
}

/** The backups and chains in a target, and the histories that they form. */
export interface Archive {
  readonly target: Target;
  /** Includes the backups that have a problem. */
  readonly backups: readonly ListedBackup[];
  readonly chains: readonly ScannedChain[];
  readonly histories: readonly ClusterHistory[];
}

interface ArchiveScanOptions extends ChainScanOptions {
  /** Reads only the chains of this cluster: a prefix of its id, or the name of a branch. */
  readonly cluster?: string | undefined;
  /** Called for each chain that the target refuses. Unless it throws, the chain is skipped. */
  readonly onRefused?: (chain: Chain, problem: BackupError) => void;
}

/** The inputs from which a command chooses a history. */
export interface HistoryChoice {
  /** The text of `--cluster`. */
  readonly given?: string | undefined;
  /** The cluster that the command writes into, and its branch if that is known. */
  readonly ownId?: string | undefined;
  readonly ownBranch?: number | undefined;
  /** Whether a whole cluster is restored. It is empty, so it needs another cluster's history. */
  readonly isWhole: boolean;
}

/** Number of folders of a bucket that are read at the same time. */
const bucketConcurrency = 32;
/** A history counts as ended when it has written nothing for this number of intervals. */
const silentIntervals = 3;
const defaultIntervalMs = 10_000;
/** A whole restore raises the revision by more than this, unless it jumps to the clock. */
const restoreJump = 8 * recoveryJump;

/**
 * Finds out which points a target can restore, and from which files. Commands, retention and health
 * checks all start here. It needs no key, and reads the data only of segments that were reported as
 * damaged.
 */
export async function scanArchive(
  target: Target,
  options: ArchiveScanOptions = {},
): Promise<Archive> {
  const { signal, cluster = "", onRefused } = options;
  const folders = ((await target.list(signal))?.folders ?? []).filter((it) => it !== "lost+found");
  const others = folders.filter((name) => chainIn(target, name) === null);
  const found = await mapConcurrently(
    target,
    [target, ...others.map((it) => target.below(it))],
    (folder) => checkedBackup(folder, signal),
  );
  const backups = found.filter((backup) => backup !== null);
  const bases = backups.filter((it): it is BaseBackup => it.problem === null).sort(compareBackups);
  const wanted = folders
    .flatMap((name) => chainIn(target, name) ?? [])
    .filter((chain) => chain.cluster.startsWith(cluster.slice(0, shortIdLength)))
    .sort((a, b) => a.number - b.number);
  const scans = await mapConcurrently(target, wanted, (chain) =>
    scanChain(chain, bases, options).catch((error: unknown) =>
      hasCode(error, "target") ? { chain, error } : Promise.reject(error),
    ),
  );
  const read = scans.filter((it): it is ScannedChain => !("error" in it));
  const chains: ScannedChain[] = [];
  for (const each of scans) {
    if (!("error" in each)) {
      chains.push(each);
      continue;
    }
    const { chain, error } = each;
    if (isRefusedFile(error) && (await hasEnded(chain, error, read, options))) {
      const nothing = { head: null, spans: [], stretches: [], problems: new Map() };
      chains.push({ ...nothing, chain, refusal: error });
    } else if (onRefused === undefined) {
      throw cluster === "" ? unreadableButNeeded(`the chain ${chain.name}`, error, true) : error;
    } else {
      onRefused(chain, error);
    }
  }
  return { target, backups, chains, histories: historiesOf(chains, bases) };
}

/** Returns whether an unreadable chain is superseded by a later one that has a base backup. */
async function hasEnded(
  chain: Chain,
  refusal: BackupError,
  others: readonly ScannedChain[],
  options: ArchiveScanOptions,
): Promise<boolean> {
  const branches = others
    .filter((it) => it.chain.cluster === chain.cluster && it.chain.number > chain.number)
    .filter(({ stretches }) => stretches.some(({ bases }) => bases.length > 0))
    .flatMap(({ head }) => (head ? branchOf(head) : []));
  const sign = branches.length > 0 ? await readSignOfLife(chain, options) : null;
  // A chain of another branch may still grow, unless its sign of life is old enough to be archived.
  return sign === null
    ? branches.some((branch) => branch === chain.number || isArchived(refusal))
    : branches.includes(branchOf(sign));
}

/**
 * Maps items concurrently for a bucket, but one at a time for a directory, because calls to a hung
 * mount would occupy all threads.
 */
export async function mapConcurrently<Item, Result>(
  target: Target,
  items: readonly Item[],
  work: (item: Item) => Promise<Result>,
): Promise<Result[]> {
  const results = new Array<Result>();
  const waiting = items.entries();
  const worker = async (): Promise<void> => {
    for (const [at, item] of waiting) {
      results[at] = await work(item);
    }
  };
  const width = target.name.startsWith("s3://") ? bucketConcurrency : 1;
  await Promise.all(Array.from({ length: width }, worker));
  return results;
}

async function checkedBackup(folder: Target, signal?: AbortSignal): Promise<ListedBackup | null> {
  const name = basename(folder.name);
  const found = await findBackup(name, folder, signal).catch((problem: unknown) =>
    hasCode(problem, "target")
      ? { name, target: folder, manifest: null, problem }
      : Promise.reject(problem),
  );
  return found?.manifest
    ? { ...found, problem: await checkFiles(folder, found.manifest, "sizes", signal) }
    : found;
}

function historiesOf(all: readonly ScannedChain[], bases: readonly BaseBackup[]): ClusterHistory[] {
  const whole = bases.filter(({ manifest }) => manifest.version === formatVersion);
  const manifests = [...all.flatMap(({ head }) => head ?? []), ...whole].map((it) => it.manifest);
  return [...new Set(manifests.map((it) => it.cluster_id))].sort().flatMap((clusterId) => {
    const branches = new Map<number, ScannedChain[]>();
    let branch = firstBranch;
    for (const each of all.filter((it) => it.chain.cluster === shortId(clusterId))) {
      branch = each.head === null ? branch : branchOf(each.head);
      branches.set(branch, [...(branches.get(branch) ?? []), each]);
    }
    const own = whole.filter(({ manifest }) => manifest.cluster_id === clusterId);
    if (branches.size <= 1) {
      const chains = branches.get(branch) ?? [];
      return { name: clusterId, clusterId, branch, chains, backups: own, unassignedBackups: [] };
    }
    const ends = [...branches.values()].flat().map(({ head }) => head?.manifest.revision ?? 0);
    const unassignedBackups = own.filter(({ manifest }) => manifest.revision > Math.max(...ends));
    return [...branches].map(([branch, chains]) => {
      const backups = own.filter((base) => chains.some((chain) => hasBase(chain, base)));
      return {
        name: branchName(clusterId, branch),
        clusterId,
        branch,
        chains,
        backups,
        unassignedBackups,
      };
    });
  });
}

function hasBase({ head, stretches }: ScannedChain, base: BaseBackup): boolean {
  return (
    head?.manifest.lineage?.bases.some(({ id }) => id === base.manifest.backup_id) ??
    stretches.some(({ bases }) => bases.includes(base))
  );
}

function shortId(clusterId: string): string {
  return clusterId.slice(0, shortIdLength);
}

/** Returns the text that names a branch in `--cluster`. */
export function branchName(clusterId: string, branch: number): string {
  return `${shortId(clusterId)}-${branch}`;
}

/** Returns the number of the branch to which a segment belongs. */
export function branchOf({ manifest }: Pick<ChainHead, "manifest">): number {
  return manifest.lineage?.branch ?? firstBranch;
}

/** Returns the newest segment of a history that is known, readable or not. */
export function headOf({ chains }: ClusterHistory): ChainHead | null {
  return chains.findLast(({ head }) => head !== null)?.head ?? null;
}

/** Returns a text that changes whenever a chain gets a segment or a sign of life. */
export function headFingerprint({ manifest, untilMs }: ChainHead): string {
  return `${manifest.backup_id}@${untilMs}`;
}

/** Returns the highest revision that a history is known to have reached. */
export function revisionOf(history: ClusterHistory): number {
  const ends = [headOf(history), history.backups.at(-1)];
  return Math.max(0, ...ends.map((end) => end?.manifest.revision ?? 0));
}

/** Returns the history from which `history` has branched off, and their last common segment. */
export function parentOf(
  { histories }: Archive,
  history: ClusterHistory,
): { readonly history: ClusterHistory; readonly fork: SegmentPosition } | null {
  const [fork] = history.chains.flatMap(({ head }) => head?.manifest.lineage?.fork ?? []);
  const parent = histories.find(
    ({ clusterId, branch, chains }) =>
      clusterId === history.clusterId &&
      branch < history.branch &&
      chains.some(({ chain }) => chain.number === fork?.chain),
  );
  return parent && fork ? { history: parent, fork } : null;
}

/**
 * Returns whether `later` has replaced `earlier`. That requires that `later` is a newer branch of
 * the same cluster or was restored from it, and that `earlier` has written nothing since.
 */
export function succeeds(later: ClusterHistory, earlier: ClusterHistory): boolean {
  const restored = restoredRevisionIn(later);
  const distance = followsClock(restored) ? jumpMin / 2 : restoreJump;
  const isSuccessor =
    later.clusterId === earlier.clusterId
      ? later.branch > earlier.branch
      : restored > revisionOf(earlier) + distance && 2 * keysOf(later) >= keysOf(earlier);
  const end = headOf(earlier);
  // Without a sign of life, an idle cluster looks like one that has ended.
  if (
    !isSuccessor ||
    end === null ||
    end.isSignRefused === true ||
    (!end.manifest.lineage && later.clusterId !== earlier.clusterId)
  ) {
    return false;
  }
  if (headOf(later) === null || changesOf(later) === null) {
    // `later` may have begun without a lineage. Then only timestamps show whether `earlier` had
    // ended.
    const since = later.backups.find((it) => it.manifest.revision > revisionOf(earlier));
    return since !== undefined && timesOf(earlier).untilMs < takenAtMs(since.manifest);
  }
  const intervalMs = end.manifest.lineage?.interval_ms ?? defaultIntervalMs;
  const spans = later.chains
    .filter(({ head }) => head?.manifest.lineage?.after.includes(headFingerprint(end)))
    .flatMap((chain) => chain.spans);
  // A cluster that writes no more segments is still alive if it takes backups.
  const isAlive = earlier.backups.some(
    ({ manifest }) =>
      manifest.revision >= end.manifest.revision && takenAtMs(manifest) > (spans[0]?.from_ms ?? 0),
  );
  const livedMs = isAlive ? 0 : spans.reduce((sum, it) => sum + provenLengthMs(it, intervalMs), 0);
  return livedMs >= silentIntervals * intervalMs;
}

/**
 * Returns the revision at which a history was restored. Outages raise revisions, too, so its
 * highest revision is used only if no backup records the restore.
 */
function restoredRevisionIn(history: ClusterHistory): number {
  const said = history.backups.flatMap(({ manifest }) => manifest.restored_revision ?? []);
  return said.length > 0 ? Math.max(...said) : revisionOf(history);
}

function keysOf({ backups }: ClusterHistory): number {
  const newest = backups.at(-1);
  return newest === undefined ? 0 : allKeysOf(newest.manifest.counts);
}

/** Returns the number of changes in the segments of a history, or null if that is unknown. */
function changesOf({ chains }: ClusterHistory): number | null {
  const counts = chains.map(({ head }) => (head ? (head.manifest.lineage?.changes ?? NaN) : 0));
  const sum = counts.reduce((all, count) => all + count, 0);
  return Number.isNaN(sum) ? null : sum;
}

function hasData(history: ClusterHistory): boolean {
  return (
    changesOf(history) !== 0 || history.backups.some((it) => allKeysOf(it.manifest.counts) > 0)
  );
}

function timesOf(history: ClusterHistory): { readonly fromMs: number; readonly untilMs: number } {
  const times = [
    ...history.backups.map(({ manifest }) => takenAtMs(manifest)),
    ...history.chains.flatMap(({ head }) => head?.untilMs ?? []),
  ];
  return { fromMs: Math.min(...times), untilMs: Math.max(...times) };
}

/** Returns whether a value of `--cluster` matches a history. Without a value, all match. */
export function isNamed({ clusterId, branch }: ClusterHistory, given = ""): boolean {
  return clusterId.startsWith(given) || branchName(clusterId, branch) === given;
}

/** Returns the histories that a command may mean. */
export function candidatesOf(
  { histories }: Archive,
  choice: HistoryChoice,
): readonly ClusterHistory[] {
  const { given, ownId, ownBranch, isWhole } = choice;
  const named = histories.filter((it) => isNamed(it, given));
  if (isWhole) {
    const others = named.filter(({ clusterId }) => clusterId !== ownId);
    const filled = others.filter(hasData);
    return [filled, others].find((each) => each.length > 0) ?? named;
  }
  const own = named.filter(
    ({ clusterId, branch }) => clusterId === ownId && branch === (ownBranch ?? branch),
  );
  return own.length > 0 || given === undefined ? own : named;
}

/** Returns the history that a command shall use. Throws an `ArchiveRefusal` rather than guess. */
export function chooseHistory(archive: Archive, choice: HistoryChoice): ClusterHistory {
  checkBackupsReadable(archive, choice);
  const candidates = candidatesOf(archive, choice);
  const open = candidates.filter((it) => !candidates.some((other) => succeeds(other, it)));
  const { target, histories } = archive;
  checkClustersKnown(archive, choice, open);
  if (open[0] !== undefined && open.length === 1) {
    return open[0];
  }
  if (candidates.length > 0) {
    throw ambiguousHistory(`${target.name} has several histories`, candidates);
  }
  if (choice.given === undefined && histories.length > 0) {
    throw ambiguousHistory(
      `${target.name} has no backup of this cluster, only of others`,
      histories,
    );
  }
  const whose = choice.given === undefined ? "" : ` of the cluster ${choice.given}`;
  throw new ArchiveRefusal("absent", `${target.name} has no complete backup${whose}`);
}

/** Throws if a backup that may be the newest one cannot be read. */
function checkBackupsReadable(archive: Archive, { given, ownId, isWhole }: HistoryChoice): void {
  const id = shortId(given ?? (isWhole ? "" : (ownId ?? "")));
  const unread = archive.backups.find(({ name, manifest, problem }) => {
    const owner = manifest?.cluster_id ?? scheduledName.exec(name)?.[1];
    const mayBeMeant = owner?.startsWith(id) ?? (given === undefined || name.includes(id));
    return problem?.code === "target" && mayBeMeant && !isOutdated(archive, name);
  });
  if (unread?.problem) {
    throw unreadableButNeeded(`the backup ${unread.name}`, unread.problem, given === undefined);
  }
}

/** Returns whether a later backup or segments are known to supersede an unreadable backup. */
function isOutdated({ backups, chains }: Archive, folder: string): boolean {
  const [, owner, number] = scheduledName.exec(folder) ?? [];
  const isLater = ({ name, problem }: ListedBackup): boolean => {
    const [, its, step] = scheduledName.exec(name) ?? [];
    return problem === null && its === owner && Number(step) > Number(number) && name > folder;
  };
  const isSupersededInChain = ({ head, stretches }: ScannedChain): boolean =>
    head?.manifest.lineage?.bases.some((it) => it.folder === folder) === true &&
    stretches.some(({ last, bases }) => last === head.number && bases.length > 0);
  return backups.some(isLater) || chains.some(isSupersededInChain);
}

function unreadableButNeeded(what: string, problem: BackupError, isOpen: boolean): BackupError {
  const other = isOpen ? " If it is of another cluster, add --cluster." : "";
  const advice = `The command cannot go on, because ${what} may be needed.${other}`;
  return new BackupError("target", `${problem.message}\n${advice}`, problem.cause);
}

/** Throws if the user may mean another cluster, whose last chain has no readable segment. */
function checkClustersKnown(
  { chains, histories }: Archive,
  { given, ownId, isWhole }: HistoryChoice,
  [chosen]: readonly ClusterHistory[],
): void {
  const lasts = new Map(chains.map((it) => [it.chain.cluster, it]));
  if (isWhole && given === undefined) {
    for (const [cluster, { head, problems }] of lasts) {
      const [problem] = head === null ? problems.values() : [];
      if (problem && chosen && ![chosen.clusterId, ownId].some((id) => id?.startsWith(cluster))) {
        throw ambiguousHistory(
          `the history of the cluster ${cluster} is unknown: ${problem}`,
          histories,
        );
      }
    }
  }
}

/** Returns the error that lists several histories and asks the user to choose one. */
export function ambiguousHistory(
  why: string,
  histories: readonly ClusterHistory[],
): ArchiveRefusal {
  const lines = histories.map((it) => `  --cluster ${it.name}  ${describeHistory(it)}`);
  const ask = `${why}. To choose one, add --cluster:`;
  return new ArchiveRefusal("ambiguous", [ask, ...lines].join("\n"));
}

/** Describes a history for users: its period, and its numbers of keys and changes. */
export function describeHistory(history: ClusterHistory): string {
  const { fromMs, untilMs } = timesOf(history);
  const changes = changesOf(history);
  const [from, until] = [fromMs, untilMs].map((ms) => new Date(ms).toJSON() as string | null);
  const parts = [
    `keys in its last backup: ${keysOf(history)}`,
    ...(history.chains.length > 0 ? [`changes in segments: ${changes ?? "unknown"}`] : []),
  ];
  return `${from ?? "?"} to ${until ?? "?"}; ${parts.join("; ")}`;
}
