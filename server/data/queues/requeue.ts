import type {
  Fence,
  IdempotencyKey,
  KeyRecord,
  TtlChange,
} from "../../../storage/commands/commands.ts";
import { isDelayed, type MaybeJob, newJob } from "../../../storage/commands/job-state.ts";
import type { ScanItem } from "../../../storage/commands/queries.ts";
import { keyAfter, latin1Of, startsWith } from "../../../storage/disk/key-ranges.ts";
import { errorDefinitions, ServiceError } from "../../base/api/errors.ts";
import { afterWrite, isRefusal } from "../../base/api/writes.ts";
import { checkSeparator, isBareName } from "./policy.ts";
import type { Call } from "../keyspace/call.ts";
import type { KeyedRequest } from "../keyspace/keyed-request.ts";
import type { Keyspace } from "../keyspace/keyspace.ts";
import { checkedKey } from "../keyspace/limits.ts";
import type { Listing } from "../keyspace/listing.ts";
import type { ScanRange } from "../keyspace/merged-scan.ts";
import { moveKey, moveMsOf, withSuffix } from "./move-key.ts";

/** The keys to move: up to `limit` with the prefix `from`, beginning at `start`. */
export interface RequeueRequest {
  readonly from: Uint8Array;
  readonly to: Uint8Array;
  readonly start: Uint8Array;
  readonly limit: number;
  /** If given, no other key moves. It begins with `from`. */
  readonly key?: Uint8Array | undefined;
}

interface RequeueResult {
  readonly moved: number;
  /** The key at which the next request begins, or null. */
  readonly next: Uint8Array | null;
  /** Whether this is the answer to an earlier request with the same Idempotency-Key. */
  readonly replayed: boolean;
}

/** One request in progress. */
interface Mover {
  readonly keyspace: Keyspace;
  readonly request: RequeueRequest;
  readonly call: Call;
  readonly keyed: KeyedRequest | null;
}

/** The keys that move at the same time, and the position after them. */
interface Step {
  readonly keys: readonly Uint8Array[];
  /** The keys with their records. Null if an earlier attempt has chosen them. */
  readonly items: readonly ScanItem[] | null;
  readonly next: Uint8Array | null;
}

/** Maximum number of keys that move at the same time, and the size at which no more join them. */
const movesMax = 20;
const movingBytes = 256 * 1024;
/** The same for their names, which must fit into a kept answer. */
const namesBytes = 16 * 1024;
/** Number of times that a key is read again if it has changed, or its new name is taken. */
const triesMax = 8;
/** All requests share this name, so a repetition takes over the locks of a node that has died. */
const owner = "flotilla requeue";
/** The beginning of a name that `enqueue` gives to a job: the time and a counter. */
const jobName = /^\d{15}-\d{6}-/;

/**
 * Moves keys to another prefix, each in one step, and without their failures. They keep the rest of
 * their delay and of their time to live. Jobs that workers have stay.
 *
 * A `from` without a final separator also begins the keys of its neighbours. So only the jobs that
 * `enqueue` has named move from there, or the one in `key`.
 *
 * If keys have moved and another one cannot, the page ends before that key. The next request then
 * gets the refusal, and has changed nothing.
 *
 * With an Idempotency-Key, all attempts choose the same keys, and each of these moves at most once.
 */
export async function requeue(
  keyspace: Keyspace,
  request: RequeueRequest,
  call: Call,
  idempotency: IdempotencyKey | null = null,
): Promise<RequeueResult> {
  const { from, to, start, key: only } = request;
  checkedKey(from, keyspace.limits);
  checkSeparator(checkedKey(to, keyspace.limits), "the prefix in to");
  if (!isBareName(from) && (startsWith(from, to) || startsWith(to, from))) {
    throw new ServiceError("bad_request", "neither of the two prefixes may begin with the other");
  }
  if (only !== undefined && !startsWith(checkedKey(only, keyspace.limits), from)) {
    throw new ServiceError("bad_request", "the key of the job must begin with the prefix in from");
  }
  // One Idempotency-Key serves all pages.
  const keyed = keyspace.keyed(idempotency, call)?.part(latin1Of(start)) ?? null;
  const mover = { keyspace, request, call, keyed };
  if (keyed === null) {
    return { ...(await movePage(mover)), replayed: false };
  }
  const { answer, replayed } = await keyed.answerOnce(from, async () => {
    const { moved, next } = await movePage(mover);
    return { moved, next: next && Buffer.from(next).toString("base64") };
  });
  const next = answer.next === null ? null : Buffer.from(answer.next, "base64");
  return { moved: answer.moved, next, replayed };
}

async function movePage(mover: Mover): Promise<Omit<RequeueResult, "replayed">> {
  const { keyspace, request, call, keyed } = mover;
  const { from, limit, key: only } = request;
  const choices = keyspace.choicesOf(from, keyed?.idempotency ?? null);
  let next: Uint8Array | null = request.start;
  let listing: Listing | null = null;
  let moved = 0;
  try {
    for (let left = limit; left > 0 && next !== null; choices?.next()) {
      const range = only ? rangeOfKey(only) : { prefix: from, start: next, end: null };
      listing ??= await scan(keyspace, range, left, call);
      let step = await choose(listing, Math.min(left, movesMax), request.start);
      const kept = await choices?.keep([step.next ?? new Uint8Array(0), ...step.keys], call.step());
      if (kept?.replayed) {
        const [after, ...keys] = kept.choice;
        step = { keys, items: null, next: after?.length ? after : null };
        listing = null;
      }
      const { keys, items } = step;
      left -= keys.length;
      next = step.next;
      const moves = keys.map(async (key, at) => {
        const isMoved = isMeant(request, key) && (await moveOnce(mover, key, items?.[at] ?? null));
        moved += Number(isMoved);
      });
      const outcomes = await Promise.allSettled(moves);
      const errors = outcomes.flatMap((each) =>
        each.status === "rejected" ? [each.reason as unknown] : [],
      );
      const failed = keys.find((_, at) => outcomes[at]?.status === "rejected");
      if (failed && moved > 0 && errors.every(isFinal) && isAfter(failed, request.start)) {
        return { moved, next: failed };
      }
      if (errors.length > 0) {
        throw errors.find((error) => !isRefusal(error)) ?? errors[0];
      }
    }
    return { moved, next };
  } catch (error) {
    throw moved === 0 ? error : afterWrite("keys have moved", error);
  }
}

function isMeant({ from, key: only }: RequeueRequest, key: Uint8Array): boolean {
  return only !== undefined || !isBareName(from) || jobName.test(latin1Of(key).slice(from.length));
}

/** Returns whether an error is a refusal that a repetition would get, too. */
function isFinal(error: unknown): boolean {
  return isRefusal(error) && !errorDefinitions[error.code].retryable;
}

function isAfter(key: Uint8Array, position: Uint8Array): boolean {
  return Buffer.compare(key, position) > 0;
}

/** A key at the `start` of the page moves alone, because the page cannot end before it. */
async function choose(listing: Listing, limit: number, start: Uint8Array): Promise<Step> {
  const items: ScanItem[] = [];
  let bytes = 0;
  let names = 0;
  await listing.forEach((item) => {
    if ("key" in item) {
      items.push(item);
      bytes += item.record.large?.sizeBytes ?? item.record.value.length;
      names += item.key.length;
    }
    const isAlone = "key" in item && !isAfter(item.key, start);
    return !isAlone && items.length < limit && bytes < movingBytes && names < namesBytes;
  });
  const next = (await listing.hasMore()) ? listing.position : null;
  return { keys: items.map(({ key }) => key), items, next };
}

/** Resolves to whether this attempt of the request or another one has moved a key. */
async function moveOnce(mover: Mover, key: Uint8Array, listed: ScanItem | null): Promise<boolean> {
  const hasMoved = async () => (await mover.keyed?.hasSucceeded(key)) === true;
  if (listed === null && (await hasMoved())) {
    return true;
  }
  const item = listed ?? (await read(mover, key));
  const isMoved =
    item !== null && (await unlessTaken(mover, item, (fence) => moveJob(mover, fence, item)));
  return isMoved || hasMoved();
}

async function read({ keyspace, call }: Mover, key: Uint8Array): Promise<ScanItem | null> {
  const listing = await scan(keyspace, rangeOfKey(key), 1, call);
  const item = (await listing.hasMore()) ? listing.take() : null;
  return item !== null && "key" in item ? item : null;
}

type Range = Pick<ScanRange, "prefix" | "start" | "end">;

function rangeOfKey(key: Uint8Array): Range {
  return { prefix: key, start: key, end: keyAfter(key) };
}

/** Reads keys. Only a scan names their TTL groups. */
function scan(keyspace: Keyspace, range: Range, limit: number, call: Call): Promise<Listing> {
  const page = { limit, bytesMax: movingBytes, consistency: { type: "linearizable" } } as const;
  const form = { delimiter: null, keysOnly: false, withGroups: true } as const;
  return keyspace.scan({ ...range, ...page, ...form }, call);
}

/** Holds the lock of a key during its move. Returns false if somebody else has the lock. */
async function unlessTaken(
  { keyspace, call, keyed }: Mover,
  { key: lock, record }: ScanItem,
  move: (fence: Fence) => Promise<boolean>,
): Promise<boolean> {
  const ttlMs = moveMsOf(record.large?.sizeBytes ?? 0);
  const request = { lock, owner, ttlMs, value: new Uint8Array(0), token: null, waitMs: null };
  const acquire = (idempotency: IdempotencyKey | null) =>
    keyspace.acquireLock({ ...request, stays: false, idempotency }, call);
  try {
    call.beginPhase();
    // Attempts that overlap share a token. An attempt that has failed has released it.
    const { token } = await acquire(keyed?.part("lock").attempts ?? null).catch((error: unknown) =>
      error instanceof ServiceError && error.code === "lock_lost"
        ? acquire(null)
        : Promise.reject(error),
    );
    const release = { type: "lock_release", lock, owner, token } as const;
    // A lock that cannot be released expires.
    return await move({ lock, token }).finally(() =>
      call.asNode((own) => keyspace.execute(release, own)).catch(() => {}),
    );
  } catch (error) {
    if (error instanceof ServiceError && ["locked", "lock_lost"].includes(error.code)) {
      return false;
    }
    throw error;
  }
}

/** Moves one key. A name that is taken gets a suffix. Returns false if the key is gone. */
async function moveJob(mover: Mover, fence: Fence, listed: ScanItem): Promise<boolean> {
  const { keyspace, request, call, keyed } = mover;
  const from = fence.lock;
  const name = Buffer.concat([request.to, from.subarray(request.from.length)]);
  let item = listed;
  let to: Uint8Array = name;
  for (let tries = 0; tries < triesMax; tries++) {
    const { record } = item;
    const move = { from, record, to, fence, ttlMs: restOfTtl(item), ...restOfDelay(record) };
    if (await moveKey(keyspace, { ...move, idempotency: keyed?.attempts }, call)) {
      return true;
    }
    const now = await read(mover, from);
    if (now === null) {
      return false;
    }
    const { modRevision } = now.record;
    if (modRevision === record.modRevision) {
      const suffix = `~${modRevision}${to === name ? "" : `.${tries}`}`;
      to = withSuffix(name, suffix, keyspace.limits.keyBytesMax);
    }
    item = now;
  }
  throw new ServiceError("precondition_failed", "a key changes too often to be moved");
}

function restOfTtl({ group, record }: ScanItem): TtlChange {
  if (group !== undefined) {
    return { group };
  }
  return record.expiresInMs === null ? null : Math.max(1, Math.ceil(record.expiresInMs));
}

function restOfDelay(record: KeyRecord): MaybeJob {
  const { attempts, error, deadLetter } = newJob;
  return record.job && isDelayed(record)
    ? { job: { ...record.job, attempts, error, deadLetter } }
    : {};
}
