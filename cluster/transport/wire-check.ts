import protobuf from "protobufjs";

/**
 * Thrown when the bytes of a peer do not match proto/peer.proto. The cause is a broken or hostile
 * peer, not a bug of this process.
 */
export class WireError extends Error {
  override readonly name = "WireError";
}

/**
 * Maximum number of nested messages and items of lists in one message. Each can take two bytes on
 * the wire and a hundred in memory. A full frame of real entries or requests has fewer.
 */
export const partsMax = 2 ** 20;

const wireTypes = { varint: 0, fixed64: 1, delimited: 2, fixed32: 5 } as const;
const int32Max = 2 ** 31 - 1;

/**
 * Checks that `bytes` are a well-formed message of `type`, without allocating anything for its
 * fields. protobufjs trusts its input: it ignores wire types, cuts large numbers off, and creates
 * any number of objects. Unknown fields are allowed, so that a newer release may add some.
 *
 * @throws WireError if the bytes break a limit of proto/README.md
 */
export function checkWire(type: protobuf.Type, bytes: Uint8Array): void {
  new WireCheck(bytes).message(type, bytes.length);
}

class WireCheck {
  readonly #bytes: Uint8Array;
  #position = 0;
  #parts = 0;

  constructor(bytes: Uint8Array) {
    this.#bytes = bytes;
  }

  message({ fieldsById }: protobuf.Type, end: number): void {
    let lastId = 1;
    while (this.#position < end) {
      const tag = this.#varint(int32Max, end);
      const id = tag >>> 3;
      if (id < lastId) {
        throw new WireError(`field number ${id} is out of order`);
      }
      lastId = id;
      const field = fieldsById[id];
      if (field === undefined) {
        this.#skip(tag & 7, end);
      } else {
        this.#field(field, tag & 7, end);
      }
    }
  }

  #field(field: protobuf.Field, wireType: number, end: number): void {
    const { name, type, resolvedType } = field;
    const isMessage = resolvedType instanceof protobuf.Type;
    const isDelimited = isMessage || type === "bytes" || type === "string";
    const numeric = type === "double" ? wireTypes.fixed64 : wireTypes.varint;
    if (wireType !== (isDelimited ? wireTypes.delimited : numeric)) {
      throw new WireError(`${name} has the wrong wire type ${wireType}`);
    }
    if ((isMessage || field.repeated || field.map) && ++this.#parts > partsMax) {
      throw new WireError(`a message has more than ${partsMax} parts`);
    }
    if (isMessage) {
      this.message(resolvedType, this.#after(this.#varint(int32Max, end), end));
    } else if (wireType !== wireTypes.varint) {
      this.#skip(wireType, end);
    } else if (type === "uint64") {
      this.#varint(Number.MAX_SAFE_INTEGER, end);
    } else {
      this.#varint(type === "bool" ? 1 : int32Max, end);
    }
  }

  #skip(wireType: number, end: number): void {
    if (wireType === wireTypes.varint) {
      this.#varint(Number.MAX_SAFE_INTEGER, end);
    } else if (wireType === wireTypes.delimited) {
      this.#position = this.#after(this.#varint(int32Max, end), end);
    } else if (wireType === wireTypes.fixed64 || wireType === wireTypes.fixed32) {
      this.#position = this.#after(wireType === wireTypes.fixed64 ? 8 : 4, end);
    } else {
      throw new WireError(`wire type ${wireType} is unknown`);
    }
  }

  /** Returns the position after the next `length` bytes. */
  #after(length: number, end: number): number {
    if (length > end - this.#position) {
      throw new WireError("a field is longer than its message");
    }
    return this.#position + length;
  }

  /**
   * Reads a number. It may not have more bytes than `max` needs: after an overlong number,
   * protobufjs would continue at another position than this check.
   */
  #varint(max: number, end: number): number {
    let value = 0;
    for (let scale = 1; scale <= max && this.#position < end; scale *= 128) {
      const byte = this.#bytes[this.#position++] ?? 0;
      value += (byte & 0x7f) * scale;
      if (byte < 0x80 && value <= max) {
        return value;
      }
    }
    throw new WireError(`a number is cut off or larger than ${max}`);
  }
}
