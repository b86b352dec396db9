import { assert } from "../../cluster/assert.ts";
import type {
  Database,
  DatabaseBatch,
  DatabaseIterator,
  DatabasePair,
  IterateOptions,
  KeyRange,
} from "../../storage/disk/database.ts";
import { StoreFailure } from "../../storage/disk/failure.ts";
import type { FrozenMap } from "./ordered-map.ts";
import { OrderedMap } from "./ordered-map.ts";

/**
 * A Database in memory, for tests and simulation. It is deterministic and has no timers.
 *
 * `write` applies the whole batch in one synchronous step, so no other code sees half a batch. Its
 * promise resolves in a later microtask.
 */
export class MemoryDatabase implements Database {
  readonly #map = new OrderedMap();
  #failure: StoreFailure | null = null;
  #isClosed = false;

  get failure(): Error | null {
    return this.#failure;
  }

  getSync(key: Uint8Array): Uint8Array | undefined {
    this.#checkOpen();
    const value = this.#map.get(key);
    return value === undefined ? undefined : Buffer.from(value);
  }

  iterate(range: KeyRange, options: IterateOptions = {}): DatabaseIterator {
    this.#checkOpen();
    return new MemoryIterator(this.#map.freeze(), range, options);
  }

  batch(): DatabaseBatch {
    this.#checkOpen();
    return new MemoryBatch((operations) => this.#apply(operations));
  }

  async clear(range: KeyRange): Promise<void> {
    this.#checkOpen();
    for (const [key] of this.#map.freeze().range(range.gte, range.lt, false)) {
      this.#map.delete(key);
    }
  }

  async sizeOf(range: KeyRange): Promise<number> {
    this.#checkOpen();
    let size = 0;
    for (const [key, value] of this.#map.freeze().range(range.gte, range.lt, false)) {
      size += key.length + value.length;
    }
    return size;
  }

  async close(): Promise<void> {
    this.#isClosed = true;
  }

  #apply(operations: readonly Operation[]): void {
    this.#checkOpen();
    for (const { key, value } of operations) {
      if (value === null) {
        this.#map.delete(key);
      } else {
        this.#map.set(key, value);
      }
    }
  }

  #checkOpen(): void {
    if (this.#isClosed) {
      this.#failure ??= new StoreFailure("closed", "the store is closed");
      throw this.#failure;
    }
  }
}

/** One write of a batch. If `value` is null, the key is deleted. */
interface Operation {
  readonly key: Uint8Array;
  readonly value: Uint8Array | null;
}

class MemoryBatch implements DatabaseBatch {
  readonly #apply: (operations: readonly Operation[]) => void;
  readonly #operations: Operation[] = [];
  #isWritten = false;

  constructor(apply: (operations: readonly Operation[]) => void) {
    this.#apply = apply;
  }

  get size(): number {
    return this.#operations.length;
  }

  put(key: Uint8Array, value: Uint8Array): void {
    assert(!this.#isWritten, "a database batch is used once");
    this.#operations.push({ key: Buffer.from(key), value: Buffer.from(value) });
  }

  del(key: Uint8Array): void {
    assert(!this.#isWritten, "a database batch is used once");
    this.#operations.push({ key: Buffer.from(key), value: null });
  }

  async write(_sync: boolean): Promise<void> {
    assert(!this.#isWritten, "a database batch is used once");
    this.#isWritten = true;
    this.#apply(this.#operations);
  }
}

class MemoryIterator implements DatabaseIterator {
  readonly #view: FrozenMap;
  readonly #keysOnly: boolean;
  #pairs: Generator<DatabasePair>;

  constructor(view: FrozenMap, { gte, lt }: KeyRange, options: IterateOptions) {
    this.#view = view;
    this.#keysOnly = options.keysOnly ?? false;
    this.#pairs = view.range(gte, lt, options.reverse ?? false);
  }

  seek({ gte, lt }: KeyRange): void {
    this.#pairs = this.#view.range(gte, lt, false);
  }

  async next(count: number): Promise<readonly DatabasePair[]> {
    const result: DatabasePair[] = [];
    while (result.length < count) {
      const step = this.#pairs.next();
      if (step.done === true) {
        break;
      }
      const [key, value] = step.value;
      result.push([Buffer.from(key), this.#keysOnly ? new Uint8Array(0) : Buffer.from(value)]);
    }
    return result;
  }

  async close(): Promise<void> {
    this.#pairs.return(undefined);
  }
}
