import type {
  Fence,
  IdempotencyKey,
  KeyRecord,
  PutCommand,
  TtlChange,
} from "../../../storage/commands/commands.ts";
import type { QueueJobState } from "../../../storage/commands/job-state.ts";
import type { LargeValue } from "../../../storage/commands/large-manifest.ts";
import type { Call } from "../keyspace/call.ts";
import type { Keyspace } from "../keyspace/keyspace.ts";

/** The parts of the keyspace that move a key. */
export type KeyMover = Pick<Keyspace, "limits" | "large" | "execute" | "query" | "listLocks">;

/** A key, the record that was read from it, and its new name. */
export interface KeyMove {
  readonly from: Uint8Array;
  readonly record: KeyRecord;
  readonly to: Uint8Array;
  /** The state that the job has under its new name. */
  readonly job?: QueueJobState | undefined;
  /** The time to live under its new name. */
  readonly ttlMs: TtlChange;
  readonly fence: Fence | null;
  /** A key from `untilSuccess`. It belongs to `from`. */
  readonly idempotency?: IdempotencyKey | undefined;
}

/** The copy of a large value gets this time, and more by its size. */
const copyMs = 60_000;
const bytesPerMs = 1000;

/** Returns the time to live of a lock that must outlast the move of a large value of this size. */
export function moveMsOf(bytes: number): number {
  return copyMs + Math.ceil(bytes / bytesPerMs);
}

/** Returns a name with a suffix, for a name that is taken. It is shortened to fit `bytesMax`. */
export function withSuffix(name: Uint8Array, suffix: string, bytesMax: number): Uint8Array {
  const end = Buffer.from(suffix);
  return Buffer.concat([name.subarray(0, bytesMax - end.length), end]);
}

/**
 * Gives a key another name in one step. Resolves to false if the key has changed or the name is
 * taken. The chunks of a large value belong to its name, so they are copied.
 */
export function moveKey(keyspace: KeyMover, move: KeyMove, call: Call): Promise<boolean> {
  const { from, record, to, job, ttlMs, fence, idempotency } = move;
  const { value, contentType, large, modRevision } = record;
  const plain = { condition: null, fence: null, wantPrevious: false } as const;
  const put: PutCommand = { ...plain, type: "put", key: to, value, contentType, ttlMs, job };
  const commit = async (copy?: LargeValue): Promise<boolean> => {
    const compares = [
      { key: from, target: "mod_revision", operator: "equal", operand: modRevision },
      { key: to, target: "exists", operator: "equal", operand: 0 },
    ] as const;
    const success = [{ ...plain, type: "delete", key: from } as const, { ...put, large: copy }];
    const request = { type: "transaction", compares, success, failure: [], fence } as const;
    call.beginPhase();
    return (await keyspace.execute(request, call, idempotency)).value.result.succeeded;
  };
  if (large === undefined) {
    return commit();
  }
  const body = keyspace.large.download({ key: from, large, start: 0, end: large.sizeBytes }, call);
  const upload = { put, body, announcedBytes: large.sizeBytes, expectedSha256: () => large.sha256 };
  return keyspace.large.stage(upload, call, commit);
}
