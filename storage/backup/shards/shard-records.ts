import type { AccessState } from "../../access/access.ts";
import type { FrozenShard } from "../../machine/frozen-shard.ts";
import { type FrozenNamespace, frozenRecords } from "../../namespace/frozen-namespace.ts";
import type { NamespaceStatus } from "../../namespace/requests.ts";
import { answersOfRow } from "../../retries/answer-rows.ts";
import { IntactRows } from "../../state/intact-rows.ts";
import { stateTable } from "../../state/state-tables.ts";
import { countRecord, noRecords, type RecordCounts } from "../records/counts.ts";
import type { UploadRecord } from "../records/large-records.ts";
import type { NamedSettings } from "../records/namespace-records.ts";
import {
  type BackupRecord,
  blockBytes,
  encodeFailure,
  recordsOfAccess,
  RecordWriter,
} from "../records/records.ts";
import { answerOfJob } from "../records/segment-records.ts";
import type { CommitOf } from "./decided-writes.ts";
import { KeyRecords } from "./key-records.ts";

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
  /** Resolves to a chunk of any large value, or null. Rejects if it is damaged. */
  chunk(chunkKey: Uint8Array): Promise<Uint8Array | null>;
  /** Returns whether the shard has a chunk. Valid after the last block. */
  hasChunks(): boolean;
  /** Reports more data that a damaged state lacks. Call it before `next`. */
  lose(what: string): void;
  /** Frees the state. Must be called, also after the last block. */
  close(): Promise<void>;
}

/** Returns the records of the meta shard. */
export function accessRecords(access: AccessState): ShardRecords {
  const blocks = inBlocks([recordsOfAccess(access)], () => Promise.resolve());
  return { ...blocks, ...noChunks, lose: () => {} };
}

/**
 * Returns the records of a namespace. A namespace that is being loaded has none. `next` rejects
 * like that of `dataRecords`. A namespace that has lost keys gets another name, so that no restore
 * opens it to clients as if it were complete.
 */
export function namespaceRecords(
  frozen: FrozenNamespace,
  digest: string,
  { name, quotaBytes, historyMs }: NamedSettings,
  { revision, keys, isLoading }: NamespaceStatus,
): ShardRecords {
  const { state } = frozen;
  const trial = new IntactRows(state);
  const intact = new IntactRows(state);
  const head = { type: "namespace" as const, name, quotaBytes, historyMs, revision, keys };
  async function* batches(): AsyncGenerator<BackupRecord[]> {
    if (!intact.isWhole) {
      // The first record has the number of keys.
      head.keys = 0;
      for await (const { kvs } of frozenRecords(frozen, digest, trial)) {
        head.keys += kvs.length;
        yield [];
      }
      head.name = head.keys === keys ? name : `${name.slice(0, 38)}.partial-${revision}`;
    }
    yield [head];
    for await (const { leases, kvs } of frozenRecords(frozen, digest, intact)) {
      yield [
        ...leases.map((lease) => ({ ...lease, type: "lease" }) as const),
        ...kvs.map((kv) => ({ ...kv, type: "namespace_key" }) as const),
      ];
    }
  }
  const loss = (): string | null => {
    const renamed = head.name === name ? "" : ` (its other keys are stored as ${head.name})`;
    return intact.loss === null || isLoading
      ? null
      : `${intact.loss} in the namespace ${name}${renamed}`;
  };
  const blocks = inBlocks(isLoading ? [] : batches(), () => state.close(), loss);
  return { ...blocks, ...noChunks, lose: (what) => intact.lose(what) };
}

const noChunks = { chunk: () => Promise.resolve(null), hasChunks: () => false };

/**
 * Returns the records of a data shard. `next` rejects with a StoreFailure if a row does not match
 * its seal, or if all rows together do not match `digest`. Rows that were known to be damaged at
 * the call are left out with the keys that need them, and the last block is then a failure that
 * names the loss.
 *
 * @param commitOf says which prepared parts count as finished. It is not called before `next`.
 */
export function dataRecords(
  shard: FrozenShard,
  digest: string,
  commitOf: CommitOf = () => null,
): ShardRecords {
  const { state } = shard;
  const intact = new IntactRows(state);
  let hasChunks = intact.lacks(stateTable.chunks);
  async function* batches(): AsyncGenerator<BackupRecord[]> {
    yield* new KeyRecords(shard, intact).read(commitOf);
    for await (const rows of intact.of(stateTable.answers)) {
      // The row of a batch has many answers, so a step takes only a few rows.
      for (let at = 0; at < rows.length; at += 16) {
        const answers = rows.slice(at, at + 16).flatMap(answersOfRow);
        const own = answers.filter(({ resource }) => shard.ownership.owns(resource));
        yield own.map((answer) => ({ type: "answer", ...answer }));
      }
    }
    for await (const _rows of intact.of(stateTable.chunks)) {
      hasChunks = true;
      yield [];
    }
    for await (const _step of intact.verify(digest)) {
      yield [];
    }
  }
  const loss = (): string | null => intact.loss;
  return {
    ...inBlocks(batches(), () => state.close(), loss),
    chunk: (chunkKey) => state.get(stateTable.chunks, chunkKey),
    hasChunks: () => hasChunks,
    lose: (what) => intact.lose(what),
  };
}

type RecordBatches = AsyncIterable<readonly BackupRecord[]> | Iterable<readonly BackupRecord[]>;

function inBlocks(
  batches: RecordBatches,
  free: () => Promise<void>,
  lossOf: () => string | null = () => null,
): Pick<ShardRecords, "next" | "close"> {
  const blocks = blocksOf(batches, lossOf);
  return {
    next: async () => (await blocks.next()).value,
    close: () => blocks.return(null).then(free, free),
  };
}

/** Number of reads without a record after which an empty block shows that the shard progresses. */
const emptyBatchesMax = 64;

async function* blocksOf(
  batches: RecordBatches,
  lossOf: () => string | null,
): AsyncGenerator<RecordBlock, null> {
  const writer = new RecordWriter();
  let counts = { ...noRecords };
  const take = (upload: UploadRecord | null): RecordBlock => {
    const block = { bytes: writer.take(), counts, upload };
    counts = { ...noRecords };
    return block;
  };
  let emptyBatches = 0;
  for await (const records of batches) {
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
    if (records.length === 0 && ++emptyBatches % emptyBatchesMax === 0) {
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
