import { allKeys } from "../disk/key-ranges.ts";
import { spanOf } from "../leveldb/table-levels.ts";
import { readManifest } from "../leveldb/level-manifest.ts";
import { TableChecker } from "../leveldb/table-checker.ts";
import type { TableReader } from "../leveldb/table-reader.ts";
import type { KeyRange } from "../disk/database.ts";
import type { LevelDatabase } from "../disk/level-database.ts";
import type { TableFile } from "../disk/level-tables.ts";
import type { PayloadStore } from "../payloads/payload-store.ts";

/** A damaged file of an open data directory. */
export interface FoundDamage {
  /** A sentence with the path of the file. */
  readonly why: string;
  /** The keys whose records cannot be trusted. */
  readonly keys: readonly KeyRange[];
  /** For a payload file, the rows whose values are damaged. */
  readonly rows?: readonly KeyRange[];
}

/** The result for one file. */
export interface ScrubStep {
  readonly bytes: number;
  readonly damage: FoundDamage | null;
  /** The name of the file, if a reader has met damage in it. */
  readonly suspect?: string;
}

/**
 * Verifies the tables of an open database, one in each step. Leaves out tables that LevelDB writes
 * or replaces in the meantime. `reader` learns which blocks are damaged.
 */
export async function* scrubTables(
  database: LevelDatabase,
  reader?: TableReader,
): AsyncGenerator<ScrubStep> {
  const checker = new TableChecker(database.path);
  let live = database.tables.list();
  let numbers = new Set(live.map(({ number }) => number));
  for (const table of live.toSorted((a, b) => a.number - b.number)) {
    if (!numbers.has(table.number)) {
      continue;
    }
    const why = await checker.findDamage(table);
    if (why !== null) {
      // A missing file is no damage if a compaction has replaced it.
      live = database.tables.list();
      numbers = new Set(live.map(({ number }) => number));
    }
    if (why === null) {
      yield { bytes: table.bytes, damage: null };
    } else if (numbers.has(table.number)) {
      reader?.inspectLive(table.number);
      yield { bytes: table.bytes, damage: { why, keys: [await rangeOf(database, table)] } };
    }
  }
}

/** Verifies the values in the payload files of an open store, one file in each step. */
export async function* scrubPayloads(payloads: PayloadStore): AsyncGenerator<ScrubStep> {
  for (const { file, bytes } of payloads.sizes) {
    yield { bytes, damage: await payloads.verify(file) };
  }
}

/** Like `scrubPayloads`, but only for the files in which a reader has met damage. */
export async function* scrubSuspects(payloads: PayloadStore): AsyncGenerator<ScrubStep> {
  const sizes = new Map(payloads.sizes.map(({ file, bytes }) => [file, bytes]));
  for (const file of [...payloads.suspects]) {
    const damage = await payloads.verify(file);
    yield { bytes: sizes.get(file) ?? 0, damage, suspect: payloads.nameOf(file) };
  }
}

/** Returns all keys if a compaction has just copied the damage to other tables. */
async function rangeOf(database: LevelDatabase, table: TableFile): Promise<KeyRange> {
  const manifest = await readManifest(database.path).catch(() => null);
  const listed = manifest?.tables.find(({ number }) => number === table.number);
  return listed === undefined ? allKeys : spanOf([listed]);
}
