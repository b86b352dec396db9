/** The requests that take and finish a job. */
import type { Caller } from "../caller.ts";
import { isText, lockKey } from "../calls/key-names.ts";
import { answerWith } from "../calls/miss.ts";
import { optionalText } from "../calls/queues.ts";
import type { Ask, Claim } from "../claim.ts";
import { keyBytes, textOf, type Entry } from "../values.ts";
import { answerNames, documentOf, entryOf, headerNames, keyOf, queuePath, text } from "../wire.ts";

/** The claim of a job, with the job's earlier failures. */
export interface JobClaim extends Claim {
  readonly attempt: number;
  readonly lastError: string | undefined;
}

/** What a take asks for. */
export interface Take {
  readonly prefix: string;
  readonly owner: string;
  readonly ttlMs: number;
  readonly policy: {
    readonly attempts: number | undefined;
    readonly backoff: string | undefined;
    readonly failed: string | undefined;
  };
  readonly idempotencyKey: string | undefined;
}

/** A job that a node has granted. */
export interface Taken {
  readonly entry: Entry;
  readonly claim: JobClaim;
  /** Whether this is the stored answer to an earlier take with the same idempotency key. */
  readonly isReplayed: boolean;
}

/** Asks once for a job. Rejects with the code `queue_empty` if there is none within `waitMs`. */
export async function sendTake(caller: Caller, take: Take, { waitMs, call }: Ask): Promise<Taken> {
  const { prefix, owner, ttlMs, policy, idempotencyKey } = take;
  const headers = idempotencyKey ? { [headerNames.idempotencyKey]: idempotencyKey } : {};
  const path = queuePath(prefix, { ttl: `${ttlMs}ms`, wait: `${waitMs}ms`, owner, ...policy });
  const key = keyBytes(prefix);
  const answer = await caller.call(
    { method: "POST", path, headers, kind: "repeatable", key, waitMs, isUrgent: true },
    call,
  );
  const document = answerWith(answer, "record");
  const name = keyOf(document);
  return {
    isReplayed: answer.header(answerNames.replayed) !== null,
    entry: entryOf(documentOf(document["record"]), name),
    claim: {
      name: textOf(name),
      nameBytes: isText(name) ? undefined : name,
      owner,
      token: text(document["token"]),
      attempt: Number(document["attempt"] ?? 1),
      lastError: optionalText(document["last_error"]),
    },
  };
}

/** Deletes a job and ends its claim. Rejects with the code `lock_lost` if the claim has ended. */
export async function sendFinish(caller: Caller, claim: Claim): Promise<void> {
  const path = queuePath(lockKey(claim), { token: claim.token });
  const key = keyBytes(lockKey(claim));
  answerWith(
    await caller.call({ method: "DELETE", path, kind: "write", key, isUrgent: true }),
    "key",
  );
}
