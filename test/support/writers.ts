import { setTimeout as delay } from "node:timers/promises";
import type { LocalCluster } from "../../scripts/lib/local-cluster.ts";
import { Client, pathOf } from "./client.ts";
import { startMaxMs } from "./cluster.ts";
import { eventually } from "./eventually.ts";
import { limits } from "./limits.ts";

export interface WritersOptions {
  readonly writers: number;
  /**
   * Returns the key for the value `count` of a writer. Each writer writes the values 1, 2, 3, ...
   */
  readonly keyOf: (writer: number, count: number) => string;
  /** Returns the addresses of the nodes. It is called before each write. */
  readonly urls: () => readonly string[];
  /** Pause between two writes of one writer. */
  readonly pauseMs: number;
}

/**
 * Restarts nodes beside clients, and tells these clients to slow down while a node loads its code.
 * The node gets no request in that time, and their full load would delay its start.
 */
export class Restarts {
  /** Resolves when the node that is starting listens. Null while no node loads its code. */
  #listening: Promise<unknown> | null = null;

  /** Waits between two requests of a client: for `pauseMs`, or longer while a node loads. */
  async pause(pauseMs: number): Promise<void> {
    await delay(pauseMs);
    if (this.#listening !== null) {
      await Promise.race([delay(200), this.#listening.catch(() => {})]);
    }
  }

  /** Starts a node that is down. Resolves when it is ready. */
  async start(cluster: LocalCluster, id: string): Promise<void> {
    const { url } = cluster.nodes.find((node) => node.id === id) ?? {};
    await cluster.restart(id);
    const ask = async () => (await fetch(`${url}/livez`)).text();
    this.#listening = eventually(`${id} listens`, startMaxMs, ask);
    await this.#listening.finally(() => (this.#listening = null));
    await cluster.ready(startMaxMs, [id]);
  }
}

/**
 * Clients that write the values 1, 2, 3, ... through all nodes in turn. They record which values
 * were acknowledged, and when.
 */
export class Writers {
  /** Descriptions of the writes that were not acknowledged. */
  readonly failures: string[] = [];
  readonly restarts = new Restarts();
  readonly #options: WritersOptions;
  /** Last acknowledged value of each key. */
  readonly #acknowledged = new Map<string, number>();
  /** For each writer, the times at which its writes were acknowledged. */
  readonly #times: readonly number[][];
  readonly #running: readonly Promise<void>[];
  #isStopping = false;

  constructor(options: WritersOptions) {
    this.#options = options;
    this.#times = Array.from({ length: options.writers }, () => []);
    this.#running = this.#times.map((times, writer) => this.#run(writer, times));
  }

  /** Number of acknowledged writes. */
  get count(): number {
    return this.#times.reduce((sum, times) => sum + times.length, 0);
  }

  /**
   * Returns the time at which every writer had at least one acknowledged write after `sinceMs`, or
   * null if some writer has no such write yet.
   */
  allWrittenSince(sinceMs: number): number | null {
    const firsts = this.#times.map((times) => times.find((ms) => ms > sinceMs) ?? Infinity);
    const lastMs = Math.max(...firsts);
    return lastMs === Infinity ? null : lastMs;
  }

  /**
   * Returns the longest time between two consecutive acknowledged writes of one writer. Only counts
   * gaps that end after `sinceMs`.
   */
  longestGapMs(sinceMs: number): number {
    let longest = 0;
    for (const times of this.#times) {
      for (const [at, ms] of times.entries()) {
        longest = Math.max(longest, ms > sinceMs ? ms - (times[at - 1] ?? ms) : 0);
      }
    }
    return longest;
  }

  async stop(): Promise<void> {
    this.#isStopping = true;
    await Promise.all(this.#running);
  }

  /** Writers that outlive a failed test would keep its process busy until its time limit. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  /**
   * Reads all keys through one node. Returns a description of each key whose value is missing or
   * older than the last acknowledged value.
   */
  async lostAt(url: string): Promise<readonly string[]> {
    const client = new Client([url]);
    const lost: string[] = [];
    const queue = [...this.#acknowledged];
    const check = async (): Promise<void> => {
      for (let next = queue.pop(); next !== undefined; next = queue.pop()) {
        const [key, value] = next;
        const { status, text } = await client.get(0, key);
        if (status !== 200 || Number(text) < value) {
          lost.push(`${key}: ${status} ${text}, ${value} was acknowledged`);
        }
      }
    };
    await Promise.all(Array.from({ length: 16 }, check));
    return lost;
  }

  async #run(writer: number, times: number[]): Promise<void> {
    const { keyOf, pauseMs } = this.#options;
    for (let count = 1; !this.#isStopping; count += 1) {
      const key = keyOf(writer, count);
      const complaint = await this.#put(writer, key, count);
      if (complaint === null) {
        this.#acknowledged.set(key, count);
        times.push(performance.now());
      } else {
        this.failures.push(`${key} = ${count}: ${complaint}`);
      }
      await this.restarts.pause(pauseMs);
    }
  }

  /**
   * Writes a value through one node, or through the next node if the first node cannot be reached.
   * Returns null if the write was acknowledged, and otherwise the reason for the failure.
   */
  async #put(writer: number, key: string, value: number): Promise<string | null> {
    let complaint = "";
    for (let attempt = 0; attempt < 2; attempt += 1) {
      const client = new Client(this.#options.urls());
      const node = writer + value + attempt;
      try {
        const signal = AbortSignal.timeout(limits.stepMs);
        const request = { method: "PUT", body: String(value), signal };
        const { status, text } = await client.send(node, pathOf(key), request);
        return status < 300 ? null : `answered ${status} ${text}`;
      } catch (error) {
        const cause = error instanceof Error ? error.cause : undefined;
        complaint += `${String(cause ?? error)}; `;
      }
    }
    return complaint;
  }
}

/** Returns writers with one key each. */
export function writersOf(keys: Iterable<string>, urls: readonly string[]): Writers {
  const list = [...keys];
  return new Writers({
    writers: list.length,
    keyOf: (writer) => list[writer] ?? "",
    urls: () => urls,
    pauseMs: 5,
  });
}
