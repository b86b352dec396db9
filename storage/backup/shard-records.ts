import type { AccessState } from "../access/access.ts";
import { type Ownership, ownershipOf } from "../arcs/ownership.ts";
import { StoreFailure } from "../disk/failure.ts";
import { answersOfRow } from "../retries/answer-rows.ts";
import {
  decodeKeyDeadline,
  decodeStoredRecord,
  groupOf,
  hasOwnDeadline,
  storedDelayOf,
  type StoredRecord,
} from "../machine/key-table.ts";
import { decodeStoredGroup, groupNameIn } from "../machine/ttl-groups.ts";
import { frozenRecords } from "../namespace/frozen.ts";
import type { NamespaceStatus } from "../namespace/requests.ts";
import { expiryClockOf, remainingAt } from "../state/expiry-clock.ts";
import type { FrozenState } from "../state/frozen-state.ts";
import { IntactRows } from "../state/intact-rows.ts";
import type { StateRow } from "../state/state-scan.ts";
import { stateTable } from "../state/state-tables.ts";
import { type CommitOf, DecidedWrites } from "./decided-writes.ts";
import { countRecord, noRecords, type RecordCounts } from "./counts.ts";
import type { NamedSettings } from "./namespace-records.ts";
import {
  type BackupRecord,
  blockBytes,
  encodeFailure,
  recordsOfAccess,
  RecordWriter,
} from "./records.ts";
import { withManifest } from "../commands/manifest.ts";
import type { UploadRecord } from "./large-records.ts";
import { answerOfJob } from "./segment-records.ts";
import { jobWithRest, withJob } from "../commands/job-state.ts";

/** Some encoded records, and their numbers. */
export interface RecordBlock {
  readonly bytes: Uint8Array;
  readonly counts: RecordCounts;
  /** The last record, if it begins a large value. Its chunks must follow the block. */
  readonly upload: Omit<UploadRecord, "type"> | null;
}

/** The records of one shard at one moment. */
export interface ShardRecords {
  /** Returns the next block, or null after the last. Calls must not overlap. */
  next(): Promise<RecordBlock | null>;
  /** Returns a chunk of any large value, or null. Throws a StoreFailure if it is damaged. */
  chunk(chunkKey: Uint8Array): Uint8Array | null;
  /** Returns whether the shard has a chunk. Valid after the last block. */
  hasChunks(): boolean;
  /** Frees the state. Must be called, also after the last block. */
  close(): Promise<void>;
}

/** Returns the records of the meta shard. */
export function accessRecords(access: AccessState): ShardRecords {
  return { ...inBlocks([recordsOfAccess(access)], () => Promise.resolve()), ...noChunks };
}

/**
 * Returns the records of a namespace. A namespace that is being loaded has none. `next` rejects
 * like that of `dataRecords`. A namespace that has lost keys gets another name, so that no restore
 * opens it to clients that take it for whole.
 */
export function namespaceRecords(
  state: FrozenState,
  digest: string,
  { name, quotaBytes, historyMs }: NamedSettings,
  { revision, keys, isLoading }: NamespaceStatus,
): ShardRecords {
  const [trial, intact] = [new IntactRows(state), new IntactRows(state)];
  const head = { type: "namespace" as const, name, quotaBytes, historyMs, revision, keys };
  async function* steps(): AsyncGenerator<BackupRecord[]> {
    if (!intact.isWhole) {
      // The first record has the number of keys.
      head.keys = 0;
      for await (const { kvs } of frozenRecords(state, digest, trial)) {
        head.keys += kvs.length;
        yield [];
      }
      head.name = head.keys === keys ? name : `${name.slice(0, 38)}.partial-${revision}`;
    }
    yield [head];
    for await (const { leases, kvs } of frozenRecords(state, digest, intact)) {
      yield [
        ...leases.map((lease) => ({ ...lease, type: "lease" }) as const),
        ...kvs.map((kv) => ({ ...kv, type: "namespace_key" }) as const),
      ];
    }
  }
  const loss = (): string | null => {
    const renamed = head.name === name ? "" : ` (its other keys are stored as ${head.name})`;
    return intact.isWhole || isLoading ? null : `${intact.loss} in the namespace ${name}${renamed}`;
  };
  return { ...inBlocks(isLoading ? [] : steps(), () => state.close(), loss), ...noChunks };
}

const noChunks = { chunk: () => null, hasChunks: () => false };

/**
 * Returns the records of a data shard. `next` rejects with a StoreFailure if a row does not match
 * its seal, or if all rows together do not match `digest`. Rows that were known to be damaged at
 * the call are left out with the keys that need them, and the last block is then a failure that
 * names the loss.
 *
 * @param commitOf says which prepared parts count as finished. It is not called before `next`.
 * @param ownership that of the state, in case its row is damaged
 */
export function dataRecords(
  state: FrozenState,
  digest: string,
  commitOf: CommitOf = () => null,
  ownership: Ownership = ownershipOf(state),
): ShardRecords {
  const intact = new IntactRows(state);
  let hasChunks = intact.lacks(stateTable.chunks);
  const records = recordsOf(intact, digest, commitOf, ownership, () => (hasChunks = true));
  return {
    ...inBlocks(
      records,
      () => state.close(),
      () => intact.loss,
    ),
    chunk: (chunkKey) => state.get(stateTable.chunks, chunkKey),
    hasChunks: () => hasChunks,
  };
}

const copiedTables: readonly number[] = [
  stateTable.groups,
  stateTable.keys,
  stateTable.deadlines,
  stateTable.answers,
];

async function* recordsOf(
  intact: IntactRows,
  expected: string,
  commitOf: CommitOf,
  ownership: Ownership,
  onChunks: () => void,
): AsyncGenerator<BackupRecord[]> {
  const { state, digest } = intact;
  const clockMs = intact.attempt(() => expiryClockOf(state));
  const isOwn = ({ key }: StateRow): boolean => ownership.owns(key);
  for await (const rows of intact.of(stateTable.groups, isOwn)) {
    yield rows.map(({ key, body }) => {
      const { ttlMs, ...time } = decodeStoredGroup(body);
      const remainingMs = clockMs === undefined ? time.remainingMs : remainingAt(time, clockMs);
      return { type: "group", name: key, ttlMs, remainingMs };
    });
  }
  const writes = intact.attempt(() => new DecidedWrites(state, commitOf));
  if (writes === undefined) {
    intact.lose("the writes of any transactions in progress");
  }
  yield* keysOf(intact, isOwn, writes ?? new DecidedWrites(noRows, commitOf), clockMs ?? 0);
  for await (const rows of intact.of(stateTable.answers)) {
    // The row of a batch has many answers, so a step takes only a few rows.
    for (let at = 0; at < rows.length; at += 16) {
      const answers = rows.slice(at, at + 16).flatMap(answersOfRow);
      const own = answers.filter(({ resource }) => ownership.owns(resource));
      yield own.map((answer) => ({ type: "answer", ...answer }));
    }
  }
  // The digest also covers the rows that a backup leaves out.
  for (const table of Object.values(stateTable).filter((each) => !copiedTables.includes(each))) {
    for await (const _rows of intact.of(table)) {
      if (table === stateTable.chunks) {
        onChunks();
      }
      yield [];
    }
  }
  if (intact.isWhole && digest.toString() !== expected) {
    throw new StoreFailure("corrupt", "the rows of the shard do not match its digest");
  }
}

const noRows = { get: () => null };

/** Joins keys, deadlines and decided writes. All have one order, and each deadline has its key. */
async function* keysOf(
  intact: IntactRows,
  isOwn: (row: StateRow) => boolean,
  writes: DecidedWrites,
  clockMs: number,
): AsyncGenerator<BackupRecord[]> {
  const steps = intact.of(stateTable.deadlines, isOwn);
  try {
    let deadlines: readonly StateRow[] = [];
    let at = 0;
    for await (const rows of intact.of(stateTable.keys, isOwn)) {
      const records: BackupRecord[] = [];
      for (const { key, body } of rows) {
        addNewKeys(records, intact, writes, key);
        const stored = decodeStoredRecord(body);
        let remainingMs: number | null = null;
        if (!intact.isWhole) {
          // Deadlines and keys no longer match, and the full time is never too short.
          remainingMs = fullTimeOf(stored);
        } else if (hasOwnDeadline(stored)) {
          for (let step; at === deadlines.length && !(step = await steps.next()).done; at = 0) {
            deadlines = step.value;
          }
          remainingMs = remainingOf(key, deadlines[at++], clockMs);
        }
        const decided = writes.take(key);
        const record =
          decided === undefined
            ? stored
            : intact.attempt(() => writes.recordAfter(stored, decided));
        const keepsTime = record?.deadlineRevision === stored.deadlineRevision;
        addKey(records, intact, key, record, {
          remainingMs: keepsTime || !record ? remainingMs : fullTimeOf(record),
          keepsDelay: record?.job === stored.job,
        });
      }
      yield records;
    }
    const last: BackupRecord[] = [];
    addNewKeys(last, intact, writes, null);
    yield last;
    // The digest also covers the deadlines of keys that are moving.
    for await (const _rows of steps) {
      yield [];
    }
  } finally {
    await steps.return();
  }
}

/** Adds the keys below `end` that decided writes create. */
function addNewKeys(
  records: BackupRecord[],
  intact: IntactRows,
  writes: DecidedWrites,
  end: Uint8Array | null,
): void {
  for (let next = writes.takeBelow(end); next !== undefined; next = writes.takeBelow(end)) {
    const decided = next;
    // A lost key only seems to be new, and an append to it would give a wrong value.
    if (!intact.lacks(stateTable.keys, decided.key)) {
      const record = intact.attempt(() => writes.recordAfter(null, decided));
      addKey(records, intact, decided.key, record);
    }
  }
}

/** The time to live that a key has left, and whether its delay is the one in the state. */
interface KeyTimes {
  readonly remainingMs: number | null;
  readonly keepsDelay: boolean;
}

/** Adds a key, unless it is deleted (null), or damage has taken its record (undefined) or group. */
function addKey(
  records: BackupRecord[],
  intact: IntactRows,
  key: Uint8Array,
  stored: StoredRecord | null | undefined,
  times: KeyTimes = { remainingMs: stored ? fullTimeOf(stored) : null, keepsDelay: false },
): void {
  const record = stored && keyRecord(intact, key, stored, times);
  if (record === undefined) {
    intact.leaveOut(key);
  } else if (record !== null) {
    records.push(record);
  }
}

function fullTimeOf(record: StoredRecord): number | null {
  return hasOwnDeadline(record) ? record.ttlMs : null;
}

function remainingOf(key: Uint8Array, deadline: StateRow | undefined, clockMs: number): number {
  if (deadline === undefined || Buffer.compare(deadline.key, key) !== 0) {
    throw new StoreFailure("corrupt", "the deadlines of the shard do not match its keys");
  }
  return remainingAt(decodeKeyDeadline(deadline.body), clockMs);
}

/** Returns undefined if the TTL group of the key is lost. The key would then never expire. */
function keyRecord(
  intact: IntactRows,
  key: Uint8Array,
  stored: StoredRecord,
  { remainingMs, keepsDelay }: KeyTimes,
): BackupRecord | undefined {
  const { value, contentType, version, createRevision, modRevision } = stored;
  const id = groupOf(stored);
  const group = id === null ? null : intact.attempt(() => groupNameIn(intact.state, id));
  if (group === undefined || (group !== null && intact.lacks(stateTable.groups, group))) {
    return undefined;
  }
  if (id !== null && group === null) {
    throw new StoreFailure("corrupt", "a key of the shard is in a TTL group that does not exist");
  }
  const ttlMs = id === null ? stored.ttlMs : null;
  const job = jobWithRest(
    stored,
    (whole) => (keepsDelay && intact.isWhole ? storedDelayOf(intact.state, key) : null) ?? whole,
  );
  return withJob(
    job,
    withManifest<BackupRecord>(stored.large, {
      type: "key",
      key,
      value,
      contentType,
      version,
      createRevision,
      modRevision,
      ttlMs,
      remainingMs,
      group,
    }),
  );
}

type Steps = AsyncIterable<readonly BackupRecord[]> | Iterable<readonly BackupRecord[]>;

function inBlocks(
  steps: Steps,
  free: () => Promise<void>,
  lossOf: () => string | null = () => null,
): Pick<ShardRecords, "next" | "close"> {
  const blocks = blocksOf(steps, lossOf);
  return {
    next: async () => (await blocks.next()).value,
    close: () => blocks.return(null).then(free, free),
  };
}

/** Number of reads without a record after which an empty block shows that the shard progresses. */
const silentStepsMax = 64;

async function* blocksOf(
  steps: Steps,
  lossOf: () => string | null,
): AsyncGenerator<RecordBlock, null> {
  const writer = new RecordWriter();
  let counts = { ...noRecords };
  const take = (upload: UploadRecord | null): RecordBlock => {
    const block = { bytes: writer.take(), counts, upload };
    counts = { ...noRecords };
    return block;
  };
  let silentSteps = 0;
  for await (const records of steps) {
    for (let record of records) {
      if (record.type === "key" && record.job !== undefined) {
        writer.add({ type: "answer", ...answerOfJob(record.key, record.job) });
        counts.answers += 1;
        record = { ...record, job: undefined };
      }
      if (record.type === "key" && record.large !== undefined) {
        const { key, large, contentType } = record;
        const upload = { type: "upload", key, large, contentType } as const;
        writer.add(upload);
        yield take(upload);
      }
      writer.add(record);
      countRecord(counts, record);
      if (writer.length >= blockBytes) {
        yield take(null);
      }
    }
    if (records.length === 0 && ++silentSteps % silentStepsMax === 0) {
      yield take(null);
    }
  }
  if (writer.length > 0) {
    yield take(null);
  }
  const loss = lossOf();
  if (loss !== null) {
    yield { bytes: encodeFailure(loss), counts: noRecords, upload: null };
  }
  return null;
}
