import { randomInt, randomUUID } from "node:crypto";
import { access } from "node:fs/promises";
import { join } from "node:path";
import { assert } from "../../cluster/assert.ts";
import type { NodeId } from "../../cluster/types.ts";
import { openRecord, sealRecord } from "../disk/checksum.ts";
import type { DatabaseBatch } from "../disk/database.ts";
import { rejoinAdvice, StoreFailure, storeFailure } from "../disk/failure.ts";
import type { Identity, Membership, StoredIdentity } from "./identity-file.ts";
import {
  createIdentity,
  noMembership,
  readIdentity,
  syncDirectory,
  writeIdentity,
} from "./identity-file.ts";
import { instanceKey, rungKey } from "../disk/keys.ts";
import { LevelDatabase } from "../disk/level-database.ts";
import { makeDirectory, refuseForeignFiles } from "./new-directory.ts";
import { DiskSpace } from "./disk-space.ts";
import { FileWitness } from "./file-witness.ts";
import { checkStore, giveUp } from "./store-check.ts";
import { allKeys, StoreDamage } from "./store-damage.ts";

/**
 * Each start increases the incarnation by a random number from 1 to this maximum. So if two
 * processes start with copies of one directory, one of them almost certainly has a larger
 * incarnation, and peers accept only this process.
 */
const incarnationStepMax = 1000;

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
  readonly writeBufferBytes?: number;
  readonly cacheBytes?: number;
}

/**
 * The data directory of a node. It always belongs to the same node of the same cluster. It
 * contains:
 *
 * - `flotilla.json`: the identity of the directory.
 * - `store/`: LevelDB, which is locked while it is open.
 * - `witness`: the number of a turn that was durable.
 * - `reserve`: space that is freed when the disk is full.
 * - `damaged/`: exists only while replicas are restored after damage.
 */
export class DataDirectory {
  readonly database: LevelDatabase;
  readonly witness: FileWitness;
  readonly damage: StoreDamage;
  readonly space: DiskSpace;
  readonly #path: string;
  #identity: StoredIdentity;
  /** Resolves when all earlier writes of the identity have ended. The next write waits for it. */
  #writing: Promise<void> = Promise.resolve();

  private constructor(
    path: string,
    identity: StoredIdentity,
    database: LevelDatabase,
    witness: FileWitness,
    damage: StoreDamage,
    space: DiskSpace,
  ) {
    this.space = space;
    this.#path = path;
    this.#identity = identity;
    this.database = database;
    this.witness = witness;
    this.damage = damage;
  }

  /**
   * Opens a data directory, or creates a new one. Increases the incarnation. Reads and verifies
   * the whole store, which takes 1 to 1.5 s per gigabyte.
   *
   * Rejects with a StoreFailure whose message tells the operator what is wrong. Files of another
   * node or program are never changed.
   */
  static async open(options: DataDirectoryOptions): Promise<DataDirectory> {
    const { path } = options;
    const store = join(path, "store");
    await makeDirectory(path);
    const space = await DiskSpace.open(path);
    const found = await readChecked(options);
    if (found === null) {
      await refuseForeignFiles(path);
      await beginIdentity(options);
    }
    const damage = await StoreDamage.open({
      path,
      nodeId: options.nodeId,
      peers: knownPeers(options, found),
    });
    const { writeBufferBytes } = space.limits;
    const database = await openDatabase(
      { writeBufferBytes, ...options },
      store,
      found?.isComplete !== true,
      damage,
    );
    try {
      // Read the identity again, now that the store is locked. Another process may have written it.
      const begun = await readChecked(options);
      assert(begun !== null, "flotilla.json was deleted while the directory was being opened");
      const complete = begun.isComplete
        ? await checkInstance(path, database, begun, damage)
        : await completeStore(path, database, begun);
      const incarnation = complete.incarnation + randomInt(1, incarnationStepMax + 1);
      const identity = { ...complete, incarnation };
      await writeIdentity(path, identity);
      return new DataDirectory(path, identity, database, await openWitness(path), damage, space);
    } catch (error) {
      await database.close();
      throw error;
    }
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
    await this.database.close();
    await this.witness.close();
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
    if (await exists(join(path, "store", "CURRENT"))) {
      throw new StoreFailure(
        "corrupt",
        `${path} contains a store, but flotilla.json is missing, so the node of the store is unknown: restore the file, or ${rejoinAdvice}`,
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

/** Returns the other nodes that may have copies of this node's data. */
function knownPeers(
  { nodeId, peers = [] }: DataDirectoryOptions,
  identity: StoredIdentity | null,
): ReadonlySet<NodeId> {
  const known = new Set(identity?.clusterId ? [...peers, ...identity.founders.keys()] : []);
  known.delete(nodeId);
  return known;
}

/**
 * Opens the database. An existing database is verified first. If it is too damaged to be opened, a
 * new one replaces it.
 */
async function openDatabase(
  options: DataDirectoryOptions,
  store: string,
  isNew: boolean,
  damage: StoreDamage,
): Promise<LevelDatabase> {
  const { writeBufferBytes, cacheBytes } = options;
  const open = (): Promise<LevelDatabase> =>
    LevelDatabase.open(store, {
      createIfMissing: isNew || damage.covers(instanceKey),
      ...(writeBufferBytes === undefined ? {} : { writeBufferBytes }),
      ...(cacheBytes === undefined ? {} : { cacheBytes }),
    });
  if (isNew) {
    return open();
  }
  await checkStore(store, damage);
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
  database: LevelDatabase,
  identity: StoredIdentity,
): Promise<StoredIdentity> {
  const batch = database.batch();
  putInstance(batch, identity);
  batch.put(rungKey(0), new Uint8Array(0));
  await batch.write(true);
  await syncDirectory(path);
  return { ...identity, isComplete: true };
}

function putInstance(batch: DatabaseBatch, { instanceId }: StoredIdentity): void {
  batch.put(instanceKey, sealRecord(instanceKey, Buffer.from(instanceId)));
}

/**
 * Checks that the store belongs to this directory. If the instance record is missing, the store was
 * damaged or emptied, and the record is written again.
 */
async function checkInstance(
  path: string,
  database: LevelDatabase,
  identity: StoredIdentity,
  damage: StoreDamage,
): Promise<StoredIdentity> {
  const record = database.getSync(instanceKey);
  const instance =
    record === undefined ? null : Buffer.from(openRecord(instanceKey, record)).toString();
  if (instance !== null && instance !== identity.instanceId) {
    throw new StoreFailure(
      "corrupt",
      `the store in ${path} belongs to another data directory (instance ${instance}, not ${identity.instanceId}): ` +
        `restore the store of this directory, or ${rejoinAdvice}`,
    );
  }
  if (instance === null) {
    if (!damage.covers(instanceKey)) {
      // If LevelDB's log was truncated to nothing, LevelDB opens an empty database without an
      // error.
      await damage.add([`the store in ${path} was emptied`], [allKeys]);
    }
    const batch = database.batch();
    putInstance(batch, identity);
    await batch.write(true);
  }
  return identity;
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
