import { afterChange, hasCode } from "../base/errors.ts";
import { after, milliseconds, now, onAbort, type Duration, type Timer } from "../base/time.ts";
import { encodeValue, keyBytes, type Value } from "../base/values.ts";
import { recordGroupKeys } from "../calls/keys/group-keys.ts";
import { putValue } from "../calls/keys/put.ts";
import { deleteKey, touch } from "../calls/keys/write.ts";
import { isStreamed } from "../calls/large/source.ts";
import { peekEntry } from "../calls/shared/read.ts";
import type { ApiRequest, Caller } from "../connection/caller.ts";
import { groupPath, parseDocument, ttlText } from "../connection/http/wire.ts";
import { ErrorReporter } from "../connection/transient-errors.ts";

/** How to renew and to end an announcement. */
interface KeepAlive {
  /** The key, or the name of the group. */
  readonly name: string;
  readonly ttlMs: number;
  readonly caller: Caller;
  readonly renew: () => Promise<unknown>;
  /** Works also after the client was closed. */
  readonly remove: () => Promise<unknown>;
}

/**
 * Keys that exist as long as this program runs. They disappear when their time to live has passed
 * after the end of the program, or at once with `await using` or `end`.
 */
export class Announcement implements AsyncDisposable {
  readonly #keepAlive: KeepAlive;
  readonly #errorReporter: ErrorReporter;
  readonly #forget: () => void;
  #timer: Timer;
  #renewing: Promise<unknown> = Promise.resolve();
  #ending: Promise<void> | null = null;
  #aliveUntilMs: number;

  /**
   * Do not call this constructor. `Flotilla.announce` and `Flotilla.announceAll` store the keys
   * first.
   */
  constructor(keepAlive: KeepAlive) {
    this.#keepAlive = keepAlive;
    this.#errorReporter = new ErrorReporter(`the announcement of ${keepAlive.name}`);
    this.#aliveUntilMs = now() + keepAlive.ttlMs;
    this.#timer = this.#renewLater();
    this.#forget = onAbort(keepAlive.caller.closing, () => this.#timer.cancel());
  }

  /** False after `end`, and while the keys may have expired because no renewal has succeeded. */
  get isAlive(): boolean {
    return this.#ending === null && now() < this.#aliveUntilMs;
  }

  /** Deletes the keys, also if the client is closed. */
  async end(): Promise<void> {
    this.#ending ??= this.#keepAlive.caller.keepOpenFor(this.#remove());
    await this.#ending;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.end();
  }

  async #remove(): Promise<void> {
    this.#timer.cancel();
    this.#forget();
    // Wait for a running renewal. Otherwise, it could store the keys again after their deletion.
    await this.#renewing;
    await this.#keepAlive.remove();
  }

  #renewLater(): Timer {
    return after(this.#keepAlive.ttlMs / 3, () => {
      this.#renewing = this.#renew();
    });
  }

  async #renew(): Promise<void> {
    const sentMs = now();
    try {
      await this.#keepAlive.renew();
      this.#aliveUntilMs = sentMs + this.#keepAlive.ttlMs;
    } catch (error) {
      if (hasCode(error, "closed")) {
        return;
      }
      this.#errorReporter.report(error);
    }
    if (this.#ending === null && !this.#keepAlive.caller.closing.aborted) {
      this.#timer = this.#renewLater();
    }
  }
}

/** Announces one key. */
export async function announce(
  caller: Caller,
  key: string,
  value: Value,
  ttl: Duration,
): Promise<Announcement> {
  const ttlMs = milliseconds(ttl);
  // A renewal stores the value of this call again, even if the program has changed it.
  const fixed = isStreamed(value) ? null : encodeValue(value);
  const options = { ttl: ttlMs, ...(fixed && { contentType: fixed.contentType }) };
  const urgent = { priority: "urgent" } as const;
  const store = () => putValue(caller, key, fixed?.bytes ?? value, options, urgent);
  await store();
  return new Announcement({
    name: key,
    ttlMs,
    caller,
    renew: async () => {
      // The key may have expired, for example while this machine was asleep.
      if (!(await touch(caller, key, ttlMs, { timeout: ttlMs }, urgent))) {
        await store();
      }
    },
    remove: () => {
      // A `close` that has begun does not wait for this deletion, and ends combined requests.
      const combine = caller.cohort.draining.aborted ? undefined : "if-busy";
      return deleteKey(caller, key, {}, { priority: "clean-up", combine });
    },
  });
}

/** Time to live that makes a key a member of a TTL group. */
export type GroupTtl = `group:${string}`;

/** Announces several keys, which share a TTL group: they are renewed and disappear together. */
export async function announceAll(
  caller: Caller,
  group: string,
  ttl: Duration,
  store: (ttl: GroupTtl) => Promise<void>,
): Promise<Announcement> {
  const ttlMs = milliseconds(ttl);
  const send = async (method: "PUT" | "DELETE", priority: ApiRequest["priority"]) => {
    const path = groupPath(group, method === "PUT" ? { ttl: ttlText(ttlMs) } : {});
    // A renewal with an idempotency key is refused when the kept answers fill their space.
    const kind = method === "PUT" ? "repeatable" : "write";
    const request = { method, path, kind, key: keyBytes(group) } as const;
    return caller.call({ ...request, priority }, { timeout: ttlMs });
  };
  /** Earliest time at which the group can expire. */
  let aliveUntilMs = -Infinity;
  let keys: readonly Uint8Array[] = [];
  const renew = async (): Promise<void> => {
    await caller.endpoints.discover();
    const sentMs = now();
    const { created } = parseDocument((await send("PUT", "urgent")).body);
    const present = created === true ? [] : await notGone(caller, keys, ttlMs / 3);
    // After `aliveUntilMs`, the group may be new even if `created` is false: an earlier attempt may
    // have created it, and its answer was lost.
    if (created === true || now() >= aliveUntilMs || present.length < keys.length) {
      // If `store` fails, the next renewal calls it again.
      aliveUntilMs = -Infinity;
      const groupTtl = `group:${group}` as const;
      const written = await recordGroupKeys(caller, groupTtl, () =>
        caller.waitForProgram(Promise.resolve(store(groupTtl))),
      );
      // `store` may write only the missing keys, and may delete one that it has written.
      const distinct = new Map([...present, ...written].map((key) => [key.join(), key]));
      keys = await notGone(caller, [...distinct.values()], ttlMs / 3);
    }
    aliveUntilMs = sentMs + ttlMs;
  };
  const remove = (): Promise<unknown> => send("DELETE", "clean-up");
  const keepAlive = { name: group, ttlMs, caller, renew, remove };
  // An earlier run of this program may have left the group behind. Delete its old keys.
  await send("DELETE", "urgent");
  await renew().catch((error: unknown) => Promise.reject(afterChange(error)));
  return new Announcement(keepAlive);
}

/**
 * Returns the keys, without those that are certainly gone. A read that fails must not fail the
 * renewal: the user may lack the permission to read, or be at its rate limit.
 */
async function notGone(
  caller: Caller,
  keys: readonly Uint8Array[],
  timeout: number,
): Promise<readonly Uint8Array[]> {
  const reads = await Promise.allSettled(keys.map((key) => peekEntry(caller, key, { timeout })));
  const isGone = reads.map((read) => read.status === "fulfilled" && read.value === null);
  return keys.filter((_, at) => !isGone[at]);
}
