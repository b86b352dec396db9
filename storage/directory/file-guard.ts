import { type BigIntStats, existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { currentManifest } from "../leveldb/level-manifest.ts";
import type { StoreDamage } from "../leveldb/store-damage.ts";
import type { PayloadFolder } from "../payloads/payload-folder.ts";
import type { FileTurnMarker } from "./file-turn-marker.ts";
import { LostFile } from "./lost-file.ts";
import { DatabaseFiles, type NeededFiles, payloadFiles, stampOf } from "./needed-files.ts";
import { isAt, PinnedFile, statusOf } from "./pinned-file.ts";

/** The open parts of the directory whose files are guarded. */
export interface GuardedDirectory {
  readonly path: string;
  readonly instanceId: string;
  readonly payloads: PayloadFolder;
  readonly turnMarker: FileTurnMarker;
  readonly damage: StoreDamage;
}

const roundMs = 500;
/** A clean-up counts as ended when no folder has changed for this long. */
const quietMs = 200;
const quietStepsMax = 25;
const stores = ["store", "log"];
/** The files that the node replaces as a whole. Each is needed once it has existed. */
const records = ["flotilla.json", "starts", "store/CURRENT", "log/CURRENT"];

/**
 * Notices when a file is gone that the next start needs. Writes and syncs of an open file succeed
 * without its name, so no write can notice that. README.md has the rule for each kind of file.
 */
export class FileGuard {
  readonly #directory: GuardedDirectory;
  readonly #databases: readonly DatabaseFiles[];
  readonly #parts: readonly NeededFiles[];
  /** These files are never opened, because closing a descriptor would release the lock. */
  readonly #locks: ReadonlyMap<string, BigIntStats | null>;
  readonly #growing = new Map<string, PinnedFile>();
  readonly #records = new Map<string, PinnedFile>();
  #timer: NodeJS.Timeout | undefined;
  #onLost: ((path: string) => void) | null = null;

  private constructor(directory: GuardedDirectory, databases: readonly DatabaseFiles[]) {
    this.#directory = directory;
    this.#databases = databases;
    this.#parts = [...databases, payloadFiles(directory.payloads)];
    const locks = stores.map((name) => join(directory.path, name, "LOCK"));
    this.#locks = new Map(locks.map((path) => [path, statusOf(path)]));
  }

  static async open(directory: GuardedDirectory): Promise<FileGuard> {
    const follow = async (name: string): Promise<DatabaseFiles> => {
      const store = join(directory.path, name);
      return new DatabaseFiles(store, await currentManifest(store));
    };
    return new FileGuard(directory, await Promise.all(stores.map(follow)));
  }

  /** Checks the files until `close`. `onLost` gets the path of a lost one and must end the node. */
  start(onLost: (path: string) => void): void {
    // Windows deletes no file that is in use, and replaces none that is pinned.
    if (process.platform !== "win32") {
      this.#onLost = onLost;
      this.#timer = setInterval(() => this.check(), roundMs).unref();
      this.check();
    }
  }

  /** Runs one round. The loss of a pinned file or of a database is reported before it returns. */
  check(): void {
    const report = (path: string | null): void => {
      if (path !== null) {
        this.#onLost?.(path);
      }
    };
    if (this.#onLost !== null) {
      report(attempt(() => this.#findLock() ?? this.#findGrowing() ?? this.#findRecord()));
      for (const folder of this.#parts.flatMap(({ folders }) => folders)) {
        folder.findMissing().then(report, () => {});
      }
    }
  }

  #findLock(): string | null {
    const lock = [...this.#locks].find(([path, status]) => !isAt(path, status))?.[0];
    const paths = lock === undefined ? [] : [this.#directory.path, join(lock, ".."), lock];
    return paths.find((path) => !existsSync(path)) ?? lock ?? null;
  }

  #findGrowing(): string | null {
    const needed = (): readonly string[] => this.#parts.flatMap((part) => part.growing());
    const paths = needed();
    for (const [path, file] of this.#growing) {
      if (!paths.includes(path)) {
        this.#growing.delete(path);
        file.close();
      }
    }
    // LevelDB may have given a file up since the first question.
    return paths.find((path) => !this.#isGrowing(path) && needed().includes(path)) ?? null;
  }

  #isGrowing(path: string): boolean {
    const file = this.#growing.get(path) ?? pin(this.#growing, path);
    return file !== null && file.isInPlace && !file.wasEmptied();
  }

  #findRecord(): string | null {
    const { path: directory, damage } = this.#directory;
    // No start could find the damage again that this record names. It has two copies.
    const isLast = damage.lost.all.length > 0 && !existsSync(join(directory, "damaged", "keys"));
    const damageRecord = join(directory, "damaged.keys");
    const paths = records.map((name) => join(directory, name));
    const lost = (damage.lost.all.length > 0 ? [...paths, damageRecord] : paths).filter((path) => {
      const file = this.#records.get(path);
      return file?.isInPlace !== true && pin(this.#records, path) === null && file !== undefined;
    });
    return lost.find((path) => path !== damageRecord || isLast) ?? null;
  }

  /**
   * Puts back what this process still has, and returns the reason to stop. It blocks the event
   * loop, so that nothing is acknowledged meanwhile. The process must end afterwards.
   *
   * @param isStopping true if the node was told to stop. A directory that is deleted stays so then.
   */
  rescue(lost: string, isStopping: boolean): LostFile {
    const { path, turnMarker } = this.#directory;
    attempt(() => this.#awaitQuiet());
    const isOwn = attempt(() => this.#reclaim(isStopping)) === true;
    if (isOwn) {
      attempt(() => writeFileSync(join(path, "witness"), turnMarker.record, { flush: true }));
      this.#records.forEach((file) => attempt(() => file.putBackIfMissing()));
      this.#growing.forEach((file) => attempt(() => file.putBack()));
    }
    return new LostFile(lost, path, !isOwn);
  }

  #awaitQuiet(): void {
    const folders = this.#parts.flatMap((part) => part.folders.map(({ path }) => path));
    const stamps = (): string => [this.#directory.path, ...folders].map(stampOf).join();
    for (let step = 0, last = ""; step < quietStepsMax && last !== stamps(); step++) {
      last = stamps();
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, quietMs);
    }
  }

  /**
   * Returns whether the path has a directory of this instance. A deleted one is created again, so
   * that a start cannot found an empty cluster there. A moved one must be able to return.
   */
  #reclaim(isStopping: boolean): boolean {
    const { path, instanceId } = this.#directory;
    const identity = join(path, "flotilla.json");
    if (existsSync(identity)) {
      return readFileSync(identity, "utf8").includes(`"instanceId": "${instanceId}"`);
    }
    if (isStopping || this.#records.get(identity)?.isMovedWithFolder !== false) {
      return false;
    }
    mkdirSync(path, { mode: 0o700, recursive: true });
    return true;
  }

  /** Ends the checks with a last round, while files can be put back. Can be called repeatedly. */
  close(): void {
    if (existsSync(join(this.#directory.path, "flotilla.json"))) {
      this.check();
    }
    clearInterval(this.#timer);
    this.#onLost = null;
    for (const files of [this.#growing, this.#records]) {
      files.forEach((file) => file.close());
      files.clear();
    }
    this.#databases.forEach((database) => database.close());
  }
}

/** Pins the file that is at a path now, in the place of an earlier one. Null if there is none. */
function pin(files: Map<string, PinnedFile>, path: string): PinnedFile | null {
  if (statusOf(path) === null) {
    return null;
  }
  const file = new PinnedFile(path);
  files.get(path)?.close();
  files.set(path, file);
  return file;
}

/** An error such as EMFILE proves no loss. The next round, or the next start, checks again. */
function attempt<T>(run: () => T): T | null {
  try {
    return run();
  } catch {
    return null;
  }
}
