import type {
  Database,
  DatabaseBatch,
  DatabaseIterator,
  IterateOptions,
  KeyRange,
} from "../../../storage/disk/database.ts";
import { StoreFailure } from "../../../storage/disk/failure.ts";
import { keyAfter } from "../../../storage/disk/key-ranges.ts";
import { LostRanges, overlaps } from "../../../storage/disk/lost-ranges.ts";
import type { MemoryDatabase } from "../../storage/memory-database.ts";

/** A key and its new value, or null to delete it. */
type Change = readonly [key: Uint8Array, value: Uint8Array | null];
export type Changes = readonly Change[];

/** Writes changes to a disk. Calls `done` at the end, with an error if the write has failed. */
type DiskWrite = (changes: Changes, sync: boolean, done: (error: Error | null) => void) => void;

/** A MemoryDatabase whose writes take time, and may be lost when the process ends. */
export class SimulatedDatabase implements Database {
  readonly lost = new LostRanges();
  /** Damaged blocks. They become `lost` when a read meets them, as with `TableReader`. */
  readonly #damaged: KeyRange[] = [];
  readonly #toDisk: DiskWrite;
  readonly #memory: MemoryDatabase;
  #failure: Error | null = null;

  constructor(toDisk: DiskWrite, memory: MemoryDatabase) {
    this.#toDisk = toDisk;
    this.#memory = memory;
  }

  get failure(): Error | null {
    return this.#failure;
  }

  /** Damages a block, and hides its first record from any reader that ignores the error. */
  damage(block: KeyRange): void {
    this.#damaged.push(block);
    const batch = this.#memory.batch();
    batch.del(block.gte);
    void batch.write(true);
  }

  getSync(key: Uint8Array): Uint8Array | undefined {
    if (this.#damaged.length > 0) {
      this.#verify({ gte: key, lt: keyAfter(key) });
    }
    return this.#memory.getSync(key);
  }

  iterate(range: KeyRange, options?: IterateOptions): DatabaseIterator {
    const iterator = this.#memory.iterate(range, options);
    if (this.#damaged.length === 0) {
      return iterator;
    }
    return {
      seek: (part) => {
        range = part;
        iterator.seek(part);
      },
      next: async (count) => {
        const pairs = await iterator.next(count);
        const last = options?.reverse === true ? undefined : pairs.at(-1)?.[0];
        this.#verify({ gte: range.gte, lt: last === undefined ? range.lt : keyAfter(last) });
        return pairs;
      },
      close: () => iterator.close(),
    };
  }

  #verify(range: KeyRange): void {
    for (const block of this.#damaged.filter((each) => overlaps(each, range))) {
      this.lost.add({ ...block, why: "a block is damaged" });
    }
    this.lost.refuse(range);
  }

  batch(): DatabaseBatch {
    const memory = this.#memory.batch();
    const changes: Change[] = [];
    return {
      put: (key, value) => {
        changes.push([Buffer.from(key), Buffer.from(value)]);
        memory.put(key, value);
      },
      del: (key) => {
        changes.push([Buffer.from(key), null]);
        memory.del(key);
      },
      get size(): number {
        return memory.size;
      },
      write: (sync) => this.#write(memory, changes, sync),
    };
  }

  async clear(range: KeyRange): Promise<void> {
    const batch = this.batch();
    const iterator = this.#memory.iterate(range, { keysOnly: true });
    for (const [key] of await iterator.next(Number.MAX_SAFE_INTEGER)) {
      batch.del(key);
    }
    await batch.write(false);
  }

  sizeOf(range: KeyRange): Promise<number> {
    return this.#memory.sizeOf(range);
  }

  close(): Promise<void> {
    return Promise.resolve();
  }

  #write(memory: DatabaseBatch, changes: Changes, sync: boolean): Promise<void> {
    return new Promise((resolve, reject) => {
      if (this.#failure !== null) {
        reject(this.#failure);
        return;
      }
      this.#toDisk(changes, sync, (error) => {
        if (error === null && this.#failure === null) {
          // The disk has completed the write, so the copy in memory can change, too.
          memory.write(sync).then(resolve, reject);
        } else {
          this.#failure ??= error;
          reject(this.#failure ?? new StoreFailure("io_error", "the disk failed"));
        }
      });
    });
  }
}
