import * as field from "../codec/fields.ts";
import { arcDescriptions } from "./arc-commands.ts";
import { describeBatch } from "./batch-command.ts";
import { choiceDescriptions } from "./choice-command.ts";
import { closeDescriptions } from "./close-revision-command.ts";
import { gateDescriptions } from "./closure.ts";
import type { Command, CommandOf, Fence } from "./commands.ts";
import {
  type DeadlineKind,
  type CommandDescription,
  type CommandDescriptions,
  type LeaderView,
  type RequiredPermission,
  noName,
  type RowCollector,
  type RowSizes,
  type NameUse,
} from "./description.ts";
import { keyDescriptions } from "./key-descriptions.ts";
import { largeDescriptions } from "./large-commands.ts";
import { lockDescriptions } from "./lock-commands.ts";
import { recoveryDescriptions } from "./recovery.ts";
import { restoreDescriptions } from "./restore-commands.ts";
import { stepDescriptions } from "./transaction-commands.ts";
import { timeDescriptions } from "./time-commands.ts";

const table: CommandDescriptions<Command> = {
  ...keyDescriptions,
  batch: describeBatch(() => commandField),
  ...lockDescriptions,
  ...choiceDescriptions,
  ...stepDescriptions,
  ...largeDescriptions,
  ...arcDescriptions,
  ...restoreDescriptions,
  ...recoveryDescriptions,
  ...timeDescriptions,
  ...closeDescriptions,
  ...gateDescriptions,
};

/** The types of all commands. */
export const commandTypes = Object.keys(table) as readonly Command["type"][];

/** The binary form of a command, in the log and between nodes. */
export const commandField: field.Field<Command> = field.union<Command>("command", table);

function describe<Type extends Command["type"]>(type: Type): CommandDescription<CommandOf<Type>> {
  return table[type];
}

/**
 * Returns all names that must be on the shard of a command: its targets with the primary one first,
 * then the TTL groups that its keys join, then the locks of its fences. A name can occur twice. The
 * empty key, which only carries a fence, is left out.
 */
export function keysOf(command: Command): readonly Uint8Array[] {
  const { targets, joins, fences } = describe(command.type);
  const keys = targets(command).filter((key) => key.length > 0);
  for (const group of joins(command)) {
    keys.push(group);
  }
  for (const { lock } of fences(command)) {
    keys.push(lock);
  }
  return keys;
}

/** Returns the keys, locks and TTL groups that a command is about, the primary one first. */
export function targetsOfCommand(command: Command): readonly Uint8Array[] {
  return describe(command.type).targets(command);
}

/** Returns the fences of a command. */
export function fencesOf(command: Command): readonly Fence[] {
  return describe(command.type).fences(command);
}

/**
 * Returns the resource of a command with an Idempotency-Key: the key that the command changes, or
 * the first key in a transaction.
 *
 * An Idempotency-Key belongs to one resource. So two commands with the same Idempotency-Key but
 * different resources are different requests. This holds for any number of shards, because equal
 * resources are always on the same shard.
 */
export function resourceOf(command: Command): Uint8Array {
  const { hasResource, targets } = describe(command.type);
  return hasResource ? (targets(command)[0] ?? noName) : noName;
}

/**
 * Returns whether a command could increase the amount of stored data. While the disks are nearly
 * full, leaders refuse such commands. But they accept all others, which help to free space.
 *
 * Without `shard`, a command that may be a renewal counts as one. So the leader must ask again.
 */
export function mayGrow(command: Command, shard: LeaderView | null = null): boolean {
  return describe(command.type).grows(command, shard);
}

/** Returns false for the small commands with which nodes end transactions and maintain a shard. */
export function changesData(command: Command): boolean {
  const isChange = ({ permission }: RequiredPermission): boolean =>
    permission === "write" || permission === "lock";
  return mayGrow(command) || needsOf(command).some(isChange);
}

/** Returns whether the result of a command shows rows to a client. */
export function readsData(command: Command): boolean {
  return needsOf(command).some(({ permission }) => permission === "read");
}

/** Returns the kind of deadline that applying a command now could add, or null. */
export function deadlineOf(command: Command, shard: LeaderView): DeadlineKind | null {
  return describe(command.type).deadline(command, shard);
}

/** Returns the names that a command changes or depends on. A name can occur twice. */
export function usesOf(command: Command, shard: LeaderView): readonly NameUse[] {
  return describe(command.type).uses(command, shard);
}

/** Returns whether a command waits until transactions have unlocked its names. */
export function waitsForKeys(command: Command): boolean {
  return describe(command.type).waits?.(command) ?? true;
}

/** Returns whether a command is scheduled as light or as heavy work. Null if its size decides. */
export function shareOf(command: Command): "light" | "heavy" | null {
  return describe(command.type).share?.(command) ?? null;
}

/** Returns the size of the stored rows that a command reads, and usually writes again. */
export function bytesReadBy(command: Command, sizes: RowSizes): number {
  return describe(command.type).reads(command, sizes);
}

/** Names the rows that applying a command will read. */
export function collectRows(command: Command, rows: RowCollector): void {
  const { reads, ahead = reads } = describe(command.type);
  ahead(command, rows);
}

/**
 * Returns the permissions that a client needs for a command. It needs `read` for everything that
 * reveals the state of a key: conditions, comparisons and previous values. A transaction needs the
 * permissions for both of its branches.
 */
export function needsOf(command: Command): readonly RequiredPermission[] {
  return describe(command.type).needs(command);
}
