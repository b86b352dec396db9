import assert from "node:assert/strict";
import { setTimeout as delay } from "node:timers/promises";
import { type Api, bodyOf } from "../../deploy/helm/flotilla/guard/api.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

interface Page {
  readonly items: readonly { readonly key: string; readonly value: string }[];
  readonly more: boolean;
  readonly next_cursor?: string;
}

/** What a writer has seen since its last tally. */
export interface Tally {
  readonly acknowledged: number;
  readonly failures: readonly string[];
  readonly longestGapMs: number;
}

const pauseMs = 200;

/** Writes one new key after another, each on a new connection, and never repeats a request. */
export class Writer {
  /** The numbers of the acknowledged keys. */
  readonly acknowledged: number[] = [];
  readonly #running: Promise<void>;
  #isStopping = false;
  #tally = { acknowledged: 0, failures: [] as string[], longestGapMs: 0 };

  /** `first` is the number of its first key. */
  constructor(api: Api, first = 0) {
    this.#running = this.#run(api, first);
  }

  /** Waits for one more acknowledged write. Then returns the tally, and begins a new one. */
  async tally(): Promise<Tally> {
    const count = this.acknowledged.length;
    await eventually("a write", limits.settleMs, async () => this.acknowledged[count] ?? null);
    const tally = this.#tally;
    this.#tally = { acknowledged: 0, failures: [], longestGapMs: 0 };
    return tally;
  }

  async stop(): Promise<void> {
    this.#isStopping = true;
    await this.#running;
  }

  async #run(api: Api, first: number): Promise<void> {
    let lastMs = performance.now();
    for (let number = first; !this.#isStopping; number += 1) {
      try {
        const { status, body } = await api("PUT", `/v1/kv/written-${number}`, { number });
        assert.equal(status, 201, body);
        this.acknowledged.push(number);
        this.#tally.acknowledged += 1;
        this.#tally.longestGapMs = Math.max(this.#tally.longestGapMs, performance.now() - lastMs);
        lastMs = performance.now();
      } catch (error) {
        this.#tally.failures.push(String(error));
      }
      await delay(pauseMs);
    }
  }
}

/** Returns those of a writer's numbers whose key is missing in a cluster, or has another value. */
export async function lostOf(api: Api, numbers: readonly number[]): Promise<readonly number[]> {
  const expected = [...numbers];
  const values = new Map<string, string>();
  for (let cursor: string | null = ""; cursor !== null;) {
    const page: Page | null = bodyOf(
      await api("GET", `/v1/kv?prefix=written-&limit=1000${cursor}`),
    );
    assert.ok(page !== null);
    page.items.forEach(({ key, value }) => values.set(key, value));
    cursor = page.more ? `&cursor=${encodeURIComponent(page.next_cursor ?? "")}` : null;
  }
  return expected.filter(
    (number) => values.get(`written-${number}`) !== JSON.stringify({ number }),
  );
}
