import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import { setImmediate as turn } from "node:timers/promises";
import type { Flotilla } from "../../../client/index.ts";
import { encodeValue, Entry, type Value } from "../../../client/base/values.ts";
import { Prng } from "../../support/prng.ts";
import { seed } from "../../support/seed.ts";

interface Row {
  readonly bytes: Uint8Array;
  readonly contentType: string;
  readonly revision: string;
  readonly createRevision: string;
  readonly endMs: number;
}

interface Options {
  readonly ttl?: number | string;
  readonly contentType?: string;
  readonly by?: number;
}

type Step = Options & { readonly op: string; readonly key: string };

interface Condition {
  readonly key: string;
  readonly is?: string;
  readonly number?: number | bigint;
  readonly createRevision?: string;
}

/** Like a node, the client in memory removes a key some time after its end. */
const removalMs = 50;

/** The calls that the adapters make. Requests and answers overtake each other. */
class MemoryClient {
  readonly #rows = new Map<string, Row>();
  readonly #prng: Prng;
  readonly #lagMs: number;
  #revision = 0;

  constructor(prng: Prng, lagMs: number) {
    this.#prng = prng;
    this.#lagMs = lagMs;
  }

  get(key: string) {
    return this.#request(() => this.#entry(key));
  }

  put(key: string, value: Value, options: Options = {}) {
    return this.#request(() => this.#put(key, value, options));
  }

  cas(key: string, revision: string, value: Value, options: Options) {
    return this.#request(() => ({
      swapped: this.#entry(key)?.revision === revision && this.#put(key, value, options),
    }));
  }

  delete(key: string) {
    return this.#request(() => ({ previous: this.#entry(key), deleted: this.#rows.delete(key) }));
  }

  async deletePrefix(prefix: string) {
    for await (const { key } of this.list({ prefix })) {
      await this.delete(key);
    }
  }

  async *list({ prefix }: { prefix: string }) {
    const keys = () => [...this.#rows.keys()].filter((key) => key.startsWith(prefix)).sort();
    yield* await this.#request(() => keys().flatMap((key) => this.#entry(key) ?? []));
  }

  increment(key: string, options: Options) {
    return this.#request(() => ({
      value: this.#increment(key, options),
      expiresInMs: this.#entry(key)?.expiresInMs,
    }));
  }

  touch(key: string, ttl: number, { ifRevision }: { ifRevision: string }) {
    return this.#request(() => {
      const row = this.#entry(key)?.revision === ifRevision && this.#rows.get(key);
      return Boolean(row && this.#rows.set(key, { ...row, endMs: Date.now() + ttl + this.#lagMs }));
    });
  }

  txn({ compare, ...steps }: { compare: Condition[]; success: Step[]; failure?: Step[] }) {
    return this.#request(() => {
      const succeeded = compare.every(({ key, is = "=", number, createRevision }) => {
        const entry = this.#entry(key);
        const difference = Number(entry?.text()) - Number(number);
        return number === undefined
          ? entry?.createRevision === createRevision
          : is.includes(["<", "=", ">"][Math.sign(difference) + 1] ?? "none");
      });
      const results = ((succeeded ? steps.success : steps.failure) ?? []).map((step) =>
        step.op === "delete" ? this.#rows.delete(step.key) : this.#increment(step.key, step),
      );
      return { succeeded, results };
    });
  }

  async #request<Result>(apply: () => Result): Promise<Result> {
    const travel = async () => {
      for (let turns = this.#prng.between(0, 3); turns > 0; turns--) {
        await turn();
      }
    };
    await travel();
    const result = apply();
    await travel();
    return result;
  }

  #entry(key: string): Entry | null {
    const row = this.#rows.get(key);
    if (row === undefined || Date.now() >= row.endMs + removalMs) {
      this.#rows.delete(key);
      return null;
    }
    const expiresInMs = row.endMs === Infinity ? null : Math.max(0, row.endMs - Date.now());
    const keyBytes = Buffer.from(key);
    return new Entry({ ...row, keyBytes, value: row.bytes, version: "1", expiresInMs });
  }

  #put(key: string, value: Value, { ttl = Infinity, contentType }: Options): true {
    const old = this.#entry(key) && this.#rows.get(key);
    const ms = typeof ttl === "number" ? ttl : Number(/\d+/.exec(ttl)?.[0] ?? Infinity);
    const revision = String(++this.#revision);
    this.#rows.set(key, {
      ...encodeValue(value),
      ...(contentType && { contentType }),
      revision,
      createRevision: old?.createRevision ?? revision,
      endMs: old && typeof ttl === "string" ? old.endMs : Date.now() + ms + this.#lagMs,
    });
    return true;
  }

  #increment(key: string, { by = 1, ttl = "keep" }: Options): bigint {
    const sum = BigInt(this.#entry(key)?.text() ?? 0) + BigInt(by);
    this.#put(key, String(sum), { ttl });
    return sum;
  }
}

/** Returns a client in memory. A time to live begins `lagMs` after its write. */
export function memoryClient(prng = new Prng(seed), lagMs = 0): Flotilla {
  return new MemoryClient(prng, lagMs) as unknown as Flotilla;
}

/** Stops `Date`, and returns a function that moves it on. */
export function stopClock(context: TestContext): (ms: number) => void {
  context.mock.timers.enable({ apis: ["Date"], now: Date.UTC(2030, 0) });
  return (ms) => context.mock.timers.tick(ms);
}

/**
 * Plays each seed once with the library's store and once with a client in memory. Both must see the
 * same.
 */
export async function compare(
  context: TestContext,
  rounds: number,
  play: (prng: Prng, client: Flotilla | null, tick: (ms: number) => void) => Promise<unknown[]>,
  lagMs = 0,
): Promise<void> {
  const tick = stopClock(context);
  for (let round = 0; round < rounds; round++) {
    const startMs = Date.now();
    const prngOf = () => new Prng(seed * 1000 + round);
    const expected = await play(prngOf(), null, tick);
    context.mock.timers.setTime(startMs);
    const actual = await play(prngOf(), memoryClient(prngOf().fork(), lagMs), tick);
    for (const [at, each] of expected.entries()) {
      assert.deepEqual({ seed, round, at, saw: actual[at] }, { seed, round, at, saw: each });
    }
  }
}
