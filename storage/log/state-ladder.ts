import { isSealed, sealBytes, sealInPlace } from "../disk/checksum.ts";
import { type Database, type DatabaseBatch, pairsOf } from "../disk/database.ts";
import { prefixRange, readU64, recordKind, rungKey, writeU64 } from "../disk/keys.ts";

/**
 * The rungs in the database of the state. Batch n of the state writes a record with its number,
 * called a rung, and deletes rung n-1. If batches in the middle are lost, two rungs are left.
 */
export interface StateLadder {
  /** Numbers of all rungs in ascending order. An intact database has exactly one. */
  readonly rungs: readonly number[];
  /** Number of the newest turn on which the state relies. Null if a rung is damaged. */
  readonly turn: number | null;
}

/** Adds rung `sequence` to a batch of the state. `turn` must be durable when it is written. */
export function putRung(batch: DatabaseBatch, sequence: number, turn: number): void {
  const key = rungKey(sequence);
  const record = Buffer.alloc(rungBytes);
  writeU64(record, 0, turn);
  sealInPlace(key, record);
  batch.put(key, record);
  batch.del(rungKey(sequence - 1));
}

/** Reads all rungs of the state. */
export async function readStateLadder(state: Database): Promise<StateLadder> {
  const rungs: number[] = [];
  let turn: number | null = 0;
  for await (const [key, record] of pairsOf(state, prefixRange(Uint8Array.of(recordKind.rung)))) {
    rungs.push(readU64(key, 1));
    const found = turnOfRung(key, record);
    turn = turn === null || found === null ? null : Math.max(turn, found);
  }
  return { rungs, turn };
}

const rungBytes = 8 + sealBytes;

function turnOfRung(key: Uint8Array, record: Uint8Array): number | null {
  // The rung of a new or migrated directory is empty. Its number is also that of the newest turn.
  if (record.length === 0) {
    return readU64(key, 1);
  }
  return record.length === rungBytes && isSealed(key, record) ? readU64(record, 0) : null;
}
