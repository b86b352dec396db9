import { randomUUID } from "node:crypto";
import { existsSync } from "node:fs";
import { dirname, join } from "node:path";
import { openRecord, sealRecord } from "../disk/checksum.ts";
import type { Database, DatabasePair } from "../disk/database.ts";
import { syncDirectory } from "../disk/durable-file.ts";
import { rejoinAdvice, StoreFailure } from "../disk/failure.ts";
import { allKeys } from "../disk/key-ranges.ts";
import { instanceKey, rungKey } from "../disk/keys.ts";
import type { StoreDamage } from "../leveldb/store-damage.ts";
import type { DataDirectoryOptions } from "./directory-options.ts";
import {
  createIdentity,
  noMembership,
  readIdentity,
  type StoredIdentity,
} from "./identity-file.ts";

/* Ties a directory to its node, and both databases to their directory. */

/**
 * Returns the identity, or null if there is none. Throws if it belongs to another node or cluster
 * than the options require.
 */
export async function readOwnIdentity(
  options: DataDirectoryOptions,
): Promise<StoredIdentity | null> {
  const { path, nodeId, clusterId } = options;
  const identity = await readIdentity(path);
  if (identity === null) {
    if (["store", "log"].some((name) => existsSync(join(path, name, "CURRENT")))) {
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

/**
 * Writes the identity of a new directory before the store is created. So a store without an
 * identity always means that the identity was lost.
 */
export async function beginIdentity({ path, nodeId }: DataDirectoryOptions): Promise<void> {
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
export async function completeStore(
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

/** Returns the record that links a database to its directory. */
export function instanceRecord({ instanceId }: StoredIdentity): DatabasePair {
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
export async function checkInstance(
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
