import { idOf, lockKey } from "../../base/binary-keys.ts";
import { toBase64 } from "../../base/encoding.ts";
import { badRequest } from "../../base/errors.ts";
import type {
  AppendOperation,
  Comparison,
  DeleteOperation,
  Fence,
  IncrementOperation,
  PutOperation,
  TouchOperation,
} from "../../base/operations.ts";
import type { PrefixScope } from "../../base/prefix-scope.ts";
import { fixedKey, keyBytes, type Entry, type Key, type Value } from "../../base/values.ts";
import { checkWriteOptions, fixedFence } from "../../calls/shared/checks.ts";
import type { Document } from "../../connection/http/wire.ts";
import { Job } from "../queues/job.ts";
import {
  bufferedWriteOf,
  entryAfter,
  replaces,
  type BufferedWrite,
  type WriteOperation,
} from "./buffered-write.ts";

type OptionsOf<Of> = Omit<Of, "op" | "key" | "value" | "previous">;
type TouchCondition = Pick<TouchOperation, "ifRevision">;

/**
 * The argument of the function of `Flotilla.transaction`. Reads go to the cluster, and writes stay
 * in memory until the commit. Every method throws a TypeError after the function has ended.
 */
export interface OpenTransaction {
  /**
   * Returns an entry, or null if there is no such key. The entry includes the earlier writes of
   * this transaction; its revisions and its version are then empty, and `expiresInMs` is null.
   */
  get(key: Key): Promise<Entry | null>;
  /** Reads several keys at one moment, with one request. */
  get<const Keys extends readonly Key[]>(
    keys: Keys,
  ): Promise<{ -readonly [At in keyof Keys]: Entry | null }>;
  /** Stores a value. A key that was read keeps its time to live, unless `ttl` is set. */
  put(key: Key, value: Value, options?: OptionsOf<PutOperation>): void;
  /** Deletes a key, if it exists. */
  delete(key: Key, options?: OptionsOf<DeleteOperation>): void;
  /** Adds `by` (default 1) to a number. It does not read the key, so it causes no conflict. */
  increment(key: Key, options?: OptionsOf<IncrementOperation>): void;
  /** Adds to the end of a value. It does not read the key, so it causes no conflict. */
  append(key: Key, value: string | Uint8Array, options?: OptionsOf<AppendOperation>): void;
  /** Sets a new time to live, if the key exists. */
  touch(key: Key, ttl: TouchOperation["ttl"], options?: TouchCondition): void;
  /** Commits only while this lock is held. A transaction has at most one fence. */
  fence(lock: Fence): void;
  /** Finishes a job of a queue with the commit. The job becomes the fence. */
  finish(job: Job): void;
}

/** Everything that one run of the function has read and written. */
export interface ReadWriteSet {
  /** Comparisons that hold as long as no key that was read has changed. */
  readonly compare: readonly Comparison[];
  /** Whether one request has read all keys, so that they are known to be from one moment. */
  readonly isOneSnapshot: boolean;
  readonly writes: readonly Document[];
  /** The keys that were read and written, by `nameOf`. The call takes a latch for them. */
  readonly contested: readonly string[];
  readonly fence: Fence | undefined;
  readonly job: Job | null;
}

/** Reads keys at one moment. */
export type KeysReader = (keys: readonly Key[]) => Promise<readonly (Entry | null)[]>;

type NamedWrite = BufferedWrite & { readonly name: string };

/** No node accepts a transaction with more parts, whatever its settings are. */
const partsMax = 10_000;

/** Records the reads and writes of one run of a transaction's function. */
export class TransactionRun implements OpenTransaction {
  readonly #read: KeysReader;
  /** The names of the view that runs the transaction, if any. */
  readonly #scope: PrefixScope | undefined;
  /** The keys that were asked for, by `nameOf`. Each key is read once. */
  readonly #entries = new Map<string, Promise<Entry | null>>();
  readonly #compare: Comparison[] = [];
  readonly #buffered = new Map<string, readonly BufferedWrite[]>();
  readonly #writes: NamedWrite[] = [];
  /** The keys that a read has found, by `nameOf`. */
  readonly #found: string[] = [];
  #answers = 0;
  #fence: Fence | undefined;
  #job: Job | null = null;
  #hasEnded = false;

  constructor(read: KeysReader, fence: Fence | undefined, scope?: PrefixScope) {
    this.#read = read;
    this.#scope = scope;
    this.#fence = fence;
  }

  get(key: Key): Promise<Entry | null>;
  get<const Keys extends readonly Key[]>(
    keys: Keys,
  ): Promise<{ -readonly [At in keyof Keys]: Entry | null }>;
  async get(keys: Key | readonly Key[], options?: never): Promise<unknown> {
    if (options !== undefined) {
      throw new TypeError("get of a transaction takes one key, or one array of keys");
    }
    const isList = Array.isArray(keys);
    const wanted = ((isList ? keys : [keys]) as readonly Key[]).map((given) => {
      const key = this.#scope?.key(given) ?? fixedKey(given);
      const name = nameOf(key);
      const buffered = this.#buffered.get(name) ?? [];
      return { key, name, buffered, isKnown: buffered.some(replaces) };
    });
    const missing = wanted.filter(({ name, isKnown }) => !isKnown && !this.#entries.has(name));
    this.#fetch(new Map(missing.map(({ name, key }) => [name, key])));
    const entries = await Promise.all(
      wanted.map(async ({ key, name, buffered, isKnown }) => {
        const stored = isKnown ? null : ((await this.#entries.get(name)) ?? null);
        const entry = buffered.reduce(
          (last, pending) => entryAfter(keyBytes(key), last, pending),
          stored,
        );
        return this.#scope?.result(entry) ?? entry;
      }),
    );
    return isList ? entries : entries[0];
  }

  put(key: Key, value: Value, options: OptionsOf<PutOperation> = {}): void {
    this.#write({ op: "put", key, value }, options);
  }

  delete(key: Key, options: OptionsOf<DeleteOperation> = {}): void {
    this.#write({ op: "delete", key }, options);
  }

  increment(key: Key, options: OptionsOf<IncrementOperation> = {}): void {
    this.#write({ op: "increment", key }, options);
  }

  append(key: Key, value: string | Uint8Array, options: OptionsOf<AppendOperation> = {}): void {
    this.#write({ op: "append", key, value }, options);
  }

  touch(key: Key, ttl: TouchOperation["ttl"], options: TouchCondition = {}): void {
    this.#write({ op: "touch", key, ttl }, options);
  }

  fence(lock: Fence): void {
    this.#checkCanAdd(0);
    const given = this.#scope?.fence(fixedFence(lock)) ?? fixedFence(lock);
    const fence = this.#fence ?? given;
    const { name, token } = fence;
    if (idOf(lockKey(fence)) !== idOf(lockKey(given)) || token !== given.token) {
      throw new TypeError(`a transaction has one fence or job, and this one has ${name} already`);
    }
    this.#fence = fence;
  }

  finish(job: Job): void {
    if (!(job instanceof Job)) {
      throw new TypeError("finish needs a job from take or work");
    }
    this.fence(job);
    this.#checkCanAdd(1);
    this.#add({ op: "delete", key: lockKey(job) });
    this.#job = job;
  }

  /** Refuses further calls. Leaves out unanswered reads, which the function has not seen. */
  end(): ReadWriteSet {
    this.#hasEnded = true;
    return {
      compare: [...this.#compare],
      isOneSnapshot: this.#answers <= 1,
      writes: keepingTtls(this.#writes, this.#found),
      contested: [...this.#buffered.keys()].filter((name) => this.#entries.has(name)),
      fence: this.#fence,
      job: this.#job,
    };
  }

  #fetch(keys: ReadonlyMap<string, Key>): void {
    this.#checkCanAdd(keys.size);
    if (keys.size === 0) {
      return;
    }
    const list = [...keys.values()];
    const reading = this.#read(list).then(
      (entries) => {
        this.#answers++;
        this.#compare.push(...list.map((key, at) => unchanged(key, entries[at] ?? null)));
        this.#found.push(...[...keys.keys()].filter((_, at) => entries[at]));
        return entries;
      },
      (error: unknown) => {
        keys.forEach((_, name) => this.#entries.delete(name));
        throw error;
      },
    );
    for (const [at, name] of [...keys.keys()].entries()) {
      const entry = reading.then((entries) => entries[at] ?? null);
      this.#entries.set(name, entry);
    }
  }

  #write(write: WriteOperation, options: object): void {
    this.#checkCanAdd(1);
    checkWriteOptions(write.op, options);
    const given = { ...options, ...write };
    this.#add(this.#scope?.operations([given])[0] ?? given);
  }

  #add(write: WriteOperation): void {
    const name = nameOf(write.key);
    const pending = bufferedWriteOf(write);
    this.#buffered.set(name, [...(this.#buffered.get(name) ?? []), pending]);
    this.#writes.push({ ...pending, name });
  }

  #checkCanAdd(parts: number): void {
    if (this.#hasEnded) {
      throw new TypeError("the transaction has ended; await all its work inside its function");
    }
    if (this.#entries.size + this.#writes.length + parts > partsMax) {
      throw badRequest(`the transaction has more than ${partsMax} reads and writes`);
    }
  }
}

/** Returns the same text for a key as a string and as bytes. */
export function nameOf(key: Key): string {
  return toBase64(keyBytes(key), "base64url");
}

/** Returns the writes for the commit. A node refuses `keep` for a key that does not exist. */
function keepingTtls(writes: readonly NamedWrite[], found: readonly string[]): Document[] {
  const present = new Set(found);
  return writes.map(({ name, op, json }) => {
    if (op === "delete") {
      present.delete(name);
    }
    return op === "put" && present.has(name) ? { ttl: "keep", ...json } : json;
  });
}

function unchanged(key: Key, entry: Entry | null): Comparison {
  return entry === null ? { key, exists: false } : { key, revision: entry.revision };
}
