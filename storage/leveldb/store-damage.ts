import { access, link, mkdir, mkdtemp, readFile, rename } from "node:fs/promises";
import { basename, join } from "node:path";
import { codeOf } from "../../cluster/errors.ts";
import type { Configuration, NodeId, ShardId } from "../../cluster/types.ts";
import type { KeyRange } from "../disk/database.ts";
import { StoreFailure, storeFailure } from "../disk/failure.ts";
import { allKeys } from "../disk/key-ranges.ts";
import { recordKind, shardRange } from "../disk/keys.ts";
import { LevelDatabase } from "../disk/level-database.ts";
import { covers, type LostRange, LostRanges, overlaps } from "../disk/lost-ranges.ts";
import { type KnownDamage, noRepairAdvice } from "../log/known-damage.ts";
import {
  changeDamageFile,
  type CopiedRange,
  type DamageFile,
  damageFolder,
  keptPath,
  readDamageFile,
  removeDamageFolder,
} from "./damage-file.ts";
import { syncDirectory, writeDurably } from "../disk/durable-file.ts";
import { overtaken } from "./repair-lock.ts";
import { tablePath } from "./table-checker.ts";

/** The data directory, and the nodes that may have copies of its data. */
export interface StoreDamageOptions {
  readonly path: string;
  readonly nodeId: NodeId;
  /** The voters of the shards on this node. The key null stands for all shards. */
  readonly voters: ReadonlyMap<ShardId | null, readonly NodeId[]>;
  /** Whether the other one of two voters goes on alone when this one is quarantined. */
  readonly repairsPairs: boolean;
  /** Resolves to the other nodes that run now. Without it, all count as running. */
  readonly findRunning?: (() => Promise<ReadonlySet<NodeId>>) | undefined;
}

/**
 * The folder `damaged/` of a data directory. It exists from the moment when damage is found until
 * all replicas of the node are complete again. It contains the damaged files, and the file `keys`
 * with the ranges of keys whose records cannot be trusted.
 *
 * That file is written before the store changes. A range stays in it until the affected replicas
 * are durably quarantined. So a crash in between does not lose the ranges.
 */
export class StoreDamage implements KnownDamage {
  /** The ranges of the open state that no read may use. */
  readonly lost = new LostRanges();
  /** Whether scrubbing has found a damaged file since the start. */
  isFound = false;
  readonly #options: StoreDamageOptions;
  #copied: readonly CopiedRange[] = [];
  readonly #folder: string;
  readonly #found: string[] = [];
  #keys: readonly KeyRange[];
  #isOpen: boolean;

  private constructor(
    options: StoreDamageOptions,
    folder: string,
    isOpen: boolean,
    keys: readonly KeyRange[],
  ) {
    this.#options = options;
    this.#folder = folder;
    this.#isOpen = isOpen;
    this.#keys = keys;
  }

  /**
   * Reads the ranges of keys that earlier starts have recorded.
   *
   * @param unrecorded further ranges into which a compaction has copied damage
   */
  static async open(
    options: StoreDamageOptions,
    unrecorded: readonly KeyRange[] = [],
  ): Promise<StoreDamage> {
    const folder = damageFolder(options.path);
    const store = join(options.path, "store");
    const isOpen = await access(folder).then(
      () => true,
      () => false,
    );
    const file = readDamageFile(folder);
    const damage = new StoreDamage(options, folder, isOpen, file.keys);
    const copied: readonly CopiedRange[] = [...file.copied, ...unrecorded];
    if (file.state === "destroyed") {
      const why = `${join(folder, "keys")} and its copy are damaged, so the lost keys are unknown`;
      damage.addForThisStart([why], file.keys);
    }
    if (unrecorded.length > 0 || file.state === "differing") {
      await LevelDatabase.checkUnused(store);
      damage.#record(() => ({ copied }));
    }
    if (!(await damage.mustKeep(copied))) {
      damage.#keys = [...damage.#keys, ...copied];
    } else {
      for (const { gte, lt, table } of copied) {
        const place = table === undefined ? store : tablePath(store, { number: table });
        damage.lost.add({ gte, lt, why: `earlier damage has destroyed keys in ${place}` });
      }
      damage.#copied = copied;
    }
    return damage;
  }

  get keys(): readonly KeyRange[] {
    return this.#keys;
  }

  /** Sentences that describe the damage found at this start. */
  get found(): readonly string[] {
    return this.#found;
  }

  /** Adds a sentence about damage that was repaired without loss of data. */
  repaired(sentence: string): void {
    this.#found.push(sentence);
  }

  /** Whether some replicas may still be incomplete after damage. */
  get isOpen(): boolean {
    return this.#isOpen;
  }

  /** Throws if another start has recorded further ranges. Call when the store is locked. */
  checkCurrent(): void {
    const { keys, copied } = readDamageFile(this.#folder);
    const known = [...this.#keys, ...this.lost.all];
    if (![...keys, ...copied].every((range) => known.some((each) => covers(each, range)))) {
      throw overtaken(this.#folder);
    }
  }

  /** Returns whether the record of this key cannot be trusted. */
  covers(key: Uint8Array): boolean {
    return this.#keys.some(
      ({ gte, lt }) => Buffer.compare(gte, key) <= 0 && Buffer.compare(key, lt) < 0,
    );
  }

  isReplicated(members: Configuration | null): boolean {
    if (members === null || members.voters.length === 0) {
      return this.canRestore([allKeys]);
    }
    const { voters, votersOutgoing } = members;
    return votersOutgoing.length === 0
      ? this.#restores(voters)
      : [voters, votersOutgoing].every((ids) => isMajorityWithout(this.#options.nodeId, ids));
  }

  /** Returns whether other nodes can restore all replicas that may have records with these keys. */
  canRestore(keys: readonly KeyRange[]): boolean {
    return this.#votersOf(keys).every(([, voters]) => this.#restores(voters));
  }

  /**
   * Resolves to whether this node may have the last copy of the rows beside these damaged keys,
   * because too few other voters exist or run. The running node repairs them when that changes.
   */
  async mustKeep(keys: readonly KeyRange[]): Promise<boolean> {
    const { findRunning } = this.#options;
    if (!this.canRestore(keys)) {
      return true;
    }
    // A repair that has begun goes on.
    if (findRunning === undefined || keys.length === 0 || this.#keys.length > 0) {
      return false;
    }
    const running = await findRunning();
    return this.#votersOf(keys).some(([shard, voters]) => {
      const others = shard === null ? running.size : voters.filter((id) => running.has(id)).length;
      return voters.length === 2 ? others === 0 : voters.length > 0 && 2 * others <= voters.length;
    });
  }

  #votersOf(keys: readonly KeyRange[]): readonly [ShardId | null, readonly NodeId[]][] {
    return [...this.#options.voters].filter(([shard]) =>
      keys.some((each) => shard === null || concerns(each, shard)),
    );
  }

  #restores(voters: readonly NodeId[]): boolean {
    const { nodeId, repairsPairs } = this.#options;
    return isMajorityWithout(nodeId, voters) || (repairsPairs && voters.length === 2);
  }

  /** Records a range before it returns, because the process may end at the next read. */
  copied(range: LostRange): void {
    this.#copied = [...this.#copied, range];
    changeDamageFile(this.#folder, (file) => ({ copied: [...file.copied, range] }));
  }

  /** Durably records lost ranges. Call this before their damage is cut out of a table. */
  cuttingOut(table: number, keys: readonly KeyRange[]): void {
    const ranges = keys.map((range) => ({ ...range, table }));
    this.#record((file) => ({ copied: [...file.copied, ...ranges] }));
    this.#copied = [...this.#copied, ...ranges];
  }

  /**
   * Durably records that these keys cannot be trusted. Throws StoreFailure `corrupt`, and changes
   * nothing, if other nodes cannot restore them.
   */
  add(sentences: readonly string[], keys: readonly KeyRange[]): void {
    this.addForThisStart(sentences, keys);
    this.#record(() => ({ keys: this.#keys }));
  }

  /**
   * Like `add`, for damage that every start finds again. Nothing is written, so a replica that no
   * other node can restore is trusted again if the disk recovers.
   */
  addForThisStart(sentences: readonly string[], keys: readonly KeyRange[]): void {
    if (!this.canRestore(keys)) {
      throw new StoreFailure(
        "corrupt",
        `${sentences.join("; ")}. Too few other nodes have this data to restore it. Nothing was changed. ${noRepairAdvice}`,
      );
    }
    this.#found.push(...sentences);
    this.#keys = [...this.#keys, ...keys];
  }

  /** Keeps a file in the folder, if possible as a hard link. LevelDB may then delete it. */
  async keep(file: string): Promise<void> {
    const kept = keptPath(this.#folder, file);
    await this.#change(async () => {
      await mkdir(this.#folder, { recursive: true });
      this.#isOpen = true;
      try {
        await link(file, kept);
      } catch (error) {
        if (codeOf(error) !== "EEXIST") {
          await writeDurably(kept, await readFile(file));
        }
      }
      await syncDirectory(this.#folder);
      await syncDirectory(this.#options.path);
    }, ["ENOENT"]);
  }

  /** Moves a whole store into the folder. */
  async setAside(store: string): Promise<void> {
    await this.#change(
      async () => rename(store, await mkdtemp(join(this.#folder, `${basename(store)}-`))),
      ["ENOENT"],
    );
    await syncDirectory(this.#options.path);
  }

  settled(): Promise<void> {
    if (this.#keys.length > 0) {
      this.#record(() => ({ keys: [], copied: this.#copied }));
      this.#keys = [];
    }
    return Promise.resolve();
  }

  /** Deletes the folder. Call when all replicas of this node are complete. */
  async healed(): Promise<void> {
    if (this.lost.all.length > 0) {
      return;
    }
    this.#isOpen = false;
    await removeDamageFolder(this.#folder);
  }

  #record(change: (file: DamageFile) => Partial<DamageFile>): void {
    changeDamageFile(this.#folder, change);
    this.#isOpen = true;
  }

  async #change(run: () => Promise<void>, expected: readonly string[] = []): Promise<void> {
    try {
      await run();
    } catch (error) {
      if (!expected.includes(codeOf(error))) {
        throw storeFailure(`writing ${this.#folder}`, error);
      }
    }
  }
}

/** Returns whether a replica may depend on these keys. All depend on the keys below the states. */
function concerns(keys: KeyRange, shard: ShardId): boolean {
  return (
    (keys.gte[0] ?? 0) < recordKind.state ||
    [recordKind.state, recordKind.stagingRung].some((kind) =>
      overlaps(keys, shardRange(kind, shard)),
    )
  );
}

/** Returns whether the other voters are a majority, so that they can elect a leader. */
function isMajorityWithout(nodeId: NodeId, voters: readonly NodeId[]): boolean {
  const others = voters.filter((voter) => voter !== nodeId);
  return voters.length === 0 || others.length * 2 > voters.length;
}
