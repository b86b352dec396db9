import { isText, lockKey } from "./binary-keys.ts";
import type { Fence, Operation, Ttl } from "./operations.ts";
import { decodeUtf8, Entry, keyBytes, prefixedKey, type Key } from "./values.ts";

/** A hidden member of a view's entry: the entry with the whole key. All copies can read it. */
const wholeMember = Symbol.for("flotilla.wholeEntry");

const operationMembers = "op value by ttl delay at contentType ifRevision previous record".split(
  " ",
);

/** Returns an entry with its whole key, whether it comes from a client or from a view. */
export function wholeEntry(entry: Entry): Entry {
  return (Reflect.get(entry, wholeMember) as Entry | undefined) ?? entry;
}

/** Translates the names of a view: adds its prefix to arguments, and removes it from results. */
export class PrefixScope {
  readonly prefix: string;
  readonly #bytes: Uint8Array;

  constructor(prefix: string) {
    this.prefix = prefix;
    this.#bytes = keyBytes(prefix);
  }

  /** Returns the whole key. */
  key(key: Key): Key {
    return prefixedKey(this.prefix, key);
  }

  /** Returns a fence that names the same lock for every client and view. */
  fence(fence: Fence): Fence {
    return { ...fence, viewPrefix: fence.viewPrefix ?? this.prefix };
  }

  /** Returns a time to live that has the whole name of its TTL group, if it has one. */
  ttl<Given extends Ttl | undefined>(ttl: Given): Given {
    const isGroup = typeof ttl === "string" && ttl.startsWith("group:");
    return isGroup ? (`group:${this.prefix}${ttl.slice("group:".length)}` as Given) : ttl;
  }

  /** Returns options with the whole names of their fence and their TTL group. */
  options<Given extends object>(given: Given): Given {
    const { fence, ttl } = given as { readonly fence?: Fence; readonly ttl?: Ttl };
    return {
      ...given,
      ...(fence && { fence: this.fence(fence) }),
      ...(ttl && { ttl: this.ttl(ttl) }),
    };
  }

  /** Returns operations with whole names. */
  operations<Given extends readonly Operation[]>(given: Given): Given {
    const whole = given.map((each) => {
      const copy: Record<string, unknown> = {};
      // A member can be inherited, or be a getter of a class.
      for (const name of operationMembers) {
        copy[name] = Reflect.get(each, name);
      }
      return { ...this.options(copy), key: this.key(each.key) };
    });
    return whole as unknown as Given;
  }

  /** Returns a whole key without the prefix. Throws if it does not begin with the prefix. */
  shortKey(key: Key): Uint8Array {
    const bytes = keyBytes(key);
    if (!this.#has(bytes)) {
      throw new TypeError(`the key ${decodeUtf8(bytes)} is outside the view of ${this.prefix}`);
    }
    return bytes.slice(this.#bytes.length);
  }

  /** Returns a copy of an entry without the prefix. It names no TTL group outside the view. */
  entry(whole: Entry): Entry {
    const { ttlGroup: _, ...members } = Object.getOwnPropertyDescriptors(whole);
    const entry = Object.create(Entry.prototype, members as PropertyDescriptorMap) as Entry;
    const short = this.shortKey(whole.keyBytes);
    Object.assign(entry, { key: decodeUtf8(short), keyBytes: short });
    if (whole.ttlGroup !== undefined && this.#has(keyBytes(whole.ttlGroup))) {
      const group = this.shortKey(whole.ttlGroup);
      Object.assign(entry, { ttlGroup: isText(group) ? decodeUtf8(group) : group });
    }
    Object.defineProperty(entry, wholeMember, { value: whole });
    return entry;
  }

  /** Removes the prefix from the result of a call or an operation: an entry, or its `previous`. */
  result<Result>(result: Result): Result {
    if (result instanceof Entry) {
      return this.entry(result) as Result;
    }
    const previous = (result as { readonly previous?: Entry | null } | null)?.previous;
    return previous ? { ...result, previous: this.entry(previous) } : result;
  }

  /** Removes the prefix from the name of a lock or a job, which still knows its whole name. */
  lock<Held extends Fence & { readonly entry?: Entry }>(lock: Held): Held {
    const name = this.shortKey(lockKey(lock));
    return Object.assign(lock, {
      name: decodeUtf8(name),
      nameBytes: isText(name) ? undefined : name,
      viewPrefix: this.prefix,
      ...(lock.entry && { entry: this.entry(lock.entry) }),
    });
  }

  #has(key: Uint8Array): boolean {
    return this.#bytes.every((byte, at) => key[at] === byte);
  }
}
