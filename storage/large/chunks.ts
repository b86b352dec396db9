import {
  chunkKeyOf,
  type ChunkName,
  type ChunkPutCommand,
  parseChunkKey,
} from "../commands/large-commands.ts";
import type { StateStore } from "../state/state-store.ts";
import { stateTable } from "../state/state-tables.ts";
import { decodeLabel, labelField, writeChunk } from "./rows.ts";

/** The chunks that a shard stores, for uploads of any home. */
export class Chunks {
  readonly #store: StateStore;

  constructor(store: StateStore) {
    this.#store = store;
  }

  put(command: ChunkPutCommand): void {
    const store = this.#store;
    const { key, bytes } = command;
    const chunkKey = chunkKeyOf(command);
    const label = store.find(stateTable.chunkLabels, chunkKey);
    if (label.record === null) {
      store.put(label, labelField.write, { key, bytes: bytes.length });
      store.put(store.find(stateTable.chunks, chunkKey), writeChunk, bytes, bytes);
    }
  }

  delete(name: ChunkName): void {
    const store = this.#store;
    const chunkKey = chunkKeyOf(name);
    store.delete(store.find(stateTable.chunkLabels, chunkKey));
    store.delete(store.find(stateTable.chunks, chunkKey));
  }

  /** Returns the bytes of a chunk, or null. Throws a StoreFailure if they are damaged. */
  get(name: ChunkName): Uint8Array | null {
    return this.#store.get(stateTable.chunks, chunkKeyOf(name));
  }

  has(name: ChunkName): boolean {
    return this.#store.lengthOf(stateTable.chunkLabels, chunkKeyOf(name)) > 0;
  }

  /** Returns about `count` of the chunks that follow `after`, in the order of their uploads. */
  async list(after: ChunkName | null, count: number): Promise<readonly ChunkName[]> {
    const start = after && chunkKeyOf({ id: after.id, index: after.index + 1 });
    const scan = this.#store.scan(stateTable.chunkLabels, start ?? new Uint8Array(0), null);
    try {
      const rows = await scan.next(count);
      return rows.map(({ key, body }) => ({ ...parseChunkKey(key), key: decodeLabel(body).key }));
    } finally {
      await scan.close();
    }
  }
}

/** Returns the size of a chunk without reading it, or 0 if the shard does not have it. */
export function storedBytesOfChunk(store: StateStore, chunkKey: Uint8Array): number {
  const body = store.get(stateTable.chunkLabels, chunkKey);
  return body === null ? 0 : decodeLabel(body).bytes;
}
