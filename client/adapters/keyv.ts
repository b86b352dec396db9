/** The entry point `flotilla/keyv`. */
import { afterChange } from "../errors.ts";
import type { FlotillaClient } from "../flotilla.ts";
import type { Entry } from "../values.ts";
import {
  checkArguments,
  prefixOf,
  segmentOf,
  textOfSegment,
  ttlMsMax,
  ttlOf,
  type AdapterOptions,
} from "./shared.ts";

type Client = Pick<FlotillaClient, "get" | "put" | "delete" | "deletePrefix" | "list">;

interface Item {
  readonly key: string;
  readonly value: unknown;
  readonly ttl?: number | undefined;
}

/** Calls that one `getMany`, `setMany`, `hasMany` or `deleteMany` has in progress. */
const callsMax = 256;

const ownStore = "each Keyv needs a store of its own";

/**
 * A store for Keyv 5 and 6, and so for cache-manager. Each Keyv needs a store of its own, because
 * it writes its namespace into the store. The default prefix is `cache/`.
 *
 * Keyv 6 leaves namespaces to the store only if it has `namespace`, `has` and the functions for
 * many keys, and if they are declared `async`.
 */
export class KeyvFlotilla {
  /** The namespace, which Keyv sets. */
  namespace: string | undefined = undefined;
  readonly #client: Client;
  readonly #prefix: string;
  #isKeyv5 = false;
  #hasKeyv = false;
  /** The namespaces of the Keyvs that had this store before the last one. */
  readonly #earlier = new Set<string | undefined>();

  constructor(client: Client, options: AdapterOptions = {}) {
    checkArguments(client, ["get", "put", "delete", "deletePrefix", "list"], options);
    this.#client = client;
    this.#prefix = prefixOf(options, "cache/");
  }

  /**
   * Keyv 5 offers `iterator` only for the dialects on a fixed list. Keyv 6 does not read this
   * property, which tells `deleteMany` the form of its result.
   */
  get opts(): { dialect: string } {
    this.#isKeyv5 = true;
    return { dialect: "etcd" };
  }

  /**
   * The store has no events, but each Keyv calls this once before it sets its namespace. Keyv 5
   * also puts the namespace into each key, and its test suite shares a store, so only its `clear`
   * is refused then.
   */
  on(event?: string): this {
    if (event === "error" && this.#hasKeyv) {
      if (!this.#isKeyv5) {
        throw new TypeError(`${ownStore}; listen for errors on the Keyv, not on the store`);
      }
      this.#earlier.add(this.namespace);
    }
    this.#hasKeyv ||= event === "error";
    return this;
  }

  async get<Value>(key: string): Promise<Value | undefined> {
    const entry = await this.#client.get(this.#keyOf(key));
    return isLive(entry) ? (itemOf(segmentOf(key), entry)[1] as Value) : undefined;
  }

  async has(key: string): Promise<boolean> {
    return isLive(await this.#client.get(this.#keyOf(key), { largeBytesMax: 0 }));
  }

  /** Stores the text that Keyv has made of a value, for `ttl` milliseconds. 0 means forever. */
  async set(key: string, value: unknown, ttl = 0): Promise<boolean> {
    if (typeof value !== "string") {
      throw new TypeError("this store needs a Keyv that serializes its values to text");
    }
    if (ttl < 0) {
      await this.delete(key);
      return true;
    }
    // `iterator` cannot get a long key back from its digest, so the key precedes the value.
    const isDigest = textOfSegment(segmentOf(key)) === null;
    const text = isDigest ? `${JSON.stringify(key)}\n${value}` : value;
    const expires = ttl > 0 && ttl <= ttlMsMax;
    await this.#client.put(this.#keyOf(key), text, expires ? { ttl: ttlOf(ttl) } : {});
    return true;
  }

  async delete(key: string): Promise<boolean> {
    return (await this.#client.delete(this.#keyOf(key))).deleted;
  }

  async getMany<Value>(keys: readonly string[]): Promise<(Value | undefined)[]> {
    return callForEach(keys, (key) => this.get<Value>(key));
  }

  async hasMany(keys: readonly string[]): Promise<boolean[]> {
    return callForEach(keys, (key) => this.has(key));
  }

  setMany(items: readonly Item[]): Promise<boolean[]>;
  /** Keyv 5 declares no result, but passes it on to its caller. */
  setMany(items: readonly Item[]): Promise<void>;
  async setMany(items: readonly Item[]): Promise<boolean[] | void> {
    // Concurrent calls have no order, so only the last item of each key is sent.
    const last = new Map(items.map((item) => [item.key, item]));
    await writeEach([...last.values()], ({ key, value, ttl }) => this.set(key, value, ttl));
    return items.map(() => true);
  }

  /** Returns to Keyv 6 whether each key existed. */
  deleteMany(keys: readonly string[]): Promise<boolean[]>;
  /** Returns to Keyv 5 whether all keys existed. */
  deleteMany(keys: readonly string[]): Promise<boolean>;
  async deleteMany(keys: readonly string[]): Promise<boolean[] | boolean> {
    const results = await writeEach(keys, (key) => this.delete(key));
    return this.#isKeyv5 ? results.every(Boolean) : results;
  }

  /** Deletes the keys of this namespace, and no others. */
  async clear(): Promise<void> {
    if ([...this.#earlier].some((namespace) => namespace !== this.namespace)) {
      throw new TypeError(`${ownStore}: clear could delete the keys of another one`);
    }
    await this.#client.deletePrefix(this.#scope());
  }

  /** Yields the keys of this namespace with their values. */
  async *iterator<Value>(): AsyncGenerator<(string | Awaited<Value>)[], void> {
    const prefix = this.#scope();
    for await (const entry of this.#client.list({ prefix })) {
      if (isLive(entry)) {
        yield itemOf(entry.key.slice(prefix.length), entry);
      }
    }
  }

  #scope(): string {
    return `${this.#prefix}${segmentOf(this.namespace ?? "")}|`;
  }

  #keyOf(key: string): string {
    return this.#scope() + segmentOf(key);
  }
}

/** A node removes a key a moment after its time has run out. */
function isLive(entry: Entry | null): entry is Entry {
  return entry !== null && entry.expiresInMs !== 0;
}

function itemOf(segment: string, entry: Entry): [key: string, value: string] {
  const key = textOfSegment(segment);
  const text = entry.text();
  if (key !== null) {
    return [key, text];
  }
  const end = text.indexOf("\n");
  return [JSON.parse(text.slice(0, end)) as string, text.slice(end + 1)];
}

/** Like `callForEach`. If one of several writes is refused, others may have been applied. */
function writeEach<Input, Result>(
  inputs: readonly Input[],
  write: (input: Input) => Promise<Result>,
): Promise<Result[]> {
  return callForEach(inputs, write).catch((error: unknown) => {
    throw inputs.length > 1 ? afterChange(error) : error;
  });
}

async function callForEach<Input, Result>(
  inputs: readonly Input[],
  call: (input: Input) => Promise<Result>,
): Promise<Result[]> {
  const results: Result[] = [];
  for (let at = 0; at < inputs.length; at += callsMax) {
    results.push(...(await Promise.all(inputs.slice(at, at + callsMax).map(call))));
  }
  return results;
}
