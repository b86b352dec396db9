import type { Caller } from "../../connection/caller.ts";
import { leaveAll } from "../locks/claim.ts";
import { inBackground, now } from "../../base/time.ts";

/** A request for jobs whose answer has not arrived. */
export interface Loss {
  /** The owner of this request, and of no other. */
  readonly owner: string;
  readonly ttlMs: number;
  /** Time until which a node may still grant jobs to it. */
  readonly openUntilMs: number;
}

const pauseMsMax = 1000;
/** Time after which the client leaves the claims of a loss to their expiry. */
const giveUpMs = 600_000;
/** In a long outage, later requests have probably reached no node. */
const lossesMax = 1000;

/**
 * Gives back the jobs of one queue that were granted to requests whose answers were lost. Their
 * claims would otherwise expire, which costs a job an attempt.
 */
export class LostTakes {
  readonly #caller: Caller;
  readonly #prefix: string;
  readonly #onEmpty: () => void;
  readonly #losses = new Set<Loss>();
  #isConfirmed = true;
  #isRepeating = false;

  /** Calls `onEmpty` when no loss is left. */
  constructor(caller: Caller, prefix: string, onEmpty: () => void) {
    this.#caller = caller;
    this.#prefix = prefix;
    this.#onEmpty = onEmpty;
  }

  /** Whether the latest search has given back all that it has looked for. */
  get isConfirmed(): boolean {
    return this.#isConfirmed;
  }

  /** Searches once, and then in the background until no claim can remain. Never rejects. */
  async add(loss: Loss): Promise<void> {
    if (this.#losses.size < lossesMax) {
      this.#losses.add(loss);
    }
    if (!this.#isRepeating) {
      void this.#repeat();
    }
    await this.#giveBack([loss]);
  }

  async #repeat(): Promise<void> {
    this.#isRepeating = true;
    while (this.#losses.size > 0) {
      await inBackground(Math.min(pauseMsMax, ...[...this.#losses].map(({ ttlMs }) => ttlMs / 3)));
      if (this.#caller.closing.aborted) {
        this.#losses.clear();
      } else if (this.#losses.size > 0) {
        await this.#giveBack([...this.#losses]);
      }
    }
    this.#isRepeating = false;
    this.#onEmpty();
  }

  async #giveBack(losses: readonly Loss[]): Promise<void> {
    const startMs = now();
    const owners = new Set(losses.map(({ owner }) => owner));
    const isConfirmed = await this.#caller.beforeClose(
      leaveAll(this.#caller, this.#prefix, owners),
    );
    this.#isConfirmed = isConfirmed;
    for (const loss of losses) {
      if (startMs >= loss.openUntilMs + (isConfirmed ? 0 : giveUpMs)) {
        this.#losses.delete(loss);
      }
    }
  }
}
