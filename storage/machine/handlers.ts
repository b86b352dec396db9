import { Revision } from "../../cluster/types.ts";
import { targetsOfCommand } from "../commands/command-table.ts";
import {
  type BatchCommand,
  type BatchedWrite,
  type Command,
  type CommandOf,
  type CommandOutcome,
  done,
  type ResultOf,
} from "../commands/commands.ts";
import { asAbridged, recordIn } from "../commands/outcome-codec.ts";
import type { Checkpoint } from "../commands/time-commands.ts";
import type { PostponedExpiration } from "../transactions/rows.ts";
import { KeyCommands } from "./keys/key-commands.ts";
import type { ShardTables } from "./shard-tables.ts";
import {
  TransactionSteps,
  type TransactionStepsOptions,
} from "../transactions/transaction-steps.ts";

/** For each type of command, the function that applies it. */
export type Handlers = {
  readonly [Type in Command["type"]]: (command: CommandOf<Type>) => ResultOf<Type>;
};

/** The tables of a shard that commands change. */
interface Tables extends ShardTables, Pick<TransactionStepsOptions, "view" | "onUnlocked"> {
  /** Applies a write, unless its Idempotency-Key has an answer. */
  readonly applyOnce: (write: BatchedWrite) => CommandOutcome;
}

/** Returns the functions that apply commands to these tables. */
export function handlersOf(tables: Tables): Handlers {
  const { store, clock, locks, groups, queues, idempotency, restore, ledger, arcSteps } = tables;
  const keyCommands = new KeyCommands(tables);
  const { end, endUnlessLocked, endOverdue } = endingsOf(tables, keyCommands);
  const steps = new TransactionSteps({ ...tables, expire: end, endOverdue });
  return {
    put: (command) => keyCommands.put(command),
    delete: (command) => keyCommands.delete(command),
    increment: (command) => keyCommands.update(command),
    append: (command) => keyCommands.update(command),
    touch: (command) => keyCommands.touch(command),
    transaction: (command) => {
      targetsOfCommand(command).forEach(endOverdue);
      return tables.transactions.run(command);
    },
    txn_prepare: (command) => steps.prepare(command),
    txn_decide: (command) => steps.decide(command),
    txn_finish: done((command) => steps.finish(command)),
    txn_inquire: (command) => steps.inquire(command),
    txn_forget: done(({ ids }) => ids.forEach((id) => ledger.forget(id))),
    ...tables.large.handlers,
    arcs_open: (command) => arcSteps.open(command),
    arcs_store: (command) => arcSteps.store(command),
    arcs_pace: (command) => arcSteps.pace(command),
    arcs_release: (command) => arcSteps.release(command),
    arcs_cancel: (command) => arcSteps.cancel(command),
    arcs_align: (command) => arcSteps.align(command),
    arcs_purge: (command) => arcSteps.purge(command),
    batch: (command) => batch(command, tables),
    lock_acquire: (command) => locks.acquire(command),
    lock_keep_alive: (command) => locks.keepAlive(command),
    lock_release: (command) => locks.release(command),
    take: (command) => queues.take(command),
    fail: (command) => queues.fail(command),
    group_keep: (command) => groups.keep(command),
    group_renew: (command) => groups.renew(command),
    group_end: (command) => groups.end(command),
    write_gate: done((command) => restore.gate.set(command)),
    restore_stage: (command) => stage(command, tables),
    restore_load: (command) => restore.load(command),
    restore_upload: (command) => restore.upload(command),
    restore_discard: (command) => restore.discard(command),
    restore_drop: (command) => restore.drop(command),
    restore_locks: (command) => restore.loadLocks(command),
    expire: done((due) => (restore.isSwitchedOver ? endOverdue(due.key) : endUnlessLocked(due))),
    horizon: done(({ lifeMs }) => tables.horizon.advance(Math.min(lifeMs, clock.stored.lifeMs))),
    ttl_checkpoint: done(({ remaining }) =>
      remaining.forEach((each) => checkpoint(each, clock.entry?.lifeMs ?? null, tables)),
    ),
    expiry_clock: done((command) => {
      const { features, clockOffers } = tables;
      if (features.predates("stamped_time") && clock.advance(command, clockOffers.isOwn(command))) {
        command.remaining.forEach((each) => checkpoint(each, command.toMs, tables));
      }
    }),
    revive: done(() => {
      locks.ended.endAll(tables.nextRevision());
      // A lost entry may have told another shard that an attempt is aborted.
      ledger.raiseHorizon(store.revision);
    }),
    revision_close: done(({ revision }) => {
      if (store.revision < revision) {
        store.nextRevision(Revision(revision - 1));
      }
    }),
    acknowledge: done((command) => idempotency.acknowledge(command)),
    keep_choice: ({ choice }) => ({ type: "choice", choice }),
    time_passed: done((command) => idempotency.pass(command)),
  };
}

/** Applies a command. `type` is that of the command, and lets the compiler match the two. */
export function applyCommand<Type extends Command["type"]>(
  handlers: Handlers,
  type: Type,
  command: CommandOf<Type>,
): ResultOf<Type> {
  return handlers[type](command);
}

/**
 * Applies the writes of a batch. Its result must fit into a message between nodes, so it has no
 * more values than that of a transaction. Leaders admit only batches far below this limit.
 */
function batch({ writes }: BatchCommand, tables: Tables): ResultOf<"batch"> {
  let room = tables.transactionAnswerBytesMax;
  const outcomes = writes.map((write) => {
    const outcome = tables.applyOnce(write);
    const record = recordIn(outcome.result);
    room -= record?.value.length ?? 0;
    return record !== null && room < 0 ? asAbridged(outcome) : outcome;
  });
  return { type: "batch", outcomes };
}

function stage(command: CommandOf<"restore_stage">, { restore, locks, nextRevision }: Tables) {
  const wasLoading = restore.isLoading;
  const result = restore.stage(command);
  // The locks of a switchover's former source have moved on, and are out of date here.
  if (restore.gate.isClosed && restore.isLoading && !wasLoading) {
    locks.ended.endAll(nextRevision());
  }
  return result;
}

/** Returns the functions that end deadlines. */
function endingsOf(tables: Tables, keyCommands: KeyCommands) {
  const { store, ledger, keys, horizon } = tables;
  const end = (due: PostponedExpiration): void =>
    store.stored.readingOnce(() => expire(due, tables, keyCommands));
  const endUnlessLocked = (due: PostponedExpiration): void => {
    if (!ledger.postpones(due)) {
      end(due);
    } else if (due.kind === "key" && tables.clock.entry !== null) {
      // The copy would take the room of others until the transaction ends.
      tables.deadlines.removeStale(due, due.deadlineRevision);
    }
  };
  const endOverdue = (key: Uint8Array): void => {
    const { record } = keys.findStored(key, false);
    if (record !== null && (record.dueMs ?? Infinity) <= horizon.lifeMs) {
      endUnlessLocked({ kind: "key", key, owner: "", deadlineRevision: record.deadlineRevision });
    }
  };
  return { end, endUnlessLocked, endOverdue };
}

function expire(command: PostponedExpiration, tables: Tables, keyCommands: KeyCommands): void {
  const { kind, key, owner, deadlineRevision } = command;
  if (kind === "group") {
    tables.groups.expire(key, deadlineRevision);
  } else if (kind === "delay") {
    tables.queues.due(key, deadlineRevision);
    tables.deadlines.removeStale({ kind, key, owner }, deadlineRevision);
  } else if (kind !== "key") {
    tables.locks.expire(kind, key, owner, deadlineRevision);
  } else if (!keyCommands.expire(key, deadlineRevision)) {
    tables.deadlines.removeStale({ kind, key, owner }, deadlineRevision);
  }
}

function checkpoint(record: Checkpoint, clockMs: number | null, tables: Tables): void {
  const { kind, key, owner, deadlineRevision: revision, remainingMs } = record;
  const time = { remainingMs, clockMs };
  if (!tables.arcs.mayChange(key)) {
    return;
  }
  if (kind === "key" || kind === "delay") {
    const { entry } = tables.clock;
    return entry === null
      ? tables.oldRows.checkpoint(kind, key, revision, time)
      : tables.keys.convert({ ...record, kind }, entry);
  } else if (kind === "group") {
    tables.groups.checkpoint(key, revision, time);
  } else {
    tables.locks.checkpoint({ kind, name: key, owner, revision, time });
  }
}
