import { constants } from "node:fs";
import { type FileHandle, open, readFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { Watermark } from "../../cluster/multiraft/interfaces/transport.ts";
import type { NodeId, ShardId } from "../../cluster/types.ts";
import { storeFailure } from "../disk/failure.ts";
import { writeDurably } from "../disk/durable-file.ts";
import { lineOf, parseLines } from "./checked-lines.ts";

/** The latest starts of a data directory. An old copy of the directory lacks the last of them. */
export interface StartHistory {
  readonly instanceId: string;
  /** See `Watermark.rewinds`. */
  readonly rewinds: number;
  /** The latest starts, the oldest first, each with the last turn that it found on disk. */
  readonly list: readonly (readonly [incarnation: number, turn: number])[];
  /** A watermark that a peer has seen and that this directory lacks, or null. */
  readonly missed: Watermark | null;
  /** The first and the last stamp of the decisions for which this node has promised to wait. */
  readonly promised?: { readonly first: number; readonly last: number } | null;
  /** The latest decision that this directory has followed, for members that have missed it. */
  readonly decision?: CopyDecision;
}

/** The copies with which a cluster continues after `--accept-old-copy`. */
export interface CopyDecision {
  /** A later decision has a higher stamp. */
  readonly stamp: number;
  /** These nodes keep their replicas, except `emptied`. All other nodes keep none. */
  readonly members: readonly { readonly id: NodeId; readonly emptied: readonly ShardId[] }[];
}

/** The files with which nodes recognise an old copy of a data directory. */
export interface Watermarks {
  /** The starts as they were when the directory was opened. Null if none are recorded. */
  readonly starts: StartHistory | null;
  /** Replaces the starts durably. One call may be in progress at a time. */
  saveStarts(starts: StartHistory): Promise<void>;
  /** The latest watermark at which this node has seen each peer. */
  readonly seen: ReadonlyMap<NodeId, Watermark>;
  /** Changes `seen`, and the disk soon afterwards. Null forgets the peer. Never fails. */
  note(peer: NodeId, watermark: Watermark | null): void;
}

/** Pause between two writes of `seen`. Under load, every frame changes it. */
const pauseMs = 100;
const writesPerSync = 10;

/** Keeps the files `starts` and `seen`. A directory may lack them. */
export class WatermarkFiles implements Watermarks {
  readonly starts: StartHistory | null;
  readonly seen: Map<NodeId, Watermark>;
  readonly #startsPath: string;
  readonly #file: FileHandle;
  #isChanged = false;
  #writing: Promise<void> | null = null;
  #isClosed = false;

  private constructor(startsPath: string, starts: string, file: FileHandle, seen: string) {
    this.#startsPath = startsPath;
    this.#file = file;
    this.starts = parseLines<StartHistory>(starts)[0] ?? null;
    // After a crash, older lines may follow the newest ones.
    this.seen = new Map(parseLines<[NodeId, Watermark]>(seen).reverse());
  }

  /** Reads both files. Rejects with a StoreFailure. */
  static async open(directory: string): Promise<WatermarkFiles> {
    const startsPath = join(directory, "starts");
    try {
      const starts = await readFile(startsPath, { encoding: "utf8", flag: "a+" });
      const file = await open(join(directory, "seen"), constants.O_RDWR | constants.O_CREAT);
      return new WatermarkFiles(startsPath, starts, file, await file.readFile("utf8"));
    } catch (error) {
      throw storeFailure(`reading the files starts and seen in ${directory}`, error);
    }
  }

  saveStarts(starts: StartHistory): Promise<void> {
    // Twice, because a directory that has lost its starts counts as an old copy.
    const line = lineOf(starts);
    return writeDurably(this.#startsPath, `${line}\n${line}`).catch((error: unknown) => {
      throw storeFailure(`writing ${this.#startsPath}`, error);
    });
  }

  note(peer: NodeId, watermark: Watermark | null): void {
    if (watermark === null) {
      this.seen.delete(peer);
    } else {
      this.seen.set(peer, watermark);
    }
    this.#isChanged = true;
    if (!this.#isClosed) {
      this.#writing ??= this.#writeAll();
    }
  }

  /** Syncs and closes the files. Can be called more than once. */
  async close(): Promise<void> {
    this.#isClosed = true;
    await this.#writing;
    await this.#file.close();
  }

  /**
   * Overwrites `seen` in place until it is up to date, because that needs no sync to survive the
   * process. After a failed write, the file has earlier watermarks, which are still true.
   */
  async #writeAll(): Promise<void> {
    for (let count = 1; this.#isChanged; count++) {
      this.#isChanged = false;
      const bytes = Buffer.from([...this.seen].map(lineOf).join(""));
      await this.#file.write(bytes, 0, bytes.length, 0).catch(() => {});
      await sleep(pauseMs);
      if (!this.#isChanged || count % writesPerSync === 0) {
        await this.#file.datasync().catch(() => {});
      }
    }
    this.#writing = null;
  }
}
