import { CodecError } from "../../codec/wire-codec.ts";
import { type Chain, checkSegmentId, withSegmentName, segmentTarget } from "../archive/chains.ts";
import type { BackupKey } from "../files/encryption.ts";
import { type Manifest, segmentVersion } from "../files/manifest.ts";
import { type Backup, readBackup, type ReadOptions } from "../read.ts";
import type { BackupRecord } from "../records/records.ts";
import { changeOfAnswer, type SegmentRecord } from "../records/segment-records.ts";
import { damaged, BackupError } from "../targets/backup-error.ts";

/** A segment whose manifest has been read. */
export interface OpenSegment {
  readonly number: number;
  readonly manifest: Manifest;
  /** Yields its records. Each call starts from the beginning. */
  records(): AsyncGenerator<readonly BackupRecord[]>;
}

/** Number of segments that are prefetched, and the size up to which their records are, too. */
const aheadMax = 8;
const wholeBytesMax = 512 * 1024;

/** Opens these segments in order. Most are small, so it fetches some ahead. */
export async function* readSegments(
  segments: Pick<SegmentRange, "open">,
  numbers: Iterable<number>,
): AsyncGenerator<OpenSegment> {
  const ahead: Promise<OpenSegment>[] = [];
  for (const number of numbers) {
    const opening = fetchSegment(segments, number);
    // A failure is thrown when the segment's turn comes.
    opening.catch(() => {});
    if (ahead.push(opening) > aheadMax) {
      yield* ahead.splice(0, 1);
    }
  }
  yield* ahead;
}

async function fetchSegment(
  segments: Pick<SegmentRange, "open">,
  number: number,
): Promise<OpenSegment> {
  const segment = await segments.open(number);
  const { manifest } = segment;
  const kept: (readonly BackupRecord[])[] = [];
  if (manifest.record_bytes <= wholeBytesMax) {
    for await (const records of batchesOf(segment)) {
      kept.push(records);
    }
  }
  return {
    number,
    manifest,
    async *records() {
      yield* kept.length > 0 ? kept : batchesOf(segment);
    },
  };
}

/** Yields the records of a backup or segment in batches. A segment's answers become changes. */
export async function* batchesOf(backup: Backup): AsyncGenerator<readonly BackupRecord[]> {
  for await (const { records } of backup.batches()) {
    const { manifest } = backup;
    yield manifest.version === segmentVersion ? withAnswersAsChanges(records, manifest) : records;
  }
}

function withAnswersAsChanges(records: readonly BackupRecord[], of: Manifest): BackupRecord[] {
  try {
    return records.map((it) => (it.type === "answer" ? changeOfAnswer(it) : it));
  } catch (error) {
    throw error instanceof CodecError
      ? damaged(`the segment ${of.backup_id}`, error.message)
      : error;
  }
}

/** Yields the whole numbers from `first` to `last`. */
export function* numbersOf({
  first,
  last,
}: Pick<SegmentRange, "first" | "last">): Generator<number> {
  for (let number = first; number <= last; number++) {
    yield number;
  }
}

/** Throws unless a segment begins where the one before it has ended. */
export function checkSuccessor(before: Manifest | null, manifest: Manifest): void {
  const fits =
    before?.cluster_id === manifest.cluster_id && before.revision === manifest.lowest_revision;
  if (before !== null && !fits) {
    throw damaged(`the segment ${manifest.backup_id}`, "it does not continue the one before it");
  }
}

/** The records of a segment besides its changes. */
export interface SegmentOutline {
  readonly manifest: Manifest;
  /** `begin`, `access`, the roles and the users. */
  readonly head: readonly BackupRecord[];
  readonly state: SegmentRecord;
}

const headTypes: ReadonlySet<string> = new Set(["begin", "access", "role", "user"]);

/** Checks every byte of a segment, and returns its outline. `visit` sees each record. */
export async function outlineOf(
  manifest: Manifest,
  batches: AsyncIterable<readonly BackupRecord[]>,
  visit: (record: BackupRecord) => void = () => {},
): Promise<SegmentOutline> {
  const head: BackupRecord[] = [];
  let state: SegmentRecord | null = null;
  for await (const records of batches) {
    for (const record of records) {
      visit(record);
      if (record.type === "segment") {
        state = record;
      } else if (headTypes.has(record.type)) {
        head.push(record);
      }
    }
  }
  if (state === null) {
    throw damaged(`the segment ${manifest.backup_id}`, "it lacks the record that describes it");
  }
  return { manifest, head, state };
}

/** The segments of a chain from one number to another. */
export interface SegmentRange {
  readonly first: number;
  readonly last: number;
  /** Throws a `BackupError` that names the segment if it is missing, damaged or out of place. */
  open(number: number): Promise<Backup>;
}

/** Returns a range of segments that is read with these keys. */
export function segmentsOf(
  { chain, first, last }: { readonly chain: Chain; readonly first: number; readonly last: number },
  keys: readonly BackupKey[],
): SegmentRange {
  return { first, last, open: (number) => openSegment(chain, number, { keys }) };
}

/** Opens a segment like `SegmentRange.open`. */
export async function openSegment(
  chain: Chain,
  number: number,
  options: ReadOptions,
): Promise<Backup> {
  const segment = await readBackup(segmentTarget(chain, number), options).catch(
    (error: unknown) => {
      throw error instanceof BackupError ? withSegmentName(chain, number, error) : error;
    },
  );
  checkSegmentId(chain, number, segment.manifest);
  return segment;
}
