import { setTimeout as delay } from "node:timers/promises";
import { limits } from "../support/limits.ts";

/** An event of a client that competes for a lock. Its times come from `monotonicMs`. */
export type LockEvent =
  | {
      readonly type: "granted";
      readonly owner: string;
      readonly token: number;
      readonly callMs: number;
      readonly returnMs: number;
    }
  /** A write with the fencing token of the lock was accepted. */
  | { readonly type: "wrote"; readonly token: number; readonly revision: number }
  /** A write with the fencing token of the lock was refused with `lock_lost`. */
  | { readonly type: "refused"; readonly token: number }
  /** The client holds the lock but no longer renews it, so that it expires. */
  | { readonly type: "abandoned"; readonly token: number; readonly atMs: number }
  /** A node gave an answer that must never occur. */
  | { readonly type: "wrong"; readonly what: string };

/** The behaviour of a client. */
export interface ContenderOptions {
  readonly name: string;
  readonly urls: readonly string[];
  readonly lock: string;
  /** A key that the client writes while it holds the lock. It must be on the shard of the lock. */
  readonly key: string;
  readonly ttlMs: number;
  /** Maximum time for which the client holds a lock. */
  readonly holdMsMax: number;
  /** Fraction of the locks that the client lets expire instead of releasing them. */
  readonly abandons: number;
}

/** Returns the milliseconds of a monotonic clock that all processes on this machine share. */
export function monotonicMs(): number {
  return Number(process.hrtime.bigint()) / 1e6;
}

/**
 * Competes for the lock until `signal` is aborted. In each turn, the client acquires the lock,
 * writes the key with the fencing token, and then releases the lock or lets it expire. Each turn
 * uses a new owner name, so it cannot continue the lock of an earlier turn. If a node does not
 * answer, the client uses the next node.
 */
export async function contend(
  options: ContenderOptions,
  signal: AbortSignal,
  tell: (event: LockEvent) => void,
): Promise<void> {
  const contender = new Contender(options, signal, tell);
  for (let turn = 0; !signal.aborted; turn += 1) {
    await contender.takeTurn(`${options.name}-${turn}`);
  }
}

interface Answer {
  readonly status: number;
  readonly body: { readonly code?: string; readonly token?: string; readonly revision?: string };
}

class Contender {
  readonly #options: ContenderOptions;
  readonly #signal: AbortSignal;
  readonly #tell: (event: LockEvent) => void;
  #node = Math.floor(Math.random() * 100);

  constructor(options: ContenderOptions, signal: AbortSignal, tell: (event: LockEvent) => void) {
    this.#options = options;
    this.#signal = signal;
    this.#tell = tell;
  }

  async takeTurn(owner: string): Promise<void> {
    const token = await this.#acquire(owner);
    if (token === null) {
      return;
    }
    const isHeld = await this.#hold(owner, token);
    if (isHeld && Math.random() >= this.#options.abandons) {
      await this.#send("DELETE", `${this.#lockPath}?owner=${owner}&token=${token}`, null);
      await this.#write(token);
    } else if (isHeld) {
      this.#tell({ type: "abandoned", token, atMs: monotonicMs() });
      await delay(this.#options.ttlMs * (0.5 + Math.random()));
      await this.#write(token);
    }
  }

  get #lockPath(): string {
    return `/v1/locks/${encodeURIComponent(this.#options.lock)}`;
  }

  async #acquire(owner: string): Promise<number | null> {
    const body = JSON.stringify({ owner, ttl: `${this.#options.ttlMs}ms` });
    while (!this.#signal.aborted) {
      const callMs = monotonicMs();
      const answer = await this.#send("POST", `${this.#lockPath}?wait=2s`, body);
      if (answer?.status === 200) {
        const token = Number(answer.body.token);
        this.#tell({ type: "granted", owner, token, callMs, returnMs: monotonicMs() });
        return token;
      }
    }
    return null;
  }

  /**
   * Writes the key and renews the lock for a random time. Returns false if the client has learned
   * that it lost the lock.
   */
  async #hold(owner: string, token: number): Promise<boolean> {
    const endMs = monotonicMs() + Math.random() * this.#options.holdMsMax;
    const body = JSON.stringify({ owner, token: `${token}`, ttl: `${this.#options.ttlMs}ms` });
    while (!this.#signal.aborted) {
      if ((await this.#write(token)) === "refused") {
        return false;
      }
      if (monotonicMs() >= endMs) {
        return true;
      }
      await delay(30);
      const kept = await this.#send("PUT", this.#lockPath, body);
      if (kept?.status === 412) {
        await this.#write(token);
        return false;
      }
    }
    return true;
  }

  async #write(token: number): Promise<"accepted" | "refused" | "unknown"> {
    const { lock, key } = this.#options;
    const headers = { "Flotilla-Fence": `${encodeURIComponent(lock)}=${token}` };
    const path = `/v1/kv/${encodeURIComponent(key)}`;
    const answer = await this.#send("PUT", path, `${token}`, headers);
    if (answer === null || answer.status >= 500) {
      return "unknown";
    }
    if (answer.status === 412 && answer.body.code === "lock_lost") {
      this.#tell({ type: "refused", token });
      return "refused";
    }
    if (answer.status === 200 || answer.status === 201) {
      this.#tell({ type: "wrote", token, revision: Number(answer.body.revision) });
      return "accepted";
    }
    this.#tell({ type: "wrong", what: `a fenced write was answered ${JSON.stringify(answer)}` });
    return "unknown";
  }

  /**
   * Sends a request. Returns null if no answer arrived, because the node was killed or the test has
   * ended.
   */
  async #send(
    method: string,
    path: string,
    body: string | null,
    headers: Readonly<Record<string, string>> = {},
  ): Promise<Answer | null> {
    const { urls } = this.#options;
    try {
      const response = await fetch(`${urls[this.#node % urls.length]}${path}`, {
        method,
        body,
        headers: body === null ? headers : { "content-type": "application/json", ...headers },
        signal: AbortSignal.any([this.#signal, AbortSignal.timeout(limits.stepMs)]),
      });
      const answer = { status: response.status, body: (await response.json()) as Answer["body"] };
      if (answer.status >= 500) {
        await this.#tryNextNode();
      }
      return answer;
    } catch {
      await this.#tryNextNode();
      return null;
    }
  }

  async #tryNextNode(): Promise<void> {
    this.#node += 1;
    await delay(20);
  }
}
