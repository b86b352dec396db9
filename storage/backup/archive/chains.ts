import { hash } from "node:crypto";
import { readManifest } from "../files/catalog.ts";
import { type BackupKey, Cipher } from "../files/encryption.ts";
import {
  authenticate,
  encodeManifest,
  keyFor,
  type Manifest,
  segmentVersion,
} from "../files/manifest.ts";
import { BackupError, damaged, isRefusedFile } from "../targets/backup-error.ts";
import type { Target } from "../targets/target.ts";

/**
 * A sequence of segments, each of which continues the previous one. A chain is a folder in the
 * target, with one subfolder for each segment.
 */
export interface Chain {
  /** The name of its folder. */
  readonly name: string;
  readonly target: Target;
  /** The beginning of the id of its cluster. */
  readonly cluster: string;
  /** Grows with each chain of a cluster. */
  readonly number: number;
}

/** The newest segment that a chain is known to have had. */
export interface ChainHead {
  readonly number: number;
  /** Contains the newest lineage of the chain. */
  readonly manifest: Manifest;
  /** The last time at which the cluster is known to have had the state of this segment. */
  readonly untilMs: number;
  /** Whether the sign of life was unreadable, so that the true `untilMs` may be later. */
  readonly isSignRefused?: boolean;
}

/** Options for reading a chain. If one of `keys` fits, the sign of life is authenticated. */
export interface ChainReadOptions {
  readonly keys?: readonly BackupKey[] | undefined;
  readonly signal?: AbortSignal | undefined;
}

/**
 * The sign of life: a file that the writer keeps replacing while the cluster has no changes. It is
 * the manifest of the last segment, with a newer lineage. The leading dot makes it sort before the
 * folders of the segments.
 */
export const signOfLifeFile = ".alive.json";

/** Readers can do without the sign of life, so they do not wait for the long retries of S3. */
const signOfLifeTimeoutMs = 5000;

/** Number of characters of a cluster's id that appear in the names of folders. */
export const shortIdLength = 12;

/** Returns the name of the folder of a chain. */
export function chainName(clusterId: string, number: number): string {
  return `changes-${clusterId.slice(0, shortIdLength)}-${number}`;
}

/** Parses the name of a folder in `parent`. Returns null if it is not the name of a chain. */
export function chainIn(parent: Target, name: string): Chain | null {
  const [, cluster, number] = /^changes-([\w-]{1,12})-([1-9]\d{0,8})$/.exec(name) ?? [];
  return cluster === undefined
    ? null
    : { name, target: parent.below(name), cluster, number: Number(number) };
}

/** Lists the chains of all clusters in a target, sorted by number. */
export async function listChains(parent: Target, signal?: AbortSignal): Promise<Chain[]> {
  const folders = (await parent.list(signal))?.folders ?? [];
  return folders.flatMap((name) => chainIn(parent, name) ?? []).sort((a, b) => a.number - b.number);
}

/** Lists one page of the segments above `after`, ascending. `isCut` says that more follow. */
export async function listSegmentPage(
  chain: Chain,
  after: number,
  signal?: AbortSignal,
): Promise<{ readonly numbers: readonly number[]; readonly isCut: boolean }> {
  // S3 compares whole paths, and "0" sorts after "/". So this skips all files of that segment.
  const listing = await chain.target.list(signal, `${folderOf(after)}0`);
  const all = (listing?.folders ?? []).filter((name) => /^\d{9}$/.test(name)).map(Number);
  const numbers = all.filter((number) => number > after).sort((a, b) => a - b);
  return { numbers, isCut: listing?.isCut === true && numbers.length > 0 };
}

/**
 * Returns the first segment from `low` to `high` whose folder has files, or `high + 1`. It uses a
 * binary search, because a versioned bucket may still list the empty folders of many expired
 * segments.
 */
export async function firstNonEmptyFolder(
  chain: Chain,
  low: number,
  high: number,
  signal?: AbortSignal,
): Promise<number> {
  // Some servers list an empty folder as containing one file with an empty name.
  const isFilled = async (number: number): Promise<boolean> =>
    (await segmentTarget(chain, number).list(signal))?.files.some((name) => name !== "") === true;
  if (low > high || (await isFilled(low))) {
    return low;
  }
  let [empty, filled] = [low, high + 1];
  while (empty + 1 < filled) {
    const middle = Math.floor((empty + filled) / 2);
    [empty, filled] = (await isFilled(middle)) ? [empty, middle] : [middle, filled];
  }
  // The search may have found the end of a hole, so look for segments before it.
  for (let back = 1; empty - back > low; back += back < 4 ? 1 : back) {
    if (await isFilled(empty - back)) {
      return firstNonEmptyFolder(chain, low, empty - back, signal);
    }
  }
  return filled;
}

/** Returns the highest segment numbers of a chain. Searches from `hint` instead of listing all. */
async function lastPage(chain: Chain, hint: number, signal?: AbortSignal): Promise<number[]> {
  let [found, low, high] = [new Array<number>(), 0, Infinity];
  for (let after = hint; ;) {
    const { numbers, isCut } = await listSegmentPage(chain, after, signal);
    found = numbers.length > 0 ? [...found, ...numbers].slice(-1000) : found;
    [low, high] = [numbers.at(-1) ?? low, numbers.length > 0 ? high : after];
    if ((numbers.length > 0 && !isCut) || low >= high) {
      return found;
    }
    const next = high === Infinity ? 8 * low : Math.floor((low + high) / 2);
    after = high - low <= 1000 ? low : Math.min(next, 1e9 - 1);
  }
}

/** Returns the newest segment of a chain, or null. The segment `hint` is known to have existed. */
export async function readHead(
  chain: Chain,
  options: ChainReadOptions,
  hint = 0,
): Promise<ChainHead | null> {
  const found = await tryReadSignOfLife(chain, options);
  const sign = found === "refused" ? null : found;
  const after = Math.max(0, Math.max(hint, sign?.number ?? 0) - 10);
  const numbers = await lastPage(chain, after, options.signal);
  let lowest = sign?.number;
  for (const number of numbers.toReversed()) {
    if (number < (lowest ?? 0)) {
      break;
    }
    const manifest = await segmentManifest(chain, number, options.signal).catch((error: unknown) =>
      number === sign?.number && isRefusedFile(error) ? sign.manifest : Promise.reject(error),
    );
    if (!(manifest instanceof BackupError)) {
      const head = sign && isSameSegment(sign.manifest, manifest) ? sign : headAt(number, manifest);
      return found === "refused" ? { ...head, isSignRefused: true } : head;
    }
    lowest ??= await firstNonEmptyFolder(chain, numbers[0] ?? number, number, options.signal);
  }
  return sign;
}

/** Returns whether two manifests describe the same files. */
export function isSameSegment(a: Manifest, b: Manifest): boolean {
  return a.files[0]?.sha256 === b.files[0]?.sha256 && a.encryption?.salt === b.encryption?.salt;
}

function headAt(number: number, manifest: Manifest): ChainHead {
  const untilMs = manifest.lineage?.spans.at(-1)?.until_ms ?? Date.parse(manifest.taken_at);
  return { number, manifest, untilMs };
}

/** Returns the head that the sign of life names, or null. A later segment may exist. */
export async function readSignOfLife(
  chain: Chain,
  options: ChainReadOptions,
): Promise<ChainHead | null> {
  const found = await tryReadSignOfLife(chain, options);
  return found === "refused" ? null : found;
}

async function tryReadSignOfLife(
  chain: Chain,
  options: ChainReadOptions,
): Promise<ChainHead | "refused" | null> {
  const limit = chain.target.name.startsWith("s3://")
    ? AbortSignal.timeout(signOfLifeTimeoutMs)
    : undefined;
  const signal =
    limit && options.signal ? AbortSignal.any([limit, options.signal]) : (limit ?? options.signal);
  try {
    const { manifest, content } = await readManifest(chain.target, signal, signOfLifeFile);
    const key = keyFor(manifest, options.keys ?? []);
    if (key !== null) {
      authenticate(signOfLifeFile, content, manifest, key);
    }
    const number = Number(manifest.backup_id.split("/")[1]);
    return headAt(number, checkSegmentId(chain, number, manifest));
  } catch (error) {
    if (isRefusedFile(error) || (limit?.aborted === true && error === limit.reason)) {
      return "refused";
    }
    if (!(error instanceof BackupError) || error.code === "target") {
      throw error;
    }
    return null;
  }
}

/** Stores the sign of life of a chain. `key` is that of the segment. */
export function writeSignOfLife(
  chain: Chain,
  manifest: Manifest,
  { key, signal }: { readonly key: BackupKey | null; readonly signal: AbortSignal },
): Promise<void> {
  const cipher = key && manifest.encryption && new Cipher(key, manifest.encryption.salt);
  return chain.target.replace(signOfLifeFile, encodeManifest(manifest, cipher), signal);
}

/** Returns the folder of a segment. */
export function segmentTarget(chain: Chain, number: number): Target {
  return chain.target.below(folderOf(number));
}

function folderOf(number: number): string {
  return String(number).padStart(9, "0");
}

/** Returns the `backup_id` that the manifest of a segment must contain. */
export function segmentId(chain: string, number: number): string {
  return `${chain}/${number}`;
}

/**
 * Reads the manifest of a segment, without a key. Resolves to the error if the manifest is missing
 * or invalid, and rejects if the target fails.
 */
export async function segmentManifest(
  chain: Chain,
  number: number,
  signal?: AbortSignal,
): Promise<Manifest | BackupError> {
  try {
    const { manifest } = await readManifest(segmentTarget(chain, number), signal);
    return checkSegmentId(chain, number, manifest);
  } catch (error) {
    // An outage of the target says nothing about the segment.
    if (!(error instanceof BackupError) || error.code === "target") {
      throw error;
    }
    return withSegmentName(chain, number, error);
  }
}

/** Throws unless the manifest belongs to the segment `number` of this chain. */
export function checkSegmentId(chain: Chain, number: number, manifest: Manifest): Manifest {
  const { backup_id: id, version } = manifest;
  if (version !== segmentVersion || id !== segmentId(chain.name, number)) {
    throw damaged(segmentTarget(chain, number).name, `it belongs elsewhere: it is ${id}`);
  }
  return manifest;
}

/** Rewords a `missing` error so that it names the segment. Returns other errors unchanged. */
export function withSegmentName(chain: Chain, number: number, error: BackupError): BackupError {
  const { name } = segmentTarget(chain, number);
  return error.code === "missing"
    ? new BackupError("missing", `the segment ${name} is missing`)
    : error;
}

/**
 * Returns the digest that identifies the promotion of a cluster at a segment. The stamp is random,
 * so the digest tells nothing to a client that does not know it already.
 */
export function promotionDigest(
  clusterId: string,
  { chain, stamp = "" }: { readonly chain: string; readonly stamp?: string | undefined },
): string {
  return hash("sha256", `promotion ${clusterId} ${chain} ${stamp}`);
}
