import { type NodeId, Revision } from "../../../cluster/types.ts";
import type {
  Command,
  CommandOutcome,
  IdempotencyKey,
} from "../../../storage/commands/commands.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { nodeItself } from "../../base/api/principal.ts";
import type { LockRequest, RequestContext, Served } from "../../base/api/service.ts";
import { afterWrite, isRefusal } from "../../base/api/writes.ts";
import type { Router } from "../../routing/router.ts";
import { pause, type Timers } from "../../base/runtime/timers.ts";
import type { LockPlace, LockWakeups } from "../watch/lock-wakeups.ts";

/** The parts of a node that `LockRequests` uses. */
export interface LockRequestsOptions {
  readonly node: {
    readonly router: Pick<Router, "execute">;
    readonly watches: { readonly wakeups: Pick<LockWakeups, "wait"> };
  };
  /** Identifies this run of the node's process. `incarnation` changes with every start. */
  readonly identity: { readonly nodeId: NodeId; readonly incarnation: number };
  /** Returns the time in milliseconds on a monotonic clock. */
  readonly clock: () => number;
  readonly timers: Timers;
}

type Outcome = Served<CommandOutcome>;

/** Pause before a request repeats a failed command. */
const retryMs = 100;
/** Time for which a place in the queue outlasts the wait, so that its request can remove it. */
const placeGraceMs = 5000;
/**
 * A place that stays is first renewed after this multiple of its time to live. That limits how long
 * it outlasts a client that fails together with its node.
 */
const unrenewedTtlsMax = 10;

/**
 * Acquires locks for clients.
 *
 * While a request waits in the queue, it sends nothing. When the lock passes to the request, the
 * request claims the lock with a command. It holds the lock only if that command succeeds.
 *
 * If the wait ends before that, the request sends a command that removes its place from the queue.
 * If the lock has just passed to the request, the same command releases the lock.
 *
 * If this node fails, nobody claims the lock, and the lock passes to the next client.
 *
 * A request with an Idempotency-Key wins the lock at most once. Its repetition renews that lock,
 * because a kept answer alone would not prove that the client still holds it.
 */
export class LockRequests {
  readonly #options: LockRequestsOptions;

  constructor(options: LockRequestsOptions) {
    this.#options = options;
  }

  /**
   * Acquires a lock and returns one of these results:
   *
   * - `lock_held`: the client holds the lock.
   * - `lock_busy`: another owner holds the lock.
   * - `lock_queued`: the wait is over, and the client keeps its place in the queue.
   * - `lock_lost`: the place is gone, because the owner sent a later request or released the lock.
   *
   * Throws the errors of `Router.execute` and of `beforeWait`. Throws `outcome_unknown` if the
   * shard did not confirm that the request left the queue.
   */
  async acquire(request: LockRequest, context: RequestContext): Promise<Outcome> {
    const commands = new LockCommands(this.#options, request, context);
    const endMs = this.#options.clock() + (request.waitMs ?? 0);
    const first = await commands.acquire();
    if (first.value.result.type === "lock_lost") {
      const detail = `${request.owner} has got the lock with this Idempotency-Key, and no longer holds it`;
      throw new ServiceError("lock_lost", detail, { holder: first.value.result.holder });
    }
    if (first.value.result.type !== "lock_queued") {
      return commands.unlessGone(first);
    }
    if ((request.waitMs ?? 0) === 0) {
      return commands.leave(first);
    }
    try {
      request.beforeWait();
    } catch (error) {
      // The refusal says "not applied", so it must leave no place behind.
      await commands.leave(first, false);
      throw error;
    }
    return waitInQueue(this.#options, commands, first, endMs);
  }
}

async function waitInQueue(
  { node, clock, timers }: LockRequestsOptions,
  commands: LockCommands,
  first: Outcome,
  endMs: number,
): Promise<Outcome> {
  const { request } = commands;
  const over = AbortSignal.any([request.gone, request.closing]);
  let latest = first;
  for (;;) {
    // A timer may fire a moment early, and that would cost a claim.
    const waitMs = Math.min(Math.ceil(endMs - clock()) + 1, commands.renewMs + 1);
    await node.watches.wakeups.wait(commands.place, waitMs, over);
    if (over.aborted || clock() >= endMs) {
      // A stop is answered with "not applied", so it must leave no place behind.
      return commands.leave(latest, !request.closing.aborted);
    }
    const claimed = await commands.claim();
    if (claimed === null) {
      await pause(timers, retryMs);
    } else if (claimed.value.result.type === "lock_queued") {
      latest = claimed;
    } else {
      return commands.unlessGone(claimed);
    }
  }
}

/** Sends the commands of one request to the lock's shard. */
class LockCommands {
  readonly request: LockRequest;
  readonly #options: LockRequestsOptions;
  readonly #context: RequestContext;
  readonly #timeoutMs: number;
  /** Revision of the request's `lock_acquire`, by which later commands identify the request. */
  #asked = Revision(0);
  /** Whether a claim was sent. One that comes too early cuts a kept place to its time to live. */
  #hasClaimed = false;
  /** The error of a claim that may have been applied, until a later one has an answer. */
  #unknownOutcome: ServiceError | null = null;

  constructor(options: LockRequestsOptions, request: LockRequest, context: RequestContext) {
    this.request = request;
    this.#options = options;
    this.#context = context;
    this.#timeoutMs = context.deadlineMs - options.clock();
  }

  get place(): LockPlace {
    const { lock, owner } = this.request;
    return { lock, owner, asked: this.#asked };
  }

  /**
   * Time after which the request must renew its place in the queue. A served place needs no
   * renewal, and one that stays seldom does. In a long queue, they would crowd out the holders.
   */
  get renewMs(): number {
    const { ttlMs, stays } = this.request;
    if (stays && this.#hasClaimed) {
      return ttlMs / 3;
    }
    return stays ? unrenewedTtlsMax * ttlMs : Infinity;
  }

  async acquire(): Promise<Outcome> {
    const { lock, owner, value, ttlMs, token, stays } = this.request;
    const { nodeId, incarnation } = this.#options.identity;
    const waitMs = this.request.waitMs ?? 0;
    // A place that the client keeps belongs to no node, and outlasts the wait by its time to live.
    const served = stays
      ? { by: "", forMs: Math.min(waitMs, unrenewedTtlsMax * ttlMs) + ttlMs }
      : { by: `${nodeId}/${incarnation}`, forMs: waitMs + placeGraceMs };
    const acquired = await this.#win({
      type: "lock_acquire",
      lock,
      owner,
      value,
      ttlMs,
      wait: stays || waitMs > 0,
      token,
      served: waitMs > 0 ? served : null,
    });
    this.#asked = acquired.value.revision;
    return acquired;
  }

  /**
   * Claims the lock after it has passed to this request. Returns null when the command failed; the
   * caller then repeats it.
   */
  async claim(): Promise<Outcome | null> {
    const { lock, owner, ttlMs } = this.request;
    this.#hasClaimed = true;
    try {
      const claimed = await this.#win({
        type: "lock_keep_alive",
        lock,
        owner,
        token: this.#asked,
        ttlMs,
      });
      this.#unknownOutcome = null;
      return claimed;
    } catch (error) {
      passUnlessService(error);
      this.#unknownOutcome = isRefusal(error) ? this.#unknownOutcome : error;
      return null;
    }
  }

  /**
   * Removes the request's place from the queue, or releases the lock if the lock has just passed to
   * the request. Does nothing if the client may keep its place, wants to, and is still connected.
   */
  async leave(latest: Outcome, mayStay = true): Promise<Outcome> {
    const { lock, owner, gone } = this.request;
    const stays = mayStay && this.request.stays && !gone.aborted;
    const { result } = latest.value;
    if (stays && this.#unknownOutcome !== null) {
      throw unknown(owner, this.#unknownOutcome);
    }
    if (stays || result.type !== "lock_queued") {
      return latest;
    }
    try {
      await this.#cleanUp({ type: "lock_release", lock, owner, token: this.#asked });
    } catch (error) {
      passUnlessService(error);
      throw unknown(owner, error);
    }
    const { holder, position } = result;
    const busy = { type: "lock_busy", holder, waiters: position - 1 } as const;
    return { ...latest, value: { ...latest.value, result: busy } };
  }

  /** Releases a newly acquired lock if the client has disconnected, and cannot ask for it again. */
  async unlessGone(outcome: Outcome): Promise<Outcome> {
    const { lock, owner, token, gone, idempotency } = this.request;
    const { result } = outcome.value;
    if (gone.aborted && !idempotency && result.type === "lock_held" && result.token !== token) {
      const release = { type: "lock_release", lock, owner, token: result.token } as const;
      await this.#cleanUp(release).catch((error: unknown) => {
        throw afterWrite(`${owner} holds the lock`, error);
      });
    }
    return outcome;
  }

  /** Runs a command that can win the lock, or renews the lock that an earlier attempt has won. */
  async #win(command: Command): Promise<Outcome> {
    const { lock, owner, ttlMs, idempotency = null } = this.request;
    const served = await this.#execute(command, this.#context.principal, idempotency);
    const { result, replayed } = served.value;
    if (result.type === "too_many_keys" && command.type === "lock_keep_alive") {
      // A missing claim would cost all requests of this node their places.
      return this.#execute(command);
    }
    if (idempotency === null || !replayed || result.type !== "lock_held") {
      return served;
    }
    const { token } = result;
    const renewed = await this.#execute({ type: "lock_keep_alive", lock, owner, token, ttlMs });
    return { ...renewed, value: { ...renewed.value, replayed } };
  }

  /** Releases a place or a lock as the node, because the client may have lost its rights. */
  #cleanUp(command: Command): Promise<Outcome> {
    return this.#execute(command, nodeItself);
  }

  /**
   * Runs a command to its end even if the client disconnects: the request must know whether it has
   * a place or a lock to release.
   */
  #execute(
    command: Command,
    principal = this.#context.principal,
    idempotency: IdempotencyKey | null = null,
  ): Promise<Outcome> {
    const deadlineMs = this.#options.clock() + this.#timeoutMs;
    const context = { ...this.#context, principal, signal: null, deadlineMs };
    return this.#options.node.router.execute(this.request.lock, command, context, idempotency);
  }
}

function unknown(owner: string, cause: ServiceError): ServiceError {
  return new ServiceError(
    "outcome_unknown",
    `${owner} may still be in the queue for this lock: acquire the lock again to go on waiting, or release it to leave the queue`,
    { ...cause.options, applied: "unknown", cause },
  );
}

function passUnlessService(error: unknown): asserts error is ServiceError {
  if (!(error instanceof ServiceError)) {
    throw error;
  }
}
