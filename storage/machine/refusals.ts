import type { CommandEnvelope, CommandResult } from "../commands/commands.ts";
import type { LeaderView } from "../commands/description.ts";
import { lockedOut } from "../transactions/transaction-steps.ts";
import type { ShardTables } from "./shard-tables.ts";

/** A command, without the parts that only its entry needs. */
export type KeyedCommand = Pick<CommandEnvelope, "idempotency" | "command">;

/** Returns the result of a command that a shard must not run, or null. Changes nothing. */
type Refusal = (tables: ShardTables, write: KeyedCommand, view: LeaderView) => CommandResult | null;

const whileRestoring: Refusal = ({ restore }, { command }) =>
  restore.refuses(command) ? { type: "restoring" } : null;

const whileClosed: Refusal = (tables, { command, idempotency }) => {
  if (!tables.restore.refusesWrite(command)) {
    return null;
  }
  // A retry still learns that its first attempt was applied.
  const isKept = idempotency !== null && tables.idempotency.isAnswered(idempotency, command);
  return isKept ? null : { type: "writes_closed" };
};

const whileLocked: Refusal = ({ ledger }, { command }, view) => lockedOut(ledger, command, view);

/**
 * Returns the first refusal of a command, or null. Such a result is not kept for an idempotency
 * key, so a later attempt can succeed. The order is part of the results, which replicas compare.
 */
export const refusalOf: Refusal = (tables, write, view) =>
  whileRestoring(tables, write, view) ??
  whileClosed(tables, write, view) ??
  whileLocked(tables, write, view);
