import { hash, timingSafeEqual } from "node:crypto";
import { type BackupKey, Cipher } from "../files/encryption.ts";
import type { SegmentPosition } from "../files/lineage.ts";
import {
  BackupError,
  damaged,
  hasCode,
  isRefusedFile,
  refusedFileOrThrow,
} from "../targets/backup-error.ts";
import { readPast } from "../targets/chunk-queue.ts";
import { pathOf, type Target } from "../targets/target.ts";
import { branchOf, mapConcurrently } from "./archive.ts";
import { shortIdLength, listChains, readHead, type ChainReadOptions } from "./chains.ts";

/** A segment, and the last time at which its cluster had that state, by that cluster's clock. */
export interface SignOfLife extends SegmentPosition {
  readonly at_ms: number;
}

/** The last sign of life in one branch of a cluster. Copies of a cluster have their own. */
export interface BranchSignOfLife extends SignOfLife {
  readonly branch: number;
}

/** The file by which a promoted standby informs its source. Properties are named as in JSON. */
export interface PromotionRecord {
  /** Identifies the promotion. A source cluster decides only once about each. */
  readonly id: string;
  readonly successor_id: string;
  /** The time from the promotion to this record. It is 0 if the command has written it. */
  readonly late_ms: number;
  /** In a switchover, the number of the source's closure. Otherwise 0. */
  readonly closing: number;
  /** The state with which the standby has opened, and its revision. */
  readonly state: SignOfLife;
  readonly revision: number;
  /** The source's last signs of life so far: in the standby's branch, and in the others. */
  readonly seen: BranchSignOfLife;
  readonly others: readonly BranchSignOfLife[];
}

/** The parts of a `PromotionRecord` that are known without reading the target. */
export interface PromotionFacts extends Omit<
  PromotionRecord,
  "state" | "revision" | "seen" | "others"
> {
  /** The position of the standby; see `StandbyProgress`. The revision is 0 if it is unknown. */
  readonly chain: string;
  readonly applied: number;
  readonly revision: number;
  readonly pointMs: number;
}

/** The newest sign of life in a chain, with the revision and the feature level of its segment. */
export interface LastSignOfLife extends BranchSignOfLife {
  readonly revision: number;
  readonly featureLevel: number;
}

/** The beginning of the runs of a promotion that is a drill, and leaves no record. */
export const drillRunPrefix = "promote-drill.";

const formatName = "flotilla-promotion";
const bytesMax = 4096;
/** Maximum number of promotion files of one cluster. Every check reads all of them. */
const filesMax = 100;
/** Maximum number of other branches in a record. */
const othersMax = 16;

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
  options: ChainReadOptions,
): Promise<LastSignOfLife[]> {
  const all = await listChains(target, options.signal);
  const chains = all.filter(({ cluster }) => clusterId.startsWith(cluster));
  const signs = await mapConcurrently(target, chains, async (chain) => {
    // An older chain may have moved to a class of storage that cannot be read.
    const head = await readHead(chain, options).catch((error: unknown) =>
      isRefusedFile(error) && chain !== chains.at(-1) ? null : Promise.reject(error),
    );
    if (head === null) {
      return [];
    }
    const { revision, feature_level: featureLevel } = head.manifest;
    const sign = { chain: chain.number, number: head.number, at_ms: head.untilMs };
    return [{ ...sign, branch: branchOf(head), revision, featureLevel }];
  });
  return signs.flat();
}

function signOf({ branch, chain, number, at_ms }: BranchSignOfLife): BranchSignOfLife {
  return { branch, chain, number, at_ms };
}

/**
 * Stores the record of a promotion, with the source's last signs of life. Resolves to the sign of
 * life in the standby's branch. Stores nothing and resolves to null if the target has no chain of
 * the source.
 */
export async function writePromotion(
  target: Target,
  { chain, applied, revision, pointMs, ...facts }: PromotionFacts,
  { key, signal }: { readonly key: BackupKey | null; readonly signal: AbortSignal },
): Promise<LastSignOfLife | null> {
  const { cluster, number } = sourceIn(chain);
  const signs = await readLastSigns(target, cluster, { keys: key ? [key] : [], signal });
  const followed = signs.find((it) => it.chain === number) ?? signs.at(-1);
  const lastIn = new Map(signs.map((it) => [it.branch, it]));
  const sign = (followed && lastIn.get(followed.branch)) ?? null;
  if (sign !== null) {
    const record: PromotionRecord = {
      ...facts,
      state: { chain: number, number: applied, at_ms: pointMs },
      revision: revision || sign.revision,
      seen: signOf(sign),
      others: [...lastIn.values()]
        .filter((it) => it !== sign)
        .slice(-othersMax)
        .map(signOf),
    };
    const body = { format: formatName, cluster, ...record };
    const proofs = { mac: key && macOf(body, key), sha256: hash("sha256", JSON.stringify(body)) };
    const content = Buffer.from(`${JSON.stringify({ ...body, ...proofs }, null, 2)}\n`);
    await storeAsLast(target, cluster, content, signal);
  }
  return sign;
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
  { key, signal }: { readonly key: BackupKey | null; readonly signal: AbortSignal },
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
  const positionFields = ["chain", "number", "at_ms"];
  const isSign = (value: unknown) =>
    hasCounts(Object(value) as Json, ["branch", ...positionFields]);
  return (
    [body["id"], body["successor_id"]].every(isName) &&
    hasCounts(body, ["late_ms", "closing", "revision"]) &&
    hasCounts(Object(body["state"]) as Json, positionFields) &&
    isSign(body["seen"]) &&
    Array.isArray(body["others"]) &&
    body["others"].every(isSign)
  );
}
