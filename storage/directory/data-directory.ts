import { randomInt, randomUUID } from "node:crypto";
import { access } from "node:fs/promises";
import { dirname, join } from "node:path";
import { assert } from "../../cluster/assert.ts";
import { hasFeature } from "../../cluster/feature-level.ts";
import { NodeId } from "../../cluster/types.ts";
import { openRecord, sealRecord } from "../disk/checksum.ts";
import type { Database, DatabasePair, Databases } from "../disk/database.ts";
import { rejoinAdvice, StoreFailure, storeFailure } from "../disk/failure.ts";
import { dropDamagedReferences } from "../payloads/back-references.ts";
import { PayloadFolder } from "../payloads/payload-folder.ts";
import { allKeys } from "../disk/key-ranges.ts";
import type { Identity, Membership, StoredIdentity } from "./identity-file.ts";
import {
  createIdentity,
  noMembership,
  readIdentity,
  syncDirectory,
  writeIdentity,
} from "./identity-file.ts";
import { instanceKey, recordKind, rungKey } from "../disk/keys.ts";
import { LevelDatabase, type LevelDatabaseOptions } from "../disk/level-database.ts";
import { copyJournal, dropJournal, hasJournal } from "./migration.ts";
import { makeDirectory, refuseForeignFiles } from "./new-directory.ts";
import { type PayloadLimits, payloadLimits } from "../payloads/payload-limits.ts";
import { type PayloadDamage, PayloadStore } from "../payloads/payload-store.ts";
import { DiskSpace, measureSpace } from "./disk-space.ts";
import { FileWitness } from "./file-witness.ts";
import { findCopiedDamage } from "./held-tables.ts";
import { PositionFiles } from "./positions.ts";
import { type CheckProgress, checkStore, giveUp } from "./store-check.ts";
import { StoreDamage, type StoreDamageOptions } from "./store-damage.ts";
import { loadPeers } from "./peers-file.ts";
import { TableGuard } from "./table-guard.ts";
import { reinstateTables } from "./table-salvage.ts";
import { loadVoters } from "./voters-file.ts";

/**
 * Each start increases the incarnation by a random number from 1 to this maximum. So if two
 * processes start with copies of one directory, one of them almost certainly has a larger
 * incarnation, and peers accept only this process. Nor does an old copy repeat an incarnation, and
 * with it the ids of requests.
 */
const incarnationStepMax = 1_000_000;

/** Options for opening a data directory. */
export interface DataDirectoryOptions {
  readonly path: string;
  readonly nodeId: NodeId;
  /**
   * Id of the cluster to which the node must belong. Null accepts the cluster that the directory
   * records.
   */
  readonly clusterId: string | null;
  /** Other nodes in the settings. They may have copies of data that is damaged on this node. */
  readonly peers?: Iterable<NodeId>;
  /** See `StoreDamageOptions`. It is called only if damage is found. */
  readonly findRunning?: StoreDamageOptions["findRunning"];
  /** Counts the bytes that the check of the files has verified. */
  readonly progress?: CheckProgress;
  /** Size of the write buffers of both databases together. */
  readonly writeBufferBytes?: number;
  /** Block cache and open files of the state; see `LevelDatabaseOptions`. */
  readonly cacheBytes?: number;
  readonly openFilesMax?: number;
  readonly payloadLimits?: PayloadLimits;
  /** Called when a directory of an older format has been converted for good. */
  readonly onConverted?: () => void;
}

/**
 * The data directory of a node. It always belongs to the same node of the same cluster. It
 * contains:
 *
 * - `flotilla.json`: the identity of the directory.
 * - `store/`: LevelDB with the state. Its lock is the lock of the directory.
 * - `log/`: LevelDB with the Raft logs.
 * - `payloads/`: large entries and values, to which both databases point.
 * - `witness`: the number of a turn that was durable.
 * - `starts`, `seen`: the past of this directory, and how far each peer has come.
 * - `reserve`: space that is freed when the disk is full.
 * - `damaged/`: exists only while replicas are restored after damage.
 */
export class DataDirectory {
  /** The database of the state. */
  readonly database: Database;
  readonly log: Database;
  /** The LevelDBs below `database` and `log`, for work on their files. They hold no payloads. */
  readonly levels: Record<"state" | "log", LevelDatabase>;
  readonly payloads: PayloadStore;
  readonly witness: FileWitness;
  readonly positions: PositionFiles;
  readonly damage: StoreDamage;
  readonly guard: TableGuard;
  readonly space: DiskSpace;
  readonly #path: string;
  #identity: StoredIdentity;
  /** Resolves when all earlier writes of the identity have ended. The next write waits for it. */
  #writing: Promise<void> = Promise.resolve();

  private constructor(
    path: string,
    identity: StoredIdentity,
    levels: Record<"state" | "log", LevelDatabase>,
    payloads: PayloadStore,
    witness: FileWitness,
    positions: PositionFiles,
    { damage, guard }: Pick<DataDirectory, "damage" | "guard">,
    space: DiskSpace,
  ) {
    this.guard = guard;
    this.space = space;
    this.#path = path;
    this.#identity = identity;
    this.levels = levels;
    this.payloads = payloads;
    this.database = payloads.state;
    this.log = payloads.log;
    this.witness = witness;
    this.positions = positions;
    this.damage = damage;
  }

  /**
   * Opens a data directory, or creates a new one. Increases the incarnation. Reads and verifies
   * the whole store. Migrates a directory of an older format.
   *
   * Rejects with a StoreFailure whose message tells the operator what is wrong. Files of another
   * node or program are never changed.
   */
  static async open(options: DataDirectoryOptions): Promise<DataDirectory> {
    const { path } = options;
    await makeDirectory(path);
    const space = await DiskSpace.open(path);
    const found = await readChecked(options);
    if (found === null) {
      await refuseForeignFiles(path);
      await beginIdentity(options);
    }
    const damage = await openDamage(options, found);
    const sizes = databaseSizes(options, space);
    const { state, guard } = await openState(options, sizes.state, found, damage);
    let log: LevelDatabase | null = null;
    try {
      // Read the identity again, now that the store is locked. Another process may have written it.
      const begun = await readChecked(options);
      assert(begun !== null, "flotilla.json was deleted while the directory was being opened");
      if (begun.isComplete) {
        await checkInstance(join(path, "store"), state, begun, damage);
      }
      if (begun.isComplete && begun.isOldFormat === true) {
        await migrate(path, state, begun, space, sizes.log.writeBufferBytes);
      }
      log = await openDatabase(join(path, "log"), sizes.log, begun, damage, options.progress);
      await (begun.isComplete
        ? checkInstance(join(path, "log"), log, begun, damage)
        : completeStore(path, state, log, begun));
      const incarnation = begun.incarnation + randomInt(1, incarnationStepMax + 1);
      const identity = { ...begun, isComplete: true, isOldFormat: false, incarnation };
      // This write also ends a migration. Before it, the copy of the journal does not count.
      await writeIdentity(path, identity);
      if (begun.isOldFormat === true) {
        options.onConverted?.();
      }
      await dropJournal(state);
      const levels = { state, log };
      const payloads = await openPayloads(options, levels, space, damage);
      const witness = await openWitness(path);
      const positions = await PositionFiles.open(path);
      const checks = { damage, guard };
      return new DataDirectory(path, identity, levels, payloads, witness, positions, checks, space);
    } catch (error) {
      await log?.close();
      await state.close();
      throw error;
    }
  }

  get databases(): Databases {
    return { log: this.log, state: this.database };
  }

  get identity(): Identity {
    return this.#identity;
  }

  /**
   * Durably changes what the directory records about the cluster. A cluster id that is set cannot
   * change.
   */
  remember(changes: Partial<Membership>): Promise<void> {
    const written = this.#writing.then(async () => {
      const { clusterId } = this.#identity;
      const identity = { ...this.#identity, ...changes };
      assert(
        clusterId === null || identity.clusterId === clusterId,
        `this node belongs to cluster ${clusterId}`,
      );
      await writeIdentity(this.#path, identity);
      this.#identity = identity;
    });
    this.#writing = written.catch(() => {});
    return written;
  }

  /** Closes the store, which unlocks the directory. Can be called more than once. */
  async close(): Promise<void> {
    await this.#writing;
    await this.payloads.close();
    await this.log.close();
    await this.database.close();
    await this.witness.close();
    await this.positions.close();
  }
}

/**
 * Returns the identity, or null if there is none. Throws if it belongs to another node or cluster
 * than the options require.
 */
async function readChecked(options: DataDirectoryOptions): Promise<StoredIdentity | null> {
  const { path, nodeId, clusterId } = options;
  const identity = await readIdentity(path);
  if (identity === null) {
    const folders = ["store", "log"].map((name) => exists(join(path, name, "CURRENT")));
    if ((await Promise.all(folders)).includes(true)) {
      throw new StoreFailure(
        "corrupt",
        `${path} contains a store, but flotilla.json is missing, so the node of the store is unknown: ${rejoinAdvice}`,
      );
    }
    return null;
  }
  if (identity.nodeId !== nodeId) {
    throw new StoreFailure(
      "wrong_node",
      `${path} belongs to node ${identity.nodeId}, this is node ${nodeId}: start it as ${identity.nodeId}, or choose another directory`,
    );
  }
  if (clusterId !== null && identity.clusterId !== null && identity.clusterId !== clusterId) {
    throw new StoreFailure(
      "wrong_cluster",
      `${path} belongs to cluster ${identity.clusterId}, not to ${clusterId}: choose another directory`,
    );
  }
  return identity;
}

async function openDamage(
  options: DataDirectoryOptions,
  identity: Identity | null,
): Promise<StoreDamage> {
  const { path, nodeId } = options;
  await reinstateTables(join(path, "store"));
  return StoreDamage.open(
    {
      path,
      nodeId,
      voters: (await loadVoters(path)) ?? (await guessVoters(options, identity)),
      repairsPairs: identity !== null && hasFeature(identity.featureLevel, "pair_repair"),
      findRunning: options.findRunning,
    },
    await findCopiedDamage(join(path, "store")),
  );
}

/** Takes all known nodes for voters, in a directory that has not saved the voters of the map. */
async function guessVoters(
  { path, nodeId, peers = [] }: DataDirectoryOptions,
  identity: Identity | null,
): Promise<StoreDamageOptions["voters"]> {
  const known = new Set(identity?.clusterId ? [...peers, ...identity.founders.keys()] : []);
  known.delete(nodeId);
  // Only their number matters, and the file `peers` has no ids.
  const count = Math.max(known.size, (await loadPeers(path)).length);
  const others = Array.from({ length: count }, (_, at) => NodeId(`other-${at}`));
  return new Map([[null, [nodeId, ...others]]]);
}

type DatabaseSizes = Omit<LevelDatabaseOptions, "createIfMissing"> & { writeBufferBytes: number };

/**
 * Divides the memory between both databases. They get equal buffers, because the same data passes
 * through both. The log is read rarely and in order, so it needs hardly any cache.
 */
function databaseSizes(
  options: DataDirectoryOptions,
  space: DiskSpace,
): Record<"state" | "log", DatabaseSizes> {
  const { cacheBytes, openFilesMax } = options;
  const writeBufferBytes = Math.floor(
    (options.writeBufferBytes ?? space.limits.writeBufferBytes) / 2,
  );
  return {
    state: { writeBufferBytes, cacheBytes, openFilesMax },
    log: { writeBufferBytes, cacheBytes: 256 * 1024, openFilesMax: 74 },
  };
}

/** Gives a directory of an older format its folder `log/`. */
async function migrate(
  path: string,
  state: Database,
  identity: StoredIdentity,
  space: DiskSpace,
  writeBufferBytes: number,
): Promise<void> {
  const folder = join(path, "log");
  if (!(await hasJournal(state)) && (await exists(join(folder, "CURRENT")))) {
    // The directory was migrated before, and flotilla.json was restored from an older backup.
    return;
  }
  const copy = (): Promise<void> =>
    copyJournal(state, folder, instanceRecord(identity), writeBufferBytes);
  await copy().catch(async (error: unknown) => {
    if (!(error instanceof StoreFailure) || error.code !== "disk_full") {
      throw error;
    }
    await space.freeReserve();
    await copy();
  });
}

/** Opens the database of the state, whose reads a guard verifies. */
async function openState(
  { path, progress }: DataDirectoryOptions,
  sizes: DatabaseSizes,
  identity: StoredIdentity | null,
  damage: StoreDamage,
): Promise<{ readonly state: LevelDatabase; readonly guard: TableGuard }> {
  const store = join(path, "store");
  await LevelDatabase.checkUnused(store);
  const guard = new TableGuard(store, damage);
  let state: LevelDatabase | null = null;
  try {
    state = await openDatabase(store, sizes, identity, damage, progress, guard);
    state.guard = guard;
    await guard.attach(state.renew);
    damage.checkCurrent();
    return { state, guard };
  } catch (error) {
    await state?.close();
    await guard.close();
    throw error;
  }
}

/**
 * Opens a database. An existing database is verified first. If it is too damaged to be opened, a
 * new one replaces it.
 */
async function openDatabase(
  store: string,
  sizes: DatabaseSizes,
  identity: StoredIdentity | null,
  damage: StoreDamage,
  progress: CheckProgress | undefined,
  guard: TableGuard | null = null,
): Promise<LevelDatabase> {
  const isNew = identity?.isComplete !== true;
  const open = (): Promise<LevelDatabase> =>
    LevelDatabase.open(store, { ...sizes, createIfMissing: isNew || damage.covers(instanceKey) });
  if (isNew) {
    return open();
  }
  await checkStore(store, damage, progress, guard);
  return open().catch(async (error: unknown) => {
    await giveUp(store, damage, error);
    return open();
  });
}

/**
 * Writes the identity of a new directory before the store is created. So a store without an
 * identity always means that the identity was lost.
 */
async function beginIdentity({ path, nodeId }: DataDirectoryOptions): Promise<void> {
  await createIdentity(path, {
    isComplete: false,
    nodeId,
    instanceId: randomUUID(),
    incarnation: 0,
    ...noMembership,
  });
}

/**
 * Links a new store to its directory. The instance record and the first rung are in one batch, so
 * neither can be lost alone. Until `isComplete` is set, the node has sent no votes or
 * acknowledgements to other nodes, so this step can be repeated.
 */
async function completeStore(
  path: string,
  state: Database,
  log: Database,
  identity: StoredIdentity,
): Promise<void> {
  const batch = state.batch();
  batch.put(...instanceRecord(identity));
  batch.put(rungKey(0), new Uint8Array(0));
  await batch.write(true);
  await writeInstance(log, identity);
  await syncDirectory(path);
}

function instanceRecord({ instanceId }: StoredIdentity): DatabasePair {
  return [instanceKey, sealRecord(instanceKey, Buffer.from(instanceId))];
}

async function writeInstance(database: Database, identity: StoredIdentity): Promise<void> {
  const batch = database.batch();
  batch.put(...instanceRecord(identity));
  await batch.write(true);
}

/**
 * Checks that the store belongs to this directory. If the instance record is missing, the store was
 * damaged or emptied, and the record is written again.
 */
async function checkInstance(
  path: string,
  database: Database,
  identity: StoredIdentity,
  damage: StoreDamage,
): Promise<void> {
  const record = database.getSync(instanceKey);
  const instance =
    record === undefined ? null : Buffer.from(openRecord(instanceKey, record)).toString();
  if (instance !== null && instance !== identity.instanceId) {
    throw new StoreFailure(
      "corrupt",
      `the store in ${path} belongs to another data directory (instance ${instance}, not ${identity.instanceId}): ` +
        rejoinAdvice,
    );
  }
  if (instance === null) {
    if (!damage.covers(instanceKey)) {
      // If LevelDB's log was truncated to nothing, LevelDB opens an empty database without an
      // error.
      damage.add([`the store in ${path} was emptied`], [allKeys]);
    }
    await writeInstance(database, identity);
    await syncDirectory(dirname(path));
  }
}

async function openWitness(path: string): Promise<FileWitness> {
  try {
    return await FileWitness.open(join(path, "witness"));
  } catch (error) {
    throw storeFailure(`opening ${join(path, "witness")}`, error);
  }
}

async function exists(path: string): Promise<boolean> {
  return access(path).then(
    () => true,
    () => false,
  );
}

/** Number of files that are read at the same time, so that the disk is busy during a check. */
const readsAtOnce = 3;

/**
 * Opens the folder `payloads/`, and verifies all values in it. Adds damaged rows to `damage`, so
 * that the recovery quarantines their replicas. Throws StoreFailure `corrupt` if log entries are
 * damaged that other nodes cannot restore.
 */
async function openPayloads(
  options: DataDirectoryOptions,
  databases: Databases,
  space: DiskSpace,
  damage: StoreDamage,
): Promise<PayloadStore> {
  const { path, progress = { checkedBytes: 0, totalBytes: 0 } } = options;
  const freeBytes = async (): Promise<number> => (await measureSpace(path)).freeBytes;
  const files = await PayloadFolder.open(join(path, "payloads"), freeBytes);
  // The collector needs free space for two files. A disk with less than two buffers counts as full.
  const fileBytesMax = Math.min(payloadLimits.fileBytesMax, space.limits.writeBufferBytes);
  const limits = options.payloadLimits ?? { ...payloadLimits, fileBytesMax };
  const store = new PayloadStore({ ...databases, files, limits });
  const listed = await store.list();
  progress.totalBytes += listed.reduce((sum, { bytes }) => sum + bytes, 0);
  const queue = listed.values();
  const damaged = new Map<number, PayloadDamage>();
  const check = async (): Promise<void> => {
    for (const { file, bytes } of queue) {
      const found = await store.verify(file);
      progress.checkedBytes += bytes;
      if (found !== null) {
        damaged.set(file, found);
      }
    }
  };
  await Promise.all(Array.from({ length: readsAtOnce }, check));
  const found = [...damaged.values()];
  const sentences = found.map(({ why }) => why);
  const keys = found.flatMap((each) => each.keys);
  if (found.some(({ isOfReferences }) => isOfReferences)) {
    damage.add(sentences, keys);
  } else if (
    keys.every(({ gte }) => gte[0] === recordKind.state) &&
    (await damage.mustKeep(keys))
  ) {
    // The node starts without these rows, so that the others can be saved.
    found.forEach((each) => each.rows.forEach((it) => damage.lost.add({ ...it, why: each.why })));
    return store;
  } else if (found.length > 0) {
    damage.addForThisStart(sentences, keys);
  }
  for (const [file, each] of damaged) {
    store.giveUp(each);
    // An unreadable file may take no link. The collector keeps it as long as the old state stays.
    await damage.keep(files.nameOf(file)).catch(() => {});
    if (each.isOfReferences) {
      // Their damage is recorded now. They belong to no replica, so no snapshot would replace them.
      await dropDamagedReferences(databases.state, file);
    }
  }
  return store;
}
