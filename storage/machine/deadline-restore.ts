import type { Deadlines } from "./deadlines.ts";
import { decodeKeyDeadline } from "./key-table.ts";
import { decodeStoredLock, type StoredParty } from "./lock-row.ts";
import { decodeStoredGroup } from "./ttl-groups.ts";
import type { StateRow, StateScan } from "../state/state-scan.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import type { StateStore } from "../state/state-store.ts";

/**
 * Reads the remaining time to live of all keys and locks from the current state. Meanwhile, the
 * replica applies log entries, which may set or remove deadlines. A deadline that was set meanwhile
 * is newer and stays. A deadline that was removed meanwhile may be restored by mistake. Its
 * expiration then changes no data and only removes the deadline again.
 *
 * @param isCurrent returns false when a snapshot has replaced the state, which ends the restore
 */
export async function restoreDeadlines(
  store: StateStore,
  deadlines: Deadlines,
  isCurrent: () => boolean,
): Promise<void> {
  const keys = store.scan(stateTable.deadlines, soleRow, null);
  const groups = store.scan(stateTable.groups, soleRow, null);
  const locks = store.scan(stateTable.locks, soleRow, null);
  await eachRow(keys, isCurrent, ({ key, body }) => {
    const { ttlMs, revision, ...time } = decodeKeyDeadline(body);
    deadlines.restore({ kind: "key", key, owner: "" }, ttlMs, time, revision);
  });
  await eachRow(groups, isCurrent, ({ key, body }) => {
    const group = decodeStoredGroup(body);
    const of = { kind: "group", key, owner: "" } as const;
    deadlines.restore(of, group.ttlMs, group, group.deadlineRevision);
  });
  await eachRow(locks, isCurrent, ({ key, body }) => {
    const { holder, waiters } = decodeStoredLock(body);
    restoreParty(deadlines, "lock_holder", key, holder);
    waiters.forEach((waiter) => restoreParty(deadlines, "lock_waiter", key, waiter));
  });
}

/** Number of rows per step. One step blocks the event loop for a few milliseconds. */
const rowsPerStep = 1000;

async function eachRow(
  scan: StateScan,
  isCurrent: () => boolean,
  take: (row: StateRow) => void,
): Promise<void> {
  try {
    let rows = await scan.next(rowsPerStep);
    while (rows.length > 0 && isCurrent()) {
      rows.forEach(take);
      rows = await scan.next(rowsPerStep);
    }
  } finally {
    await scan.close();
  }
}

function restoreParty(
  deadlines: Deadlines,
  kind: "lock_holder" | "lock_waiter",
  key: Uint8Array,
  party: StoredParty,
): void {
  deadlines.restore({ kind, key, owner: party.owner }, party.ttlMs, party, party.deadlineRevision);
}
