import type { PayloadFileInfo, FileTable } from "./file-table.ts";
import type { Extent, OpenFile } from "./payload-files.ts";

/**
 * Appends payloads to one file after the other. A process never appends to a file of an earlier
 * process, so the torn end that a crash leaves is only garbage.
 */
export class PayloadAppender {
  readonly #table: FileTable;
  readonly #fileBytesMax: number;
  #current: PayloadFileInfo | null = null;
  #open: OpenFile | null = null;
  #waiting: Uint8Array[] = [];
  /** Resolves when all steps so far have ended. Never rejects. */
  #steps: Promise<void> = Promise.resolve();

  /**
   * Creates an appender.
   *
   * @param fileBytesMax size from which a file takes no more payloads
   */
  constructor(table: FileTable, fileBytesMax: number) {
    this.#table = table;
    this.#fileBytesMax = fileBytesMax;
  }

  /** The file that takes the next payload, or null if that payload begins a new file. */
  get current(): PayloadFileInfo | null {
    return this.#current;
  }

  /** Returns the extent that `bytes` will have after `flush`. They must not change until then. */
  add(bytes: Uint8Array): Extent {
    const info = (this.#current ??= this.#begin());
    const extent = { file: info.number, offset: info.bytes, length: bytes.length };
    info.bytes += bytes.length;
    this.#waiting.push(bytes);
    if (info.bytes >= this.#fileBytesMax) {
      this.endFile();
    }
    return extent;
  }

  /** Resolves when all added payloads are durable. Rejects if any write has failed. */
  async flush(): Promise<void> {
    this.#writeWaiting();
    await this.#steps;
    this.#table.checkUsable();
  }

  /** Closes the current file, so that it can be collected. */
  endFile(): void {
    const info = this.#current;
    if (info === null) {
      return;
    }
    this.#writeWaiting();
    this.#current = null;
    this.#step(async () => {
      const open = this.#open;
      this.#open = null;
      await open?.close();
      info.isOpen = false;
    });
  }

  /** Closes the current file, also after a failure. */
  async close(): Promise<void> {
    this.endFile();
    await this.#steps;
  }

  #begin(): PayloadFileInfo {
    const info = this.#table.add();
    this.#step(async () => {
      this.#table.checkUsable();
      this.#open = await this.#table.files.create(info.number);
    });
    return info;
  }

  #writeWaiting(): void {
    const chunks = this.#waiting;
    if (chunks.length > 0) {
      this.#waiting = [];
      this.#step(async () => {
        this.#table.checkUsable();
        await this.#open?.append(chunks);
        await this.#open?.sync();
      });
    }
  }

  #step(run: () => Promise<void>): void {
    this.#steps = this.#steps.then(run).catch((error: unknown) => void this.#table.fail(error));
  }
}
