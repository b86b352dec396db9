import { readdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { codeOf } from "../../cluster/errors.ts";
import { isUnreadable, StoreFailure, storeFailure } from "../disk/failure.ts";
import { latin1Of } from "../disk/key-ranges.ts";
import { writeDurably } from "../disk/durable-file.ts";
import { LittleEndianReader, sequenceBytes, varint } from "./level-encoding.ts";
import { appendToLevelLog, encodeLevelLog, type LevelLog, readLevelLog } from "./level-log.ts";

/** A table file that belongs to the store. */
export interface LiveTable {
  readonly number: number;
  readonly level: number;
  readonly bytes: number;
  /** The smallest key in the table. `largest` is the largest key. */
  readonly smallest: Uint8Array;
  readonly largest: Uint8Array;
  /** The internal keys of the first and the last record. */
  readonly first: Uint8Array;
  readonly last: Uint8Array;
}

/** LevelDB's list of the tables in a store. */
export interface LevelManifest {
  readonly path: string;
  readonly tables: readonly LiveTable[];
  /** All tables that were listed since the store was last opened, also replaced ones. */
  readonly everListed: readonly LiveTable[];
  /** The number of the oldest log whose records may be in no table. */
  readonly logNumber: number;
  /** A number that no file had when the manifest was last changed. */
  readonly nextFileNumber: number;
  /** Offset at which a change of the list can be appended. */
  readonly end: number;
}

/** Returns the error for a damaged file. */
export function damagedFile(path: string, why: string): StoreFailure {
  return new StoreFailure("corrupt", `${path} is damaged (${why})`);
}

/** Reads a file. Throws StoreFailure `corrupt` if it is missing or unreadable. */
export async function readStoreFile(
  path: string,
  read: (path: string) => Promise<Buffer> = readFile,
): Promise<Buffer> {
  try {
    return await read(path);
  } catch (error) {
    const code = codeOf(error);
    if (code === "ENOENT" || isUnreadable(error)) {
      throw damagedFile(path, code === "ENOENT" ? "it is missing" : "the disk cannot read it");
    }
    throw storeFailure(`reading ${path}`, error);
  }
}

/** Reads the manifest that CURRENT names. Throws StoreFailure `corrupt` if either is damaged. */
export async function readManifest(store: string): Promise<LevelManifest> {
  const { path, records, end } = await readRecords(store);
  const tables = new Map<number, LiveTable>();
  const everListed: LiveTable[] = [];
  let logNumber = 0;
  let nextFileNumber = 0;
  for (const record of records) {
    const edit = readEdit(record, path);
    edit.deleted.forEach((number) => tables.delete(number));
    for (const table of edit.added) {
      tables.set(table.number, table);
      everListed.push(table);
    }
    logNumber = edit.logNumber ?? logNumber;
    nextFileNumber = edit.nextFileNumber ?? nextFileNumber;
  }
  return { path, tables: [...tables.values()], everListed, logNumber, nextFileNumber, end };
}

/** Returns the keys with which one table ends and another one begins, except in level 0. */
export function sharedBordersOf(tables: readonly LiveTable[]): readonly Uint8Array[] {
  const deep = tables.filter(({ level }) => level > 0);
  const endings = Map.groupBy(deep, ({ largest }) => latin1Of(largest));
  return deep
    .filter(({ number, smallest }) =>
      endings.get(latin1Of(smallest))?.some((other) => other.number !== number),
    )
    .map(({ smallest }) => smallest);
}

async function readRecords(store: string): Promise<LevelLog & { readonly path: string }> {
  const path = await currentManifest(store);
  const { records, end, damagedAt } = readLevelLog(await readStoreFile(path));
  if (damagedAt !== null || records.length === 0) {
    throw damagedFile(path, `wrong checksum at byte ${damagedAt ?? 0}`);
  }
  return { path, records, end, damagedAt };
}

/** Returns the path to which the file CURRENT refers. Throws like `readManifest`. */
export async function currentManifest(store: string): Promise<string> {
  const current = await readStoreFile(join(store, "CURRENT"));
  const [, name] = /^(MANIFEST-\d+)\n$/.exec(current.toString("latin1")) ?? [];
  if (name === undefined) {
    throw damagedFile(join(store, "CURRENT"), "it does not contain the name of a manifest");
  }
  return join(store, name);
}

/**
 * Writes the file CURRENT again if the store has exactly one manifest. Otherwise it is unknown to
 * which manifest CURRENT referred, and the function returns false.
 */
export async function restoreCurrent(store: string): Promise<boolean> {
  const names = await readdir(store).catch(() => []);
  const manifests = names.filter((name) => /^MANIFEST-\d+$/.test(name));
  if (manifests.length !== 1) {
    return false;
  }
  await writeDurably(join(store, "CURRENT"), `${manifests[0]}\n`);
  return true;
}

/** Removes tables from the manifest. LevelDB deletes their files when it opens the store. */
export async function dropTables(
  manifest: LevelManifest,
  tables: readonly LiveTable[],
): Promise<void> {
  const edits = tables.map(({ level, number }) =>
    Buffer.from([editTag.deletedFile, level, ...varint(number)]),
  );
  await appendToLevelLog(manifest.path, manifest.end, edits);
}

/**
 * Changes the size of a table in the manifest of a closed store. An appended edit cannot do that,
 * because LevelDB keeps the first of two entries for a table.
 */
export async function resizeTable(store: string, table: LiveTable, bytes: number): Promise<void> {
  const entryWith = (size: number): Buffer =>
    Buffer.from([...[table.number, size, table.first.length].flatMap(varint), ...table.first]);
  const before = entryWith(table.bytes);
  const after = entryWith(bytes);
  const { path, records } = await readRecords(store);
  const changed = records.map((record) => {
    const at = record.indexOf(before);
    return at === -1
      ? record
      : Buffer.concat([record.subarray(0, at), after, record.subarray(at + before.length)]);
  });
  await writeDurably(path, encodeLevelLog(changed));
}

const editTag = {
  comparator: 1,
  logNumber: 2,
  nextFileNumber: 3,
  lastSequence: 4,
  compactPointer: 5,
  deletedFile: 6,
  newFile: 7,
  previousLogNumber: 9,
} as const;

/** One record of a manifest. A number is null if the record does not change it. */
export interface ManifestEdit {
  readonly added: readonly LiveTable[];
  /** The numbers of the tables that leave their level. */
  readonly deleted: readonly number[];
  readonly logNumber: number | null;
  readonly nextFileNumber: number | null;
}

/** Decodes one record of the manifest at `path`. */
export function readEdit(record: Uint8Array, path: string): ManifestEdit {
  const edit = new LittleEndianReader(record, () => damagedFile(path, "malformed edit"));
  const added: LiveTable[] = [];
  const deleted: number[] = [];
  let logNumber: number | null = null;
  let nextFileNumber: number | null = null;
  while (edit.remaining > 0) {
    switch (edit.varint()) {
      case editTag.comparator:
        edit.lengthPrefixed();
        break;
      case editTag.logNumber:
        logNumber = edit.varint();
        break;
      case editTag.nextFileNumber:
        nextFileNumber = edit.varint();
        break;
      case editTag.lastSequence:
      case editTag.previousLogNumber:
        edit.varint();
        break;
      case editTag.compactPointer:
        edit.varint();
        edit.lengthPrefixed();
        break;
      case editTag.deletedFile:
        edit.varint();
        deleted.push(edit.varint());
        break;
      case editTag.newFile:
        added.push(readTable(edit));
        break;
      default:
        throw edit.malformed();
    }
  }
  return { added, deleted, logNumber, nextFileNumber };
}

function readTable(edit: LittleEndianReader): LiveTable {
  const level = edit.varint();
  const number = edit.varint();
  const bytes = edit.varint();
  const first = new Uint8Array(edit.lengthPrefixed());
  const last = new Uint8Array(edit.lengthPrefixed());
  const smallest = first.slice(0, -sequenceBytes);
  const largest = last.slice(0, -sequenceBytes);
  return { number, level, bytes, smallest, largest, first, last };
}
