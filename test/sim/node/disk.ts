import {
  type Identity,
  type Membership,
  noMembership,
} from "../../../storage/directory/identity-file.ts";
import type {
  Database,
  DatabaseBatch,
  DatabaseIterator,
  DatabaseSnapshot,
  IterateOptions,
  KeyRange,
} from "../../../storage/disk/database.ts";
import { StoreFailure } from "../../../storage/disk/failure.ts";
import { decodeAppliedRecord, encodeAppliedRecord } from "../../../storage/log/applied-record.ts";
import { journalRange, recordKind, shardOf } from "../../../storage/disk/keys.ts";
import type { Witness } from "../../../storage/log/database-log-store.ts";
import { noDamage } from "../../../storage/log/known-damage.ts";
import { MemoryDatabase } from "../../../storage/disk/memory-database.ts";
import { OrderedMap } from "../../../storage/disk/ordered-map.ts";
import type { HomeDamage, NodeHome } from "../../../server/member/node-options.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import type { Prng } from "../../support/prng.ts";
import type { ProcessLoop } from "./process-loop.ts";
import type { VirtualTime } from "./virtual-time.ts";

/** A key and its new value, or null to delete it. */
type Change = readonly [key: Uint8Array, value: Uint8Array | null];
type Changes = readonly Change[];

export interface DiskOptions {
  readonly nodeId: NodeId;
  readonly time: VirtualTime;
  readonly random: Prng;
  /** Maximum duration of a write, unless the disk is slow. */
  readonly writeMsMax: number;
  /** Called when a process has changed the identity file. */
  readonly onIdentity?: (identity: Identity) => void;
}

/**
 * The way in which a process ended. `killed`: the operating system continues, so all completed
 * writes survive. `power`: writes that were not synced may be lost.
 */
export type EndKind = "killed" | "power";

/**
 * The disk of one machine. Its data survives the end of a process, and the next process can open
 * it. When the power fails, each write that was not synced is kept or lost at random.
 */
export class Disk {
  readonly #options: DiskOptions;
  #image = new OrderedMap();
  /** Writes that are completed but not synced. A power failure may lose them. */
  #cached: Changes[] = [];
  /** Writes that are not completed yet. They may be lost when the process ends. */
  readonly #inFlight = new Set<Changes>();
  #identity: Identity | null = null;
  #witness = 0;
  #witnessCached = 0;
  #wipes = 0;
  /**
   * Number that each start of a process adds to the incarnation in the identity file. Copies of a
   * disk add different numbers, because real nodes add a random number.
   */
  #incarnationStep = 1;
  #damagedKeys: readonly KeyRange[] = [];
  /** Whether the disk has no space left, so that every write fails. */
  isFull = false;
  /** Maximum additional duration of a write while the disk is slow. */
  slowMs = 0;
  /** Whether the disk hangs: writes that begin now do not complete until `recover`. */
  isHanging = false;
  readonly #hung: (() => void)[] = [];

  constructor(options: DiskOptions) {
    this.#options = options;
  }

  /** Opens the directory for a new process. */
  open(loop: ProcessLoop): SimulatedHome {
    const { nodeId } = this.#options;
    const identity: Identity = this.#identity ?? {
      nodeId,
      instanceId: `${nodeId}-${this.#wipes}`,
      incarnation: 0,
      ...noMembership,
    };
    this.#identity = { ...identity, incarnation: identity.incarnation + this.#incarnationStep };
    const memory = new MemoryDatabase();
    const batch = memory.batch();
    for (const [key, value] of this.#image.freeze().range(lowest, highest, false)) {
      batch.put(key, value);
    }
    // The memory database has all records when `write` returns, before the promise resolves. So no
    // fault can change the disk while it is being opened.
    void batch.write(true);
    return new SimulatedHome(this, loop, memory, this.#identity);
  }

  /**
   * Ends the use of the disk by a process. Decides which unfinished and unsynced writes survive.
   */
  end(kind: EndKind): void {
    const { random } = this.#options;
    for (const changes of this.#cached) {
      if (kind === "killed" || random.chance(0.5)) {
        this.#keep(changes);
      }
    }
    for (const changes of this.#inFlight) {
      if (random.chance(0.5)) {
        this.#keep(changes);
      }
    }
    this.#cached = [];
    this.#inFlight.clear();
    if (kind === "power" && random.chance(0.5)) {
      this.#witnessCached = this.#witness;
    }
    this.#witness = this.#witnessCached;
  }

  /**
   * Returns a copy of this disk with the same data and identity, like a data directory that was
   * copied or restored from a backup.
   */
  copy(): Disk {
    const copy = new Disk({ ...this.#options, random: this.#options.random.fork() });
    for (const [key, value] of this.#image.freeze().range(lowest, highest, false)) {
      copy.#image.set(key, value);
    }
    copy.#identity = this.#identity;
    copy.#incarnationStep = this.#incarnationStep + 1;
    copy.#witness = this.#witness;
    copy.#witnessCached = this.#witness;
    return copy;
  }

  /** Returns an empty disk for a second process with the same node id. */
  another(): Disk {
    const other = new Disk({ ...this.#options, random: this.#options.random.fork() });
    other.#wipes = 1000 + this.#options.random.between(0, 1e6);
    return other;
  }

  /** Deletes all data, as if the disk was replaced by an empty disk. */
  wipe(): void {
    this.#image = new OrderedMap();
    this.#identity = null;
    this.#witness = 0;
    this.#witnessCached = 0;
    this.#damagedKeys = [];
    this.#wipes += 1;
    this.isFull = false;
  }

  /** Damages or deletes some of the stored data. No process may be using the disk. */
  rot(): void {
    const { random } = this.#options;
    random.pick([
      () => this.#damageTurn(),
      () => this.#loseTable(),
      () => this.#loseTable(),
      () => this.#loseStore(),
    ])();
  }

  /**
   * Damages or deletes one record of the journal. Unlike `#loseTable`, it does not report the
   * damaged keys, so the node must detect the damage by reading the journal.
   */
  #damageTurn(): void {
    const { random } = this.#options;
    const { gte, lt } = journalRange;
    const turns = [...this.#image.freeze().range(gte, lt, false)];
    if (turns.length === 0) {
      return;
    }
    const [key, value] = random.pick(turns);
    if (random.chance(0.5)) {
      this.#image.delete(key);
    } else {
      const damaged = Buffer.from(value);
      const at = random.between(0, damaged.length - 1);
      damaged[at] = (damaged[at] ?? 0) ^ (1 << random.between(0, 7));
      this.#image.set(key, damaged);
    }
  }

  /**
   * Deletes most records in a range of keys, like a LevelDB that has lost one of its table files.
   * The next process gets the range from `damagedKeys`.
   */
  #loseTable(): void {
    const { random } = this.#options;
    const keys = [...this.#image.freeze().range(lowest, highest, false)].map(([key]) => key);
    const first = random.between(0, Math.max(0, keys.length - 1));
    const table = keys.slice(first, first + random.between(1, 30));
    const [gte, last] = [table[0], table.at(-1)];
    if (gte !== undefined && last !== undefined) {
      table.filter(() => random.chance(0.7)).forEach((key) => this.#image.delete(key));
      this.#damagedKeys = [...this.#damagedKeys, { gte, lt: Buffer.concat([last, Buffer.of(0)]) }];
    }
  }

  /** Deletes all records of the store, but keeps the identity of the node. */
  #loseStore(): void {
    this.#image = new OrderedMap();
    this.#damagedKeys = [{ gte: lowest, lt: highest }];
  }

  /**
   * Changes the stored digest of one random replica, so that the replica differs from the others.
   * No process may be using the disk. Returns the replica's shard, or null if the disk has no such
   * replica.
   */
  diverge(): ShardId | null {
    const first = Uint8Array.of(recordKind.applied);
    const last = Uint8Array.of(recordKind.applied + 1);
    const found = [...this.#image.freeze().range(first, last, false)].flatMap(([key, value]) => {
      const shard = shardOf(key);
      const record = decodeAppliedRecord(shard, value);
      return record.extra.length > 0 ? [{ key, shard, record }] : [];
    });
    if (found.length === 0) {
      return null;
    }
    const { key, shard, record } = this.#options.random.pick(found);
    const extra = Buffer.from(record.extra);
    extra.writeUInt8(extra.readUInt8(0) ^ 1, 0);
    this.#image.set(key, encodeAppliedRecord(shard, { ...record, extra }));
    return shard;
  }

  /**
   * Writes the changes. Calls `done` when the write is completed, with an error if it has failed.
   */
  write(
    loop: ProcessLoop,
    changes: Changes,
    sync: boolean,
    done: (error: Error | null) => void,
  ): void {
    if (loop.isDead) {
      // Promises of a killed process can still resolve, but the process can no longer write.
      return;
    }
    const { time, random, writeMsMax } = this.#options;
    const isSlow = this.slowMs > 0 && random.chance(0.3);
    const tookMs = 0.05 + random.next() * (writeMsMax + (isSlow ? this.slowMs : 0));
    this.#inFlight.add(changes);
    if (this.isHanging) {
      this.#hung.push(() => this.write(loop, changes, sync, done));
      return;
    }
    time.after(tookMs, () => {
      if (loop.isDead) {
        return;
      }
      this.#inFlight.delete(changes);
      if (this.isFull) {
        if (random.chance(0.3)) {
          this.#cached.push(changes);
        }
        loop.enter("io", () => done(new StoreFailure("disk_full", "the disk is full")));
        return;
      }
      this.#cached.push(changes);
      if (sync) {
        this.#cached.forEach((each) => this.#keep(each));
        this.#cached = [];
        this.#witness = this.#witnessCached;
      }
      loop.enter("io", () => done(null));
    });
  }

  /** Ends the hanging, and continues the writes that have waited. */
  recover(): void {
    this.isHanging = false;
    this.#hung.splice(0).forEach((write) => write());
  }

  /** Content of the identity file, or null if there is none. */
  get identity(): Identity | null {
    return this.#identity;
  }

  setIdentity(identity: Identity): void {
    this.#identity = identity;
    this.#options.onIdentity?.(identity);
  }

  /** Ranges of keys whose records may be missing. */
  get damagedKeys(): readonly KeyRange[] {
    return this.#damagedKeys;
  }

  /**
   * Forgets the damaged ranges. The node calls this when it has quarantined the affected replicas.
   */
  settleDamage(): void {
    this.#damagedKeys = [];
  }

  get witness(): number {
    return this.#witnessCached;
  }

  noteWitness(sequence: number): void {
    this.#witnessCached = sequence;
  }

  #keep(changes: Changes): void {
    for (const [key, value] of changes) {
      if (value === null) {
        this.#image.delete(key);
      } else {
        this.#image.set(key, value);
      }
    }
  }
}

const lowest = new Uint8Array(0);
const highest = new Uint8Array(64).fill(0xff);

/** The data directory of a node, as one process sees it. */
export class SimulatedHome implements NodeHome {
  readonly database: Database;
  readonly witness: Witness;
  readonly damage: HomeDamage;
  readonly #disk: Disk;
  readonly #loop: ProcessLoop;
  #identity: Identity;

  constructor(disk: Disk, loop: ProcessLoop, memory: MemoryDatabase, identity: Identity) {
    this.#disk = disk;
    this.#loop = loop;
    this.#identity = identity;
    this.database = new SimulatedDatabase(disk, loop, memory);
    this.witness = {
      sequence: disk.witness,
      note: (sequence) => disk.noteWitness(sequence),
    };
    this.damage = {
      ...noDamage,
      keys: disk.damagedKeys,
      found: [],
      isOpen: disk.damagedKeys.length > 0,
      settled: () =>
        disk.damagedKeys.length === 0 ? Promise.resolve() : this.#write(() => disk.settleDamage()),
      healed: () => Promise.resolve(),
    };
  }

  get identity(): Identity {
    return this.#identity;
  }

  remember(changes: Partial<Membership>): Promise<void> {
    return this.#write(() => {
      this.#identity = { ...this.#identity, ...changes };
      this.#disk.setIdentity(this.#identity);
    });
  }

  /** Changes the content of a small file, which takes 1 ms. */
  #write(change: () => void): Promise<void> {
    return new Promise((resolve) => {
      this.#loop.after(1, () => {
        change();
        resolve();
      });
    });
  }
}

/** A MemoryDatabase whose writes take time, and may be lost when the process ends. */
class SimulatedDatabase implements Database {
  readonly #disk: Disk;
  readonly #loop: ProcessLoop;
  readonly #memory: MemoryDatabase;
  #failure: Error | null = null;

  constructor(disk: Disk, loop: ProcessLoop, memory: MemoryDatabase) {
    this.#disk = disk;
    this.#loop = loop;
    this.#memory = memory;
  }

  get failure(): Error | null {
    return this.#failure;
  }

  getSync(key: Uint8Array, snapshot?: DatabaseSnapshot): Uint8Array | undefined {
    return this.#memory.getSync(key, snapshot);
  }

  iterate(range: KeyRange, options?: IterateOptions): DatabaseIterator {
    return this.#memory.iterate(range, options);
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
    const iterator = this.iterate(range, { keysOnly: true });
    for (const [key] of await iterator.next(Number.MAX_SAFE_INTEGER)) {
      batch.del(key);
    }
    await batch.write(false);
  }

  sizeOf(range: KeyRange): Promise<number> {
    return this.#memory.sizeOf(range);
  }

  snapshot(): DatabaseSnapshot {
    return this.#memory.snapshot();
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
      this.#disk.write(this.#loop, changes, sync, (error) => {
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
