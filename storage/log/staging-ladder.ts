import type { ShardId } from "../../cluster/types.ts";
import { type Database, type DatabasePair, pairsOf } from "../disk/database.ts";
import {
  type Generation,
  generationPrefix,
  prefixRange,
  readU32,
  recordKind,
  stagingRungKey,
} from "../disk/keys.ts";

/**
 * Checks whether all writes of a received snapshot are on disk. Each write adds a record with its
 * number, called a rung, and deletes the rung of the write before it. The turn that installs the
 * snapshot adds a marker with the number of the last rung. If no write was lost, exactly this rung
 * is left.
 *
 * - `none`: the state was not received by snapshot.
 * - `complete`: all writes are on disk.
 * - `broken`: some writes are missing.
 */
export async function readStagingLadder(
  database: Database,
  shard: ShardId,
  generation: Generation,
): Promise<"none" | "complete" | "broken"> {
  const range = prefixRange(generationPrefix(recordKind.stagingRung, shard, generation));
  // One step of an iterator may return a single pair, as it does in a damaged store.
  const pairs: DatabasePair[] = [];
  for await (const pair of pairsOf(database, range)) {
    pairs.push(pair);
  }
  const [rung, marker, ...others] = pairs;
  if (rung === undefined) {
    return "none";
  }
  if (marker === undefined || others.length > 0 || marker[1].length !== 4) {
    return "broken";
  }
  const last = stagingRungKey(shard, generation, readU32(marker[1], 0));
  return Buffer.compare(rung[0], last) === 0 ? "complete" : "broken";
}

/** Returns key and value of the marker, which the installing turn writes. */
export function stagingMarker(
  shard: ShardId,
  generation: Generation,
  lastRung: number,
): readonly [key: Uint8Array, value: Uint8Array] {
  const value = Buffer.allocUnsafe(4);
  value.writeUInt32BE(lastRung, 0);
  return [stagingRungKey(shard, generation, 0xffff_ffff), value];
}
