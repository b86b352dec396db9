import { Agent, request } from "node:http";
import { setTimeout as delay } from "node:timers/promises";
import { quantile } from "./table.ts";

/** Settings of `SteadyClients`. */
export interface SteadyClientsOptions {
  readonly clients: number;
  /** Requests per second of all clients together. 0 means as many as possible. */
  readonly rate: number;
  /** Prefix of the keys of each shard. A key is a prefix and a number from 1 to `keysOfEach`. */
  readonly prefixes: readonly string[];
  readonly keysOfEach: number;
  readonly valueBytes: number;
  /** Returns the nodes that clients know now. Called before each request. */
  readonly urls: () => readonly string[];
  /** Called for each acknowledged write, with the number at the beginning of its value. */
  readonly onWritten?: (key: string, value: number) => void;
}

/** The answers to the requests that ended within a period. */
export interface Period {
  readonly requests: number;
  readonly p50Ms: number;
  readonly p99Ms: number;
  /** 99th percentile of the time between two acknowledged writes, for the worst shard. */
  readonly pauseP99Ms: number;
  /** Longest time in which one shard acknowledged no write. */
  readonly pauseMaxMs: number;
  /** The same, but only while a write waited. At a low rate, shards are often just idle. */
  readonly blockedMaxMs: number;
}

interface Answer {
  readonly endMs: number;
  readonly tookMs: number;
  /** Index of the shard, or null for a read. */
  readonly written: number | null;
}

const timeoutMs = 15_000;

/**
 * Clients that alternately write and read keys through all nodes in turn, and record the time of
 * each answer and each acknowledged value.
 */
export class SteadyClients {
  /** Descriptions of the requests that failed. */
  readonly failures: string[] = [];
  /** Number of requests that were sent again because a node closed the connection. */
  repeated = 0;
  readonly #options: SteadyClientsOptions;
  readonly #agent = new Agent({ keepAlive: true });
  readonly #answers: Answer[] = [];
  readonly #acknowledged = new Map<string, number>();
  readonly #running: readonly Promise<void>[];
  #isStopping = false;

  constructor(options: SteadyClientsOptions) {
    this.#options = options;
    this.#running = Array.from({ length: options.clients }, (_, client) => this.#run(client));
  }

  /** Returns the requests that ended between two times of `performance.now()`. */
  between(fromMs: number, toMs: number): Period {
    const answers = this.#answers.filter(({ endMs }) => endMs >= fromMs && endMs < toMs);
    const times = answers.map(({ tookMs }) => tookMs).toSorted((a, b) => a - b);
    const pauses = this.#options.prefixes.map((_, shard) => {
      const ends = answers.filter(({ written }) => written === shard).map(({ endMs }) => endMs);
      return [...ends, toMs]
        .map((endMs, at) => endMs - (ends[at - 1] ?? fromMs))
        .sort((a, b) => a - b);
    });
    return {
      requests: times.length,
      p50Ms: quantile(times, 0.5),
      p99Ms: quantile(times, 0.99),
      pauseP99Ms: Math.max(...pauses.map((ofShard) => quantile(ofShard, 0.99))),
      pauseMaxMs: Math.max(...pauses.map((ofShard) => ofShard.at(-1) ?? 0)),
      blockedMaxMs: Math.max(...pauses.map((_, shard) => this.#blockedMs(shard, fromMs, toMs))),
    };
  }

  #blockedMs(shard: number, fromMs: number, toMs: number): number {
    const writes = this.#answers.filter(({ written }) => written === shard);
    let longestMs = 0;
    // Going backwards, this is the first start of a write that has not been answered yet.
    let sinceMs = Infinity;
    for (const [at, { endMs, tookMs }] of [...writes.entries()].reverse()) {
      sinceMs = Math.min(sinceMs, endMs - tookMs);
      const beganMs = Math.max(sinceMs, writes[at - 1]?.endMs ?? fromMs, fromMs);
      longestMs = Math.max(longestMs, Math.min(endMs, toMs) - beganMs);
    }
    return longestMs;
  }

  async stop(): Promise<void> {
    this.#isStopping = true;
    await Promise.all(this.#running);
  }

  /** Returns the keys whose value is older than the last acknowledged one. Call it after `stop`. */
  async lost(): Promise<readonly string[]> {
    const lost: string[] = [];
    const queue = [...this.#acknowledged];
    const check = async (): Promise<void> => {
      for (let next = queue.pop(); next !== undefined; next = queue.pop()) {
        const [key, value] = next;
        const { status, text } = await this.#ask(queue.length, "GET", key, "");
        if (status !== 200 || Number.parseInt(text, 10) < value) {
          lost.push(`${key}: ${status} ${text.slice(0, 20)}, ${value} was acknowledged`);
        }
      }
    };
    await Promise.all(Array.from({ length: 16 }, check));
    this.#agent.destroy();
    return lost;
  }

  async #run(client: number): Promise<void> {
    const { clients, rate, prefixes, keysOfEach, valueBytes } = this.#options;
    const everyMs = rate === 0 ? 0 : (1000 * clients) / rate;
    let nextMs = performance.now() + Math.random() * everyMs;
    for (let count = 1; !this.#isStopping; count += 1) {
      await delay(Math.max(0, nextMs - performance.now()));
      nextMs = Math.max(nextMs + everyMs, performance.now() - everyMs);
      const shard = Math.floor(Math.random() * prefixes.length);
      const isWrite = count % 2 === 1;
      // Each client writes its own keys, so that their values only grow.
      const range = Math.floor(keysOfEach / clients);
      const number = 1 + client * range + Math.floor(Math.random() * range);
      const key = `${prefixes[shard]}${number}`;
      const startMs = performance.now();
      const body = isWrite ? String(count).padEnd(valueBytes) : "";
      const { status, text } = await this.#ask(client + count, isWrite ? "PUT" : "GET", key, body);
      const endMs = performance.now();
      if (status >= 200 && status < 300) {
        this.#answers.push({ endMs, tookMs: endMs - startMs, written: isWrite ? shard : null });
        if (isWrite) {
          this.#acknowledged.set(key, count);
          this.#options.onWritten?.(key, count);
        }
      } else {
        const at = new Date().toISOString();
        this.failures.push(`${at} ${isWrite ? "write" : "read"} of ${key}: ${status} ${text}`);
      }
    }
  }

  /** Sends a request to one node, and to the next one if the connection breaks. */
  async #ask(node: number, method: string, key: string, body: string): Promise<Reply> {
    const urls = this.#options.urls();
    const path = `/v1/kv/${encodeURIComponent(key)}`;
    const send = (at: number): Promise<Reply> =>
      exchange(this.#agent, `${urls[at % urls.length]}${path}`, method, body);
    const first = await send(node);
    if (first.status !== 0) {
      return first;
    }
    this.repeated += 1;
    return send(node + 1);
  }
}

/** Finds a prefix for each shard. All keys with this prefix belong to the shard. */
export async function prefixOfEachShard(url: string, shards: number): Promise<readonly string[]> {
  const prefixes = new Map<number, string>();
  for (let count = 0; prefixes.size < shards; count += 1) {
    const prefix = `{s${count}}`;
    const response = await fetch(`${url}/v1/cluster/ring/${encodeURIComponent(prefix)}`);
    if (!response.ok) {
      throw new Error(`${url} does not tell the shard of a key: ${await response.text()}`);
    }
    const { shard } = (await response.json()) as { shard: number };
    prefixes.set(shard, prefixes.get(shard) ?? prefix);
  }
  return [...prefixes.values()];
}

/** An answer. Its status is 0 if the connection broke. */
interface Reply {
  readonly status: number;
  readonly text: string;
}

function exchange(agent: Agent, url: string, method: string, body: string): Promise<Reply> {
  return new Promise((resolve) => {
    const broken = (error: Error): void => resolve({ status: 0, text: error.message });
    const headers = { "content-type": "application/octet-stream" };
    const call = request(url, { agent, method, headers, timeout: timeoutMs }, (response) => {
      let text = "";
      response.setEncoding("utf8");
      response.on("data", (chunk: string) => (text += chunk));
      response.on("end", () => resolve({ status: response.statusCode ?? 0, text }));
      response.on("error", broken);
    });
    call.on("timeout", () => call.destroy(new Error("no answer in time")));
    call.on("error", broken);
    call.end(body);
  });
}
