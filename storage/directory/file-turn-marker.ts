import { type FileHandle, open } from "node:fs/promises";
import { isSealed, sealBytes, sealInPlace } from "../disk/checksum.ts";
import { readU64, writeU64 } from "../disk/keys.ts";
import type { TurnMarker } from "../log/database-log-store.ts";

/**
 * Marker in a small file next to the database. The file is overwritten shortly after a turn has
 * become durable, and is synced only when it is closed. Any number that survives a crash belongs to
 * a turn that was durable. So if the database ends with an earlier turn, its end was lost.
 *
 * The file is written at most once per `noteDelayMs`, because one write per turn takes 9 % of a
 * node's processor time under load. So the turns of the last `noteDelayMs` before a crash are not
 * recorded.
 */
export class FileTurnMarker implements TurnMarker {
  readonly #file: FileHandle;
  #sequence: number;
  #written: number;
  #writing: Promise<void> | null = null;
  #planned: NodeJS.Timeout | null = null;

  private constructor(file: FileHandle, sequence: number) {
    this.#file = file;
    this.#sequence = sequence;
    this.#written = sequence;
  }

  /** Opens or creates the file. A new or damaged one counts as turn 0, so it reveals no loss. */
  static async open(path: string): Promise<FileTurnMarker> {
    const file = await open(path, "a+").then(async (created) => {
      await created.close();
      return open(path, "r+");
    });
    const record = Buffer.alloc(recordBytes);
    await file.read(record, 0, recordBytes, 0);
    return new FileTurnMarker(file, isSealed(sealKey, record) ? readU64(record, 0) : 0);
  }

  get sequence(): number {
    return this.#sequence;
  }

  /** The content that the file has when it is up to date. */
  get record(): Uint8Array {
    const record = Buffer.alloc(recordBytes);
    writeU64(record, 0, this.#sequence);
    sealInPlace(sealKey, record);
    return record;
  }

  note(sequence: number): void {
    this.#sequence = sequence;
    this.#planned ??= setTimeout(() => {
      this.#planned = null;
      this.#writing ??= this.#writeAll();
    }, noteDelayMs);
  }

  async close(): Promise<void> {
    if (this.#planned !== null) {
      clearTimeout(this.#planned);
      this.#planned = null;
    }
    await this.#writing;
    await this.#writeAll();
    try {
      await this.#file.datasync();
    } finally {
      await this.#file.close();
    }
  }

  /**
   * Writes until the file has the newest number. Only one write runs at a time. After a failed
   * write, the file has an older number, which is still correct.
   */
  async #writeAll(): Promise<void> {
    try {
      while (this.#written !== this.#sequence) {
        const sequence = this.#sequence;
        await this.#file.write(this.record, 0, recordBytes, 0);
        this.#written = sequence;
      }
    } catch {
      this.#written = this.#sequence;
    } finally {
      this.#writing = null;
    }
  }
}

const noteDelayMs = 20;
const recordBytes = 8 + sealBytes;
const sealKey = Buffer.from("witness");
