import { Buffer } from "node:buffer";
import { crc32c, sealBytes } from "../disk/checksum.ts";
import type { StoredTail } from "../disk/database.ts";
import { readU32, statePrefixBytes } from "../disk/keys.ts";
import type { FileTable, HeldPayload } from "./file-table.ts";
import type { Extent, FileRead } from "./payload-files.ts";

/** The value of a row in a payload file. It stays readable after the row has been replaced. */
export class PayloadTail implements StoredTail, HeldPayload {
  readonly extent: Extent;
  /** The bytes, once their file is about to be deleted. They have not been verified. */
  rescued: Uint8Array | null = null;
  readonly #table: FileTable;
  readonly #readNow: (read: FileRead) => void;
  /** The checksum of the row up to its value, and that of the whole row. */
  readonly #seed: number;
  readonly #seal: number;

  /** `rest` is the row without its value: the head, and then the seal. */
  constructor(
    table: FileTable,
    readNow: (read: FileRead) => void,
    { key, rest }: { readonly key: Uint8Array; readonly rest: Uint8Array },
    extent: Extent,
  ) {
    const headBytes = rest.length - sealBytes;
    this.extent = extent;
    this.#table = table;
    this.#readNow = readNow;
    this.#seed = crc32c(rest, crc32c(key, 0, statePrefixBytes), 0, headBytes);
    this.#seal = readU32(rest, headBytes);
  }

  get length(): number {
    return this.extent.length;
  }

  hold(): void {
    this.#table.infos.get(this.extent.file)?.held.add(this);
  }

  release(): void {
    this.#table.infos.get(this.extent.file)?.held.delete(this);
  }

  read(): Uint8Array | null {
    const { file, offset, length } = this.extent;
    const hasFile = this.#table.infos.has(file);
    let bytes = this.rescued;
    if (bytes === null && hasFile) {
      bytes = Buffer.allocUnsafeSlow(length);
      this.#readNow({ file, offset, target: bytes });
    }
    if (bytes !== null && crc32c(bytes, this.#seed) === this.#seal) {
      return bytes;
    }
    if (hasFile) {
      // The damage may have reached live values, too.
      this.#table.suspects.add(file);
    }
    return null;
  }
}
