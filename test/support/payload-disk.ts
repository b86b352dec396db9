import type { FileRead, PayloadFiles, ReadFault } from "../../storage/payloads/payload-files.ts";
import type { PayloadLimits } from "../../storage/payloads/payload-limits.ts";
import type { Prng } from "./prng.ts";

interface StoredFile {
  bytes: Buffer;
  syncedBytes: number;
  /** The position of a byte that the disk cannot read. */
  badAt?: number;
}

/**
 * Takes the time of an operation, and then runs `change`. Rejects if the operation fails, and may
 * never settle if the process has ended.
 */
export type Perform = (change: () => void, needsSpace: boolean) => Promise<void>;

/** Returns limits with which a few small writes fill files and keep the collector busy. */
export function smallPayloadLimits(random: Prng): PayloadLimits {
  const [payloadBytesMin, turnBytesMin] = random.pick([
    [4, 0],
    [4, 150],
    [60, 0],
    [2048, 32 * 1024],
  ] as const);
  return {
    payloadBytesMin,
    turnBytesMin,
    fileBytesMax: random.pick([500, 4000]),
    roundMs: random.pick([100, 1000]),
    quietMs: 1000,
  };
}

/** Payload files in memory, which survive their process and can lose what was not synced. */
export class PayloadDisk {
  readonly files = new Map<number, StoredFile>();
  /** Deleted files that a power failure can bring back. */
  readonly #removed = new Map<number, StoredFile>();
  appendedBytes = 0;
  removedFiles = 0;
  freeBytes = Infinity;

  get bytes(): number {
    return [...this.files.values()].reduce((sum, { bytes }) => sum + bytes.length, 0);
  }

  /** Returns the files for a new process. */
  open(perform: Perform): PayloadFiles {
    const readSync = ({ file, offset, target }: FileRead): ReadFault | null => {
      const { bytes, badAt = -1 } = this.files.get(file) ?? {};
      const isBad = offset <= badAt && badAt < offset + target.length;
      target.fill(0).set(bytes?.subarray(offset, isBad ? badAt : offset + target.length) ?? []);
      return isBad ? { file, code: "EIO" } : null;
    };
    return {
      found: new Map([...this.files].map(([file, { bytes }]) => [file, bytes.length])),
      create: async (file) => {
        const stored = { bytes: Buffer.alloc(0), syncedBytes: 0 };
        await perform(() => {
          // Creating a file syncs the folder.
          this.#removed.clear();
          this.files.set(file, stored);
        }, true);
        return {
          append: (chunks) => perform(() => this.#append(stored, chunks), true),
          sync: () => perform(() => (stored.syncedBytes = stored.bytes.length), false),
          close: () => Promise.resolve(),
        };
      },
      readSync,
      read: async (reads) => {
        let faults: ReadFault[] = [];
        await perform(() => (faults = reads.flatMap((read) => readSync(read) ?? [])), false);
        return faults;
      },
      remove: (file) => perform(() => this.#remove(file), false),
      freeBytes: () => Promise.resolve(this.freeBytes),
      nameOf: (file) => `payload file ${file}`,
      close: () => {},
    };
  }

  /** Loses unsynced bytes in any order, and undoes some deletions. */
  losePower(random: Prng): void {
    for (const stored of this.files.values()) {
      const { bytes, syncedBytes } = stored;
      if (syncedBytes < bytes.length) {
        const somewhere = (): number => random.between(syncedBytes, bytes.length);
        stored.bytes = Buffer.from(bytes)
          .fill(0, somewhere(), somewhere())
          .subarray(0, somewhere());
        stored.syncedBytes = stored.bytes.length;
      }
    }
    for (const [file, stored] of this.#removed) {
      if (random.chance(0.5)) {
        this.files.set(file, stored);
      }
    }
    this.#removed.clear();
  }

  /** Deletes a file, shortens it, flips one of its bits, or makes a byte unreadable. */
  damage(random: Prng): void {
    const filled = [...this.files].filter(([, { bytes }]) => bytes.length > 0);
    if (filled.length === 0) {
      return;
    }
    const [file, stored] = random.pick(filled);
    const bytes = Buffer.from(stored.bytes);
    const at = random.range(0, bytes.length);
    const bit = random.range(0, 12);
    if (bit < 8) {
      bytes.writeUInt8(bytes.readUInt8(at) ^ (1 << bit), at);
    } else {
      stored.badAt = at;
    }
    stored.bytes = random.chance(0.3) ? bytes.subarray(0, at) : bytes;
    stored.syncedBytes = Math.min(stored.syncedBytes, stored.bytes.length);
    if (random.chance(0.3)) {
      this.files.delete(file);
    }
  }

  copy(): PayloadDisk {
    const copy = new PayloadDisk();
    this.files.forEach((stored, file) => copy.files.set(file, { ...stored }));
    return copy;
  }

  #append(stored: StoredFile, chunks: readonly Uint8Array[]): void {
    const before = stored.bytes.length;
    stored.bytes = Buffer.concat([stored.bytes, ...chunks]);
    this.appendedBytes += stored.bytes.length - before;
  }

  #remove(file: number): void {
    const stored = this.files.get(file);
    if (stored !== undefined) {
      this.files.delete(file);
      this.#removed.set(file, stored);
      this.removedFiles += 1;
    }
  }
}
