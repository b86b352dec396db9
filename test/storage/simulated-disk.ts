import type {
  Database,
  DatabaseBatch,
  DatabaseIterator,
  IterateOptions,
  KeyRange,
} from "../../storage/disk/database.ts";
import { StoreFailure } from "../../storage/disk/failure.ts";
import { MemoryDatabase } from "./memory-database.ts";
import type { Prng } from "../support/prng.ts";

interface Operation {
  readonly key: Uint8Array;
  /** The new value of the key, or null to delete the key. */
  readonly value: Uint8Array | null;
}

/**
 * A disk that can lose unsynced data when the power fails. Each unsynced batch is lost or survives
 * independently of the others. `open` returns a database on the disk. `powerLoss` ends this
 * database, and the next `open` returns a database with the data that has survived.
 */
export class SimulatedDisk {
  /** The data that a power failure cannot remove. */
  #image: Operation[] = [];
  #unsynced: (readonly Operation[])[] = [];
  #live: LiveDatabase | null = null;

  async open(): Promise<Database> {
    const memory = new MemoryDatabase();
    const batch = memory.batch();
    for (const { key, value } of this.#image) {
      put(batch, key, value);
    }
    await batch.write(true);
    const live: LiveDatabase = new LiveDatabase(memory, (operations, sync) =>
      this.#write(live, operations, sync),
    );
    this.#live = live;
    return live;
  }

  /**
   * Cuts the power. Each unsynced batch survives with a probability of one half, even if an earlier
   * batch is lost, because real disks write blocks in any order.
   */
  powerLoss(random: Prng): void {
    this.#live?.kill();
    for (const operations of this.#unsynced) {
      if (random.chance(0.5)) {
        this.#image.push(...operations);
      }
    }
    this.#unsynced = [];
  }

  async #write(live: LiveDatabase, operations: readonly Operation[], sync: boolean): Promise<void> {
    checkAlive(live);
    this.#unsynced.push(operations);
    for (let step = 0; step < writeSteps; step++) {
      await Promise.resolve();
    }
    checkAlive(live);
    if (sync) {
      this.#unsynced.forEach((each) => this.#image.push(...each));
      this.#unsynced = [];
    }
  }
}

/** Number of microtasks that a write takes. A power failure can occur between any two of them. */
const writeSteps = 5;

function checkAlive(live: LiveDatabase): void {
  if (live.isDead) {
    throw new StoreFailure("closed", "the power failed");
  }
}

class LiveDatabase implements Database {
  readonly #memory: MemoryDatabase;
  readonly #write: (operations: readonly Operation[], sync: boolean) => Promise<void>;
  isDead = false;

  constructor(
    memory: MemoryDatabase,
    write: (operations: readonly Operation[], sync: boolean) => Promise<void>,
  ) {
    this.#memory = memory;
    this.#write = write;
  }

  get failure(): Error | null {
    return this.#memory.failure;
  }

  kill(): void {
    this.isDead = true;
    void this.#memory.close();
  }

  getSync(key: Uint8Array): Uint8Array | undefined {
    return this.#memory.getSync(key);
  }

  iterate(range: KeyRange, options?: IterateOptions): DatabaseIterator {
    return this.#memory.iterate(range, options);
  }

  batch(): DatabaseBatch {
    const memory = this.#memory.batch();
    const operations: Operation[] = [];
    const add = (key: Uint8Array, value: Uint8Array | null): void => {
      operations.push({ key: Buffer.from(key), value: value === null ? null : Buffer.from(value) });
      put(memory, key, value);
    };
    return {
      put: add,
      del: (key) => add(key, null),
      get size(): number {
        return memory.size;
      },
      write: async (sync) => {
        await memory.write(sync);
        await this.#write(operations, sync);
      },
    };
  }

  async clear(range: KeyRange): Promise<void> {
    const batch = this.batch();
    const iterator = this.iterate(range, { keysOnly: true });
    for (const [key] of await iterator.next(Number.MAX_SAFE_INTEGER)) {
      batch.del(key);
    }
    await batch.write(false);
  }

  sizeOf(range: KeyRange): Promise<number> {
    return this.#memory.sizeOf(range);
  }

  async close(): Promise<void> {
    await this.#memory.close();
  }
}

function put(batch: DatabaseBatch, key: Uint8Array, value: Uint8Array | null): void {
  if (value === null) {
    batch.del(key);
  } else {
    batch.put(key, value);
  }
}
