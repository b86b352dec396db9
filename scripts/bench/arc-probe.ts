import { setTimeout as delay } from "node:timers/promises";
import { type Arcs, containsKey } from "../../cluster/sharding/arcs.ts";

/** Pause between two writes of the probe. */
const restMs = 4;

/** Measures the write pause of moving arcs. In each window, it writes one key again and again. */
export class ArcProbe {
  /** The durations of all writes. */
  readonly allMs: number[] = [];
  /** The duration of each write that was the first in a new shard, and so has met the pause. */
  readonly pausedMs: number[] = [];
  readonly failures: string[] = [];
  readonly #urls: readonly string[];
  #window: { isOpen: boolean; ended: Promise<void> } | null = null;

  constructor(urls: readonly string[]) {
    this.#urls = urls;
  }

  /** Ends the last window, and begins one with a key of these arcs. */
  async begin(arcs: Arcs): Promise<void> {
    const before = this.end();
    let number = 0;
    while (!containsKey(arcs, Buffer.from(`probe/${number}`))) {
      number += 1;
    }
    const window = { isOpen: true, ended: Promise.resolve() };
    window.ended = this.#write(`probe/${number}`, window);
    this.#window = window;
    await before;
  }

  async end(): Promise<void> {
    const window = this.#window;
    this.#window = null;
    if (window !== null) {
      window.isOpen = false;
      await window.ended;
    }
  }

  async #write(key: string, window: { readonly isOpen: boolean }): Promise<void> {
    let shard: string | null = null;
    for (let count = 0; window.isOpen; count++) {
      const startMs = performance.now();
      const url = `${this.#urls[count % this.#urls.length]}/v1/kv/${key}`;
      const response = await fetch(url, { method: "PUT", body: String(count) });
      const text = await response.text();
      const [tookMs, answered] = [
        performance.now() - startMs,
        response.headers.get("flotilla-shard"),
      ];
      this.allMs.push(tookMs);
      if (shard !== null && answered !== shard) {
        this.pausedMs.push(tookMs);
      }
      shard = answered;
      if (!response.ok) {
        this.failures.push(`write of ${key}: ${response.status} ${text}`);
      }
      await delay(restMs);
    }
  }
}
