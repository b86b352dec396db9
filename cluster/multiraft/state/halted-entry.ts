import { asError } from "../../errors.ts";
import type { Halt } from "../../halt.ts";
import type { Entry } from "../../types.ts";
import type { FailedCommand, StateMachine } from "../state-machine.ts";

/** The entry at which a replica on this node has halted. */
export interface HaltedEntry extends Halt {
  /** The calls that have led to the exception, one in each line. */
  readonly stack: string;
  /** See `FailedCommand.transaction`. */
  readonly transaction: string | null;
}

const errorLengthMax = 200;
/** Shorter words occur in any binary data by chance. */
const wordLengthMin = 4;
const hidden = "…";

/** Returns whether an exception of a state machine comes from the disk, and not from a bug. */
export function isStoreFailure(error: unknown): boolean {
  return error instanceof Error && (error.name === "StoreFailure" || isStoreFailure(error.cause));
}

/** Describes the exception that `machine` has just thrown for `entry`. */
export function haltedEntryOf(entry: Entry, thrown: unknown, machine: StateMachine): HaltedEntry {
  const { name, message, stack = "" } = asError(thrown);
  const failed = machine.failedCommand?.() ?? null;
  const data = [entry.payload, ...rowsOf(failed)];
  const calls = stack.replace(message, "").split("\n");
  return {
    index: entry.index,
    command: failed?.kind ?? "no command",
    error: `${name}: ${withoutData(message, data)}`,
    stack: calls.filter((line) => /^\s+at /.test(line)).join("\n"),
    transaction: failed?.transaction ?? null,
  };
}

function rowsOf(failed: FailedCommand | null): readonly Uint8Array[] {
  try {
    return failed?.rows?.() ?? [];
  } catch {
    // The bug may be in the reading of these rows.
    return [];
  }
}

/**
 * Returns the plain words of a message. A message may quote a key or a value, so this hides all
 * quotations, all words with digits or signs, and all words that occur in `data`.
 */
function withoutData(message: string, data: readonly Uint8Array[]): string {
  const buffers = data.map((bytes) => Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length));
  const isData = (word: string): boolean =>
    word.length >= wordLengthMin && buffers.some((buffer) => buffer.includes(word));
  const shown = (token: string): string => {
    const word = /^\(?([a-z]+(?:['_][a-z]+)*)[).,:;]*$/i.exec(token)?.[1];
    return word === undefined || isData(word) ? hidden : token;
  };
  const unquoted = message.replace(/(?<![a-z])["'`{[].*["'`}\]]/is, hidden);
  return unquoted.slice(0, errorLengthMax).trim().split(/\s+/).map(shown).join(" ");
}
