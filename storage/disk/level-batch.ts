import type { ChainedBatch } from "classic-level";
import type { DatabaseBatch } from "./database.ts";
import type { GarbageMap } from "./garbage-map.ts";
import { hashOfKey, type KeyHashes } from "./key-hashes.ts";
import type { Level } from "./level.ts";
import type { LevelWrites } from "./level-writes.ts";

/** Bytes that LevelDB's log needs for a batch and for each of its operations, besides the data. */
const overheadBytes = { batch: 19, operation: 4 };

/** A batch of a LevelDatabase. It tells the map of garbage about its changes. */
export class LevelBatch implements DatabaseBatch {
  readonly #chained: ChainedBatch<Level, Uint8Array, Uint8Array>;
  readonly #writes: LevelWrites;
  readonly #garbage: GarbageMap;
  readonly #keys: KeyHashes | null;
  #bytes = overheadBytes.batch;

  constructor(writes: LevelWrites, garbage: GarbageMap) {
    this.#garbage = garbage;
    this.#chained = writes.newBatch();
    this.#writes = writes;
    this.#keys = writes.newKeys();
  }

  get size(): number {
    return this.#chained.length;
  }

  put(key: Uint8Array, value: Uint8Array): void {
    this.#garbage.putting(key, value.length);
    this.#chained.put(key, value);
    this.#keys?.add(hashOfKey(key));
    this.#bytes += overheadBytes.operation + key.length + value.length;
  }

  del(key: Uint8Array): void {
    this.#garbage.deleting(key);
    this.#chained.del(key);
    this.#keys?.add(hashOfKey(key));
    this.#bytes += overheadBytes.operation + key.length;
  }

  write(sync: boolean): Promise<void> {
    return this.#writes.write(this.#chained, this.#keys, sync, this.#bytes);
  }
}
