import type { Revision } from "../../../cluster/types.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { Call } from "../keyspace/call.ts";
import { moveKey, moveMsOf, withSuffix, type KeyMover } from "./move-key.ts";

/** A claimed job that has no attempt left. */
export interface ExhaustedJob {
  readonly key: Uint8Array;
  readonly token: Revision;
  readonly deadLetter: Uint8Array;
  readonly createRevision: Revision;
}

/** Number of names that a dead letter tries. Only the first one is likely to be taken. */
const namesMax = 8;

/**
 * Moves a job to its dead letter, and resolves to the name that it has got. Also works if the job
 * has moved already. Resolves to null if somebody has written the key again, which then stays.
 */
export async function moveToDeadLetter(
  keyspace: KeyMover,
  job: ExhaustedJob,
  call: Call,
  onMoved: () => void,
): Promise<Uint8Array | null> {
  const { key, token } = job;
  const read = async (name: Uint8Array) =>
    (await keyspace.query({ type: "get", key: name }, { type: "linearizable" }, call)).value.record;
  const names = namesOf(job, keyspace.limits.keyBytesMax);
  const fence = { lock: key, token };
  let lastTaken: Uint8Array | null = null;
  for (const to of names) {
    const [record, other] = await Promise.all([read(key), read(to)]);
    const isHere = record?.createRevision === job.createRevision;
    if (isHere && !record.job?.deadLetter) {
      // The failure of a rewritten job only ends its claim.
      await keyspace.execute({ type: "fail", key, token, error: "" }, call).catch(unlessLost);
      return null;
    }
    if (other === null && !isHere) {
      return lastTaken ?? to;
    }
    if (other === null && record?.job) {
      const move = {
        from: key,
        record,
        to,
        fence,
        ttlMs: null,
        job: { ...record.job, deadLetter: null },
      };
      const hasMoved = await extendClaim(keyspace, job, record.large?.sizeBytes ?? 0, call)
        .then(() => moveKey(keyspace, move, call))
        .catch(unlessLost);
      if (hasMoved === true) {
        onMoved();
      }
      // If the claim has expired, the next take moves the job to its dead letter.
      if (hasMoved !== false) {
        return to;
      }
    }
    lastTaken = to;
  }
  throw new ServiceError("precondition_failed", "all names for the dead letter are taken");
}

/** Renews the claim of a job for the time that the copy of a large value may need. */
async function extendClaim(
  keyspace: KeyMover,
  { key: lock, token }: ExhaustedJob,
  bytes: number,
  call: Call,
): Promise<void> {
  if (bytes > 0) {
    const consistency = { type: "linearizable" } as const;
    const { locks } = await keyspace.listLocks(
      { prefix: lock, start: lock, limit: 1, consistency },
      call,
    );
    const owner = locks[0]?.lock.holder?.owner ?? "";
    const ttlMs = moveMsOf(bytes);
    await keyspace.execute({ type: "lock_keep_alive", lock, owner, token, ttlMs }, call);
  }
}

/** Rethrows an error, unless it says that the claim has ended. */
function unlessLost(error: unknown): void {
  if (!(error instanceof ServiceError && error.code === "lock_lost")) {
    throw error;
  }
}

/** Returns the name of a dead letter, and those that it gets if that one is taken or too long. */
function namesOf({ deadLetter, createRevision }: ExhaustedJob, bytesMax: number): Uint8Array[] {
  return Array.from({ length: namesMax }, (_, at) => {
    if (at === 0 && deadLetter.length <= bytesMax) {
      return deadLetter;
    }
    return withSuffix(deadLetter, `~${createRevision}${at > 1 ? `.${at}` : ""}`, bytesMax);
  });
}
