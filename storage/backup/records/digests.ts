import { digestOf, digestOfKey } from "../../commands/restore-commands.ts";
import type { KeyValue } from "../../namespace/requests.ts";
import type { KeyBackupRecord } from "./records.ts";

/** Returns the digest that a standby lists for a key if it has loaded this record. */
export function digestOfRecord(record: KeyBackupRecord | KeyValue): number {
  if ("contentType" in record) {
    return digestOfKey(record);
  }
  const { createRevision, modRevision, version, lease, value } = record;
  return digestOf([createRevision, modRevision, version, String(lease)], value);
}
