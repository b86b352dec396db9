import { randomFillSync } from "node:crypto";
import { open, rm, stat, statfs } from "node:fs/promises";
import { join } from "node:path";
import { codeOf } from "../../cluster/errors.ts";
import type { SpaceState } from "../../cluster/multiraft/interfaces/options.ts";
import { storeFailure } from "../disk/failure.ts";

/** The size of a file system and its free space. Both are Infinity if it reports no size. */
export interface DiskSize {
  readonly sizeBytes: number;
  readonly freeBytes: number;
}

/** Limits that follow from the size of a file system. */
export interface SpaceLimits {
  /**
   * Size of the write buffers of both databases together. It is small on a small disk, because
   * LevelDB writes a full buffer to a file.
   */
  readonly writeBufferBytes: number;
  /** Size of the state's buffer. It is half of that, or more if memory and disk are large. */
  readonly stateBufferBytes: number;
  /**
   * Size of the reserve file. On a full disk, LevelDB needs this much to open a store, to flush its
   * buffer and to compact: even lists can start a compaction.
   */
  readonly reserveBytes: number;
  /** Maximum size of the log entries to keep for slow followers. */
  readonly logRetainedBytes: number;
  /** Free space below which the disk counts as full. */
  readonly fullBytes: number;
  /** Free space below which the disk counts as nearly full. LevelDB needs this much to compact. */
  readonly lowBytes: number;
}

const MiB = 1024 * 1024;
const recoveryRatio = 1.25;

/**
 * Returns the limits for a file system of this size.
 *
 * @param stateBufferBytesMax the memory that is available for the state's write buffer
 */
export function spaceLimits(sizeBytes: number, stateBufferBytesMax = 0): SpaceLimits {
  const writeBufferBytes = Math.min(16 * MiB, Math.max(MiB, Math.floor(sizeBytes / 64)));
  const hundredthBytes = Math.min(1024 * MiB, Math.floor(sizeBytes / 100));
  // A larger buffer saves compactions. It grows only while these fit into the space that a large
  // disk keeps free anyway, so `lowBytes` depends on the disk alone.
  const largeBytes = Math.min(stateBufferBytesMax, (hundredthBytes - 12 * MiB) / 12);
  const stateBufferBytes = Math.floor(Math.max(writeBufferBytes / 2, largeBytes));
  const bufferBytes = Math.max(writeBufferBytes, stateBufferBytes);
  // Usually, LevelDB merges at most 4 files of the size of its buffer with 10 MiB of older data.
  // A file has at least one whole turn, which can be larger than a small buffer.
  const fileBytes = Math.max(bufferBytes, 3 * MiB);
  const reserveBytes = Math.min(4 * fileBytes + 12 * MiB, Math.floor((3 / 8) * sizeBytes));
  // After many fast writes, LevelDB merges up to 12 such files, and deletes them only after the
  // merge.
  const compactionBytes = Math.min(12 * writeBufferBytes + 12 * MiB, (3 / 8) * sizeBytes);
  return {
    writeBufferBytes,
    stateBufferBytes,
    reserveBytes,
    logRetainedBytes: Math.floor(sizeBytes / 64),
    fullBytes: Math.max(4 * MiB, 2 * bufferBytes),
    lowBytes: Math.max(compactionBytes, hundredthBytes),
  };
}

/**
 * Watches the free space on the disk of a data directory, and keeps a reserve: a file that is
 * deleted when the disk is full, so that the node can still start, delete keys and compact.
 */
export class DiskSpace {
  readonly limits: SpaceLimits;
  readonly #path: string;
  readonly #reserve: string;
  #state: SpaceState = "ok";
  /** Size of the reserve file. An earlier release may have created a smaller one. */
  #reservedBytes = 0;
  #longLogBytes = 0;
  #freeBytes = Infinity;

  private constructor(path: string, limits: SpaceLimits) {
    this.#path = path;
    this.#reserve = join(path, "reserve");
    this.limits = limits;
  }

  /** Measures the disk of an existing directory. If the disk is full, deletes the reserve. */
  static async open(path: string, stateBufferBytesMax = 0): Promise<DiskSpace> {
    const { sizeBytes } = await measureSpace(path);
    const space = new DiskSpace(path, spaceLimits(sizeBytes, stateBufferBytesMax));
    const reserve = await stat(space.#reserve).catch(() => null);
    space.#reservedBytes = reserve?.size ?? 0;
    await space.measure();
    return space;
  }

  /** The state at the last call of `measure`. */
  get state(): SpaceState {
    return this.#state;
  }

  /** The free space at the last call of `measure`. */
  get freeBytes(): number {
    return this.#freeBytes;
  }

  /**
   * Maximum size of the long log: a tenth of the disk, and not more than the space that is left
   * until the disk is nearly full. So the log shrinks when the keys need the space.
   */
  get longLogBytes(): number {
    return this.#longLogBytes;
  }

  /**
   * Whether half of the reserve is used up, or would be if it existed. LevelDB needs the rest, so
   * nothing may keep it from deleting old files any longer.
   */
  get isExhausted(): boolean {
    return this.#freeBytes + this.#reservedBytes < this.limits.reserveBytes / 2;
  }

  /** Free space at which a disk that is nearly full counts as ok again. */
  get neededBytes(): number {
    return Math.ceil(recoveryRatio * this.limits.lowBytes) + this.#missingBytes;
  }

  /**
   * Returns whether there is enough free space to compact the whole store. The node would stop if
   * the disk became full during a compaction. The reserve counts, because it is deleted when the
   * disk is full.
   */
  canCompact({ freeBytes }: DiskSize): boolean {
    const { lowBytes } = this.limits;
    return freeBytes >= Math.min(lowBytes, lowBytes / 2 + this.#missingBytes);
  }

  /**
   * Measures the free space and updates the state. The state improves only when there is clearly
   * more space than the limit, so that it does not change all the time. Call this method regularly.
   */
  async measure(): Promise<DiskSize> {
    const { fullBytes, lowBytes } = this.limits;
    const size = await measureSpace(this.#path);
    const { sizeBytes, freeBytes } = size;
    this.#freeBytes = freeBytes;
    this.#longLogBytes = Math.max(0, Math.min(sizeBytes / 10, freeBytes - lowBytes));
    if (freeBytes < fullBytes) {
      await this.freeReserve();
    }
    const margin = this.#state === "ok" ? 1 : recoveryRatio;
    // The space of a missing reserve does not count as free. Otherwise, a full disk would count as
    // low when the reserve is deleted, and new entries would fill the space.
    const usableBytes = freeBytes - this.#missingBytes;
    if (usableBytes < fullBytes * (this.#state === "full" ? 2 : 1)) {
      this.#state = "full";
    } else if (usableBytes < lowBytes * margin) {
      this.#state = "low";
    } else {
      this.#state = "ok";
    }
    // A compaction may have used the reserve only for a moment, on a disk that stays nearly full.
    if (this.#state !== "full" && usableBytes >= lowBytes / 2) {
      await this.#makeReserve(freeBytes);
    }
    return size;
  }

  /** Deletes the reserve. `measure` creates it again when there is enough free space. */
  async freeReserve(): Promise<void> {
    await rm(this.#reserve, { force: true });
    this.#reservedBytes = 0;
  }

  /** Number of bytes that the reserve still needs. */
  get #missingBytes(): number {
    return Math.max(0, this.limits.reserveBytes - this.#reservedBytes);
  }

  /** Creates or enlarges the reserve. A disk with much free space does not need it yet. */
  async #makeReserve(freeBytes: number): Promise<void> {
    const { reserveBytes, lowBytes } = this.limits;
    if (this.#missingBytes === 0 || freeBytes > 4 * lowBytes) {
      return;
    }
    const file = await open(this.#reserve, "a");
    try {
      const { size } = await file.stat();
      // Some file systems store no zeros, so the file has random content.
      const block = randomFillSync(Buffer.allocUnsafe(MiB));
      for (let bytes = size; bytes < reserveBytes; bytes += block.length) {
        await file.write(block);
      }
      this.#reservedBytes = reserveBytes;
    } finally {
      await file.close();
    }
  }
}

/** Measures the file system of a path. Rejects with a StoreFailure. */
export async function measureSpace(path: string): Promise<DiskSize> {
  const unlimited = { sizeBytes: Infinity, freeBytes: Infinity };
  try {
    // Blocks are counted in `frsize`. `bsize`, the preferred size of a write, can be larger.
    const { frsize, blocks, bavail } = await statfs(path);
    const sizeBytes = blocks * frsize;
    return sizeBytes > 0 ? { sizeBytes, freeBytes: bavail * frsize } : unlimited;
  } catch (error) {
    const code = codeOf(error);
    if (code === "ENOSYS" || code === "ENOTSUP") {
      return unlimited;
    }
    throw storeFailure(`measuring the disk of ${path}`, error);
  }
}
