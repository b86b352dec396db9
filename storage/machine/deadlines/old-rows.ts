import { Revision } from "../../../cluster/types.ts";
import { type ByteReader, type ByteWriter, decodeWith } from "../../codec/wire-codec.ts";
import type { StateStore } from "../../state/state-store.ts";
import { stateTable } from "../../state/state-tables.ts";
import type { DeadlineId, Deadlines } from "./deadlines.ts";
import {
  checkpointed,
  readHasClock,
  type StoredTime,
  versionFor,
  writeStoredTime,
} from "./expiry-clock.ts";

/** The deadlines that a key can have: its time to live and its delay. */
export type KeyDeadlineKind = "key" | "delay";

/** The row of such a deadline. */
export interface KeyDeadline extends StoredTime {
  readonly revision: Revision;
  readonly ttlMs: number;
}

/**
 * The deadlines that log entries without a time give to keys. Each has a row under the name of its
 * key, and every replica keeps it in memory. A checkpoint later moves it to the index.
 */
export class OldRows {
  readonly #store: StateStore;
  readonly #deadlines: Deadlines;

  constructor(store: StateStore, deadlines: Deadlines) {
    this.#store = store;
    this.#deadlines = deadlines;
  }

  get(kind: KeyDeadlineKind, key: Uint8Array): KeyDeadline | null {
    return this.#store.read(tableOf(kind), key, readKeyDeadline);
  }

  /** Returns the remaining time by this replica's clock, or null while the row is not read. */
  remainingMs(kind: KeyDeadlineKind, key: Uint8Array): number | null {
    return this.#deadlines.remainingMs(idOf(kind, key));
  }

  set(kind: KeyDeadlineKind, key: Uint8Array, deadline: Omit<KeyDeadline, "clockMs">): void {
    const { revision, ttlMs, remainingMs, atMs } = deadline;
    this.#store.write(tableOf(kind), key, writeKeyDeadline, { ...deadline, clockMs: null });
    this.#deadlines.start(idOf(kind, key), revision, ttlMs, remainingMs, atMs);
  }

  remove(kind: KeyDeadlineKind, key: Uint8Array): void {
    this.#store.delete(this.#store.find(tableOf(kind), key));
    this.#deadlines.remove(idOf(kind, key));
  }

  /** Records that a key has less time left than its row says. */
  checkpoint(kind: KeyDeadlineKind, key: Uint8Array, revision: Revision, time: StoredTime): void {
    const known = this.get(kind, key);
    const next = known?.revision === revision ? checkpointed(known, time) : null;
    if (known !== null && next !== null) {
      this.#store.write(tableOf(kind), key, writeKeyDeadline, { ...known, ...next });
      this.#deadlines.checkpoint(idOf(kind, key), known.ttlMs, next, revision);
    }
  }
}

/** Returns the table of such deadlines. */
export function tableOf(kind: KeyDeadlineKind): number {
  return kind === "key" ? stateTable.deadlines : stateTable.delays;
}

function idOf(kind: KeyDeadlineKind, key: Uint8Array): DeadlineId {
  return { kind, key, owner: "" };
}

/** Announces a time of day in front of a deadline. */
const timeOfDayMark = 3;

/** Writes any time of day, version u8, deadline revision, ttl and remaining time. */
export function writeKeyDeadline(writer: ByteWriter, deadline: KeyDeadline): void {
  if (deadline.atMs !== undefined) {
    writer.u8(timeOfDayMark);
    writer.varuint(deadline.atMs);
  }
  writer.u8(versionFor(deadline));
  writer.varuint(deadline.revision);
  writer.varuint(deadline.ttlMs);
  writeStoredTime(writer, deadline);
}

/** Decodes a row of the table of deadlines. */
export function decodeKeyDeadline(body: Uint8Array): KeyDeadline {
  return decodeWith(readKeyDeadline, body);
}

function readKeyDeadline(reader: ByteReader): KeyDeadline {
  const timeOfDay = reader.skips(timeOfDayMark) && { atMs: reader.varuint() };
  const hasClock = readHasClock(reader, "the deadline of a key");
  return {
    revision: Revision(reader.varuint()),
    ttlMs: reader.varuint(),
    remainingMs: reader.varuint(),
    clockMs: hasClock ? reader.varuint() : null,
    ...timeOfDay,
  };
}
