import { ByteWriter, decodeWith, readList, writeList } from "../codec/wire-codec.ts";
import type { DatabaseBatch } from "../disk/database.ts";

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
}

const writer = new ByteWriter();

/** Encodes a note. The result is valid until the next call. */
export function encodeStateNote({ sequence, intent }: StateNote): Uint8Array {
  writer.clear();
  writer.varuint(sequence);
  writeList(writer, intent, (to, [key, value]) => {
    to.bytes(key);
    to.bool(value !== null);
    if (value !== null) {
      to.bytes(value);
    }
  });
  return writer.view();
}

/** Decodes a note whose checksum is correct. */
export function decodeStateNote(bytes: Uint8Array): StateNote {
  return decodeWith(
    (reader) => ({
      sequence: reader.varuint(),
      intent: readList(reader, 2, (from): StateChange => [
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
