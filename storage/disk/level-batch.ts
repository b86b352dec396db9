import type { ChainedBatch } from "classic-level";
import type { DatabaseBatch } from "./database.ts";
import type { GarbageMap } from "./garbage-map.ts";
import type { Level } from "./level.ts";
import type { LevelWrites } from "./level-writes.ts";
import type { BatchRows } from "./write-buffer.ts";

/** Bytes that LevelDB's log needs for a batch and for each of its operations, besides the data. */
const overheadBytes = { batch: 19, operation: 4 };

/** A batch of a LevelDatabase. It tells the map of garbage about its changes. */
export class LevelBatch implements DatabaseBatch {
  readonly #chained: ChainedBatch<Level, Uint8Array, Uint8Array>;
  readonly #writes: LevelWrites;
  readonly #garbage: GarbageMap;
  readonly #rows: BatchRows | null;
  #bytes = overheadBytes.batch;

  constructor(writes: LevelWrites, garbage: GarbageMap) {
    this.#garbage = garbage;
    this.#chained = writes.newBatch();
    this.#writes = writes;
    this.#rows = writes.newRows();
  }

  get size(): number {
    return this.#chained.length;
  }

  put(key: Uint8Array, value: Uint8Array): void {
    this.#garbage.putting(key, value.length);
    this.#chained.put(key, value);
    this.#rows?.add(key, value);
    this.#bytes += overheadBytes.operation + key.length + value.length;
  }

  del(key: Uint8Array): void {
    this.#garbage.deleting(key);
    this.#chained.del(key);
    this.#rows?.add(key, null);
    this.#bytes += overheadBytes.operation + key.length;
  }

  write(sync: boolean): Promise<void> {
    return this.#writes.write(this.#chained, this.#rows, sync, this.#bytes);
  }
}
