import * as field from "../../codec/fields.ts";
import {
  type ByteReader,
  type ByteWriter,
  CodecError,
  decodeWith,
} from "../../codec/wire-codec.ts";
import type { Checkpoint, ExpiryClockCommand } from "../../commands/time-commands.ts";
import type { StateStore } from "../../state/state-store.ts";
import { soleRow, stateTable } from "../../state/state-tables.ts";

/** The remaining time to live of a record, as its row stores it. */
export interface StoredTime {
  /** Remaining time to live at the last checkpoint. */
  readonly remainingMs: number;
  /**
   * Time of the expiry clock at that checkpoint. The record then follows this clock, and needs no
   * further checkpoints. Null if the record does not follow the clock.
   */
  readonly clockMs: number | null;
  /** The time of day at which a delay ends. The other members are then only an estimate. */
  readonly atMs?: number | undefined;
}

/** Returns the time that a row stores after a checkpoint, or null if the row does not change. */
export function checkpointed(stored: StoredTime, checkpoint: StoredTime): StoredTime | null {
  const { remainingMs, clockMs } = checkpoint;
  const isNews = stored.clockMs === null && (clockMs !== null || remainingMs < stored.remainingMs);
  return isNews ? { remainingMs: Math.min(remainingMs, stored.remainingMs), clockMs } : null;
}

/** Returns the remaining time of a record when the expiry clock reads `nowMs`. */
export function remainingAt({ remainingMs, clockMs }: StoredTime, nowMs: number): number {
  return Math.max(0, remainingMs - (nowMs - (clockMs ?? nowMs)));
}

/** Returns the time of the expiry clock in a state. */
export function expiryClockOf(state: Pick<StateStore, "get">): number {
  const body = state.get(stateTable.expiryClock, soleRow);
  return body === null ? 0 : decodeWith(clockField.read, body);
}

/**
 * The clock of a shard by which records with a long time to live expire. One row stores its time,
 * so the passing of time costs the same for any number of records.
 *
 * Between two commands, each replica lets the clock run by its own monotonic clock. This reading
 * may be behind, but is never too far ahead for any record that the replica has applied.
 */
export class ExpiryClock {
  readonly #store: StateStore;
  readonly #monotonic: () => number;
  #storedMs = 0;
  #offsetMs = 0;
  /** The last command that this replica has proposed, until the stored time changes. */
  #offer: { readonly command: ExpiryClockCommand; readonly atMs: number } | null = null;

  /** @param monotonic returns monotonic milliseconds */
  constructor(store: StateStore, monotonic: () => number) {
    this.#store = store;
    this.#monotonic = monotonic;
    this.reload();
  }

  /** The time in the state. */
  get storedMs(): number {
    return this.#storedMs;
  }

  /** This replica's reading of the clock minus its monotonic time, in whole milliseconds. */
  get offsetMs(): number {
    return this.#offsetMs;
  }

  /** Continues from the time in the current state. */
  reload(): void {
    this.#storedMs = expiryClockOf(this.#store);
    this.#offsetMs = Math.floor(this.#storedMs - this.#monotonic());
    this.#offer = null;
  }

  /** Returns by how much the stored time is behind at the monotonic time `nowMs`. */
  lagMs(nowMs: number): number {
    return Math.floor(nowMs) + this.#offsetMs - this.#storedMs;
  }

  /** Returns whether a new command could take effect, because no recent one is under way. */
  mayOffer(nowMs: number, reofferMs: number): boolean {
    return this.lagMs(nowMs) > 0 && nowMs - (this.#offer?.atMs ?? -Infinity) >= reofferMs;
  }

  /** Returns the command for the time `nowMs`, at which `remaining` must have been measured. */
  offer(nowMs: number, remaining: readonly Checkpoint[]): ExpiryClockCommand {
    const fromMs = this.#storedMs;
    const toMs = fromMs + this.lagMs(nowMs);
    const command = { type: "expiry_clock", fromMs, toMs, remaining } as const;
    this.#offer = { command, atMs: nowMs };
    return command;
  }

  /** Applies a command. Returns false if it is out of date, and its checkpoints must be ignored. */
  advance(command: ExpiryClockCommand): boolean {
    const { fromMs, toMs, remaining } = command;
    if (fromMs !== this.#storedMs || toMs <= fromMs) {
      return false;
    }
    this.#storedMs = toMs;
    this.#store.write(stateTable.expiryClock, soleRow, clockField.write, toMs);
    const offsetMs = Math.floor(toMs - this.#monotonic());
    // Checkpoints hold only for the reading of their leader, which may be behind this replica's.
    // In all other cases the reading stays, so that the time for a commit is not lost.
    const mayBeAhead = remaining.length > 0 && !this.#isOwn(command);
    this.#offsetMs = mayBeAhead ? offsetMs : Math.max(offsetMs, this.#offsetMs);
    this.#offer = null;
    return true;
  }

  #isOwn({ toMs, remaining }: ExpiryClockCommand): boolean {
    const own = this.#offer?.command;
    return (
      own?.toMs === toMs &&
      own.remaining.length === remaining.length &&
      remaining.every((each, at) => isEqual(each, own.remaining[at]))
    );
  }
}

function isEqual(a: Checkpoint, b: Checkpoint | undefined): boolean {
  return (
    a.deadlineRevision === b?.deadlineRevision &&
    a.remainingMs === b.remainingMs &&
    a.kind === b.kind &&
    a.owner === b.owner &&
    Buffer.compare(a.key, b.key) === 0
  );
}

const clockField = field.versioned("the expiry clock", 1, field.uint);

/** Returns the version of a row with this time. Version 2 adds `clockMs` to version 1. */
export function versionFor({ clockMs }: StoredTime): 1 | 2 {
  return clockMs === null ? 1 : 2;
}

/** Writes the remaining milliseconds, then the time of the clock if the record follows it. */
export function writeStoredTime(writer: ByteWriter, { remainingMs, clockMs }: StoredTime): void {
  writer.varuint(remainingMs);
  if (clockMs !== null) {
    writer.varuint(clockMs);
  }
}

/** Reads a version that `versionFor` has chosen. Returns whether the row has `clockMs`. */
export function readHasClock(reader: ByteReader, what: string): boolean {
  const found = reader.u8();
  if (found !== 1 && found !== 2) {
    throw new CodecError("unsupported_version", `${what} has version ${found}`);
  }
  return found === 2;
}
