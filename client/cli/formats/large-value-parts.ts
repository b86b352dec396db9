/** Reads a large value from an export, in which lines with its parts follow the line of its key. */
import { createHash, randomUUID } from "node:crypto";
import { open, unlink, type FileHandle } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { reasonOf } from "../base/input.ts";
import { bytesType, quoted, type FileLine, type ImportItem, type ItemFields } from "./items.ts";
import { chunksOfFile } from "./large-values.ts";

/**
 * Collects and checks the parts of one value. It keeps them in a temporary file, because an upload
 * may have to be repeated, and a pipe can be read only once.
 */
export class LargeValueParts {
  readonly item: ImportItem;
  readonly #head: ItemFields;
  readonly #where: FileLine;
  readonly #large: NonNullable<ImportItem["large"]>;
  readonly #isKept: boolean;
  readonly #hash = createHash("sha256");
  #file: FileHandle | null = null;
  #length = 0;

  /** `head` is the line of the key. Without `isKept`, the value is only checked. */
  constructor(head: ItemFields, where: FileLine, isKept: boolean) {
    const { large, ...fields } = head;
    const { size_bytes: sizeBytes, sha256 } = (large ?? {}) as ItemFields;
    const isSize = typeof sizeBytes === "number" && Number.isSafeInteger(sizeBytes);
    if (!isSize || sizeBytes < 0 || typeof sha256 !== "string" || !/^[\da-f]{64}$/.test(sha256)) {
      throw where.error(`"large" must have "size_bytes" and "sha256", not ${quoted(large)}`);
    }
    this.#head = head;
    this.#where = where;
    this.#isKept = isKept;
    this.#large = { sizeBytes, sha256, read: () => this.#read() };
    const item = where.item({ content_type: bytesType, ...fields, value: "" });
    this.item = { ...item, large: this.#large };
  }

  get isComplete(): boolean {
    return this.#length === this.#large.sizeBytes;
  }

  /** Takes the next line with a part. Throws if it does not fit. */
  async add(fields: ItemFields, where: FileLine): Promise<void> {
    const { sizeBytes, sha256 } = this.#large;
    if (fields["key"] !== this.#head["key"] || fields["key64"] !== this.#head["key64"]) {
      throw where.error(`this part belongs to another key than line ${this.#where.line}`);
    }
    const bytes = where.base64(fields["part"], "part");
    this.#hash.update(bytes);
    this.#length += bytes.length;
    if (this.#length > sizeBytes || (this.isComplete && this.#hash.digest("hex") !== sha256)) {
      throw this.#where.error("the parts of this value do not have its size and its SHA-256");
    }
    try {
      if (this.#isKept) {
        this.#file ??= await openTemporary();
        await this.#file.appendFile(bytes);
      }
    } catch (error) {
      const cause = `this value needs ${sizeBytes} bytes in ${tmpdir()}: ${reasonOf(error)}`;
      throw this.#where.error(`${cause}; TMPDIR chooses another folder`);
    }
  }

  /** Frees the temporary file. */
  async close(): Promise<void> {
    await this.#file?.close();
  }

  async *#read(): AsyncGenerator<Uint8Array> {
    yield* this.#file === null ? [] : chunksOfFile(this.#file, this.#length);
  }
}

/** Opens a file without a name, so that nothing is left behind however the process ends. */
async function openTemporary(): Promise<FileHandle> {
  const path = join(tmpdir(), `flotilla-import-${randomUUID()}`);
  const file = await open(path, "ax+", 0o600);
  await unlink(path);
  return file;
}
