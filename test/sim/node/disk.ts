import type { StoredTerms, TermStore } from "../../../cluster/multiraft/interfaces/term-history.ts";
import assert from "node:assert/strict";
import {
  type Identity,
  type Membership,
  noMembership,
} from "../../../storage/directory/identity-file.ts";
import type { Watermark } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { Watermarks, StartHistory } from "../../../storage/directory/watermarks.ts";
import type { Database, DatabasePair, KeyRange } from "../../../storage/disk/database.ts";
import { StoreFailure } from "../../../storage/disk/failure.ts";
import { decodeAppliedRecord, encodeAppliedRecord } from "../../../storage/log/applied-record.ts";
import { sealRecord } from "../../../storage/disk/checksum.ts";
import { StateDigest } from "../../../storage/disk/digest.ts";
import {
  journalRange,
  recordKind,
  shardOf,
  turnOf,
  stateKey,
  statePrefix,
  statePrefixBytes,
} from "../../../storage/disk/keys.ts";
import type { TurnMarker } from "../../../storage/log/database-log-store.ts";
import { noDamage } from "../../../storage/log/known-damage.ts";
import { MemoryDatabase } from "../../storage/memory-database.ts";
import { type FrozenMap, OrderedMap } from "../../storage/ordered-map.ts";
import type { HomeDamage, NodeHome } from "../../../server/node/replicas/node-options.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import { payloadLimits } from "../../../storage/payloads/payload-limits.ts";
import { PayloadStore } from "../../../storage/payloads/payload-store.ts";
import { PayloadDisk, smallPayloadLimits } from "../../support/payload-disk.ts";
import type { Prng } from "../../support/prng.ts";
import type { ProcessLoop } from "./process-loop.ts";
import { type Changes, SimulatedDatabase } from "./simulated-database.ts";
import type { VirtualTime } from "./virtual-time.ts";

/** One of the two databases of a disk. */
type Folder = "log" | "state";
const folders: readonly Folder[] = ["log", "state"];

/** Both databases are in one image, because the log has only the keys of the journal. */
function folderOf(key: Uint8Array): Folder {
  return key[0] === recordKind.journal ? "log" : "state";
}

export interface DiskOptions {
  readonly nodeId: NodeId;
  readonly time: VirtualTime;
  readonly random: Prng;
  /** Maximum duration of a write, unless the disk is slow. */
  readonly writeMsMax: number;
  /** Whether most processes store even tiny entries and values in payload files. */
  readonly hasSmallPayloads?: boolean;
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
 * it. When the power fails, each write that was not synced is kept or lost at random. A sync
 * affects only its own database, and either database can be slower than the other.
 */
export class Disk {
  readonly #options: DiskOptions;
  #image = new OrderedMap();
  #payloads = new PayloadDisk();
  /** Writes that are completed but not synced. A power failure may lose them. */
  #cached: Record<Folder, Changes[]> = { log: [], state: [] };
  /** The image at the last start of a process. */
  #older = this.#image.freeze();
  /** Factor by which the writes of the state take longer than turns, in the current process. */
  #stateSlowness = 1;
  /** Writes that are not completed yet. They may be lost when the process ends. */
  readonly #inFlight = new Set<Changes>();
  #identity: Identity | null = null;
  #turnMarker = 0;
  #turnMarkerCached = 0;
  #wipes = 0;
  /** The content of the files `starts` and `seen`. */
  starts: StartHistory | null = null;
  seen = new Map<NodeId, Watermark>();
  /** The content of the file `terms`. */
  terms = new Map<ShardId, StoredTerms>();
  /**
   * Number that each start of a process adds to the incarnation in the identity file. Copies of a
   * disk add different numbers, because real nodes add a random number.
   */
  incarnationStep = 1;
  #rollBacks = 0;
  /** The rewinds of the directory at its last `rollBack`. */
  #rewindsBefore = -1;
  #damagedKeys: readonly KeyRange[] = [];
  /** The database of the state in the newest process. */
  /** Whether a test has called `plant`. */
  hasStrayRows = false;
  #state: SimulatedDatabase | null = null;
  /** Whether `rot` was called since the disk was empty. */
  hasRotted = false;
  /** Whether the disk has no space left, so that every write fails. */
  isFull = false;
  /** Maximum additional duration of a write while the disk is slow. */
  slowMs = 0;
  /** Returns the additional duration of every synced write. */
  syncMs: () => number = () => 0;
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
    this.#identity = { ...identity, incarnation: identity.incarnation + this.incarnationStep };
    this.#older = this.#image.freeze();
    this.#stateSlowness = this.#options.random.pick([0.2, 1, 1, 5]);
    return new SimulatedHome(this, loop, this.#identity);
  }

  /** Opens the databases and the payload files for a new process. */
  openStore(loop: ProcessLoop): PayloadStore {
    const { hasSmallPayloads, random } = this.#options;
    return new PayloadStore({
      state: this.#openDatabase(loop, "state"),
      log: this.#openDatabase(loop, "log"),
      files: this.#payloads.open((change, needsSpace) => this.#perform(loop, change, needsSpace)),
      limits: hasSmallPayloads === true ? smallPayloadLimits(random) : payloadLimits,
    });
  }

  /** Runs an operation on a payload file. It never ends if the process does. */
  #perform(loop: ProcessLoop, change: () => void, needsSpace: boolean): Promise<void> {
    return new Promise((resolve, reject) => {
      const { time, random, writeMsMax } = this.#options;
      const complete = (): void => {
        if (loop.isDead) {
          return;
        } else if (this.isHanging) {
          this.#hung.push(complete);
        } else if (this.isFull && needsSpace) {
          loop.enter("io", () => reject(new StoreFailure("disk_full", "the disk is full")));
        } else {
          change();
          loop.enter("io", resolve);
        }
      };
      time.after(0.02 + (random.next() * writeMsMax) / 2, complete);
    });
  }

  #openDatabase(loop: ProcessLoop, folder: Folder): Database {
    const memory = new MemoryDatabase();
    const batch = memory.batch();
    for (const [key, value] of recordsOf(this.#image.freeze(), folder)) {
      batch.put(key, value);
    }
    // The memory database has all records when `write` returns, before the promise resolves. So no
    // fault can change the disk while it is being opened.
    void batch.write(true);
    const database = new SimulatedDatabase(
      (...write) => this.#write(loop, folder, ...write),
      memory,
    );
    this.#state = folder === "state" ? database : this.#state;
    return database;
  }

  /**
   * Ends the use of the disk by a process. Decides which unfinished and unsynced writes survive.
   */
  end(kind: EndKind): void {
    const { random } = this.#options;
    for (const changes of folders.flatMap((folder) => this.#cached[folder])) {
      if (kind === "killed" || random.chance(0.5)) {
        this.#keep(changes);
      }
    }
    for (const changes of this.#inFlight) {
      if (random.chance(0.5)) {
        this.#keep(changes);
      }
    }
    this.#cached = { log: [], state: [] };
    this.#inFlight.clear();
    if (kind === "power") {
      this.#payloads.losePower(random);
    }
    if (kind === "power" && random.chance(0.5)) {
      this.#turnMarkerCached = this.#turnMarker;
    }
    this.#turnMarker = this.#turnMarkerCached;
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
    copy.#payloads = this.#payloads.copy();
    copy.#identity = this.#identity;
    copy.starts = this.starts;
    copy.seen = new Map(this.seen);
    copy.terms = new Map(this.terms);
    copy.hasRotted = this.hasRotted;
    copy.incarnationStep = this.incarnationStep + 1;
    copy.#damagedKeys = this.#damagedKeys;
    copy.#turnMarker = this.#turnMarker;
    copy.#turnMarkerCached = this.#turnMarker;
    return copy;
  }

  /** Returns to the data of an earlier `copy`. No process may be using the disk. */
  rollBack(copy: Disk): void {
    this.#image = copy.#image;
    this.#payloads = copy.#payloads;
    this.#identity = copy.#identity;
    this.#turnMarker = copy.#turnMarker;
    this.#turnMarkerCached = copy.#turnMarker;
    this.starts = copy.starts;
    this.seen = copy.seen;
    this.#damagedKeys = copy.#damagedKeys;
    this.#older = this.#image.freeze();
    this.terms = copy.terms;
    this.#rollBacks += 1;
    this.incarnationStep = 1009 ** this.#rollBacks;
    this.#rewindsBefore = copy.starts?.rewinds ?? 0;
  }

  /** Whether the disk was rolled back, and its node has not made up for that yet. */
  get isOldCopy(): boolean {
    return (this.starts?.rewinds ?? 0) <= this.#rewindsBefore;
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
    this.#older = this.#image.freeze();
    this.#payloads = new PayloadDisk();
    this.#identity = null;
    this.starts = null;
    this.seen = new Map();
    this.terms = new Map();
    this.#rewindsBefore = -1;
    this.#turnMarker = 0;
    this.#turnMarkerCached = 0;
    this.#damagedKeys = [];
    this.#wipes += 1;
    this.hasRotted = false;
    this.isFull = false;
  }

  /** Damages or deletes some of the stored data. No process may be using the disk. */
  rot(): void {
    this.hasRotted = true;
    const { random } = this.#options;
    random.pick([
      () => this.#damageTurn(),
      () => this.#payloads.damage(random),
      () => this.#loseTable(),
      () => this.#loseTable(),
      () => this.loseFolders(random.pick([["log"], ["state"], folders] as const)),
      () => this.#restoreOlder(random.pick(folders)),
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
    // The loss of a turn that the marker does not know yet looks like an interrupted write.
    if (random.chance(0.5) && turnOf(key) <= this.#turnMarker) {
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
    const keys = recordsOf(this.#image.freeze(), random.pick(folders)).map(([key]) => key);
    const first = random.between(0, Math.max(0, keys.length - 1));
    const table = keys.slice(first, first + random.between(1, 30));
    const gte = table[0];
    const last = table.at(-1);
    if (gte !== undefined && last !== undefined) {
      table.filter(() => random.chance(0.7)).forEach((key) => this.#image.delete(key));
      this.#damagedKeys = [...this.#damagedKeys, { gte, lt: Buffer.concat([last, Buffer.of(0)]) }];
    }
  }

  /**
   * Flips a bit in a block of rows while a process runs. The next start finds the damage, too.
   * `choose` picks the keys of the block from those of all rows. Returns false if it picks none.
   */
  flipBit(choose: (keys: readonly Uint8Array[]) => readonly Uint8Array[]): boolean {
    const keys = recordsOf(this.#image.freeze(), "state").map(([key]) => key);
    const block = choose(keys.filter((key) => key[0] === recordKind.state));
    const gte = block[0];
    const last = block.at(-1);
    if (gte === undefined || last === undefined) {
      return false;
    }
    const range = { gte, lt: Buffer.concat([last, Buffer.of(0)]) };
    this.hasRotted = true;
    this.#state?.damage(range);
    this.addDamage([range]);
    return true;
  }

  /** Returns the rows of all states. */
  rows(): readonly (readonly [Uint8Array, Uint8Array])[] {
    return recordsOf(this.#image.freeze(), "state").filter(([key]) => key[0] === recordKind.state);
  }

  /** Writes a row behind the back of the running process, as a store that brings a key back. */
  plant(key: Uint8Array, value: Uint8Array): Promise<void> {
    this.hasStrayRows = true;
    const batch = (this.#state ?? assert.fail("no process runs")).batch();
    batch.put(key, value);
    return batch.write(true);
  }

  /** Deletes all records of these databases, but keeps the identity of the node. */
  loseFolders(lost: readonly Folder[]): void {
    this.hasRotted = true;
    lost.forEach((folder) => this.#empty(folder));
    this.#damagedKeys = [{ gte: lowest, lt: highest }];
  }

  /** Replaces one database by its copy from the last start. The node must detect that itself. */
  #restoreOlder(folder: Folder): void {
    const [newest] = recordsOf(this.#older, "log").at(-1) ?? [];
    // The loss of turns that the marker does not know yet cannot be detected.
    if (newest !== undefined && turnOf(newest) < this.#turnMarker) {
      this.#empty(folder);
      this.#keep(recordsOf(this.#older, folder));
    }
  }

  #empty(folder: Folder): void {
    recordsOf(this.#image.freeze(), folder).forEach(([key]) => this.#image.delete(key));
  }

  /**
   * Adds a row to one random replica and its digest, so that the replica differs from the others.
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
    const row = stateKey(statePrefix(shard, record.generation), unusedTable, Buffer.from("odd"));
    const sealed = sealRecord(row, Buffer.from("odd"), statePrefixBytes);
    const digest = new StateDigest(record.extra);
    digest.add(sealed);
    this.#image.set(row, sealed);
    this.#image.set(key, encodeAppliedRecord(shard, { ...record, extra: digest.encode() }));
    return shard;
  }

  /**
   * Writes the changes. Calls `done` when the write is completed, with an error if it has failed.
   */
  #write(
    loop: ProcessLoop,
    folder: Folder,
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
    const usualMsMax = folder === "log" ? writeMsMax : writeMsMax * this.#stateSlowness;
    const tookMs = 0.05 + random.next() * (usualMsMax + (isSlow ? this.slowMs : 0));
    this.#inFlight.add(changes);
    if (this.isHanging) {
      this.#hung.push(() => this.#write(loop, folder, changes, sync, done));
      return;
    }
    time.after(tookMs + (sync ? this.syncMs() : 0), () => {
      if (loop.isDead) {
        return;
      }
      this.#inFlight.delete(changes);
      if (this.isFull) {
        if (random.chance(0.3)) {
          this.#cached[folder].push(changes);
        }
        loop.enter("io", () => done(new StoreFailure("disk_full", "the disk is full")));
        return;
      }
      this.#cached[folder].push(changes);
      if (sync) {
        this.#cached[folder].splice(0).forEach((each) => this.#keep(each));
        this.#turnMarker = this.#turnMarkerCached;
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

  addDamage(keys: readonly KeyRange[]): void {
    this.#damagedKeys = [...this.#damagedKeys, ...keys];
  }

  /**
   * Forgets the damaged ranges. The node calls this when it has quarantined the affected replicas.
   */
  settleDamage(): void {
    this.#damagedKeys = [];
  }

  get payloadBytes(): number {
    return this.#payloads.bytes;
  }

  get turnMarker(): number {
    return this.#turnMarkerCached;
  }

  noteTurnMarker(sequence: number): void {
    this.#turnMarkerCached = sequence;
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

const unusedTable = 250;
const lowest = new Uint8Array(0);
const highest = new Uint8Array(64).fill(0xff);

function recordsOf(image: FrozenMap, folder: Folder): readonly DatabasePair[] {
  return [...image.range(lowest, highest, false)].filter(([key]) => folderOf(key) === folder);
}

/** The data directory of a node, as one process sees it. */
export class SimulatedHome implements NodeHome {
  readonly database: Database;
  readonly log: Database;
  readonly payloads: PayloadStore;
  readonly turnMarker: TurnMarker;
  readonly watermarks: Watermarks;
  readonly terms: TermStore;
  readonly damage: HomeDamage;
  readonly #disk: Disk;
  readonly #loop: ProcessLoop;
  #identity: Identity;

  constructor(disk: Disk, loop: ProcessLoop, identity: Identity) {
    this.#disk = disk;
    this.#loop = loop;
    this.#identity = identity;
    this.payloads = disk.openStore(loop);
    this.database = this.payloads.state;
    this.log = this.payloads.log;
    this.turnMarker = {
      sequence: disk.turnMarker,
      note: (sequence) => disk.noteTurnMarker(sequence),
    };
    const { starts, seen, terms } = disk;
    this.terms = {
      get: (shard) => terms.get(shard),
      set: (shard, newer) => void (newer ? terms.set(shard, newer) : terms.delete(shard)),
    };
    this.watermarks = {
      starts,
      seen,
      saveStarts: (newer) => this.#write(() => (disk.starts = newer)),
      note: (peer, watermark) => void (watermark ? seen.set(peer, watermark) : seen.delete(peer)),
    };
    this.damage = {
      ...noDamage,
      get keys() {
        return disk.damagedKeys;
      },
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

  /** Verifies the payload files, as a data directory does, and then calls `start`. */
  async check(start: () => Promise<unknown>): Promise<void> {
    for (const { file } of await this.payloads.list()) {
      this.#disk.addDamage((await this.payloads.verify(file))?.keys ?? []);
    }
    await start();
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
