import { asError } from "../../errors.ts";
import type { Halt } from "../../halt.ts";
import type { Entry, LogIndex } from "../../types.ts";
import type { FailedCommand, StateMachine } from "../interfaces/state-machine.ts";
import type { EntryId, TermHistory } from "../interfaces/term-history.ts";

/** The entry at which a replica on this node has halted, and what it has learned about it since. */
export class HaltedEntry implements Halt {
  readonly index: LogIndex;
  readonly command: string;
  readonly error: string;
  /** The calls that have led to the exception, one in each line. */
  readonly stack: string;
  /** See `FailedCommand.transaction`. */
  readonly transaction: string | null;
  /** Whether the replica leads, and no voter that it reaches could take over. */
  haltsShard = false;
  readonly #key: Uint8Array | null;
  readonly #id: EntryId;
  readonly #terms: TermHistory;
  #isOvertaken = false;

  /** Describes the exception that `machine` has just thrown for `entry`. */
  constructor(entry: Entry, thrown: unknown, machine: StateMachine, terms: TermHistory) {
    const error = asError(thrown);
    const { name, message } = error;
    const failed = machine.failedCommand?.() ?? null;
    this.index = entry.index;
    this.command = failed?.kind ?? "no command";
    this.error = `${name}: ${withoutData(message, [entry.payload, ...rowsOf(failed)])}`;
    this.stack = callsOf(error);
    this.transaction = failed?.transaction ?? null;
    this.#key = failed?.key ?? null;
    this.#id = { index: entry.index, term: entry.term };
    this.#terms = terms;
  }

  /** See `FailedCommand.key`. Only administrators may see it. */
  get key(): Uint8Array | null {
    return this.#key;
  }

  /** Whether another member has applied the entry. */
  get isOvertaken(): boolean {
    return this.#isOvertaken;
  }

  /**
   * Whether clients may have had answers for this entry and later ones: from another member, or
   * from this replica before a restart or before its state was rebuilt.
   */
  get mayHaveAnswered(): boolean {
    return !this.#terms.isUnapplied(this.#id);
  }

  /** Records that another member of this era has applied the log up to `index`. */
  heardApplied(index: LogIndex): void {
    if (index >= this.index && !this.#isOvertaken) {
      this.#isOvertaken = true;
      this.#terms.setUnapplied(null);
    }
  }
}

const errorLengthMax = 200;
/** Shorter words occur in any binary data by chance. */
const wordLengthMin = 3;
const hidden = "…";

/** Returns whether an exception of a state machine comes from the disk, and not from a bug. */
export function isStoreFailure(error: unknown): boolean {
  return error instanceof Error && (error.name === "StoreFailure" || isStoreFailure(error.cause));
}

/** Returns the stack of an error without its message, which may quote a key or a value. */
export function callsOf({ message, stack = "" }: Error): string {
  const lines = stack.replace(message, "").split("\n");
  return lines.filter((line) => /^\s+at /.test(line)).join("\n");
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
  const unquoted = message
    .replace(/(?<![a-z])["'`{[].*["'`}\]]/is, hidden)
    // V8 shows this value without quotes.
    .replace(/(?<=^Cannot convert ).*(?= to a BigInt$)/s, hidden);
  return unquoted.slice(0, errorLengthMax).trim().split(/\s+/).map(shown).join(" ");
}
