/** The requests that take and finish a job. */
import { isText, lockKey } from "../../base/binary-keys.ts";
import { randomName } from "../../base/encoding.ts";
import { now } from "../../base/time.ts";
import { decodeUtf8, keyBytes, type Entry } from "../../base/values.ts";
import { perCohort } from "../../connection/cohort.ts";
import type { ApiAnswer, ApiRequest, Caller } from "../../connection/caller.ts";
import { answerWith, foreignAnswer } from "../../connection/failed-attempt.ts";
import * as wire from "../../connection/http/wire.ts";
import {
  releaseLock,
  releaseMsMin,
  type AcquireRequest,
  type LockGrant,
  type OwnedLock,
} from "../locks/lock-requests.ts";
import { LostTakes, type LostTake } from "./lost-takes.ts";
import { optionalText } from "./queue-admin.ts";
import { TakeBatcher } from "./take-batcher.ts";

/** The claim of a job, with the job's earlier failures. */
export interface JobClaim extends OwnedLock {
  readonly attempt: number;
  readonly lastError: string | undefined;
}

/** The queue and the options of a take. */
export interface TakeParameters {
  readonly prefix: string;
  readonly ttlMs: number;
  readonly policy: {
    readonly attempts: number | undefined;
    readonly backoff: string | undefined;
    readonly failed: string | undefined;
  };
}

/** A job that a node has granted. */
export interface GrantedJob extends LockGrant {
  readonly entry: Entry;
  readonly lock: JobClaim;
  /** Whether this is the stored answer to an earlier take with the same idempotency key. */
  readonly isReplayed: boolean;
}

/**
 * A finish deletes its job only once in any case. As a `write`, its answer is also kept, so that a
 * repetition does not get `lock_lost`. That costs each replica a row.
 */
export type FinishKind = "write" | "repeatable";

/** A node grants at most this many jobs to one request. */
const countMax = 100;
/** Time after the end of its wait in which a request may still claim a job. */
const lateClaimMs = 1000;

/** Sends the takes and finishes of one client, and combines concurrent ones. */
export class QueueRequests {
  /** Returns the instance that the calls of a client share. */
  static readonly of: (caller: Caller) => QueueRequests = perCohort(
    (caller: Caller) => new QueueRequests(caller),
  );
  readonly #caller: Caller;
  /** By prefix and options. */
  readonly #batchers = new Map<string, TakeBatcher<GrantedJob>>();
  /** By prefix. */
  readonly #lost = new Map<string, LostTakes>();
  /** Whether the client has taken several jobs at once, whose finishes should go together. */
  #combinesFinishes = false;

  private constructor(caller: Caller) {
    this.#caller = caller;
  }

  /** Asks for a job. Rejects with the code `queue_empty` if there is none within `waitMs`. */
  take(take: TakeParameters, ask: AcquireRequest): Promise<GrantedJob> {
    const name = JSON.stringify([take, ask.call.timeout]);
    const batcher = this.#batchers.get(name) ?? this.#newBatcher(name, take);
    return batcher.take(ask);
  }

  /** Like `take`, with an idempotency key. A repetition must have the same owner. */
  async takeOnce(
    take: TakeParameters,
    owner: string,
    name: string,
    { waitMs, call }: AcquireRequest,
  ): Promise<GrantedJob> {
    const headers = { [wire.headerNames.idempotencyKey]: name };
    const answer = await this.#caller.call({ ...requestOf(take, owner, 1, waitMs), headers }, call);
    const isReplayed = answer.header(wire.answerNames.replayed) !== null;
    return { ...grantedJobOf(answerWith(answer, "record"), owner), isReplayed };
  }

  /** Returns whether a job of this queue may still be claimed for a request without an answer. */
  mayHaveLost(prefix: string): boolean {
    return this.#lost.get(prefix)?.isConfirmed === false;
  }

  /** Deletes a job and ends its claim. Rejects with the code `lock_lost` if the claim has ended. */
  async finish(claim: OwnedLock, kind: FinishKind): Promise<void> {
    const path = wire.queuePath(lockKey(claim), { token: claim.token });
    const key = keyBytes(lockKey(claim));
    // A finish that left ahead of its neighbours would also split the next take.
    const combine = this.#combinesFinishes ? "always" : undefined;
    const how = { kind, priority: "urgent", combine } as const;
    answerWith(await this.#caller.call({ method: "DELETE", path, key, ...how }), "key");
  }

  #newBatcher(name: string, take: TakeParameters): TakeBatcher<GrantedJob> {
    const batcher = new TakeBatcher({
      send: (count, ask) => this.#send(take, count, ask),
      giveBack: ({ lock }) => releaseLock(this.#caller, lock, releaseMsMin),
      countMax: () => (this.#caller.combines ? countMax : 1),
      waitMsMax: waitMsFor(take.ttlMs),
      onRequest: (work) => this.#caller.beforeClose(work),
      onEmpty: () => this.#batchers.delete(name),
    });
    this.#batchers.set(name, batcher);
    return batcher;
  }

  /** Each attempt has an owner of its own, so the claims of a lost answer can be told apart. */
  async #send(
    take: TakeParameters,
    count: number,
    { waitMs, call }: Pick<AcquireRequest, "waitMs" | "call">,
  ): Promise<readonly GrantedJob[]> {
    const { prefix, ttlMs } = take;
    const waitEndMs = now() + waitMs;
    let owner = "";
    let sentMs = 0;
    const afterLoss = async (): Promise<ApiRequest> => {
      // The node may not know that its client has left, unless the client has told it.
      const openUntilMs = call.signal.aborted ? now() : Math.max(now(), waitEndMs) + lateClaimMs;
      await this.#giveBack(prefix, { owner, ttlMs, openUntilMs });
      return nextRequest();
    };
    const nextRequest = (): ApiRequest => {
      owner = `client-${randomName()}`;
      sentMs = now();
      return { ...requestOf(take, owner, count, waitMs), afterLoss };
    };
    let answer: ApiAnswer | undefined;
    try {
      answer = await this.#caller.call(nextRequest(), call);
      const jobs = jobsIn(answer, count).map((job) => grantedJobOf(job, owner));
      this.#combinesFinishes ||= count > 1;
      return jobs.map((job) => ({ ...job, isReplayed: false, sentMs }));
    } catch (error) {
      if (answer !== undefined) {
        // A proxy may have replaced the answer of a node.
        await afterLoss();
      }
      throw error;
    }
  }

  #giveBack(prefix: string, lostTake: LostTake): Promise<void> {
    const lost =
      this.#lost.get(prefix) ??
      new LostTakes(this.#caller, prefix, () => this.#lost.delete(prefix));
    this.#lost.set(prefix, lost);
    return lost.add(lostTake);
  }
}

/**
 * Returns the longest wait of one request. Only its end shows that an answer was lost in silence,
 * and the claim must still be there then. But a short wait would count toward the user's limit.
 */
function waitMsFor(ttlMs: number): number {
  return Math.max(6000, Math.min(10_000, ttlMs - 4000));
}

function requestOf(take: TakeParameters, owner: string, count: number, waitMs: number): ApiRequest {
  const { prefix, ttlMs, policy } = take;
  const query = { ttl: `${ttlMs}ms`, wait: `${waitMs}ms`, owner, ...policy };
  const path = wire.queuePath(prefix, count > 1 ? { ...query, count } : query);
  const key = keyBytes(prefix);
  return { method: "POST", path, kind: "repeatable", key, waitMs, priority: "urgent" };
}

function jobsIn(answer: ApiAnswer, count: number): readonly wire.Document[] {
  const jobs =
    count > 1 ? wire.listOf(answerWith(answer, "items")["items"]) : [answerWith(answer, "record")];
  if (jobs.length === 0) {
    throw foreignAnswer(answer.url);
  }
  return jobs;
}

function grantedJobOf(document: wire.Document, owner: string): Pick<GrantedJob, "entry" | "lock"> {
  const name = wire.keyOf(document);
  return {
    entry: wire.entryOf(wire.documentOf(document["record"]), name),
    lock: {
      name: decodeUtf8(name),
      nameBytes: isText(name) ? undefined : name,
      owner,
      token: wire.text(document["token"]),
      attempt: Number(document["attempt"] ?? 1),
      lastError: optionalText(document["last_error"]),
    },
  };
}
