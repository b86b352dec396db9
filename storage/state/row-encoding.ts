import { Slabs } from "../../cluster/multiraft/replica/slabs.ts";
import { ByteWriter } from "../codec/wire-codec.ts";
import { crc32c, sealBytes, sealInPlace } from "../disk/checksum.ts";
import { statePrefixBytes } from "../disk/keys.ts";
import { type OverlayRow, SplitRow } from "./overlay.ts";

/** The id and the database key of a row. */
export type RowName = Pick<OverlayRow, "id" | "key">;

/**
 * Returns the sealed row whose content `write` makes of `value`.
 *
 * @param tail large last bytes of that content, which the row should refer to instead of copying
 */
export function encodeRow<T>(
  { id, key }: RowName,
  write: (writer: ByteWriter, value: T) => void,
  value: T,
  tail: Uint8Array | null,
): OverlayRow {
  const kept = rowSlabs.keep(key);
  const rest = tail && restWriter.restOf(kept, write, value, tail);
  if (tail !== null && rest !== null) {
    return new SplitRow(id, kept, rowSlabs.copy(rest), tail);
  }
  rowWriter.clear();
  write(rowWriter, value);
  rowWriter.raw(sealSpace);
  const record = rowWriter.view();
  sealInPlace(kept, record, statePrefixBytes);
  return { id, key: kept, record: rowSlabs.copy(record) };
}

/** Returns the row that stands for a deletion. */
export function deletedRow({ id, key }: RowName): OverlayRow {
  return { id, key: rowSlabs.keep(key), record: null };
}

/**
 * Keeps the rows of all overlays. In Node's shared pool of buffers, a row would keep the temporary
 * buffers of its request alive, and full collections would run twice as often.
 */
const rowSlabs = new Slabs();
/** Encodes the rows of all states. Each row is copied from here into its slab. */
const rowWriter = new ByteWriter();
const sealSpace = new Uint8Array(sealBytes);

/** Encodes a row without copying its large value. */
class RestWriter extends ByteWriter {
  #tail: Uint8Array | null = null;
  /** The length at which the tail was left out, or -1. */
  #tailAt = -1;

  override raw(bytes: Uint8Array): void {
    if (bytes === this.#tail && this.#tailAt < 0) {
      this.#tailAt = this.length;
    } else {
      super.raw(bytes);
    }
  }

  /** Returns a view of the head and the seal of a row. Null if the row does not end with `tail`. */
  restOf<T>(
    key: Uint8Array,
    write: (writer: ByteWriter, value: T) => void,
    value: T,
    tail: Uint8Array,
  ): Uint8Array | null {
    this.clear();
    this.#tail = tail;
    this.#tailAt = -1;
    write(this, value);
    this.#tail = null;
    if (this.#tailAt !== this.length) {
      return null;
    }
    this.u32(crc32c(tail, crc32c(this.view(), crc32c(key, 0, statePrefixBytes))));
    return this.view();
  }
}

const restWriter = new RestWriter();
