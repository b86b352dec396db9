import { openRecord } from "./checksum.ts";
import type { Database } from "./database.ts";
import { statePrefixBytes } from "./keys.ts";

/** Like `openRecord` for a row of a state. Reports damage to the database before it throws. */
export function openRow(database: Database, key: Uint8Array, record: Uint8Array): Uint8Array {
  try {
    return openRecord(key, record, statePrefixBytes);
  } catch (error) {
    database.suspect?.(key);
    throw error;
  }
}
