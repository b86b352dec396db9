import type { Revision } from "../../cluster/types.ts";
import type { StoredTime } from "./deadlines/expiry-clock.ts";
import type { DeadlineId, DeadlineOptions, Deadlines } from "./deadlines/deadlines.ts";
import { LatestStarts, type Start, startOf } from "./deadlines/latest-starts.ts";
import { decodeKeyDeadline } from "./deadlines/old-rows.ts";
import { decodeStoredLock } from "./locks/lock-row.ts";
import { decodeStoredGroup } from "./keys/ttl-groups.ts";
import type { StateRow, StateScan } from "../state/state-scan.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import type { StateStore } from "../state/state-store.ts";
import type { ShardArcs } from "../arcs/shard-arcs.ts";

/** The parts of a shard that the restore uses. */
interface Parts {
  readonly store: StateStore;
  readonly deadlines: Deadlines;
  readonly arcs: ShardArcs;
}

/**
 * Reads the deadlines that are not in the index, first those of locks. Meanwhile, the
 * replica applies log entries, which may set or remove deadlines. A deadline that was set meanwhile
 * is newer and stays. A deadline that was removed meanwhile may be restored by mistake. Its
 * expiration then changes no data and only removes the deadline again.
 *
 * @param isCurrent returns false when a snapshot has replaced the state, which ends the restore
 */
export async function restoreDeadlines(
  { store, deadlines, arcs }: Parts,
  options: DeadlineOptions,
  isCurrent: () => boolean,
): Promise<void> {
  const scanOf = (table: number) => ({ table, scan: store.scan(table, soleRow, null) });
  const keyTables = [stateTable.delays, stateTable.deadlines];
  const hasMoved = arcs.ownership.lastMove > 0 || arcs.transfer !== null;
  const lockScans = [stateTable.locks, stateTable.groups].map(scanOf);
  const startScans = hasMoved ? [] : keyTables.map(scanOf);
  const keyScans = keyTables.map(scanOf);
  const beganMs = options.clock();
  for (const { table, scan } of lockScans) {
    await eachRow(scan, isCurrent, (row) => {
      for (const { of, ttlMs, time, revision } of deadlinesOfRow(table, row)) {
        deadlines.restore(of, ttlMs, time, revision);
      }
    });
  }
  const found: Start[] = [];
  for (const { scan } of startScans) {
    await eachRow(scan, isCurrent, ({ body }) => {
      found.push(...startOf(decodeKeyDeadline(body), options.idleMs));
    });
  }
  const starts = new LatestStarts(found);
  for (const { table, scan } of keyScans) {
    await eachRow(scan, isCurrent, ({ key, body }) => {
      const row = decodeKeyDeadline(body);
      const ageMs = Math.floor(options.clock() - beganMs);
      const time = starts.timeOf(row, deadlines.read("life"), ageMs);
      deadlines.restore(keyIdOf(table, key), row.ttlMs, time, row.revision);
    });
  }
}

function keyIdOf(table: number, key: Uint8Array): DeadlineId {
  return { kind: table === stateTable.delays ? "delay" : "key", key, owner: "" };
}

interface StoredDeadline {
  readonly of: DeadlineId;
  readonly ttlMs: number;
  readonly time: StoredTime;
  readonly revision: Revision;
}

/** Returns the deadlines in a row of the tables of deadlines, delays, TTL groups or locks. */
export function deadlinesOfRow(table: number, { key, body }: StateRow): readonly StoredDeadline[] {
  if (table === stateTable.deadlines || table === stateTable.delays) {
    const time = decodeKeyDeadline(body);
    return [{ of: keyIdOf(table, key), ttlMs: time.ttlMs, time, revision: time.revision }];
  }
  if (table === stateTable.groups) {
    const time = decodeStoredGroup(body);
    const of = { kind: "group", key, owner: "" } as const;
    return [{ of, ttlMs: time.ttlMs, time, revision: time.deadlineRevision }];
  }
  const { holder, waiters } = decodeStoredLock(body);
  return [holder, ...waiters].map((time, at) => ({
    of: { kind: at === 0 ? "lock_holder" : "lock_waiter", key, owner: time.owner },
    // A request may wait for longer than it will hold the lock.
    ttlMs: Math.max(time.ttlMs, time.remainingMs),
    time,
    revision: time.deadlineRevision,
  }));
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
