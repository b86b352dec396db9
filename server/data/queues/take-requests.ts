import type { ShardId } from "../../../cluster/types.ts";
import type { ChangeEvent, Command } from "../../../storage/commands/commands.ts";
import { latin1Of } from "../../../storage/disk/key-ranges.ts";
import { isOfOutage, ServiceError } from "../../base/api/errors.ts";
import { isOfClosedCluster } from "../../base/api/restores.ts";
import {
  type Choices,
  ownContext,
  type RequestContext,
  type TakenKey,
  type TakeRequest,
} from "../../base/api/service.ts";
import { firstTaken } from "../../base/api/take-limits.ts";
import { afterWrite, isRefusal } from "../../base/api/writes.ts";
import type { Router } from "../../routing/router.ts";
import { pause, type Timers } from "../../base/runtime/timers.ts";
import type { WatchService } from "../watch/service.ts";
import { WaitingLine } from "./waiting-line.ts";
import { policyFor } from "./policy.ts";
import { inLane, type Suspect } from "./suspects.ts";

/** The parts of a node that `TakeRequests` uses. */
export interface TakeRequestsOptions {
  readonly node: {
    readonly router: Pick<
      Router,
      "chooseKeys" | "execute" | "query" | "queryShard" | "shardsOf" | "lastMove"
    >;
    readonly watches: Pick<WatchService, "watch">;
  };
  readonly clock: () => number;
  readonly timers: Timers;
}

/** A take skips a key after this many tries. Such a key is a suspect whose lane is busy. */
const triesMax = 2;
/** Maximum number of running suspects that a node remembers. */
const suspectsMax = 1000;
/** Pause before a watch that has ended is started again. */
const followAgainMs = 100;
/** Time that the release of a claim has at least, because the take may have used up its own. */
const releaseMs = 500;
/**
 * All queues share the rotation. With the golden ratio as its step, each queue begins at all of its
 * shards equally often, even if it gets only every second or fourth take.
 */
const rotationStep = (Math.sqrt(5) - 1) / 2;

/**
 * Takes keys from queues for clients. The leader of a shard chooses keys, then commands claim
 * them.
 *
 * Requests that find no key wait. All waiting requests for a queue share one watch. A change wakes
 * the first of them, and each request that succeeds wakes two others.
 */
export class TakeRequests {
  readonly #options: TakeRequestsOptions;
  /** The waiting requests of each queue, by its prefix. */
  readonly #lines = new Map<string, WaitingLine>();
  /** The suspects that this node has handed out. The finish of one frees a lane for the next. */
  readonly #suspects = new Set<string>();
  /** Position in a queue's list of shards at which the last take has begun, from 0 to 1. */
  #rotation = 0;

  constructor(options: TakeRequestsOptions) {
    this.#options = options;
  }

  /**
   * Takes the next keys of a queue, all from one shard. Returns none if no key was free until the
   * end of the wait. Throws the errors of `Router.execute` and of `beforeWait`.
   */
  async take(request: TakeRequest, context: RequestContext): Promise<readonly TakenKey[]> {
    const endMs = this.#options.clock() + request.waitMs;
    const first = await this.#attempt(request, context);
    if (first.length > 0 || request.waitMs === 0) {
      return first;
    }
    request.beforeWait();
    return this.#wait(request, context, endMs);
  }

  async #wait(
    request: TakeRequest,
    context: RequestContext,
    endMs: number,
  ): Promise<readonly TakenKey[]> {
    const { clock } = this.#options;
    const timeoutMs = context.deadlineMs - clock();
    const over = AbortSignal.any([request.gone, request.closing]);
    const line = this.#lineOf(request.prefix);
    const place = line.join();
    let taken: readonly TakenKey[] = [];
    let refusal: ServiceError | null = null;
    try {
      while (!over.aborted && clock() < endMs) {
        const deadlineMs = clock() + timeoutMs;
        try {
          refusal = null;
          taken = await this.#attempt(request, { ...context, deadlineMs }, () => line.wakeLater());
        } catch (error) {
          line.wakeLater();
          refusal = serviceErrorOf(error);
        }
        if (taken.length > 0) {
          return taken;
        }
        await place.sleep(endMs - clock(), over);
      }
    } finally {
      place.leave(taken.length > 0);
    }
    if (isOfClosedCluster(request.gone.reason)) {
      throw request.gone.reason;
    }
    if (refusal !== null) {
      throw refusal;
    }
    // A repetition of this request may have taken a key while it has slept.
    const { choices } = request;
    const deadlineMs = clock() + timeoutMs;
    const last = choices
      ? await this.#claimOnce(null, request, choices, { ...context, deadlineMs })
      : null;
    return last === null || isExhausted(last) ? [] : [last];
  }

  /** Tries to take keys. Moves the jobs without remaining attempts to their dead letters. */
  async #attempt(
    request: TakeRequest,
    context: RequestContext,
    onUnsettled?: () => void,
  ): Promise<readonly TakenKey[]> {
    for (;;) {
      const taken = await this.#claim(request, context, onUnsettled);
      const exhausted = taken.filter(isExhausted);
      if (exhausted.length === 0) {
        return taken;
      }
      // Moving a dead letter can outlast the other claims, which nobody renews yet.
      await this.#release(
        taken.filter((each) => !isExhausted(each)),
        context,
      );
      for (const each of exhausted) {
        await request.moveToDeadLetter?.(each);
      }
      request.choices?.next();
    }
  }

  /**
   * Tries to claim keys from each shard of the queue in turn, until one has some. A lost shard is
   * reported only if the others have none, because the queue may not be empty then.
   */
  async #claim(
    request: TakeRequest,
    context: RequestContext,
    onUnsettled?: () => void,
  ): Promise<readonly TakenKey[]> {
    const { router } = this.#options.node;
    const { choices } = request;
    const earlier = choices ? await this.#claimOnce(null, request, choices, context) : null;
    if (earlier !== null) {
      return [earlier];
    }
    const { lastMove } = router;
    const shards = router.shardsOf(request.prefix);
    this.#rotation = (this.#rotation + rotationStep) % 1;
    const first = Math.floor(this.#rotation * shards.length);
    let outage: ServiceError | null = null;
    for (const shard of [...shards.slice(first), ...shards.slice(0, first)]) {
      try {
        const taken = await this.#takeFrom(shard, request, context, onUnsettled);
        if (taken.length > 0) {
          return taken;
        }
      } catch (error) {
        if (!isOfOutage(error)) {
          throw error;
        }
        outage = error;
      }
    }
    if (outage !== null) {
      throw outage;
    }
    // A key may have moved to a shard that had already answered.
    return router.lastMove === lastMove ? [] : this.#claim(request, context, onUnsettled);
  }

  async #takeFrom(
    shard: ShardId,
    request: TakeRequest,
    context: RequestContext,
    onUnsettled?: () => void,
  ): Promise<readonly TakenKey[]> {
    const { gone, choices } = request;
    const { router } = this.#options.node;
    const { prefix, count } = request;
    const tries = new Map<string, number>();
    const isPassed = (key: Uint8Array): boolean => tries.get(latin1Of(key)) === triesMax;
    let passed = 0;
    while (!gone.aborted) {
      const wanted = { prefix, count: count + passed };
      const offered = await router.chooseKeys(shard, wanted, context, onUnsettled);
      const keys = offered.filter((key) => !isPassed(key)).slice(0, count);
      const [first] = keys;
      if (offered.some(isPassed)) {
        onUnsettled?.();
      }
      if (first === undefined) {
        return [];
      }
      tries.set(latin1Of(first), (tries.get(latin1Of(first)) ?? 0) + 1);
      passed += Number(isPassed(first));
      const taken = choices
        ? [await this.#claimOnce(first, request, choices, context)].filter((it) => it !== null)
        : await this.#claimAll(keys, request, context);
      if (taken.length > 0) {
        return taken;
      }
    }
    return [];
  }

  /** Like `inLane`, and remembers a suspect that it claims. */
  #inLane<T>(
    suspect: Suspect,
    context: RequestContext,
    claim: (lane: string) => Promise<T>,
  ): Promise<T | null> {
    return inLane(this.#options, suspect, context, (lane) => {
      const [oldest = ""] = this.#suspects;
      if (this.#suspects.size === suspectsMax) {
        this.#suspects.delete(oldest);
      }
      this.#suspects.add(latin1Of(suspect.key));
      return claim(lane);
    });
  }

  /** Claims keys. Each claim is either returned, released, or reported as an unknown outcome. */
  async #claimAll(
    keys: readonly Uint8Array[],
    request: TakeRequest,
    context: RequestContext,
  ): Promise<readonly TakenKey[]> {
    const errors: unknown[] = [];
    const results = await Promise.all(
      keys.map((key) =>
        this.#claimKey(key, request, context).catch((error: unknown) => void errors.push(error)),
      ),
    );
    const claimed = results.filter((each) => each !== undefined);
    const doubts = errors.filter((error) => !isRefusal(error));
    // Values may have grown since the choice.
    const kept =
      doubts.length > 0 || request.gone.aborted
        ? []
        : firstTaken(claimed, ({ record }) => record.value.length);
    await this.#release(claimed.slice(kept.length), context);
    if (kept.length === 0 && errors.length > 0) {
      throw doubts[0] ?? errors[0];
    }
    return kept;
  }

  /** Resolves to undefined if the key is not free any more. */
  async #claimKey(
    key: Uint8Array,
    request: TakeRequest,
    context: RequestContext,
  ): Promise<TakenKey | undefined> {
    const { owner, ttlMs } = request;
    const { router } = this.#options.node;
    // Wait for the result even if the client disconnects, because its token is needed to release
    // the key.
    const send = async (lane?: string) => {
      const claim: Command = { type: "take", key, owner, ttlMs, lane, ...policyFor(key, request) };
      return (await router.execute(key, claim, { ...context, signal: null }, null)).value.result;
    };
    const plain = await send();
    const result =
      plain.type === "take_apart"
        ? await this.#inLane({ prefix: request.prefix, key, isLast: plain.isLast }, context, send)
        : plain;
    if (result?.type !== "taken") {
      return undefined;
    }
    const { token } = result;
    const record =
      result.record ??
      (await this.#read(key, context).catch(async (error: unknown) => {
        await this.#release([{ key, owner, token }], context);
        throw error;
      }));
    if (record === null) {
      await this.#release([{ key, owner, token }], context);
      return undefined;
    }
    return { key, record, token, ttlMs, owner, replayed: false };
  }

  /**
   * Claims the key that was first chosen for an Idempotency-Key, which is `chosen` unless a
   * repetition was faster. Returns null if a new key must be chosen. The claim stays if the client
   * disconnects, because its next repetition gets it.
   */
  async #claimOnce(
    chosen: Uint8Array | null,
    request: TakeRequest,
    choices: Choices,
    context: RequestContext,
    freeLane?: string,
  ): Promise<TakenKey | null> {
    // The default owner depends on the client's address, which a repetition may not share.
    const kept = await choices.keep(chosen && [chosen, Buffer.from(request.owner)], context);
    const [key, name = []] = kept?.choice ?? [];
    if (key === undefined) {
      return null;
    }
    const owner = Buffer.from(name).toString();
    const { ttlMs } = request;
    const lane = chosen !== null && Buffer.compare(key, chosen) === 0 ? freeLane : undefined;
    const claim: Command = { type: "take", key, owner, ttlMs, lane, ...policyFor(key, request) };
    const { result, replayed } = (await choices.execute(claim, context)).value;
    if (result.type !== "taken") {
      choices.next();
      // The claim of a suspect is a step of its own. A repetition only follows the steps.
      const apart =
        result.type === "take_apart" && chosen !== null
          ? await this.#inLane(
              { prefix: request.prefix, key, isLast: result.isLast },
              context,
              (free) => this.#claimOnce(key, request, choices, context, free),
            )
          : null;
      return apart ?? this.#claimOnce(null, request, choices, context);
    }
    const { token } = result;
    const record =
      result.record ??
      (await this.#read(key, context).catch((error: unknown) => {
        throw afterWrite("a key is claimed", error);
      }));
    if (record === null || record.createRevision > token) {
      const detail = `the request has taken a key at revision ${token}, which was deleted since`;
      throw new ServiceError("answer_not_kept", detail, { extra: { revision: String(token) } });
    }
    return { key, record, token, ttlMs, owner, replayed };
  }

  /** Ends claims in the name of this node, because the client may have lost its rights. */
  async #release(
    claims: readonly Pick<TakenKey, "key" | "owner" | "token">[],
    context: RequestContext,
  ): Promise<void> {
    const { node, clock } = this.#options;
    const own = ownContext(Math.max(context.deadlineMs, clock() + releaseMs), {
      requestId: context.requestId,
      trace: context.trace,
    });
    const releases = claims.map(({ key, owner, token }) =>
      node.router.execute(key, { type: "lock_release", lock: key, owner, token }, own, null),
    );
    await Promise.all(releases).catch((error: unknown) => {
      throw afterWrite("a key is claimed until its time to live ends", error);
    });
  }

  /** Reads the record of a claimed key, if it was too large for the result of the command. */
  async #read(key: Uint8Array, context: RequestContext): Promise<TakenKey["record"] | null> {
    const { router } = this.#options.node;
    const query = { type: "get", key } as const;
    const { value } = await router.query(key, query, { type: "linearizable" }, context);
    return value.type === "get" ? value.record : null;
  }

  /** Returns the line of a queue. The first request starts the watch that wakes the line. */
  #lineOf(prefix: Uint8Array): WaitingLine {
    const name = latin1Of(prefix);
    const known = this.#lines.get(name);
    if (known !== undefined) {
      return known;
    }
    const { timers } = this.#options;
    const abort = new AbortController();
    const line = new WaitingLine(timers, () => {
      this.#lines.delete(name);
      abort.abort();
    });
    this.#lines.set(name, line);
    void this.#follow(prefix, line, abort.signal);
    return line;
  }

  /** Wakes a line whenever a key of its queue is written, or a suspect is finished. */
  async #follow(prefix: Uint8Array, line: WaitingLine, signal: AbortSignal): Promise<void> {
    const { node, timers } = this.#options;
    const filter = { type: "prefix", prefix } as const;
    const request = { filter, after: null, initial: false, wantPrevious: false, signal };
    while (!signal.aborted) {
      for await (const item of node.watches.watch(request)) {
        // The first item is `progress`. It also wakes a request, because a key may have been
        // written before the watch began.
        if (item.type === "change" ? this.#frees(item.event) : item.type !== "filler") {
          line.wake(1);
        }
      }
      // The watch has ended, because it could not keep up or because this node is stopping.
      await pause(timers, followAgainMs);
    }
  }

  /** Returns whether a change may have made a job free to take. */
  #frees({ key, record }: Pick<ChangeEvent, "key" | "record">): boolean {
    return record !== null || this.#suspects.delete(latin1Of(key));
  }
}

function isExhausted({ record }: TakenKey): boolean {
  return Boolean(record.job?.deadLetter);
}

/**
 * Returns `error` if it is a ServiceError, after which the request continues to wait. Throws any
 * other error again, and also an unknown outcome: a key may be claimed, so no later answer may say
 * that nothing was taken.
 */
function serviceErrorOf(error: unknown): ServiceError {
  if (error instanceof ServiceError && error.code !== "outcome_unknown") {
    return error;
  }
  throw error;
}
