import * as field from "../codec/fields.ts";
import type { ByteReader, ByteWriter } from "../codec/wire-codec.ts";

/** Says when a take can get a key. */
export interface JobStart {
  /**
   * Time for which no take gets the key, or 0. A stored record has the whole delay until it ends.
   * Queries and backups have the rest of it, and at least 1.
   */
  readonly delayMs: number;
  /**
   * If set, the delay ends at this time of day, in milliseconds since 1970, and `delayMs` is only
   * an estimate.
   */
  readonly atMs?: number;
}

/** The delay and the failures of a key in a queue. */
export interface QueueJobState extends JobStart {
  /** Number of failed attempts. */
  readonly attempts: number;
  /** The error of the last failed attempt. */
  readonly error: string;
  /** Set if the job has no attempt left: the name of its dead letter, to which it must move. */
  readonly deadLetter: Uint8Array | null;
  /** Set if the job may have killed its last worker. */
  readonly isSuspect?: true;
}

/** A record, or a change of one, that may have the state of a job. */
export interface MaybeJob {
  readonly job?: QueueJobState | undefined;
}

/** Says what follows when the attempt of a claim fails. */
export interface RetryPolicy {
  /** The delay after the first failure. */
  readonly backoffMs: number;
  /** The number of attempts, and the name of the dead letter after them. Null: no limit. */
  readonly limit: { readonly attempts: number; readonly deadLetter: Uint8Array } | null;
}

/** The state of a key that has none stored. */
export const newJob: QueueJobState = { attempts: 0, error: "", delayMs: 0, deadLetter: null };

/** Maximum delay of a job: a year. */
export const delayMsMax: number = 366 * 86_400_000;
/** Maximum length of the error of a job. */
export const jobErrorBytesMax = 1000;
/** The delay after a failure grows up to this. Must be equal on every replica. */
const backoffMsMax = 3_600_000;

/** Returns the state of a job after another failed attempt. */
export function afterFailure(
  job: QueueJobState,
  error: string,
  policy: RetryPolicy | null,
): QueueJobState {
  const attempts = job.attempts + 1;
  const { backoffMs = 0, limit = null } = policy ?? {};
  if (limit !== null && attempts >= limit.attempts) {
    return { attempts, error, delayMs: 0, deadLetter: limit.deadLetter };
  }
  const doubledMs = Math.min(backoffMs * 2 ** Math.min(job.attempts, 32), backoffMsMax);
  return { attempts, error, delayMs: Math.max(backoffMs, doubledMs), deadLetter: null };
}

/** Returns whether a record has a delay that has not ended. */
export function isDelayed(record: MaybeJob | null): boolean {
  return (record?.job?.delayMs ?? 0) > 0;
}

/** Returns the state of a job with another start. */
export function withStart(
  { atMs: _, ...job }: QueueJobState,
  { delayMs, atMs }: JobStart = newJob,
): QueueJobState {
  return atMs === undefined ? { ...job, delayMs } : { ...job, delayMs, atMs };
}

/** Returns the state, or undefined if it equals that of a new job and need not be stored. */
export function unlessNew(job: QueueJobState | undefined): QueueJobState | undefined {
  return job && (job.attempts + job.delayMs > 0 || job.deadLetter || job.isSuspect)
    ? job
    : undefined;
}

/**
 * Returns the state of a record for queries and backups. If it has a delay, `left` says how much of
 * it remains. `isSuspect` is left out, because backups do not have it.
 */
export function jobWithRest(
  record: MaybeJob,
  left: (delayMs: number) => number,
): QueueJobState | undefined {
  if (record.job === undefined) {
    return undefined;
  }
  const { isSuspect, ...job } = record.job;
  if (job.delayMs > 0) {
    return { ...job, delayMs: Math.max(1, left(job.delayMs)) };
  }
  // Feeds and restores use the result, and digests depend on it. So even an empty state stays.
  return isSuspect ? unlessNew(job) : job;
}

const { bytes, optional, struct, uint } = field;

/** The bits that announce the optional parts of a state. */
const parts = { deadLetter: 1, atMs: 2, isSuspect: 4, all: 7 } as const;

/** The binary form of a `QueueJobState`. */
export const jobStateField: field.Field<QueueJobState> = new field.Field(
  (writer, { attempts, error, delayMs, deadLetter, atMs, isSuspect }) => {
    writer.varuint(attempts);
    writer.string(error);
    writer.varuint(delayMs);
    writer.u8(
      (deadLetter === null ? 0 : parts.deadLetter) |
        (atMs === undefined ? 0 : parts.atMs) |
        (isSuspect ? parts.isSuspect : 0),
    );
    if (deadLetter !== null) {
      writer.bytes(deadLetter);
    }
    if (atMs !== undefined) {
      writer.varuint(atMs);
    }
  },
  (reader) => {
    const first = { attempts: reader.varuint(), error: reader.string(), delayMs: reader.varuint() };
    const present = reader.u8();
    if (present > parts.all) {
      field.refuse("malformed", `the state of a job has the parts ${present}`);
    }
    return {
      ...first,
      deadLetter: present & parts.deadLetter ? reader.bytes() : null,
      ...(present & parts.atMs ? { atMs: reader.varuint() } : {}),
      ...(present & parts.isSuspect ? { isSuspect: true as const } : {}),
    };
  },
);

/** The binary form of a `JobStart`. */
export const jobStartField: field.Field<JobStart> = new field.Field<JobStart>(
  (writer, { delayMs, atMs }) => {
    writer.varuint(delayMs);
    field.nullable.write(writer, atMs ?? null);
  },
  (reader) => {
    const delayMs = reader.varuint();
    const atMs = field.nullable.read(reader);
    return atMs === null ? { delayMs } : { delayMs, atMs };
  },
);

/** The binary form of a `RetryPolicy`. */
export const policyField: field.Field<RetryPolicy> = struct<RetryPolicy>({
  backoffMs: uint,
  limit: optional(struct({ attempts: uint, deadLetter: bytes })),
});

/** Announces the state of a job in front of a manifest or a content type. */
const jobMark = 0xfe;

/** Writes the state of a job, and otherwise nothing. `writeManifest` must follow. */
export function writeJobState(writer: ByteWriter, { job }: MaybeJob): void {
  if (job !== undefined) {
    writer.u8(jobMark);
    jobStateField.write(writer, job);
  }
}

/** Reads the result of `writeJobState`. */
export function readJobState(reader: ByteReader): QueueJobState | undefined {
  return reader.skips(jobMark) ? jobStateField.read(reader) : undefined;
}

/** Adds the state of a job to a record. Returns the record itself if there is none. */
export function withJob<T>(job: QueueJobState | undefined, record: T): T & MaybeJob {
  return (job === undefined ? record : { ...record, job }) as T & MaybeJob;
}
