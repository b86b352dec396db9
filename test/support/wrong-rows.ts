import assert from "node:assert/strict";
import { join } from "node:path";
import type { ShardId } from "../../cluster/types.ts";
import { sealOf, StateDigest } from "../../storage/disk/digest.ts";
import { decodeAppliedRecord, encodeAppliedRecord } from "../../storage/log/applied-record.ts";
import { openRecord, sealRecord } from "../../storage/disk/checksum.ts";
import { appliedKey, stateKey, statePrefix, statePrefixBytes } from "../../storage/disk/keys.ts";
import { LevelDatabase } from "../../storage/disk/level-database.ts";
import { stateTable } from "../../storage/state/state-tables.ts";

export const kept = "{pair}kept";
export const lost = "{pair}lost";

/**
 * Changes the data of a stopped node. The key `kept` gets another value with a valid checksum, and
 * the key `lost` is removed.
 */
export async function changeRows(
  directory: string,
  shard: ShardId,
  digest: "keep" | "update",
): Promise<void> {
  const database = await LevelDatabase.open(join(directory, "store"), { createIfMissing: false });
  const applied = database.getSync(appliedKey(shard));
  assert.ok(applied !== undefined);
  const state = decodeAppliedRecord(shard, applied);
  const prefix = statePrefix(shard, state.generation);
  const keptRow = stateKey(prefix, stateTable.keys, Buffer.from(kept));
  const lostRow = stateKey(prefix, stateTable.keys, Buffer.from(lost));
  const record = database.getSync(keptRow);
  assert.ok(record !== undefined);
  const body = Buffer.from(openRecord(keptRow, record, statePrefixBytes));
  assert.equal(body.subarray(-5).toString(), "right");
  body.write("wrong", body.length - 5);
  const batch = database.batch();
  const changed = sealRecord(keptRow, body, statePrefixBytes);
  batch.put(keptRow, changed);
  batch.del(lostRow);
  if (digest === "update") {
    const sum = new StateDigest(state.extra);
    sum.replace(sealOf(record), sealOf(changed));
    sum.replace(sealOf(database.getSync(lostRow) ?? null), null);
    batch.put(appliedKey(shard), encodeAppliedRecord(shard, { ...state, extra: sum.encode() }));
  }
  await batch.write(true);
  await database.close();
}
