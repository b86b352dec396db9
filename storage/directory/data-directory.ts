import { randomInt } from "node:crypto";
import { join } from "node:path";
import { assert } from "../../cluster/assert.ts";
import { lowestServedLevel } from "../../cluster/feature-level.ts";
import type { Database, Databases } from "../disk/database.ts";
import { storeFailure } from "../disk/failure.ts";
import type { LevelDatabase } from "../disk/level-database.ts";
import type { StoreDamage } from "../leveldb/store-damage.ts";
import type { TableReader } from "../leveldb/table-reader.ts";
import { PayloadFolder } from "../payloads/payload-folder.ts";
import type { PayloadStore } from "../payloads/payload-store.ts";
import type { DataDirectoryOptions } from "./directory-options.ts";
import { DiskSpace, measureSpace } from "./disk-space.ts";
import { FileGuard } from "./file-guard.ts";
import { FileTurnMarker } from "./file-turn-marker.ts";
import {
  type Identity,
  type Membership,
  type StoredIdentity,
  writeIdentity,
} from "./identity-file.ts";
import { dropJournal, migrate } from "./migration.ts";
import { makeDirectory, refuseForeignFiles } from "./new-directory.ts";
import { databaseSizes, openDatabase, openState } from "./open-databases.ts";
import { openPayloads } from "./open-payloads.ts";
import { beginIdentity, checkInstance, completeStore, readOwnIdentity } from "./owner.ts";
import { WatermarkFiles } from "./watermarks.ts";
import { TermsFile } from "./terms-file.ts";

/**
 * Each start increases the incarnation by a random number from 1 to this maximum. So if two
 * processes start with copies of one directory, one of them almost certainly has a larger
 * incarnation, and peers accept only this process. Nor does an old copy repeat an incarnation, and
 * with it the ids of requests.
 */
const incarnationStepMax = 1_000_000;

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
 * - `terms`: where the terms of each replica's log begin.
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
  readonly turnMarker: FileTurnMarker;
  readonly watermarks: WatermarkFiles;
  readonly terms: TermsFile;
  readonly damage: StoreDamage;
  readonly reader: TableReader;
  readonly guard: FileGuard;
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
    turnMarker: FileTurnMarker,
    { watermarks, terms }: Pick<DataDirectory, "watermarks" | "terms">,
    { damage, reader, guard }: Pick<DataDirectory, "damage" | "reader" | "guard">,
    space: DiskSpace,
  ) {
    this.reader = reader;
    this.guard = guard;
    this.space = space;
    this.#path = path;
    this.#identity = identity;
    this.levels = levels;
    this.payloads = payloads;
    this.database = payloads.state;
    this.log = payloads.log;
    this.turnMarker = turnMarker;
    this.watermarks = watermarks;
    this.terms = terms;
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
    const space = await DiskSpace.open(path, options.stateBufferBytesMax);
    const found = await readOwnIdentity(options);
    if (found === null) {
      await refuseForeignFiles(path);
      await beginIdentity(options);
    }
    const sizes = databaseSizes(options, space);
    const { state, reader, damage } = await openState(options, sizes.state, found);
    let log: LevelDatabase | null = null;
    try {
      // Read the identity again, now that the store is locked. Another process may have written it.
      const begun = await readOwnIdentity(options);
      assert(begun !== null, "flotilla.json was deleted while the directory was being opened");
      if (begun.isComplete) {
        await checkInstance(join(path, "store"), state, begun, damage);
      }
      if (begun.isComplete && begun.isOldFormat === true) {
        await migrate(path, state, begun, space, sizes.log.writeBufferBytes);
      }
      const store = join(path, "log");
      log = await openDatabase(options, { store, sizes: sizes.log, identity: begun, damage });
      if (begun.isComplete) {
        await checkInstance(store, log, begun, damage);
      } else {
        await completeStore(path, state, log, begun);
      }
      const incarnation = begun.incarnation + randomInt(1, incarnationStepMax + 1);
      // From now on, the store gets formats of this level. So older releases must refuse it.
      const featureLevel = Math.max(begun.featureLevel, lowestServedLevel);
      const identity = {
        ...begun,
        isComplete: true,
        isOldFormat: false,
        incarnation,
        featureLevel,
      };
      // This write also ends a migration. Before it, the copy of the journal does not count.
      await writeIdentity(path, identity);
      if (begun.isOldFormat === true) {
        options.onConverted?.();
      }
      await dropJournal(state);
      const levels = { state, log };
      const freeBytes = async (): Promise<number> => (await measureSpace(path)).freeBytes;
      const files = await PayloadFolder.open(join(path, "payloads"), freeBytes);
      const payloads = await openPayloads(options, { ...levels, files }, space, damage);
      const turnMarker = await openTurnMarker(path);
      const watermarks = await WatermarkFiles.open(path);
      const past = { watermarks, terms: await TermsFile.open(path) };
      const { instanceId } = identity;
      const guard = await FileGuard.open({ path, instanceId, payloads: files, turnMarker, damage });
      const checks = { damage, reader, guard };
      return new DataDirectory(path, identity, levels, payloads, turnMarker, past, checks, space);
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

  /** Durably changes the directory's record of the cluster. A cluster id is set only once. */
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
    this.guard.close();
    await this.#writing;
    await this.payloads.close();
    await this.log.close();
    await this.database.close();
    await this.turnMarker.close();
    await Promise.all([this.watermarks.close(), this.terms.close()]);
  }
}

async function openTurnMarker(path: string): Promise<FileTurnMarker> {
  try {
    return await FileTurnMarker.open(join(path, "witness"));
  } catch (error) {
    throw storeFailure(`opening ${join(path, "witness")}`, error);
  }
}
