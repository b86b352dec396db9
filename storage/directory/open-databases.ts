import { join } from "node:path";
import { predates } from "../../cluster/feature-level.ts";
import { NodeId } from "../../cluster/types.ts";
import { instanceKey } from "../disk/keys.ts";
import { LevelDatabase } from "../disk/level-database.ts";
import { LostRanges } from "../disk/lost-ranges.ts";
import { findCopiedDamage } from "../leveldb/held-tables.ts";
import type { LiveTable } from "../leveldb/level-manifest.ts";
import { mendSplitKeys } from "../leveldb/split-keys.ts";
import { checkStore, setAsideIfDamaged } from "../leveldb/store-check.ts";
import { StoreDamage, type StoreDamageOptions } from "../leveldb/store-damage.ts";
import { TableReader } from "../leveldb/table-reader.ts";
import { reinstateTables } from "../leveldb/table-salvage.ts";
import type { DataDirectoryOptions } from "./directory-options.ts";
import type { DiskSpace } from "./disk-space.ts";
import type { Identity, StoredIdentity } from "./identity-file.ts";
import { loadPeers } from "./peers-file.ts";
import { loadVoters } from "./voters-file.ts";

/** The open database of the state, the reader of its reads, and the damage of the directory. */
export interface OpenState {
  readonly state: LevelDatabase;
  readonly reader: TableReader;
  readonly damage: StoreDamage;
}

const defaultCopyBytes = 8 * 1024 * 1024;
const defaultOpenTables = 16;

/** Verifies and opens the database of the state. `identity` is null in a new directory. */
export async function openState(
  options: DataDirectoryOptions,
  sizes: DatabaseSizes,
  identity: StoredIdentity | null,
): Promise<OpenState> {
  const store = join(options.path, "store");
  const returned = await reinstateTables(store);
  const damage = await openDamage(options, identity);
  await LevelDatabase.checkUnused(store);
  const reader = new TableReader({
    store,
    damage,
    copyBytesMax: options.indexBytesMax ?? defaultCopyBytes,
    filesMax: options.openTablesMax ?? defaultOpenTables,
    onSplit: (key) => options.onSplit?.(key),
  });
  let state: LevelDatabase | null = null;
  try {
    state = await openDatabase(options, { store, sizes, identity, damage, reader, returned });
    await reader.attach();
    damage.checkCurrent();
    return { state, reader, damage };
  } catch (error) {
    await state?.close();
    await reader.close();
    throw error;
  }
}

/** One of the two databases of a directory, before it is opened. */
export interface ClosedDatabase {
  readonly store: string;
  readonly sizes: DatabaseSizes;
  readonly identity: StoredIdentity | null;
  readonly damage: StoreDamage;
  readonly reader?: TableReader;
  /** Tables that an earlier start had found damaged. */
  readonly returned?: readonly LiveTable[];
}

/**
 * Opens a database. An existing database is verified first. If it is too damaged to be opened, a
 * new one replaces it.
 */
export async function openDatabase(
  { progress, onMended }: DataDirectoryOptions,
  { store, sizes, identity, damage, reader, returned = [] }: ClosedDatabase,
): Promise<LevelDatabase> {
  const isNew = identity?.isComplete !== true;
  const open = (): Promise<LevelDatabase> =>
    LevelDatabase.open(store, {
      ...sizes,
      reader,
      createIfMissing: isNew || damage.covers(instanceKey),
    });
  if (isNew) {
    return open();
  }
  if (await checkStore(store, damage, progress, reader)) {
    const mended = await mendSplitKeys(store, reader?.lost ?? new LostRanges(), returned);
    if (mended > 0) {
      onMended?.(store, mended);
    }
  }
  return open().catch(async (error: unknown) => {
    await setAsideIfDamaged(store, damage, error);
    return open();
  });
}

async function openDamage(
  options: DataDirectoryOptions,
  identity: Identity | null,
): Promise<StoreDamage> {
  const { path, nodeId } = options;
  return StoreDamage.open(
    {
      path,
      nodeId,
      voters: (await loadVoters(path)) ?? (await guessVoters(options, identity)),
      repairsPairs: identity !== null && !predates(identity.featureLevel, "pair_repair"),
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

/** The memory of one database. */
export interface DatabaseSizes {
  readonly writeBufferBytes: number;
}

/**
 * Divides the memory between both databases. LevelDB has one thread for both, so a flush of the log
 * waits for a compaction of the state. The log's buffer must last that long, and therefore grows
 * with that of the state.
 */
export function databaseSizes(
  options: DataDirectoryOptions,
  space: DiskSpace,
): Record<"state" | "log", DatabaseSizes> {
  const writeBufferBytes = Math.floor(
    (options.writeBufferBytes ?? space.limits.writeBufferBytes) / 2,
  );
  const stateBytes =
    options.writeBufferBytes === undefined ? space.limits.stateBufferBytes : writeBufferBytes;
  return {
    state: { writeBufferBytes: stateBytes },
    log: {
      writeBufferBytes: Math.max(writeBufferBytes, Math.floor(stateBytes / 2)),
    },
  };
}
