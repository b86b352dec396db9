import { hash } from "node:crypto";
import { followsClock } from "../../cluster/jumps.ts";
import { Revision } from "../../cluster/types.ts";
import { keyOfNumber } from "../disk/keys.ts";
import { type MovingTable, storeRow } from "../arcs/moving-table.ts";
import * as field from "../codec/fields.ts";
import { decodeWith, encodeWith } from "../codec/wire-codec.ts";
import { decodeOutcome } from "../commands/outcome-codec.ts";
import type { ClockTime } from "../commands/time-commands.ts";
import type { Idempotency } from "../retries/idempotency.ts";
import {
  answersOfRow,
  decodeAnswer,
  decodeSharedAnswer,
  isBatchRow,
  nameBytes,
  writeAnswer,
} from "../retries/answer-rows.ts";
import { type ExpiryClock, remainingAt, type StoredTime } from "./deadlines/expiry-clock.ts";
import type { StateRow } from "../state/state-scan.ts";
import type { TableOptions } from "../state/state-store.ts";
import { stateTable } from "../state/state-tables.ts";
import { deadlinesOfRow } from "./deadline-restore.ts";
import type { DeadlineId, Deadlines } from "./deadlines/deadlines.ts";
import type { Horizon } from "./deadlines/horizon.ts";
import {
  decodeKeyDeadline,
  type KeyDeadlineKind,
  tableOf,
  writeKeyDeadline,
} from "./deadlines/old-rows.ts";
import {
  decodeStoredRecord,
  dueAfter,
  groupOf,
  type StoredRecord,
  writeStoredRecord,
} from "./keys/key-record.ts";
import { type KeyTable, restOf } from "./keys/key-table.ts";
import type { StoredParty } from "./locks/lock-queue.ts";
import { decodeHolder, decodeStoredLock, writeStoredLock } from "./locks/lock-row.ts";
import type { LockTable } from "./locks/lock-table.ts";
import { decodeStoredGroup, type TtlGroups, writeStoredGroup } from "./keys/ttl-groups.ts";
import { uploadOfRow } from "../large/rows.ts";

interface MovingTablesOptions extends TableOptions {
  readonly clock: ExpiryClock;
  readonly deadlines: Deadlines;
  readonly horizon: Horizon;
  readonly keys: KeyTable;
  readonly locks: LockTable;
  readonly groups: TtlGroups;
  readonly idempotency: Idempotency;
}

const noTime: StoredTime = { remainingMs: 0, clockMs: null };
const noRevision = Revision(0);

/** Returns all tables whose rows follow their names to another shard, in ascending order. */
export function movingTablesOf(options: MovingTablesOptions): readonly MovingTable[] {
  return [
    keysTable(options),
    locksTable(options),
    deadlinesTable(options, "key"),
    answersTable(options),
    groupsTable(options),
    { table: stateTable.uploads, nameInKey: (key) => uploadOfRow(key).key },
    { table: stateTable.chunks },
    { table: stateTable.chunkLabels },
    deadlinesTable(options, "delay"),
  ];
}

/** A packed record has its remaining times in place of its due times. 0 stands for overdue. */
function keysTable(options: MovingTablesOptions): MovingTable {
  const { clock, horizon, keys } = options;
  const changed = (
    body: Uint8Array,
    change: (record: StoredRecord) => StoredRecord,
  ): Uint8Array => {
    const record = decodeStoredRecord(body);
    const next = change(record);
    return next === record ? body : encodeWith(writeStoredRecord, next);
  };
  const restsOf = (key: Uint8Array, record: StoredRecord, now: ClockTime): StoredRecord =>
    withDues(record, (dueMs, time) =>
      time === "lifeMs" && horizon.passed()(key, dueMs) ? 0 : Math.max(1, restOf(dueMs, now[time])),
    );
  return {
    table: stateTable.keys,
    pack: ({ key, body }, isLive) =>
      changed(body, (record) => restsOf(key, record, isLive ? clock.reading() : clock.stored)),
    comparedBytes: ({ body }) =>
      changed(body, (record) =>
        withDues(
          withGroup(record, () => noRevision),
          () => 0,
        ),
      ),
    withUniqueIds: (body) =>
      changed(body, (record) => withGroup(record, (id) => distinctId(options, id))),
    needsTime: (body) => hasDues(decodeStoredRecord(body)),
    store: (key, body) => {
      const sent = body && withGroup(decodeStoredRecord(body), (id) => ownId(options, id));
      const record =
        sent && withDues(sent, (restMs, time) => restMs && dueAfter(clock.stored[time], restMs));
      keys.replace(keys.findStored(key), record);
    },
  };
}

function withGroup(record: StoredRecord, idFor: (id: Revision) => Revision): StoredRecord {
  const id = groupOf(record);
  return id === null ? record : { ...record, deadlineRevision: idFor(id) };
}

function hasDues({ dueMs, delay }: StoredRecord): boolean {
  return dueMs !== null || delay !== null;
}

function withDues(
  record: StoredRecord,
  change: (dueMs: number, time: keyof ClockTime) => number,
): StoredRecord {
  const { dueMs, delay } = record;
  return hasDues(record)
    ? {
        ...record,
        dueMs: dueMs === null ? null : change(dueMs, "lifeMs"),
        delay: delay && { ...delay, dueMs: change(delay.dueMs, "delayMs") },
      }
    : record;
}

function locksTable(options: MovingTablesOptions): MovingTable {
  const { clock, locks, nextRevision } = options;
  const changed = (
    { key, body }: StateRow,
    change: (party: StoredParty, of: DeadlineId) => Partial<StoredParty>,
  ): Uint8Array => {
    const { holder, waiters, ...claim } = decodeStoredLock(body);
    const partyOf = (kind: DeadlineId["kind"], party: StoredParty): StoredParty => ({
      ...party,
      ...change(party, { kind, key, owner: party.owner }),
    });
    const lock = {
      holder: partyOf("lock_holder", holder),
      waiters: waiters.map((waiter) => partyOf("lock_waiter", waiter)),
      ...claim,
    };
    return encodeWith(writeStoredLock, { lock, version: 2 });
  };
  // A recovery of the taker has ended only the locks that it had then.
  const kept = (row: StateRow): Uint8Array => {
    const hasEnded = locks.ended.has(decodeHolder(row.body));
    const clockMs = clock.entry?.lifeMs ?? null;
    return changed(row, () =>
      hasEnded ? { clockMs, deadlineRevision: nextRevision() } : { clockMs },
    );
  };
  return {
    table: stateTable.locks,
    pack: (row, isLive) =>
      locks.ended.has(decodeHolder(row.body))
        ? null
        : changed(row, (party, of) => timeLeft(options, of, party, isLive)),
    comparedBytes: (row) => changed(row, () => ({ ...noTime, deadlineRevision: noRevision })),
    store: (key, body) => storeTimed(options, stateTable.locks, key, body && kept({ key, body })),
  };
}

function deadlinesTable(options: MovingTablesOptions, kind: KeyDeadlineKind): MovingTable {
  return {
    table: tableOf(kind),
    pack: ({ key, body }, isLive) => {
      const deadline = decodeKeyDeadline(body);
      const time = timeLeft(options, { kind, key, owner: "" }, deadline, isLive);
      return encodeWith(writeKeyDeadline, { ...deadline, ...time });
    },
    comparedBytes: ({ body }) =>
      encodeWith(writeKeyDeadline, { ...decodeKeyDeadline(body), ...noTime }),
    store: (key, body) => storeTimed(options, tableOf(kind), key, body),
  };
}

/** The taker keeps each answer for the full time again, even above a client's share. */
function answersTable({ idempotency }: MovingTablesOptions): MovingTable {
  return {
    table: stateTable.answers,
    nameInBody: (body) => decodeAnswer(body).resource,
    // Each shard lets its answers expire by itself, so they cannot be compared.
    comparedBytes: ({ key, body }) => {
      decodeOutcome(decodeAnswer(body).outcome);
      return key.length === nameBytes
        ? null
        : field.refuse("malformed", "not the name of an answer");
    },
    store: (name, body) => idempotency.replace(name, body && decodeAnswer(body)),
    shared: {
      is: isBatchRow,
      partsOf: (row) =>
        answersOfRow(row).map(({ name, ...answer }) => ({
          key: name,
          body: encodeWith(writeAnswer, { page: 0, ...answer }),
        })),
      purge: ({ body }, moves) => idempotency.dropMoved(decodeSharedAnswer(body).key, moves),
    },
  };
}

function groupsTable(options: MovingTablesOptions): MovingTable {
  const { store, clock, groups } = options;
  return {
    table: stateTable.groups,
    obstacle: ({ key, body }, moves) =>
      [...decodeStoredGroup(body).keys].some((member) => moves(member) !== moves(key))
        ? `the TTL group ${JSON.stringify(Buffer.from(key).toString())} would be separated from its keys: end it, or give it and its keys the same {tag}`
        : null,
    pack: ({ key, body }, isLive) => {
      const group = decodeStoredGroup(body);
      const time = timeLeft(options, { kind: "group", key, owner: "" }, group, isLive);
      return encodeWith(writeStoredGroup, { ...group, ...time });
    },
    comparedBytes: ({ body }) =>
      encodeWith(writeStoredGroup, { ...decodeStoredGroup(body), ...noTime, id: noRevision }),
    withUniqueIds: (body) => {
      const group = decodeStoredGroup(body);
      return encodeWith(writeStoredGroup, { ...group, id: distinctId(options, group.id) });
    },
    store: (key, body) => {
      const old = store.get(stateTable.groups, key);
      if (old !== null) {
        groups.setName(decodeStoredGroup(old).id, null);
      }
      const sent = body && decodeStoredGroup(body);
      const clockMs = clock.entry?.lifeMs ?? null;
      const group = sent && { ...sent, id: ownId(options, sent.id), clockMs };
      if (group !== null) {
        groups.setName(group.id, key);
      }
      storeTimed(options, stateTable.groups, key, group && encodeWith(writeStoredGroup, group));
    },
  };
}

/** Returns the taker's id for a TTL group. Ids are revisions, which two shards can both have. */
function ownId({ store, nextRevision }: MovingTablesOptions, id: Revision): Revision {
  const row = store.find(stateTable.movingGroups, keyOfNumber(id));
  const body = store.body(row);
  if (body !== null) {
    return decodeWith(field.revision.read, body);
  }
  const own = nextRevision();
  store.put(row, field.revision.write, own);
  return own;
}

/**
 * Joins the id of a TTL group with its shard, in 52 bits. Recoveries of earlier releases only add
 * multiples of 2^32 to ids. After a jump to the clock, all bits of an id count, so it is hashed.
 */
function distinctId({ store }: MovingTablesOptions, id: Revision): Revision {
  return Revision(
    followsClock(id)
      ? Number.parseInt(hash("sha256", `${store.shard} ${id}`).slice(0, 13), 16)
      : (id % 2 ** 32) * 2 ** 20 + store.shard,
  );
}

/** Returns a time that does not depend on the donor's expiry clock, and is never too short. */
function timeLeft(
  { clock, deadlines }: MovingTablesOptions,
  of: DeadlineId,
  stored: StoredTime,
  isLive: boolean,
): StoredTime {
  const liveMs = isLive ? deadlines.remainingMs(of) : null;
  return { remainingMs: liveMs ?? remainingAt(stored, clock.stored.lifeMs), clockMs: null };
}

/** Replaces a row and its deadlines. They run from now, but end nothing before the activation. */
function storeTimed(
  { store, deadlines }: MovingTablesOptions,
  table: number,
  key: Uint8Array,
  body: Uint8Array | null,
): void {
  const old = store.get(table, key);
  if (old !== null) {
    for (const { of } of deadlinesOfRow(table, { key, body: old })) {
      deadlines.remove(of);
    }
  }
  storeRow(store, table, key, body);
  if (body !== null) {
    for (const { of, ttlMs, time, revision } of deadlinesOfRow(table, { key, body })) {
      deadlines.remove(of);
      deadlines.restore(of, ttlMs, time, revision);
    }
  }
}
