import { inBackground, now } from "../../base/time.ts";
import type { Caller } from "../../connection/caller.ts";
import { releaseAll } from "../locks/lock-requests.ts";

/** A request for jobs whose answer has not arrived. */
export interface LostTake {
  /** The owner of this request, and of no other. */
  readonly owner: string;
  readonly ttlMs: number;
  /** Time until which a node may still grant jobs to it. */
  readonly openUntilMs: number;
}

const pauseMsMax = 1000;
/** Time after which the client stops searching, and lets the claims expire. */
const giveUpMs = 600_000;
/** Limits the remembered takes. In a long outage, later requests have probably reached no node. */
const takesMax = 1000;

/**
 * Gives back the jobs of one queue that were granted to requests whose answers were lost. Their
 * claims would otherwise expire, which costs a job an attempt.
 */
export class LostTakes {
  /** Whether the latest search has given back all that it has looked for. */
  isConfirmed = true;
  readonly #caller: Caller;
  readonly #prefix: string;
  readonly #onEmpty: () => void;
  readonly #takes = new Set<LostTake>();
  #isRepeating = false;

  /** Calls `onEmpty` when no lost take is left. */
  constructor(caller: Caller, prefix: string, onEmpty: () => void) {
    this.#caller = caller;
    this.#prefix = prefix;
    this.#onEmpty = onEmpty;
  }

  /** Searches once, and then in the background until no claim can remain. Never rejects. */
  async add(take: LostTake): Promise<void> {
    if (this.#takes.size < takesMax) {
      this.#takes.add(take);
    }
    if (!this.#isRepeating) {
      void this.#repeat();
    }
    await this.#giveBack([take]);
  }

  async #repeat(): Promise<void> {
    this.#isRepeating = true;
    while (this.#takes.size > 0) {
      await inBackground(Math.min(pauseMsMax, ...[...this.#takes].map(({ ttlMs }) => ttlMs / 3)));
      if (this.#caller.closing.aborted) {
        this.#takes.clear();
      } else if (this.#takes.size > 0) {
        await this.#giveBack([...this.#takes]);
      }
    }
    this.#isRepeating = false;
    this.#onEmpty();
  }

  async #giveBack(takes: readonly LostTake[]): Promise<void> {
    const startMs = now();
    const owners = new Set(takes.map(({ owner }) => owner));
    const isConfirmed = await this.#caller.beforeClose(
      releaseAll(this.#caller, this.#prefix, owners),
    );
    this.isConfirmed = isConfirmed;
    for (const take of takes) {
      if (startMs >= take.openUntilMs + (isConfirmed ? 0 : giveUpMs)) {
        this.#takes.delete(take);
      }
    }
  }
}
