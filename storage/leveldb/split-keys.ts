import { closeSync, openSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { writeDurably } from "../disk/durable-file.ts";
import { storeFailure } from "../disk/failure.ts";
import { keyAfter, latin1Of } from "../disk/key-ranges.ts";
import { logsIn } from "../disk/log-space.ts";
import { type LostRanges, overlaps } from "../disk/lost-ranges.ts";
import { mayHaveKeys } from "./table-levels.ts";
import { LittleEndianReader, sequenceBytes, varint } from "./level-encoding.ts";
import { encodeLevelLog, readLevelLog } from "./level-log.ts";
import { damagedFile, type LiveTable, readManifest, sharedBordersOf } from "./level-manifest.ts";
import { withRepairLock } from "./repair-lock.ts";
import { tablePath } from "./table-checker.ts";
import { TableMap } from "./table-map.ts";

/*
 * Releases up to 0.5.0 held snapshots, so their stores can have split keys: keys whose versions lie
 * in two tables of one level, or whose newest version has already moved below an older one.
 *
 * A copy of the newest version on top of the store hides the others for good, because on its way
 * down it is merged with every table that has the key. LevelDB may compact as soon as it is open,
 * and drop a deletion before anybody has read it. So the copies are written while the store is
 * closed, as a log file that LevelDB replays. They keep their sequence numbers.
 */

/** The newest record of a key in one table. */
interface Version {
  readonly table: LiveTable;
  readonly key: Uint8Array;
  readonly sequence: bigint;
  /** Null for a deletion. */
  readonly value: Uint8Array | null;
}

/** The types of records, in tables and in the batches of a log. */
const recordType = { deletion: 0, value: 1 } as const;
/** Length of the sequence number and the count with which a batch begins. */
const batchHeadBytes = 12;

/**
 * Mends the split keys of a closed store whose files are verified. Resolves to their number.
 *
 * @param lost keys whose newest version is unknown. They are left alone.
 * @param returned tables whose keys were lost until now
 */
export async function mendSplitKeys(
  store: string,
  lost: LostRanges,
  returned: readonly LiveTable[],
): Promise<number> {
  const manifest = await readManifest(store);
  const borders = [
    ...sharedBordersOf(manifest.everListed),
    ...returned.flatMap(({ smallest, largest }) => [smallest, largest]),
  ];
  const split = new Map<string, Version>();
  for (const key of new Map(borders.map((border) => [latin1Of(border), border])).values()) {
    const range = { gte: key, lt: keyAfter(key) };
    const tables = manifest.tables.filter((table) => mayHaveKeys(table, range));
    const isKnown = !lost.all.some((each) => overlaps(each, range));
    const newest = isKnown && tables.length > 1 ? newestIfSplit(store, tables, key) : null;
    if (newest !== null) {
      split.set(latin1Of(key), newest);
    }
  }
  const logs = split.size === 0 ? [] : await logsIn(store);
  const numbers = logs.map((name) => Number.parseInt(name, 10));
  for (const name of logs.filter((each) => Number.parseInt(each, 10) >= manifest.logNumber)) {
    // A record in a log is newer than any in a table, and hides them as a copy would.
    for (const key of await keysInLog(join(store, name))) {
      split.delete(latin1Of(key));
    }
  }
  if (split.size > 0) {
    const number = Math.max(manifest.nextFileNumber, ...numbers) + 1;
    const path = join(store, `${String(number).padStart(6, "0")}.log`);
    const content = encodeLevelLog(Array.from(split.values(), batchOf));
    await withRepairLock(store, manifest, () => writeDurably(path, content)).catch(
      (error: unknown) => {
        throw storeFailure(`writing ${path}`, error);
      },
    );
  }
  return split.size;
}

/** Returns the newest version of a key, unless LevelDB finds it now and after every compaction. */
function newestIfSplit(
  store: string,
  tables: readonly LiveTable[],
  key: Uint8Array,
): Version | null {
  const [newest, ...older] = tables
    .flatMap((table) => versionIn(store, table, key) ?? [])
    .sort((a, b) => Number(b.sequence - a.sequence) || a.table.level - b.table.level);
  // LevelDB compacts overlapping tables of level 0 together.
  const isOnTop = ({ table: { level } }: Version): boolean =>
    level === 0 || older.every(({ table }) => table.level > level);
  return newest === undefined || isOnTop(newest) ? null : newest;
}

function versionIn(store: string, table: LiveTable, key: Uint8Array): Version | null {
  const path = tablePath(store, table);
  let file: number | null = null;
  try {
    file = openSync(path, "r");
    const map = new TableMap(file, table, path);
    const block = map.blockFor(key);
    const record = (block === null ? [] : map.recordsOf(file, block)).find((each) =>
      each.key.subarray(0, -sequenceBytes).equals(key),
    );
    if (record === undefined) {
      return null;
    }
    const tag = record.key.readBigUInt64LE(key.length);
    const value = Number(tag & 0xffn) === recordType.value ? record.value : null;
    return { table, key, sequence: tag >> 8n, value };
  } catch (error) {
    throw storeFailure(`reading ${path}`, error);
  } finally {
    if (file !== null) {
      closeSync(file);
    }
  }
}

/** Returns the keys that the batches of a log change (db/write_batch.cc of LevelDB 1.20). */
async function keysInLog(path: string): Promise<readonly Uint8Array[]> {
  const keys: Uint8Array[] = [];
  for (const batch of readLevelLog(await readFile(path)).records) {
    const reader = new LittleEndianReader(batch, () => damagedFile(path, "malformed batch"));
    for (reader.skip(batchHeadBytes); reader.remaining > 0;) {
      const type = reader.byte();
      keys.push(reader.lengthPrefixed());
      if (type === recordType.value) {
        reader.lengthPrefixed();
      }
    }
  }
  return keys;
}

function batchOf({ key, sequence, value }: Version): Buffer {
  const head = Buffer.alloc(batchHeadBytes + 1);
  head.writeBigUInt64LE(sequence);
  head.writeUInt32LE(1, sequenceBytes);
  head[batchHeadBytes] = value === null ? recordType.deletion : recordType.value;
  const fields = value === null ? [key] : [key, value];
  return Buffer.concat([
    head,
    ...fields.flatMap((each) => [Buffer.from(varint(each.length)), each]),
  ]);
}
