import { closeSync, openSync } from "node:fs";
import { readdir } from "node:fs/promises";
import { basename, join } from "node:path";
import { heldFolder, readNewEdits } from "../leveldb/held-tables.ts";
import { tablePath } from "../leveldb/table-checker.ts";
import type { PayloadFolder } from "../payloads/payload-folder.ts";
import { statusOf } from "./pinned-file.ts";

/** The files of a database, or of the payloads, that the next start needs. */
export interface NeededFiles {
  /** Returns the paths of the few files to which the node appends. */
  growing(): readonly string[];
  /** The folders with the many files that are finished. */
  readonly folders: readonly FolderCheck[];
}

/** Some file systems keep the time of a change only in steps of this length. */
const timeStepMs = 2000;
/** Limits the work for a large folder that changes all the time. */
const namesPerMs = 50;

/** Looks for missing files in a folder. A folder that does not change is not listed. */
export class FolderCheck {
  readonly path: string;
  readonly #needed: () => readonly string[];
  readonly #onListed: ((names: readonly string[]) => void) | undefined;
  #stamp = "";
  #changedMs = 0;
  #listedMs = -Infinity;
  #nextMs = 0;

  /** The node must delete a file only when `needed` no longer returns its name. */
  constructor(
    path: string,
    needed: () => readonly string[],
    onListed?: (names: readonly string[]) => void,
  ) {
    this.path = path;
    this.#needed = needed;
    this.#onListed = onListed;
  }

  /** Resolves to the path of a missing file, or to null. */
  async findMissing(): Promise<string | null> {
    const nowMs = performance.now();
    const stamp = stampOf(this.path);
    if (stamp !== this.#stamp) {
      this.#stamp = stamp;
      this.#changedMs = nowMs;
    }
    if (nowMs < this.#nextMs || this.#listedMs > this.#changedMs + timeStepMs) {
      return null;
    }
    this.#nextMs = Infinity;
    const names = await readdir(this.path).catch(() => []);
    this.#nextMs = nowMs + names.length / namesPerMs;
    const listed = new Set(names);
    const missing = this.#needed().find(
      (name) =>
        !listed.has(name) &&
        statusOf(join(this.path, name)) === null &&
        this.#needed().includes(name),
    );
    this.#onListed?.(names);
    this.#listedMs = nowMs;
    return missing === undefined ? null : join(this.path, missing);
  }
}

/** Returns a text that changes when a folder gains or loses a file. */
export function stampOf(folder: string): string {
  const status = statusOf(folder);
  return `${status?.ino} ${status?.ctimeNs}`;
}

/** Follows the manifest of an open LevelDB, which gives a file up there before it deletes it. */
export class DatabaseFiles implements NeededFiles {
  readonly folders: readonly FolderCheck[];
  readonly #store: string;
  readonly #manifest: { readonly file: number; readonly path: string };
  /** The names of the tables by their numbers. */
  readonly #tables = new Map<number, string>();
  #isClosed = false;
  #end = 0;
  #firstLog = 0;
  /** The manifest learns of a new log only when the previous one is flushed. */
  #listedLogs: readonly number[] = [];
  /** Reads use the second link of a table, if the file system could create it. */
  #listedLinks: readonly string[] = [];

  constructor(store: string, manifest: string) {
    this.#store = store;
    this.#manifest = { file: openSync(manifest, "r"), path: manifest };
    const tables = (): readonly string[] => [...this.#follow().values()];
    const links = (): readonly string[] => {
      const live = this.#follow();
      return this.#listedLinks.filter((name) => live.has(Number(name)));
    };
    this.folders = [
      new FolderCheck(store, tables, (names) => {
        this.#listedLogs = names.filter((name) => /^\d+\.log$/.test(name)).map(Number.parseFloat);
      }),
      new FolderCheck(join(store, heldFolder), links, (names) => (this.#listedLinks = names)),
    ];
  }

  growing(): readonly string[] {
    this.#follow();
    const logs = [this.#firstLog, ...this.#listedLogs.filter((log) => log > this.#firstLog)];
    const paths = logs.map((log) => join(this.#store, `${String(log).padStart(6, "0")}.log`));
    return [...paths, this.#manifest.path];
  }

  close(): void {
    if (!this.#isClosed) {
      this.#isClosed = true;
      closeSync(this.#manifest.file);
    }
  }

  #follow(): ReadonlyMap<number, string> {
    if (this.#isClosed) {
      return new Map();
    }
    const { edits, end } = readNewEdits(this.#manifest, this.#end);
    this.#end = end;
    for (const { added, deleted, logNumber } of edits) {
      deleted.forEach((number) => this.#tables.delete(number));
      added.forEach((table) => this.#tables.set(table.number, basename(tablePath("", table))));
      this.#firstLog = logNumber ?? this.#firstLog;
    }
    return this.#tables;
  }
}

/** Returns the payload files that this process has found or created, and has not deleted. */
export function payloadFiles(folder: PayloadFolder): NeededFiles {
  const names = (): readonly string[] =>
    [...folder.kept].map((file) => basename(folder.nameOf(file)));
  return {
    growing: () => [...folder.growing].map((file) => folder.nameOf(file)),
    folders: [new FolderCheck(folder.path, names)],
  };
}
