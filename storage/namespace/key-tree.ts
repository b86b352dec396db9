import {
  type ByteReader,
  type ByteWriter,
  decodeWith,
  expectVersion,
} from "../codec/wire-codec.ts";
import { StoreFailure } from "../disk/failure.ts";
import { keyOfNumber } from "../disk/keys.ts";
import type { StateStore } from "../state/state-store.ts";

/**
 * A page of the tree. Keys have one character per byte. In a leaf, `counts` is 1 for a live key and
 * 0 for a deleted one. In an inner page, entry i stands for a child: `keys[i]` is not above its
 * keys and is above those of the earlier children, and `counts[i]` is the number of its live keys.
 * The first key of an inner page is not used.
 */
interface Page {
  readonly id: number;
  keys: string[];
  counts: number[];
  /** Null in a leaf. */
  children: number[] | null;
  /** The last id that a page has got. Only the root has it. */
  lastId: number;
}

const rootId = 0;
/** Size from which a page is split. Each change of a key writes the pages above it again. */
const pageBytesMax = 2048;
const cachedPagesMax = 1024;

/**
 * A set of keys in order, as a B-tree whose pages are rows. Commands are applied synchronously, so
 * they cannot scan LevelDB, but they can read rows. A key is live or deleted, and the live keys of
 * a range are counted without reading them. Pages are not merged, but removed when they are empty.
 */
export class KeyTree {
  readonly #store: StateStore;
  readonly #table: number;
  readonly #bytesMax: number;
  readonly #cached = new Map<number, Page>();
  /** The pages that `flush` must write. Null for a removed page. */
  readonly #changed = new Map<number, Page | null>();

  constructor(store: StateStore, table: number, bytesMax = pageBytesMax) {
    this.#store = store;
    this.#table = table;
    this.#bytesMax = bytesMax;
  }

  /** Estimated size of the rows that `flush` would write. */
  get changedBytes(): number {
    return (this.#changed.size * this.#bytesMax) / 2;
  }

  /** Adds a key, or changes its state. */
  set(key: string, isLive: boolean): void {
    this.#change(key, Number(isLive));
  }

  remove(key: string): void {
    this.#change(key, null);
  }

  /** Returns the number of live keys with `start <= key < end`. Null: there is no end. */
  count(start: string, end: string | null): number {
    return Math.max(0, this.#countBelow(end) - this.#countBelow(start));
  }

  /** Returns the first `limit` keys with `start <= key < end`, with or without the deleted ones. */
  list(start: string, end: string | null, limit: number, withDeleted: boolean): readonly string[] {
    const found: string[] = [];
    const visit = ({ keys, counts, children }: Page): void => {
      const first = children === null ? firstFrom(keys, start) : childFor(keys, start);
      for (let at = first; at < keys.length && found.length < limit; at++) {
        const key = keys[at] ?? "";
        if (end !== null && key >= end && (children === null || at > 0)) {
          return;
        }
        if (counts[at] === 0 && !withDeleted) {
          continue;
        }
        if (children === null) {
          found.push(key);
        } else {
          visit(this.#child(children, at));
        }
      }
    };
    visit(this.#page(rootId));
    return found;
  }

  /** Writes the changed pages. */
  flush(): void {
    for (const [id, page] of this.#changed) {
      const row = this.#store.find(this.#table, keyOfNumber(id));
      if (page === null) {
        this.#store.delete(row);
      } else {
        this.#store.put(row, writePage, page);
        this.#cache(page);
      }
    }
    this.#changed.clear();
  }

  /** Forgets all pages, because a snapshot has replaced the state. */
  reload(): void {
    this.#cached.clear();
    this.#changed.clear();
  }

  #countBelow(key: string | null): number {
    let page = this.#page(rootId);
    if (key === null) {
      return sum(page.counts, page.counts.length);
    }
    let count = 0;
    while (page.children !== null) {
      const at = childFor(page.keys, key);
      count += sum(page.counts, at);
      page = this.#child(page.children, at);
    }
    return count + sum(page.counts, firstFrom(page.keys, key));
  }

  #change(key: string, count: number | null): void {
    const root = this.#page(rootId);
    this.#changeIn(root, key, count);
    if (root.keys.length === 0) {
      root.children = null;
    } else if (this.#isFull(root)) {
      const lower = this.#add(root.keys, root.counts, root.children);
      Object.assign(root, { keys: [""], counts: [0], children: [lower.id] });
      this.#split(root, 0, lower);
    }
  }

  /** Returns the change of the number of live keys. */
  #changeIn(page: Page, key: string, count: number | null): number {
    const { keys, counts, children } = page;
    this.#changed.set(page.id, page);
    if (children === null) {
      const at = firstFrom(keys, key);
      const known = Number(keys[at] === key);
      const before = known === 1 ? (counts[at] ?? 0) : 0;
      keys.splice(at, known, ...(count === null ? [] : [key]));
      counts.splice(at, known, ...(count === null ? [] : [count]));
      return (count ?? 0) - before;
    }
    const at = childFor(keys, key);
    const child = this.#child(children, at);
    const growth = this.#changeIn(child, key, count);
    counts[at] = (counts[at] ?? 0) + growth;
    if (child.keys.length === 0) {
      [keys, counts, children].forEach((list) => list.splice(at, 1));
      this.#changed.set(child.id, null);
      this.#cached.delete(child.id);
    } else if (this.#isFull(child)) {
      this.#split(page, at, child);
    }
    return growth;
  }

  #isFull({ keys }: Page): boolean {
    let bytes = 0;
    for (const key of keys) {
      bytes += key.length + 4;
    }
    return keys.length >= 4 && bytes > this.#bytesMax;
  }

  #split(parent: Page, at: number, lower: Page): void {
    const half = lower.keys.length >> 1;
    const children = lower.children?.splice(half) ?? null;
    const upper = this.#add(lower.keys.splice(half), lower.counts.splice(half), children);
    parent.keys.splice(at + 1, 0, upper.keys[0] ?? "");
    parent.counts.splice(at, 1, sum(lower.counts, half), sum(upper.counts, upper.counts.length));
    parent.children?.splice(at + 1, 0, upper.id);
  }

  /** The root is among the changed pages already. */
  #add(keys: string[], counts: number[], children: number[] | null): Page {
    const root = this.#page(rootId);
    root.lastId += 1;
    const page = { id: root.lastId, keys, counts, children, lastId: 0 };
    this.#changed.set(page.id, page);
    return page;
  }

  #child(children: readonly number[], at: number): Page {
    return this.#page(children[at] ?? -1);
  }

  #page(id: number): Page {
    const known = this.#changed.get(id) ?? this.#cached.get(id);
    if (known !== undefined) {
      return known;
    }
    const body = this.#store.get(this.#table, keyOfNumber(id));
    if (body !== null) {
      return this.#cache(decodeWith((reader) => readPage(reader, id), body));
    }
    if (id !== rootId) {
      throw new StoreFailure("corrupt", `shard ${this.#store.shard} lacks page ${id} of its keys`);
    }
    return this.#cache({ id, keys: [], counts: [], children: null, lastId: rootId });
  }

  #cache(page: Page): Page {
    if (this.#cached.size >= cachedPagesMax) {
      this.#cached.clear();
    }
    this.#cached.set(page.id, page);
    return page;
  }
}

/** Returns the index of the first key that is not below `key`, searching from the index `low`. */
export function firstFrom(keys: readonly string[], key: string, low = 0): number {
  for (let high = keys.length; low < high;) {
    const middle = (low + high) >> 1;
    if ((keys[middle] ?? "") < key) {
      low = middle + 1;
    } else {
      high = middle;
    }
  }
  return low;
}

function childFor(keys: readonly string[], key: string): number {
  const at = firstFrom(keys, key, 1);
  return keys[at] === key ? at : at - 1;
}

function sum(counts: readonly number[], length: number): number {
  let total = 0;
  for (let at = 0; at < length; at++) {
    total += counts[at] ?? 0;
  }
  return total;
}

const version = 1;

function writePage(writer: ByteWriter, { keys, counts, children, lastId }: Page): void {
  writer.u8(version);
  writer.varuint(lastId);
  writer.bool(children !== null);
  writer.bytes(Buffer.from(keys.join(""), "latin1"));
  writer.varuint(keys.length);
  keys.forEach((key, at) => {
    writer.varuint(key.length);
    writer.varuint(counts[at] ?? 0);
    if (children !== null) {
      writer.varuint(children[at] ?? 0);
    }
  });
}

function readPage(reader: ByteReader, id: number): Page {
  expectVersion(reader, version, "a page of keys");
  const lastId = reader.varuint();
  const page: Page = { id, keys: [], counts: [], children: reader.bool() ? [] : null, lastId };
  const text = Buffer.from(reader.bytes()).toString("latin1");
  for (let [left, from] = [reader.count(2), 0]; left > 0; left--) {
    const end = from + reader.varuint();
    page.keys.push(text.slice(from, end));
    page.counts.push(reader.varuint());
    page.children?.push(reader.varuint());
    from = end;
  }
  return page;
}
