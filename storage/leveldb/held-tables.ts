import {
  closeSync,
  existsSync,
  linkSync,
  mkdirSync,
  openSync,
  readdirSync,
  readSync,
  renameSync,
  rmSync,
} from "node:fs";
import { readdir, readFile, rm, unlink } from "node:fs/promises";
import { join } from "node:path";
import { assert } from "../../cluster/assert.ts";
import type { KeyRange } from "../disk/database.ts";
import { LevelDatabase } from "../disk/level-database.ts";
import { logBlockBytes, readLevelLog } from "./level-log.ts";
import {
  currentManifest,
  damagedFile,
  type LiveTable,
  type ManifestEdit,
  readEdit,
  sharedBordersOf,
} from "./level-manifest.ts";
import { TableChecker, tablePath } from "./table-checker.ts";
import { type HeldTable, spanOf, TableLevels } from "./table-levels.ts";
import type { TableChange } from "./verified-tables.ts";

/** Name of the folder in a store that has a second link to each table. */
export const heldFolder = "held";

/** The callbacks of `HeldTables`. */
export interface TableEvents {
  /** Called with each record of the manifest. The inputs stay readable until `release`. */
  readonly onChange: (change: TableChange) => void;
  /** Called with a key whose versions a compaction has written to two tables. */
  readonly onSplit: (key: Uint8Array) => void;
  /** Called if a table can be neither linked nor opened, also if it is gone. */
  readonly onUnheld: (error: unknown) => void;
}

/**
 * Follows the tables of an open store by reading the end of its manifest. LevelDB appends a change
 * there before it takes effect, so the list is never behind a read that has already ended.
 */
export class HeldTables {
  /** The tables that LevelDB has now. */
  readonly levels = new TableLevels();
  readonly #store: string;
  readonly #events: TableEvents;
  /** The descriptors of the tables that could not be linked, by the numbers of the tables. */
  readonly #files = new Map<number, number>();
  #manifest: { readonly file: number; readonly path: string } | null = null;
  /** Offset in the manifest at which the next record begins. */
  #end = 0;
  #firstLog = 0;
  /** True while records are being applied. After an exception there, no later one may follow. */
  #isApplying = false;

  /** The caller must have the lock of the store, or have checked that nobody has. */
  constructor(store: string, events: TableEvents) {
    this.#store = store;
    this.#events = events;
    restoreDeleted(store);
    rmSync(join(store, heldFolder), { recursive: true, force: true });
  }

  /** Begins to follow the manifest that LevelDB has written when it opened the store. */
  attach(path: string): void {
    this.#manifest = { file: openSync(path, "r"), path };
    this.follow();
  }

  /** Reads the new records of the manifest. Costs one system call if there are none. */
  follow(): void {
    if (this.#manifest === null || readSync(this.#manifest.file, probe, 0, 1, this.#end) === 0) {
      return;
    }
    const { edits, end } = readNewEdits(this.#manifest, this.#end);
    assert(!this.#isApplying, `a record of ${this.#manifest.path} was left out`);
    this.#isApplying = true;
    this.#end = end;
    for (const edit of edits) {
      const inputs = inputsOf(edit).flatMap((number) => this.levels.get(number) ?? []);
      inputs.forEach(({ number }) => this.levels.remove(number));
      const added = edit.added.map((table) => this.hold(table));
      const isMove = inputs.length === 0 && edit.deleted.length > 0;
      this.#firstLog = edit.logNumber ?? this.#firstLog;
      this.#events.onChange({ added, inputs, isMove, firstLog: this.#firstLog });
      if (inputs.length > 0) {
        sharedBordersOf(added).forEach(this.#events.onSplit);
      }
    }
    this.#isApplying = false;
  }

  /** Adds a table, or changes its level. */
  hold(table: LiveTable): HeldTable {
    const held = { ...table, path: this.levels.get(table.number)?.path ?? this.#link(table) };
    this.levels.add(held);
    return held;
  }

  /** Frees the space of a table that a compaction has read. Never rejects. */
  release(table: HeldTable): Promise<void> {
    this.#closeFile(table.number);
    // The next start deletes a link that could not be deleted now.
    return unlink(this.#linkOf(table)).catch(() => {});
  }

  /** Stops following. The links stay. */
  detach(): void {
    this.#files.forEach((_, number) => this.#closeFile(number));
    if (this.#manifest !== null) {
      closeSync(this.#manifest.file);
      this.#manifest = null;
    }
  }

  /** Deletes all links. Call when LevelDB has closed the store. */
  async releaseAll(): Promise<void> {
    restoreDeleted(this.#store);
    await rm(join(this.#store, heldFolder), { recursive: true, force: true });
  }

  #linkOf({ number }: LiveTable): string {
    return join(this.#store, heldFolder, String(number));
  }

  #link(table: LiveTable): string {
    const original = tablePath(this.#store, table);
    const link = this.#linkOf(table);
    try {
      mkdirSync(join(this.#store, heldFolder), { recursive: true });
      linkSync(original, link);
      return link;
    } catch {
      // The disk is full, or the file system has no hard links.
      return this.#keepOpen(table.number, original);
    }
  }

  #keepOpen(number: number, path: string): string {
    try {
      const file = openSync(path, "r");
      this.#files.set(number, file);
      return `/dev/fd/${file}`;
    } catch (error) {
      this.#events.onUnheld(error);
      return path;
    }
  }

  #closeFile(number: number): void {
    const file = this.#files.get(number);
    if (file !== undefined) {
      this.#files.delete(number);
      closeSync(file);
    }
  }
}

/** Returns the tables that a compaction has read. A table that only moves is deleted and added. */
function inputsOf({ added, deleted }: ManifestEdit): readonly number[] {
  return deleted.filter((number) => !added.some((each) => each.number === number));
}

/**
 * Puts back each table whose second link is its last, because somebody else may have deleted it.
 * If LevelDB has, it deletes the table again when it opens the store.
 */
function restoreDeleted(store: string): void {
  const folder = join(store, heldFolder);
  if (existsSync(folder)) {
    for (const name of readdirSync(folder)) {
      const path = tablePath(store, { number: Number(name) });
      if (/^\d+$/.test(name) && !existsSync(path)) {
        renameSync(join(folder, name), path);
      }
    }
  }
}

/**
 * Verifies the inputs of compactions that a crash has left unverified in the folder of links.
 * Returns the keys of the compactions that have read damage. Call it before the store is opened.
 */
export async function findCopiedDamage(store: string): Promise<readonly KeyRange[]> {
  const folder = join(store, heldFolder);
  const links = new Set(await readdir(folder).catch(() => []));
  if (links.size === 0) {
    return [];
  }
  await LevelDatabase.checkUnused(store);
  // The check of the store deals with a damaged manifest.
  const compactions = await compactionsOf(store).catch(() => []);
  const checker = new TableChecker(store);
  const copied: KeyRange[] = [];
  for (const inputs of compactions) {
    for (const table of inputs.filter(({ number }) => links.has(String(number)))) {
      if ((await checker.findDamage(table, join(folder, String(table.number)))) !== null) {
        copied.push(spanOf(inputs));
      }
    }
  }
  return copied;
}

/** Returns the inputs of each compaction in the manifest. */
async function compactionsOf(store: string): Promise<readonly (readonly LiveTable[])[]> {
  const path = await currentManifest(store);
  const known = new Map<number, LiveTable>();
  return readLevelLog(await readFile(path)).records.map((record) => {
    const edit = readEdit(record, path);
    edit.added.forEach((table) => known.set(table.number, table));
    return inputsOf(edit).flatMap((number) => known.get(number) ?? []);
  });
}

const probe = new Uint8Array(1);

/** Reads the records of an open manifest from an offset on, and returns where they end. */
export function readNewEdits(
  { file, path }: { readonly file: number; readonly path: string },
  offset: number,
): { readonly edits: readonly ManifestEdit[]; readonly end: number } {
  const start = offset - (offset % logBlockBytes);
  const { records, end, damagedAt } = readLevelLog(readFrom(file, start), offset - start);
  if (damagedAt !== null) {
    throw damagedFile(path, `wrong checksum at byte ${start + damagedAt}`);
  }
  return { edits: records.map((record) => readEdit(record, path)), end: start + end };
}

function readFrom(file: number, start: number): Buffer {
  const blocks: Buffer[] = [];
  for (let at = start; ; at += logBlockBytes) {
    const block = Buffer.allocUnsafe(logBlockBytes);
    const length = readSync(file, block, 0, logBlockBytes, at);
    blocks.push(block.subarray(0, length));
    if (length < logBlockBytes) {
      return Buffer.concat(blocks);
    }
  }
}
