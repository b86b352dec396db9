/** The entry point `flotilla/keyv`. */
import { deserialize, serialize } from "node:v8";
import type { FlotillaClient } from "../api/flotilla.ts";
import { afterChange, FlotillaError } from "../base/errors.ts";
import { milliseconds, type Duration } from "../base/time.ts";
import type { Entry } from "../base/values.ts";
import { CircuitBreaker } from "./circuit-breaker.ts";
import {
  checkArguments,
  prefixOf,
  segmentOf,
  textOfSegment,
  ttlMsMax,
  ttlOf,
  type AdapterOptions,
} from "./shared.ts";
import { Flights, type PendingCall } from "./flights.ts";

type Client = Pick<FlotillaClient, "get" | "put" | "delete" | "deletePrefix" | "list">;

/** Options of a store for Keyv. The default prefix is `cache/`. */
export interface KeyvFlotillaOptions extends AdapterOptions {
  /**
   * Calls fail when the cluster has been silent or overloaded for this time, or at the client's own
   * `timeout`. The default is 3 s, or about half a second if no node accepts a connection.
   */
  readonly timeout?: Duration | undefined;
}

interface Item {
  readonly key: string;
  readonly value: unknown;
  readonly ttl?: number | undefined;
  /** The time of day at which the value expires, as Keyv 6 passes it. */
  readonly expires?: number | undefined;
}

/** A value as the node has it, and its last millisecond on the clock that Keyv uses. */
interface Stored {
  readonly data: string | Uint8Array;
  readonly expires: number;
}

type Call = "get" | "has" | "delete" | Stored;

/** Keys that a store reads or writes at the same time. */
const keysMax = 256;
const textType = "text/plain; charset=utf-8";
const cloneType = "application/x-v8-serialized";
const ownStore = "each Keyv needs a store of its own";

/**
 * A store for Keyv 5 and 6, and so for cache-manager. Each Keyv should have a store of its own,
 * because it writes its namespace into the store.
 *
 * Keyv 6 leaves namespaces to the store only if it has `namespace`, `has` and the functions for
 * many keys, and if they are declared `async`.
 */
export class KeyvFlotilla {
  /** The namespace, which Keyv sets. */
  namespace: string | undefined = undefined;
  readonly #client: Client;
  readonly #prefix: string;
  readonly #breaker: CircuitBreaker;
  readonly #flights: Flights<Call, Stored | null>;
  #isKeyv5 = false;
  #getsTimesOfDay = false;
  #hasKeyv = false;
  /** The namespaces of the Keyvs that had this store before the last one. */
  readonly #earlier = new Set<string | undefined>();

  constructor(client: Client, options: KeyvFlotillaOptions = {}) {
    const methods = ["get", "put", "delete", "deletePrefix", "list"] as const;
    checkArguments(client, methods, options, ["prefix", "timeout"]);
    const timeoutMs = options.timeout === undefined ? undefined : milliseconds(options.timeout);
    if (timeoutMs === 0) {
      throw new RangeError("the timeout of the store must be above 0");
    }
    this.#prefix = prefixOf(options, "cache/");
    this.#flights = new Flights(client, (key, calls) => this.#run(key, calls), keysMax);
    this.#breaker = new CircuitBreaker(client, timeoutMs);
    this.#client = this.#breaker.observing(client);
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
   * Keyv 6 reads this, and then passes the time of day at which a value expires. Otherwise it would
   * compute a time to live, and pass none for a value that expires at that very moment.
   */
  get capabilities(): { expires: true } {
    this.#getsTimesOfDay = true;
    return { expires: true };
  }

  /**
   * The store has no events, but each Keyv calls this once before it sets its namespace. Keyv 5
   * also puts the namespace into each key, so several of them can share a store.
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
    const stored = await this.#call(key, "get");
    return isLive(stored) ? (itemOf(segmentOf(String(key)), stored)[1] as Value) : undefined;
  }

  async has(key: string): Promise<boolean> {
    const stored = await this.#call(key, "has");
    // In memory, `has` of Keyv 5 denies a key in its last millisecond.
    return isLive(stored) && !(this.#isKeyv5 && stored.expires === Date.now());
  }

  /** Stores a value for `ttl` milliseconds, where 0 means forever. Keyv 6 passes a time of day. */
  async set(key: string, value: unknown, ttl = 0): Promise<boolean> {
    // A program may call the store of its Keyv 6, too. Its time to live is far below a time of day.
    const isTimeOfDay = this.#getsTimesOfDay && ttl > Date.now() / 2;
    return this.#set(isTimeOfDay ? { key, value, expires: ttl } : { key, value, ttl });
  }

  async #set({ key, value, ttl = 0, expires: given }: Item): Promise<boolean> {
    // Keyv 5 also passes text on, such as a variable of the environment.
    const expires = given ?? Date.now() + (Number(ttl) || Infinity);
    await this.#call(key, ttl < 0 ? "delete" : { data: dataOf(String(key), value), expires });
    return true;
  }

  async delete(key: string): Promise<boolean> {
    return (await this.#call(key, "delete")) !== null;
  }

  async getMany<Value>(keys: readonly string[]): Promise<(Value | undefined)[]> {
    return Promise.all(keys.map((key) => this.get<Value>(key)));
  }

  async hasMany(keys: readonly string[]): Promise<boolean[]> {
    return Promise.all(keys.map((key) => this.has(key)));
  }

  setMany(items: readonly Item[]): Promise<boolean[]>;
  /** Keyv 5 declares no result, but passes it on to its caller. */
  setMany(items: readonly Item[]): Promise<void>;
  async setMany(items: readonly Item[]): Promise<boolean[] | void> {
    return allWrites(items.map((item) => this.#set(item)));
  }

  /** Returns to Keyv 6 whether each key existed. */
  deleteMany(keys: readonly string[]): Promise<boolean[]>;
  /** Returns to Keyv 5 whether all keys existed. */
  deleteMany(keys: readonly string[]): Promise<boolean>;
  async deleteMany(keys: readonly string[]): Promise<boolean[] | boolean> {
    const results = await allWrites(keys.map((key) => this.delete(key)));
    return this.#isKeyv5 ? results.every(Boolean) : results;
  }

  /** Deletes the keys of this namespace, and no others. */
  async clear(): Promise<void> {
    if (this.#isShared()) {
      throw new TypeError(`${ownStore}: clear could delete the keys of another one`);
    }
    const scope = this.#scopeOf(this.namespace);
    const clearing = this.#flights.alone(() => this.#client.deletePrefix(scope));
    await this.#breaker.wait(scope, "write", clearing);
  }

  /** Yields the keys of this namespace with their values. */
  async *iterator<Value>(): AsyncGenerator<(string | Awaited<Value>)[], void> {
    const prefix = this.#scopeOf(this.namespace);
    const entries = this.#client.list({ prefix });
    const first = this.#flights.settled().then(() => entries.next());
    try {
      for (let next = await this.#breaker.wait(prefix, "read", first); next.done !== true;) {
        const stored = storedOf(next.value);
        if (isLive(stored)) {
          yield itemOf(next.value.key.slice(prefix.length), stored) as [string, Awaited<Value>];
        }
        next = await entries.next();
      }
    } finally {
      entries.return(undefined).catch(() => {});
    }
  }

  /** Waits for the calls in progress. The client stays open. */
  async disconnect(): Promise<void> {
    await this.#flights.settled();
  }

  /** Resolves to the value that the call has found. */
  #call(key: string, call: Call): Promise<Stored | null> {
    const whole = this.#scopeOf(this.#namespaceOf(String(key))) + segmentOf(String(key));
    return this.#breaker.wait(
      whole,
      isRead(call) ? "read" : "write",
      this.#flights.add(whole, call),
    );
  }

  /** Sends only the calls that need the node's value, and the last write. */
  async #run(key: string, all: readonly PendingCall<Call, Stored | null>[]): Promise<void> {
    const firstWrite = all.findIndex(({ call }) => !isRead(call));
    const calls = [...all];
    const reads = calls.splice(0, firstWrite < 0 ? all.length : firstWrite);
    // In a shared store, 0.4.0 has put all keys into the last namespace.
    const former = this.#scopeOf(this.namespace) + key.slice(key.lastIndexOf("|") + 1);
    const hasFormer = this.#isShared() && former !== key;
    if (reads.length > 0) {
      const options = reads.some(({ call }) => call === "get") ? {} : { largeBytesMax: 0 };
      const entry =
        (await this.#client.get(key, options)) ??
        (hasFormer ? await this.#client.get(former, options) : null);
      reads.forEach((each) => each.resolve(storedOf(entry)));
    }
    if (calls[0]?.call === "delete") {
      const older = hasFormer ? await this.#delete(former) : null;
      const stored = await this.#delete(key);
      calls.shift()?.resolve(stored ?? older);
    }
    let last: Stored | null = null;
    const found: (Stored | null)[] = [];
    for (const { call } of calls) {
      found.push(isLive(last) ? last : null);
      last = typeof call === "object" ? call : call === "delete" ? null : last;
    }
    if (calls.some(({ call }) => typeof call === "object")) {
      if (last === null) {
        await this.#client.delete(key);
      } else {
        await this.#put(key, last);
      }
      if (hasFormer) {
        await this.#client.delete(former);
      }
    }
    calls.forEach((each, at) => each.resolve(found[at] ?? null));
  }

  /** Resolves to the value that a key had, unless it had expired. */
  async #delete(key: string): Promise<Stored | null> {
    const { deleted, previous } = await this.#client
      .delete(key, { previous: true })
      .catch((error: unknown) => {
        // Only the previous value needs the right to read.
        if (error instanceof FlotillaError && error.status === 403) {
          return this.#client.delete(key);
        }
        throw error;
      });
    const stored = previous ? storedOf(previous) : { data: "", expires: Infinity };
    return deleted && isLive(stored) ? stored : null;
  }

  #put(key: string, { data, expires }: Stored): Promise<unknown> {
    const type = typeof data === "string" ? textType : cloneType;
    const leftMs = expires - Date.now();
    const options =
      leftMs > ttlMsMax
        ? { contentType: type }
        : { contentType: `${type}; expires=${expires}`, ttl: ttlOf(leftMs) };
    return this.#client.put(key, data, options);
  }

  #isShared(): boolean {
    return this.#earlier.size > (this.#earlier.has(this.namespace) ? 1 : 0);
  }

  /** In a shared store, only the beginning of a key tells which Keyv it belongs to. */
  #namespaceOf(key: string): string | undefined {
    if (!this.#isShared()) {
      return this.namespace;
    }
    const [longest] = [...this.#earlier, this.namespace]
      .map((name) => name ?? "")
      .filter((name) => name === "" || key.startsWith(`${name}:`))
      .sort((a, b) => b.length - a.length);
    if (longest === undefined) {
      throw new TypeError(
        `${ownStore}: a key that does not begin with a namespace would be shared`,
      );
    }
    return longest;
  }

  #scopeOf(namespace: string | undefined): string {
    return `${this.#prefix}${segmentOf(namespace ?? "")}|`;
  }
}

function isRead(call: Call): boolean {
  return call === "get" || call === "has";
}

/** Keyv deletes an expired value that it gets, and could hit a newer one. So it gets none. */
function isLive(stored: Stored | null): stored is Stored {
  return stored !== null && Date.now() <= stored.expires;
}

/** A node removes a key a moment after its time has run out. */
function storedOf(entry: Entry | null): Stored | null {
  if (entry === null || entry.expiresInMs === 0) {
    return null;
  }
  const [type, expires = Infinity] = (entry.contentType ?? "").split("; expires=");
  return {
    expires: Number(expires),
    // `has` does not load a large value.
    get data() {
      return type === cloneType ? entry.value : entry.text();
    },
  };
}

/** Keyv passes text, unless its serialization is switched off. */
function dataOf(key: string, value: unknown): Stored["data"] {
  if (typeof value !== "string" || /\p{Surrogate}/u.test(value)) {
    return serialize([key, value]);
  }
  // `iterator` cannot get a long key back from its digest, so the key precedes the value.
  return textOfSegment(segmentOf(key)) === null ? `${JSON.stringify(key)}\n${value}` : value;
}

function itemOf(segment: string, { data }: Stored): [key: string, value: unknown] {
  if (typeof data !== "string") {
    // Buffers in the result share the memory of the input, which other calls also get.
    return deserialize(Buffer.from(data)) as [string, unknown];
  }
  const key = textOfSegment(segment);
  if (key !== null) {
    return [key, data];
  }
  const end = data.indexOf("\n");
  return [JSON.parse(data.slice(0, end)) as string, data.slice(end + 1)];
}

/** If one of several writes is refused, others may have been applied. */
function allWrites(writes: readonly Promise<boolean>[]): Promise<boolean[]> {
  return Promise.all(writes).catch((error: unknown) => {
    throw writes.length > 1 ? afterChange(error) : error;
  });
}
