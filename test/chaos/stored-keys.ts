import { hash } from "node:crypto";
import { setTimeout as delay } from "node:timers/promises";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import type { Prng } from "../support/prng.ts";

/** The prefix of all stored keys. No other client uses it. */
export const storedPrefix = "stored/";

const valueBytes = 200;
/** The time to live of every second key. It is longer than any run. */
const ttl = "24h";
const batchKeys = 125;
const batchesAtOnce = 8;
const clients = 4;
const thinkMs = 30;
const writeShare = 0.2;
const timeoutMs = 3000;
/** The last check reads this many random keys, and as many overwritten ones. */
const sampleKeys = 1000;

/** The known state of a key. Version 0 is the loaded value. */
interface Known {
  /** The latest version that was acknowledged or read. */
  readonly version: number;
  /** Whether the next version was sent without success. It may appear at any later time. */
  readonly isInDoubt: boolean;
}

/** Parses the option `--stored-keys`. Throws if it is wrong. */
export function storedKeysOf(text: string): number {
  if (!/^\d{1,9}$/.test(text)) {
    throw new Error(`--stored-keys must be a whole number of up to nine digits, not "${text}"`);
  }
  return Number(text);
}

/** Returns the disk space that a node needs for these keys, with its logs and a snapshot. */
export function storedMiB(count: number): number {
  return Math.ceil(count / 500);
}

/**
 * Many keys that a cluster has before its faults begin, and clients that read and overwrite them.
 * They stay out of the histories. A key belongs to one client, which sends one request at a time,
 * so each read has one right answer, or two after a write without success.
 */
export class StoredKeys {
  readonly count: number;
  /** The wrong answers so far. */
  readonly violations: string[] = [];
  /** Numbers of the clients' successful requests. */
  readonly done = { reads: 0, writes: 0 };
  readonly #urls: () => readonly string[];
  readonly #random: Prng;
  /** The keys that a client has tried to overwrite, by their numbers. */
  readonly #known = new Map<number, Known>();
  readonly #overwritten: readonly number[][] = Array.from({ length: clients }, () => []);
  #running: Promise<void>[] = [];
  #isStopped = true;

  constructor(count: number, urls: () => readonly string[], random: Prng) {
    this.count = count;
    this.#urls = urls;
    this.#random = random;
  }

  /** Writes the latest value of all keys, or of the chosen ones. The clients must not run. */
  async load(isChosen: (key: string) => boolean = () => true): Promise<void> {
    let next = 0;
    const work = async (): Promise<void> => {
      while (next < this.count) {
        const first = next;
        next = Math.min(this.count, first + batchKeys);
        const operations = Array.from({ length: next - first }, (_, at) => first + at)
          .filter((number) => isChosen(keyOf(number)))
          .map((number) => ({
            op: "put",
            key: keyOf(number),
            value: valueOf(number, this.#knownOf(number).version),
            ttl: ttlOf(number),
          }));
        if (operations.length > 0) {
          await eventually("a batch of stored keys", limits.jobMs, () => this.#batch(operations));
        }
      }
    };
    await Promise.all(Array.from({ length: batchesAtOnce }, work));
  }

  /** Starts the clients. */
  start(): void {
    this.#isStopped = false;
    const length = Math.min(clients, this.count);
    this.#running = Array.from({ length }, (_, client) => this.#work(client, this.#random.fork()));
  }

  /** Resolves when no client has a request in flight. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    await Promise.all(this.#running);
  }

  /**
   * Counts the keys and reads a sample, through every node, and adds to `violations`. The clients
   * must not run. Rejects if a node does not answer.
   */
  async check(): Promise<void> {
    if (this.count === 0) {
      return;
    }
    const overwritten = this.#overwritten.flat();
    const sample = new Set([
      ...this.#random.sample(overwritten, Math.min(sampleKeys, overwritten.length)),
      ...Array.from({ length: sampleKeys }, () => this.#random.between(0, this.count - 1)),
    ]);
    for (const url of this.#urls()) {
      const count = await eventually(`a count through ${url}`, limits.jobMs, () => countAt(url));
      if (count !== this.count) {
        this.violations.push(`${url} counts ${count} keys, not ${this.count}`);
      }
      const numbers = sample.values();
      const work = async (): Promise<void> => {
        for (const number of numbers) {
          await eventually(`a read through ${url}`, limits.settleMs, () => this.#read(url, number));
        }
      };
      await Promise.all(Array.from({ length: batchesAtOnce }, work));
    }
  }

  async #work(client: number, random: Prng): Promise<void> {
    const overwritten = this.#overwritten[client] ?? [];
    const lastPlace = Math.floor((this.count - 1 - client) / clients);
    while (!this.#isStopped) {
      // An overwritten key has older rows on disk, which a wrong read could return.
      const number =
        overwritten.length > 0 && random.chance(0.5)
          ? random.pick(overwritten)
          : client + clients * random.between(0, lastPlace);
      const url = random.pick(this.#urls());
      const writes = random.chance(writeShare) && !this.#knownOf(number).isInDoubt;
      if (writes && !this.#known.has(number)) {
        overwritten.push(number);
      }
      try {
        await (writes ? this.#overwrite(url, number) : this.#read(url, number));
        this.done[writes ? "writes" : "reads"] += 1;
      } catch {
        // Requests fail during faults. The other clients check which errors are allowed.
      }
      await delay(thinkMs);
    }
  }

  async #overwrite(url: string, number: number): Promise<void> {
    const { version } = this.#knownOf(number);
    this.#known.set(number, { version, isInDoubt: true });
    const body = valueOf(number, version + 1);
    const signal = AbortSignal.timeout(timeoutMs);
    const path = `/v1/kv/${keyOf(number)}?ttl=${ttlOf(number)}`;
    await textOf(await fetch(`${url}${path}`, { method: "PUT", body, signal }));
    this.#known.set(number, { version: version + 1, isInDoubt: false });
  }

  /** Reads a key, and notes a wrong value. Rejects if the node gives no answer about the key. */
  async #read(url: string, number: number): Promise<true> {
    const key = keyOf(number);
    const response = await fetch(`${url}/v1/kv/${key}`, { signal: AbortSignal.timeout(timeoutMs) });
    const isMissing = response.status === 404;
    const value = await (isMissing ? response.text() : textOf(response));
    const { version, isInDoubt } = this.#knownOf(number);
    if (isInDoubt && value === valueOf(number, version + 1)) {
      this.#known.set(number, { version: version + 1, isInDoubt: false });
    } else if (value !== valueOf(number, version)) {
      const [found, right] = [value, valueOf(number, version)].map((each) => each.slice(0, 30));
      this.violations.push(`${key} is ${isMissing ? "missing" : found} at ${url}, not ${right}`);
    }
    if (!isMissing && response.headers.has("flotilla-expires-in-ms") !== (ttlOf(number) === ttl)) {
      this.violations.push(`${key} does not have ttl=${ttlOf(number)} at ${url}`);
    }
    return true;
  }

  async #batch(operations: readonly object[]): Promise<true> {
    const response = await fetch(`${this.#random.pick(this.#urls())}/v1/batch`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ operations }),
    });
    const { results } = JSON.parse(await textOf(response)) as { results: { status: number }[] };
    const failed = results.find(({ status }) => status >= 300);
    return failed === undefined || Promise.reject(new Error(JSON.stringify(failed)));
  }

  #knownOf(number: number): Known {
    return this.#known.get(number) ?? { version: 0, isInDoubt: false };
  }
}

/** Multiplying by an odd number permutes all 32-bit numbers, so keys are distinct and scattered. */
function keyOf(number: number): string {
  return `${storedPrefix}${(Math.imul(number, 0x9e37_79b1) >>> 0).toString(16).padStart(8, "0")}`;
}

function ttlOf(number: number): string {
  return number % 2 === 0 ? "none" : ttl;
}

/** Returns a value that names its key and version, and hardly compresses. */
function valueOf(number: number, version: number): string {
  const name = `version ${version} of ${number} `;
  const letters = hash("shake128", name, { outputEncoding: "base64", outputLength: valueBytes });
  return (name + letters).slice(0, valueBytes);
}

/** Adds up the counts of all pages, because one request counts only a part of a long range. */
async function countAt(url: string): Promise<number> {
  const query = new URLSearchParams({ prefix: storedPrefix, count: "true", timeout: "60s" });
  for (let count = 0; ;) {
    const text = await textOf(await fetch(`${url}/v1/kv?${query.toString()}`));
    const page = JSON.parse(text) as { count: number; more: boolean; next_cursor: string };
    count += page.count;
    if (!page.more) {
      return count;
    }
    query.set("cursor", page.next_cursor);
  }
}

async function textOf(response: Response): Promise<string> {
  const text = await response.text();
  return response.ok ? text : Promise.reject(new Error(`${response.status} ${text}`));
}
