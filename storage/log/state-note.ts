import { ByteWriter, decodeWith, readList, writeList } from "../codec/wire-codec.ts";
import type { DatabaseBatch } from "../disk/database.ts";
import { stateNoteOf } from "./journal.ts";

/** A key of the state and its new value, or null to delete it. */
export type StateChange = readonly [key: Uint8Array, value: Uint8Array | null];

/** The part of a turn's record that links the log to the state. */
export interface StateNote {
  /** Number of the newest batch of the state that was durable when the turn was written. */
  readonly sequence: number;
  /**
   * Changes of the state that must take effect together with the turn. They are the next batch of
   * the state. If a crash prevents that batch, recovery writes it. Usually empty.
   */
  readonly intent: readonly StateChange[];
  /** The turn at which a replay must begin. Older turns are only part of the long log. */
  readonly firstNeeded: number;
}

const writer = new ByteWriter();

/** Encodes a note. The result is valid until the next call. */
export function encodeStateNote({ sequence, intent, firstNeeded }: StateNote): Uint8Array {
  writer.clear();
  writer.varuint(sequence);
  writer.varuint(firstNeeded);
  writeList(writer, intent, (to, [key, value]) => {
    to.bytes(key);
    to.bool(value !== null);
    if (value !== null) {
      to.bytes(value);
    }
  });
  return writer.view();
}

/** Returns the note of a turn's record, or null if the note is damaged. */
export function readStateNote(key: Uint8Array, record: Uint8Array | undefined): StateNote | null {
  const bytes = record === undefined ? "none" : stateNoteOf(key, record);
  if (bytes === "none") {
    return { sequence: 0, intent: [], firstNeeded: 0 };
  }
  return bytes === "damaged" ? null : decodeStateNote(bytes);
}

function decodeStateNote(bytes: Uint8Array): StateNote {
  return decodeWith(
    (reader) => ({
      sequence: reader.varuint(),
      firstNeeded: reader.varuint(),
      intent: readList(reader, (from): StateChange => [
        from.bytes(),
        from.bool() ? from.bytes() : null,
      ]),
    }),
    bytes,
  );
}

/** Adds the changes to a batch of the state. */
export function addChanges(batch: DatabaseBatch, changes: readonly StateChange[]): void {
  for (const [key, value] of changes) {
    if (value === null) {
      batch.del(key);
    } else {
      batch.put(key, value);
    }
  }
}
