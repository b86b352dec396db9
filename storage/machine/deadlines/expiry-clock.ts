import * as field from "../../codec/fields.ts";
import { type ByteReader, type ByteWriter, CodecError } from "../../codec/wire-codec.ts";
import {
  type ClockTime,
  clockTimeField,
  type ExpiryClockCommand,
} from "../../commands/time-commands.ts";
import type { StateStore } from "../../state/state-store.ts";
import { soleRow, stateTable } from "../../state/state-tables.ts";

/** The remaining time to live of a record, as its row stores it. */
export interface StoredTime {
  /** Remaining time to live at `clockMs`, or else at the last checkpoint. */
  readonly remainingMs: number;
  /** A time of the expiry clock. Null if the record does not follow that clock yet. */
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

/** The dependencies of an expiry clock. */
export interface ExpiryClockOptions {
  readonly store: StateStore;
  /** Returns monotonic milliseconds. */
  readonly clock: () => number;
  /** Returns whether the time of keys and locks stands still, as on a standby. */
  readonly isStopped: () => boolean;
}

/**
 * The clock of a shard, by which its records expire. The leader stamps its reading on each log
 * entry, so the passing of time costs the same for any number of records.
 *
 * Between two entries, each replica lets the clock run by its own monotonic clock. This reading may
 * be behind, but is never too far ahead for any entry in the replica's log; see README.md.
 */
export class ExpiryClock {
  readonly #options: ExpiryClockOptions;
  #stored = zeroTime;
  #isChanged = false;
  #entry: ClockTime | null = null;
  /** This replica's readings minus its monotonic time, in whole milliseconds. */
  #lifeOffsetMs = 0;
  #delayOffsetMs = 0;

  constructor(options: ExpiryClockOptions) {
    this.#options = options;
    this.reload();
  }

  /** The time in the state. */
  get stored(): ClockTime {
    return this.#stored;
  }

  /** The time of the log entry that is being applied. Null if it has no stamp, or there is none. */
  get entry(): ClockTime | null {
    return this.#entry;
  }

  get isStopped(): boolean {
    return this.#options.isStopped();
  }

  /** Returns this replica's reading at the monotonic time `nowMs`. */
  reading(nowMs: number = this.#options.clock()): ClockTime {
    return {
      lifeMs: this.isStopped ? this.#stored.lifeMs : nowMs + this.#lifeOffsetMs,
      delayMs: nowMs + this.#delayOffsetMs,
    };
  }

  /** Returns the stamp of a new log entry. It is rounded up, so that nothing expires early. */
  stamp(): ClockTime {
    if (this.isStopped) {
      // The time to live of this entry's keys counts from the stored time.
      this.restart();
    }
    const { lifeMs, delayMs } = this.reading();
    return { lifeMs: Math.max(0, Math.ceil(lifeMs)), delayMs: Math.max(0, Math.ceil(delayMs)) };
  }

  /** Continues from the stamp of an entry that another leader has just added to the log. */
  follow({ lifeMs, delayMs }: ClockTime): void {
    this.#lifeOffsetMs = this.#offsetTo(lifeMs - 1);
    this.#delayOffsetMs = this.#offsetTo(delayMs - 1);
  }

  /** Begins a log entry with a stamp. The stored time never goes back. */
  begin(stamp: ClockTime): void {
    const lifeMs = Math.max(stamp.lifeMs, this.#stored.lifeMs);
    const delayMs = Math.max(stamp.delayMs, this.#stored.delayMs);
    this.#stored = { lifeMs, delayMs };
    this.#entry = this.#stored;
    this.#isChanged = true;
    const nowMs = Math.ceil(this.#options.clock());
    this.#lifeOffsetMs = Math.max(this.#lifeOffsetMs, lifeMs - 1 - nowMs);
    this.#delayOffsetMs = Math.max(this.#delayOffsetMs, delayMs - 1 - nowMs);
  }

  endEntry(): void {
    this.#entry = null;
  }

  /** Lets the time of keys and locks continue from the stored time, because it has stood still. */
  restart(): void {
    this.#lifeOffsetMs = this.#offsetTo(this.#stored.lifeMs);
  }

  /**
   * Applies the command that advances the clock before `stamped_time`. Returns false if it is out
   * of date, and its checkpoints must be ignored.
   */
  advance({ fromMs, toMs, remaining }: ExpiryClockCommand, isOwn: boolean): boolean {
    if (fromMs !== this.#stored.lifeMs || toMs <= fromMs) {
      return false;
    }
    this.#stored = { lifeMs: toMs, delayMs: this.#stored.delayMs };
    this.#options.store.write(stateTable.expiryClock, soleRow, clockField.write, toMs);
    // Checkpoints hold only for the reading of their leader, which may be behind this replica's.
    // In all other cases the reading stays, so that the time for a commit is not lost.
    const mayBeAhead = remaining.length > 0 && !isOwn;
    this.#lifeOffsetMs = Math.max(
      this.#offsetTo(toMs),
      mayBeAhead ? -Infinity : this.#lifeOffsetMs,
    );
    return true;
  }

  flush(): void {
    if (this.#isChanged) {
      this.#isChanged = false;
      this.#options.store.write(stateTable.expiryClock, soleRow, writeClock, this.#stored);
    }
  }

  /** Continues from the time in the current state. */
  reload(): void {
    this.#stored = this.#options.store.read(stateTable.expiryClock, soleRow, readClock) ?? zeroTime;
    this.#isChanged = false;
    this.#entry = null;
    this.#delayOffsetMs = this.#offsetTo(this.#stored.delayMs);
    this.restart();
  }

  #offsetTo(readingMs: number): number {
    return Math.floor(readingMs - this.#options.clock());
  }
}

const zeroTime: ClockTime = { lifeMs: 0, delayMs: 0 };
const clockField = field.versioned("the expiry clock", 1, field.uint);
/** Version 2 of the row adds the time of delays. */
const twoTimesVersion = 2;

function writeClock(writer: ByteWriter, time: ClockTime): void {
  writer.u8(twoTimesVersion);
  clockTimeField.write(writer, time);
}

function readClock(reader: ByteReader): ClockTime {
  return reader.skips(twoTimesVersion)
    ? clockTimeField.read(reader)
    : { lifeMs: clockField.read(reader), delayMs: 0 };
}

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
