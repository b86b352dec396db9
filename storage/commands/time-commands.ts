import type { Revision } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import { type DeadlineKind, type CommandDescriptions, ofNodes } from "./description.ts";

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

/**
 * Records how much time to live is left. Without these records, a restarted replica would start
 * again from the full time.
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
 * leader knew all records that follow the clock.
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
const checkpoints = field.list(field.struct({ ...deadlineFields, remainingMs: uint }));

/** The descriptions of these commands, for the command table. */
export const timeDescriptions: CommandDescriptions<TimeCommand> = {
  expire: {
    ...ofNodes,
    code: 10,
    fields: deadlineFields,
    targets: ({ key }) => [key],
    ahead: (command, rows) => {
      rows.ofDeadline(command);
      rows.ofKey(command.key);
    },
  },
  ttl_checkpoint: {
    ...ofNodes,
    code: 11,
    fields: { remaining: checkpoints },
    ahead: ({ remaining }, rows) => remaining.forEach((each) => rows.ofDeadline(each)),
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
