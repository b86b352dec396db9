import type { Revision } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import {
  type DeadlineKind,
  type CommandDescriptions,
  ofNodes,
  type RowCollector,
} from "./description.ts";

/**
 * Ends a key, a delay, a lock, a place in a queue or a TTL group. The leader proposes this
 * command when the time has passed. A node proposes it when one of its requests no longer waits in
 * the queue of a lock. `deadlineRevision` is the revision of the command that set the deadline. If
 * the deadline has changed since, the command does nothing.
 */
export interface ExpireCommand {
  readonly type: "expire";
  readonly kind: DeadlineKind;
  readonly key: Uint8Array;
  readonly owner: string;
  readonly deadlineRevision: Revision;
}

/** A time of a shard's expiry clock, in milliseconds. */
export interface ClockTime {
  /** The time by which keys, locks and TTL groups expire. It stands still in a closed shard. */
  readonly lifeMs: number;
  /** The time by which delays end. It also runs there, because nobody renews a delay. */
  readonly delayMs: number;
}

/**
 * Makes all keys absent that are due at `lifeMs` or before. The leader proposes it while more keys
 * are due than it can remove at once.
 */
export interface HorizonCommand {
  readonly type: "horizon";
  readonly lifeMs: number;
}

/**
 * Records how much time to live is left. In a log entry with a time, the records follow the expiry
 * clock from then on. Without records, the command only gives an idle shard a log entry.
 */
export interface TtlCheckpointCommand {
  readonly type: "ttl_checkpoint";
  readonly remaining: readonly Checkpoint[];
}

/** The remaining time of one deadline, as the leader has measured it. */
export interface Checkpoint extends Omit<ExpireCommand, "type"> {
  readonly remainingMs: number;
}

/**
 * Advances the shard's expiry clock to `toMs`. The records in `remaining` follow this clock from
 * now on. The command does nothing unless the clock still reads `fromMs`, which proves that its
 * leader knew all records that follow the clock. From `stamped_time` on, it does nothing at all.
 */
export interface ExpiryClockCommand {
  readonly type: "expiry_clock";
  readonly fromMs: number;
  readonly toMs: number;
  /** The remaining times at `toMs`. */
  readonly remaining: readonly Checkpoint[];
}

/**
 * Advances the shard's clock by `elapsedMs`. This is the time that has passed since the leader
 * applied the previous command of this type. The command does nothing unless the clock still reads
 * `clockMs`, so no time is counted twice.
 *
 * The clock stops while the shard has no leader, and is never ahead of real time. So data that
 * expires by this clock is never removed early.
 */
export interface TimePassedCommand {
  readonly type: "time_passed";
  readonly clockMs: number;
  readonly elapsedMs: number;
}

/** The commands that let time pass. The result of each is `done`. */
export type TimeCommand =
  | ExpireCommand
  | HorizonCommand
  | TtlCheckpointCommand
  | ExpiryClockCommand
  | TimePassedCommand;

/** The binary form of the name of a deadline. */
export const deadlineFields: field.Fields<Omit<ExpireCommand, "type">> = {
  kind: field.oneOf("kind of deadline", ["key", "lock_holder", "lock_waiter", "group", "delay"]),
  key: field.bytes,
  owner: field.text,
  deadlineRevision: field.revision,
};

const { uint } = field;

/** The binary form of a `ClockTime`. */
export const clockTimeField: field.Field<ClockTime> = new field.Field(
  (writer, { lifeMs, delayMs }) => {
    writer.varuint(lifeMs);
    writer.varuint(delayMs);
  },
  (reader) => ({ lifeMs: reader.varuint(), delayMs: reader.varuint() }),
);

const checkpoints = field.list(field.struct({ ...deadlineFields, remainingMs: uint }));

/** The descriptions of these commands, for the command table. */
export const timeDescriptions: CommandDescriptions<TimeCommand> = {
  expire: {
    ...ofNodes,
    code: 10,
    fields: deadlineFields,
    targets: ({ key }) => [key],
    ahead: rowsOfDeadline,
  },
  horizon: { ...ofNodes, code: 92, fields: { lifeMs: uint } },
  ttl_checkpoint: {
    ...ofNodes,
    code: 11,
    fields: { remaining: checkpoints },
    ahead: ({ remaining }, rows) => remaining.forEach((each) => rowsOfDeadline(each, rows)),
  },
  expiry_clock: {
    ...ofNodes,
    code: 28,
    fields: { fromMs: uint, toMs: uint, remaining: checkpoints },
    ahead: ({ remaining }, rows) => remaining.forEach((each) => rows.ofDeadline(each)),
  },
  time_passed: {
    ...ofNodes,
    code: 14,
    fields: { clockMs: uint, elapsedMs: uint },
  },
};

function rowsOfDeadline(deadline: Omit<ExpireCommand, "type">, rows: RowCollector): void {
  rows.ofDeadline(deadline);
  rows.ofKey(deadline.key);
}
