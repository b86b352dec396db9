import { Buffer } from "node:buffer";
import { uncopiedBytesMin } from "../../cluster/multiraft/replica/slabs.ts";
import { ByteWriter } from "./wire-codec.ts";

/** Size from which copying a field twice costs more than keeping it aside. */
const asideBytesMin = 2048;

/** A writer whose buffer has only the small fields. `take` puts the large ones between them. */
class AsideWriter extends ByteWriter {
  /** The large fields, each with the number of small bytes before it. */
  #aside: { readonly at: number; readonly bytes: Uint8Array }[] = [];

  override raw(bytes: Uint8Array): void {
    if (bytes.length < asideBytesMin) {
      super.raw(bytes);
    } else {
      this.#aside.push({ at: this.length, bytes });
    }
  }

  /** With `isKept`, a large result has a buffer of its own, not a part of Node's pool. */
  override take(isKept = false): Buffer {
    if (this.#aside.length === 0) {
      return super.take();
    }
    const small = this.view();
    const pieces: Uint8Array[] = [];
    let end = 0;
    for (const { at, bytes } of this.#aside) {
      pieces.push(small.subarray(end, at), bytes);
      end = at;
    }
    pieces.push(small.subarray(end));
    const length = pieces.reduce((sum, piece) => sum + piece.length, 0);
    const isOwn = isKept && length >= uncopiedBytesMin;
    const result = isOwn ? Buffer.allocUnsafeSlow(length) : Buffer.allocUnsafe(length);
    pieces.reduce((at, piece) => (result.set(piece, at), at + piece.length), 0);
    this.clear();
    return result;
  }

  override clear(): void {
    super.clear();
    if (this.#aside.length > 0) {
      this.#aside = [];
    }
  }
}

const shared = new AsideWriter();

/**
 * Like `encodeWith`, but copies large fields once instead of twice. `write` must not change them
 * afterwards, and must not read the writer's length or bytes. `isKept` is for an entry of a log.
 */
export function encodeWithSingleCopy<T>(
  write: (writer: ByteWriter, value: T) => void,
  value: T,
  isKept = false,
): Uint8Array {
  shared.clear();
  write(shared, value);
  return shared.take(isKept);
}
