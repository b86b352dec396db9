import { hash, timingSafeEqual } from "node:crypto";
import { predates } from "../../../cluster/feature-level.ts";
import { type BackupKey, Cipher } from "../files/encryption.ts";
import {
  BackupError,
  damaged,
  hasCode,
  isRefusedFile,
  refusedFileOrThrow,
} from "../targets/backup-error.ts";
import { readPast } from "../targets/chunk-queue.ts";
import { pathOf, type Target } from "../targets/target.ts";
import { mapConcurrently } from "./archive.ts";
import { type ChainHead, listChains, readHead, shortIdLength } from "./chains.ts";

/** The file by which a promoted standby closes its source. Properties are named as in JSON. */
export interface PromotionRecord {
  /** Identifies the promotion. A source cluster decides only once about each. */
  readonly id: string;
  readonly successor_id: string;
  /** In a switchover, the number of the source's closure. Otherwise `failover`, or formerly 0. */
  readonly closing: number;
  /** The segment with which the standby has opened, its time, and its revision. */
  readonly state: Readonly<Record<"chain" | "number" | "at_ms", number>>;
  readonly revision: number;
}

/** The parts of a `PromotionRecord` that are known without reading the target. */
export interface PromotionFacts extends Omit<PromotionRecord, "state" | "revision"> {
  /** The position of the standby; see `StandbyProgress`. The revision is 0 if it is unknown. */
  readonly chain: string;
  readonly applied: number;
  readonly revision: number;
  readonly pointMs: number;
}

/** The options for reading and writing records. */
export interface RecordOptions {
  readonly key: BackupKey | null;
  readonly signal: AbortSignal;
}

/**
 * The `closing` of a promotion without a switchover. No source has had a closure with this number,
 * so the record also closes those of earlier releases.
 */
export const failover = Number.MAX_SAFE_INTEGER;

/** The beginning of the runs of a promotion that is a drill, and leaves no record. */
export const drillRunPrefix = "promote-drill.";

const formatName = "flotilla-promotion";
const bytesMax = 4096;
/** Maximum number of promotion files of one cluster. Every check reads all of them. */
const filesMax = 100;

/**
 * Returns the name of a promotion file, which is in the root of the target. A promotion overwrites
 * file 0. If the target forbids that, it writes the next free index, and readers use the last file.
 */
export function promotionFile(clusterId: string, index = 0): string {
  const suffix = index === 0 ? "" : `.${index}`;
  return `promotion-${clusterId.slice(0, shortIdLength)}${suffix}.json`;
}

/** Returns the beginning of the id of a standby's source, and the number of its chain. */
export function sourceIn(chain: string): { readonly cluster: string; readonly number: number } {
  const [, cluster = "", number = "0"] = /changes-([\w-]{1,12})-(\d+)$/.exec(chain) ?? [];
  return { cluster, number: Number(number) };
}

/** Resolves to the last sign of life in each chain of a cluster, in the order of the chains. */
export async function readLastSigns(
  target: Target,
  clusterId: string,
  { key, signal }: RecordOptions,
): Promise<ChainHead[]> {
  const all = await listChains(target, signal);
  const chains = all.filter(({ cluster }) => clusterId.startsWith(cluster));
  const heads = await mapConcurrently(target, chains, (chain) =>
    // An older chain may have moved to a class of storage that cannot be read.
    readHead(chain, { keys: key ? [key] : [], signal }).catch((error: unknown) =>
      isRefusedFile(error) && chain !== chains.at(-1) ? null : Promise.reject(error),
    ),
  );
  return heads.filter((head) => head !== null);
}

/** Stores the record of a promotion. Throws if the source would ignore it. */
export async function writePromotion(
  target: Target,
  { chain, applied, revision, pointMs, ...facts }: PromotionFacts,
  options: RecordOptions,
): Promise<void> {
  const { key, signal } = options;
  const { cluster, number } = sourceIn(chain);
  const last = (await readLastSigns(target, cluster, options)).at(-1)?.manifest;
  if (last !== undefined && predates(last.feature_level, "promotion_records")) {
    throw new BackupError("foreign", "the source is below feature level 7, and would ignore it");
  }
  const state = { chain: number, number: applied, at_ms: pointMs };
  const record: PromotionRecord = { ...facts, state, revision: revision || (last?.revision ?? 0) };
  // Release 0.8.0 takes a record without these for damaged.
  const unused = { late_ms: 0, seen: { branch: 0, ...state }, others: [] };
  const body = { format: formatName, cluster, ...record, ...unused };
  const proofs = { mac: key && macOf(body, key), sha256: hash("sha256", JSON.stringify(body)) };
  const content = Buffer.from(`${JSON.stringify({ ...body, ...proofs }, null, 2)}\n`);
  await storeAsLast(target, cluster, content, signal);
}

async function storeAsLast(
  target: Target,
  cluster: string,
  content: Buffer,
  signal: AbortSignal,
): Promise<void> {
  const lacks = async (index: number) =>
    (await readFile(target, promotionFile(cluster, index), signal)) === null;
  for (let index = 0; index < filesMax; index++) {
    const file = promotionFile(cluster, index);
    const refusal = await target
      .replace(file, content, signal)
      .then(() => null, refusedFileOrThrow);
    if (refusal !== null && (await lacks(index))) {
      throw refusal;
    }
    // An earlier file may have expired before the later ones.
    if (refusal === null && (await lacks(index + 1))) {
      return;
    }
  }
  throw new BackupError("target", `${target.name} has ${filesMax} records that it cannot replace`);
}

/** Resolves to the bytes of a cluster's records, in the order of their files. */
export async function readPromotionFiles(
  target: Target,
  clusterId: string,
  signal: AbortSignal,
): Promise<readonly Buffer[]> {
  const contents: Buffer[] = [];
  while (contents.length < filesMax) {
    const content = await readFile(target, promotionFile(clusterId, contents.length), signal);
    if (content === null) {
      break;
    }
    contents.push(content);
  }
  return contents;
}

async function readFile(target: Target, file: string, signal: AbortSignal): Promise<Buffer | null> {
  try {
    return await readPast(target.read(file, signal), bytesMax);
  } catch (error) {
    // S3 refuses a missing object if the right to list has a condition.
    const isUnlisted = async () => (await target.list(signal))?.files.includes(file) !== true;
    if (hasCode(error, "missing") || (isRefusedFile(error) && (await isUnlisted()))) {
      return null;
    }
    throw error;
  }
}

/**
 * Reads the promotion record for a source cluster, or null. `isProven` is false if `key` is given
 * and has not signed the record. Throws a `BackupError` if the file is damaged.
 */
export async function readPromotion(
  target: Target,
  clusterId: string,
  { key, signal }: RecordOptions,
): Promise<(PromotionRecord & { readonly isProven: boolean }) | null> {
  const contents = await readPromotionFiles(target, clusterId, signal);
  const content = contents.at(-1);
  if (content === undefined) {
    return null;
  }
  const path = pathOf(target, promotionFile(clusterId, contents.length - 1));
  const { mac, sha256, ...body } = objectIn(content);
  if (body["format"] !== formatName || sha256 !== hash("sha256", JSON.stringify(body))) {
    throw damaged(path, "it is truncated or changed");
  }
  if (!isRecord(body) || body["cluster"] !== clusterId.slice(0, shortIdLength)) {
    throw new BackupError("foreign", `${path} is no record of a promotion of this cluster`);
  }
  const given = Buffer.from(String(mac));
  const wanted = Buffer.from(key === null ? given : macOf(body, key));
  return { ...body, isProven: given.length === wanted.length && timingSafeEqual(given, wanted) };
}

function macOf(body: object, key: BackupKey): string {
  return new Cipher(key, hash("sha256", formatName)).sign(Buffer.from(JSON.stringify(body)));
}

type Json = Readonly<Record<string, unknown>>;

function objectIn(content: Buffer): Json {
  try {
    return Object(JSON.parse(content.toString())) as Json;
  } catch {
    return {};
  }
}

function isRecord(body: Json): body is Json & PromotionRecord {
  const isName = (value: unknown) => typeof value === "string" && /^[!-~]{1,128}$/.test(value);
  const hasCounts = (json: Json, names: readonly string[]) =>
    names.every((name) => Number.isSafeInteger(json[name]) && Number(json[name]) >= 0);
  return (
    [body["id"], body["successor_id"]].every(isName) &&
    hasCounts(body, ["closing", "revision"]) &&
    hasCounts(Object(body["state"]) as Json, ["chain", "number", "at_ms"])
  );
}
