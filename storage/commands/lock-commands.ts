import { Revision } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import {
  changed,
  type CommandDescriptions,
  need,
  never,
  nothing,
  observed,
  plain,
  type RowSizes,
} from "./description.ts";
import type { KeyRecord, LockParty } from "./key-commands.ts";
import { optionalRecord, party } from "./record-codec.ts";
import {
  type QueueJobState,
  type JobStart,
  jobStartField,
  jobStateField,
  policyField,
  type RetryPolicy,
} from "./job-state.ts";

/**
 * Maximum length of a lock's value, in bytes. A lock and its queue are one row, and every request
 * writes the whole row again, so the row must stay small. The limit must be equal on every replica.
 */
export const lockValueBytesMax = 4096;

/**
 * Acquires a lock, or joins its queue if another owner holds it. `owner` identifies the client.
 *
 * Every acquire gets a new token. So if two processes use the same owner, the later one holds the
 * lock, and fenced writes of the earlier one are refused. An owner that joins the queue again keeps
 * its position, which then belongs to the new request.
 *
 * Returns `lock_busy` if the queue is full, and `value_too_large` if the value is longer than
 * `lockValueBytesMax`.
 */
export interface LockAcquireCommand {
  readonly type: "lock_acquire";
  readonly lock: Uint8Array;
  readonly owner: string;
  /** Text that other clients can read, for example the address of the holder. */
  readonly value: Uint8Array;
  readonly ttlMs: number;
  /** Whether to join the queue if another owner holds the lock. */
  readonly wait: boolean;
  /**
   * The token with which `owner` already holds the lock. If it is still valid, the lock is renewed
   * and keeps this token. Null, or an old token: the lock gets a new token.
   */
  readonly token: Revision | null;
  /**
   * Set if a request on a node waits until it gets the lock. `by` is the node, and `forMs` the
   * lifetime of the place in the queue. When the lock passes to the request, the request must claim
   * it within `lockClaimMs`.
   *
   * Null: no request waits, so the lock need not be claimed. The place in the queue lives for
   * `ttlMs`, and so does the lock when it has passed to the owner.
   */
  readonly served: { readonly by: string; readonly forMs: number } | null;
}

/**
 * Restarts the time to live of a lock. Returns `lock_lost` unless `owner` holds the lock with this
 * token.
 *
 * `token` may also be the revision of the acquire that joined the queue. If the lock has passed to
 * that request, this command claims the lock. If the request is still in the queue, the command
 * returns `lock_queued`.
 */
export interface LockKeepAliveCommand {
  readonly type: "lock_keep_alive";
  readonly lock: Uint8Array;
  readonly owner: string;
  readonly token: Revision;
  readonly ttlMs: number;
}

/**
 * Releases a lock, which passes to the next client in the queue at once.
 *
 * `token` may also be the revision of the acquire that joined the queue. If the lock has passed to
 * that request, it is released. If the request is still in the queue, it is removed from there.
 *
 * With `token` null, the command releases the lock or the place in the queue, whichever `owner`
 * has. It then never fails.
 */
export interface LockReleaseCommand {
  readonly type: "lock_release";
  readonly lock: Uint8Array;
  readonly owner: string;
  readonly token: Revision | null;
}

/**
 * Claims a key of a queue. A queue consists of all keys with a prefix, and its keys are taken in
 * byte order. A claim is the lock with the name of the key. So it has a token and a time to live,
 * and it can be renewed and released like any lock.
 *
 * Returns `taken`. Returns `take_missed` if the key does not exist, is locked or is delayed, and
 * `take_apart` for a suspect, unless the command has a lane.
 *
 * When the key is deleted with the claim's token as the fence, the claim ends, too. If the claim
 * ends in another way, the key returns to the queue with a new revision, so that watches report it.
 */
export interface TakeCommand {
  readonly type: "take";
  readonly key: Uint8Array;
  readonly owner: string;
  readonly ttlMs: number;
  /** Applies if the attempt fails, or if the claim expires. */
  readonly policy?: RetryPolicy | undefined;
  /** Set if the sender has found this lane free; see `sharesLane`. */
  readonly lane?: string | undefined;
}

/** The lane of a suspect that runs apart from all others. */
export const allLanes = "*";

const lanesSuffix = Buffer.from("\0suspects");

/** Returns the name of the lock that a node holds while it gives a lane of a queue to a suspect. */
export function lockOfLanes(prefix: Uint8Array): Uint8Array {
  return Buffer.concat([prefix, lanesSuffix]);
}

/** Returns whether two suspects of a queue must not run at the same time. */
export function sharesLane(a: string, b: string): boolean {
  return a === b || a === allLanes || b === allLanes;
}

/**
 * Counts a failed attempt of a claimed key, and ends the claim. After the last attempt, the claim
 * stays, so that its holder can move the key to its dead letter.
 */
export interface FailCommand {
  readonly type: "fail";
  readonly key: Uint8Array;
  readonly token: Revision;
  readonly error: string;
  readonly plan?: FailurePlan | undefined;
}

/** The worker's choices for a failed attempt. They add to the retry policy of its claim. */
export interface FailurePlan {
  /** Whether no attempt follows. The result is `no_dead_letter` if the claim names none. */
  readonly isFinal: boolean;
  /** Replaces the backoff. */
  readonly start: JobStart | null;
  /** The rest of the key's time to live, which only a clock can tell. */
  readonly lifeMs: number | null;
}

/** The commands on locks and claims. */
export type LockCommand =
  | LockAcquireCommand
  | LockKeepAliveCommand
  | LockReleaseCommand
  | TakeCommand
  | FailCommand;

/** The types of the results that each of them can have. */
export interface LockResultTypes {
  lock_acquire: "lock_held" | "lock_queued" | "lock_busy" | "value_too_large";
  lock_keep_alive: "lock_held" | "lock_queued" | "lock_lost";
  lock_release: "lock_released" | "lock_lost";
  take: "taken" | "take_missed" | "take_apart";
  fail: "failed" | "no_dead_letter" | "lock_lost" | "not_found";
}

/** The results that only these commands have. */
export type LockResult =
  | { readonly type: "lock_held"; readonly token: Revision; readonly ttlMs: number }
  | {
      readonly type: "lock_queued";
      /** Position in the queue. 1 is the next client to get the lock. */
      readonly position: number;
      readonly holder: LockParty;
    }
  | { readonly type: "lock_busy"; readonly holder: LockParty; readonly waiters: number }
  | { readonly type: "lock_released" }
  | {
      readonly type: "taken";
      readonly token: Revision;
      readonly ttlMs: number;
      /** Null only if the result was too large to be stored for a retry. */
      readonly record: KeyRecord | null;
    }
  | { readonly type: "failed"; readonly job: QueueJobState; readonly createRevision: Revision }
  | { readonly type: "no_dead_letter" }
  /** The key is a suspect. `isLast` says whether its next attempt is its last one. */
  | { readonly type: "take_apart"; readonly isLast: boolean }
  /** The key is no longer free. Other keys of the queue may still be free. */
  | { readonly type: "take_missed" };

/** The public state of a lock. */
export interface LockView {
  readonly holder: LockParty | null;
  /** The clients in the queue, in the order in which they will get the lock. */
  readonly waiters: readonly LockParty[];
}

const { bytes, revision, text, uint } = field;
const optionalToken = field.checked(field.nullable, (to) => (to === null ? null : Revision(to)));
const takeFields = { key: bytes, owner: text, ttlMs: uint };
const optionalPolicy = field.optional(policyField);
const maybePolicy = new field.Field<RetryPolicy | undefined>(
  (writer, policy) => optionalPolicy.write(writer, policy ?? null),
  (reader) => optionalPolicy.read(reader) ?? undefined,
);
const failFields = { key: bytes, token: revision, error: text };
const planField = field.struct<FailurePlan>({
  isFinal: field.bool,
  start: field.optional(jobStartField),
  lifeMs: field.nullable,
});
const acquireFields = { lock: bytes, owner: text, value: bytes, ttlMs: uint, wait: field.bool };

/** The binary form of a `LockView`. */
export const lockView: field.Field<LockView> = field.struct({
  holder: field.optional(party),
  waiters: field.list(party),
});

const onLock = {
  ...plain,
  hasResource: true,
  targets: ({ lock }: { readonly lock: Uint8Array }) => [lock],
  reads: ({ lock }: { readonly lock: Uint8Array }, sizes: RowSizes) => sizes.ofLock(lock),
  needs: ({ lock }: { readonly lock: Uint8Array }) => [need("lock", lock)],
} as const;

/** The descriptions of these commands, for the command table. */
export const lockDescriptions: CommandDescriptions<LockCommand> = {
  lock_acquire: {
    ...onLock,
    code: 7,
    fields: { ...acquireFields, token: field.absent(), served: field.absent() },
    later: {
      code: 12,
      isNeeded: ({ token, served }) => token !== null || served !== null,
      fields: {
        ...acquireFields,
        token: optionalToken,
        served: field.optional(field.struct({ by: text, forMs: uint })),
      },
    },
    // A renewal changes only the row that the lock has. But its token may be out of date.
    grows: ({ lock, owner, token, wait }, shard) => {
      // The lock of a queue's lanes is a step of a take, which works on a full disk.
      if (!wait && lanesSuffix.equals(lock.subarray(-lanesSuffix.length))) {
        return false;
      }
      const holder = shard === null ? owner : (shard.holderOf(lock)?.owner ?? null);
      return token === null || holder === null || (holder !== owner && wait);
    },
    uses: ({ lock, owner, token }, shard) => {
      const holder = shard.holderOf(lock);
      const keepsHolder = holder !== null && (holder.owner !== owner || holder.token === token);
      return [{ name: lock, changes: !keepsHolder }];
    },
    deadline: ({ lock, owner }, shard) =>
      shard.hasDeadline("lock_holder", lock, owner) || shard.hasDeadline("lock_waiter", lock, owner)
        ? null
        : "lock_holder",
  },
  lock_keep_alive: {
    ...onLock,
    code: 8,
    uses: ({ lock }) => [observed(lock)],
    fields: { lock: bytes, owner: text, token: revision, ttlMs: uint },
    grows: never,
    deadline: nothing,
  },
  lock_release: {
    ...onLock,
    code: 9,
    uses: ({ lock }) => [changed(lock)],
    fields: { lock: bytes, owner: text, token: optionalToken },
    grows: never,
    deadline: nothing,
    reads: ({ lock }, sizes) => sizes.ofEnd("lock_holder", lock),
  },
  take: {
    ...plain,
    code: 15,
    fields: takeFields as field.Fields<Omit<TakeCommand, "type">>,
    later: {
      code: 83,
      isNeeded: ({ policy, lane }) => policy !== undefined || lane !== undefined,
      fields: { ...takeFields, policy: policyField } as field.Fields<Omit<TakeCommand, "type">>,
      later: {
        code: 84,
        isNeeded: ({ lane }) => lane !== undefined,
        fields: {
          ...takeFields,
          policy: maybePolicy,
          lane: text as field.Field<string | undefined>,
        },
      },
    },
    targets: ({ key }) => [key],
    hasResource: true,
    // A claim is a new row. But a key has at most one, and workers free space by emptying queues.
    grows: never,
    deadline: () => "lock_holder",
    uses: ({ key }) => [changed(key)],
    reads: ({ key }, sizes) => sizes.ofKey(key),
    needs: ({ key }) => [need("read", key), need("lock", key)],
  },
  fail: {
    ...plain,
    code: 82,
    fields: failFields as field.Fields<Omit<FailCommand, "type">>,
    later: {
      code: 85,
      isNeeded: ({ plan }) => plan !== undefined,
      fields: { ...failFields, plan: planField as field.Field<FailurePlan | undefined> },
    },
    targets: ({ key }) => [key],
    fences: ({ key, token }) => [{ lock: key, token }],
    hasResource: true,
    grows: never,
    // The delay replaces the deadline of the claim.
    deadline: nothing,
    uses: ({ key }) => [changed(key)],
    reads: ({ key }, sizes) => sizes.ofEnd("lock_holder", key),
    needs: ({ key }) => [need("read", key), need("write", key)],
  },
};

/** The forms of their results. */
export const lockResultForms: field.Forms<LockResult> = {
  lock_held: { code: 6, fields: { token: revision, ttlMs: uint } },
  lock_queued: { code: 7, fields: { position: uint, holder: party } },
  lock_busy: { code: 8, fields: { holder: party, waiters: uint } },
  lock_released: { code: 9, fields: {} },
  taken: { code: 20, fields: { token: revision, ttlMs: uint, record: optionalRecord } },
  take_missed: { code: 21, fields: {} },
  failed: { code: 82, fields: { job: jobStateField, createRevision: revision } },
  no_dead_letter: { code: 84, fields: {} },
  take_apart: { code: 85, fields: { isLast: field.bool } },
};
