import { ShardId } from "../../../cluster/types.ts";
import { openRecord, sealRecord } from "../../../storage/disk/checksum.ts";
import type { DatabaseIterator } from "../../../storage/disk/database.ts";
import {
  Generation,
  journalKey,
  stateKey,
  statePrefix,
  statePrefixBytes,
  userKeysTable,
} from "../../../storage/disk/keys.ts";
import type { PayloadLimits } from "../../../storage/payloads/payload-limits.ts";
import type { PayloadStore } from "../../../storage/payloads/payload-store.ts";

export const smallLimits: PayloadLimits = {
  payloadBytesMin: 200,
  turnBytesMin: 400,
  fileBytesMax: 8000,
  roundMs: 10,
  quietMs: 100,
};

export const prefix = statePrefix(ShardId(1), Generation(1));

export function rowKey(name: number): Uint8Array {
  return stateKey(prefix, userKeysTable, Buffer.from(String(name).padStart(4, "0")));
}

/** Writes a turn with `value` as its entry, and deletes all turns but the newest `kept`. */
export async function writeTurn(store: PayloadStore, turn: number, value: Uint8Array, kept = 1) {
  const batch = store.log.batch();
  const key = journalKey(turn);
  batch.put(key, sealRecord(key, Buffer.concat([Buffer.of(1), value])), [{ at: 1, bytes: value }]);
  batch.del(journalKey(Math.max(0, turn - kept)));
  await batch.write(true);
}

/** Writes a row with this value, or deletes it. */
export async function writeRow(store: PayloadStore, name: number, value: Uint8Array | null) {
  const key = rowKey(name);
  // State machines read a row before they change it.
  store.state.getSync(key);
  const batch = store.state.batch();
  if (value === null) {
    batch.del(key);
  } else {
    const record = sealRecord(key, Buffer.concat([Buffer.of(1), value]), statePrefixBytes);
    batch.put(key, record, [{ at: 1, bytes: value }]);
  }
  await batch.write(true);
}

/** Returns the value of a row, or null. Throws if it is damaged. */
export function readRow(store: PayloadStore, name: number) {
  const key = rowKey(name);
  const record = store.state.getSync(key);
  return record ? Buffer.from(openRecord(key, record, statePrefixBytes).subarray(1)) : null;
}

/** Resolves to the values that an iterator of rows has, and keeps it open. */
export async function valuesIn(iterator: DatabaseIterator): Promise<readonly Buffer[]> {
  return (await iterator.next(1000)).map(([key, record]) =>
    Buffer.from(openRecord(key, record, statePrefixBytes).subarray(1)),
  );
}

/** Returns the damage in all files. */
export async function verifyAll(store: PayloadStore) {
  const found = [];
  for (const { file } of await store.list()) {
    found.push(await store.verify(file));
  }
  return found.filter((damage) => damage !== null);
}
