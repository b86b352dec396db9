import {
  closeSync,
  fsyncSync,
  mkdirSync,
  openSync,
  readFileSync,
  renameSync,
  writeFileSync,
} from "node:fs";
import { rm } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { codeOf } from "../../cluster/errors.ts";
import { crc32c } from "../disk/checksum.ts";
import type { KeyRange } from "../disk/database.ts";
import { isUnreadable, storeFailure } from "../disk/failure.ts";
import { allKeys } from "../disk/key-ranges.ts";

/** Returns the folder `damaged/` of a data directory. */
export function damageFolder(directory: string): string {
  return join(directory, "damaged");
}

/** Returns the path at which that folder keeps a file. Both databases number their files from 1. */
export function keptPath(folder: string, file: string): string {
  return join(folder, `${basename(dirname(file))}-${basename(file)}`);
}

/** A lost range, with the number of the table if a start has cut it out of one. */
export interface CopiedRange extends KeyRange {
  readonly table?: number;
}

/** The file `damaged/keys`: a checksum, and a line for each range. */
export interface DamageFile {
  /** Ranges whose replicas must be quarantined. */
  readonly keys: readonly KeyRange[];
  /**
   * Lost ranges that no checksum shows any more: a compaction has copied their damage, or a start
   * has cut it out.
   */
  readonly copied: readonly CopiedRange[];
}

const copiedMark = " copied";

/**
 * A copy of the file lies beside the folder, because the disk has failed before, and because
 * operators delete the folder to free space.
 */
function pathsOf(folder: string): readonly string[] {
  return [join(folder, "keys"), `${folder}.keys`];
}

/** Deletes the folder, and first the copy of its record. */
export async function removeDamageFolder(folder: string): Promise<void> {
  await rm(`${folder}.keys`, { force: true });
  await rm(folder, { recursive: true, force: true });
}

/** Reads the first intact file. If both are damaged, `keys` is the range of all keys. */
export function readDamageFile(
  folder: string,
): DamageFile & { readonly state: "intact" | "differing" | "destroyed" } {
  const found = pathsOf(folder).map(readLines);
  const lines = found.find((each) => typeof each !== "string");
  if (lines === undefined) {
    return found.includes("damaged")
      ? { keys: [allKeys], copied: [], state: "destroyed" }
      : { keys: [], copied: [], state: "intact" };
  }
  return {
    keys: lines.filter((line) => !line.endsWith(copiedMark)).map(rangeOf),
    copied: lines.filter((line) => line.endsWith(copiedMark)).map(rangeOf),
    state: found.every((each) => String(each) === String(lines)) ? "intact" : "differing",
  };
}

function readLines(path: string): readonly string[] | "missing" | "damaged" {
  try {
    const [checksum, ...lines] = readFileSync(path, "utf8").trimEnd().split("\n");
    return checksum === checksumOf(lines) ? lines : "damaged";
  } catch (error) {
    if (codeOf(error) !== "ENOENT" && !isUnreadable(error)) {
      throw storeFailure(`reading ${path}`, error);
    }
    return isUnreadable(error) ? "damaged" : "missing";
  }
}

/** Durably replaces parts of the file. It is synchronous, so that no change overwrites another. */
export function changeDamageFile(
  folder: string,
  change: (file: DamageFile) => Partial<DamageFile>,
): void {
  const file = readDamageFile(folder);
  const { keys, copied } = { ...file, ...change(file) };
  // Each start records the ranges of a table that it cannot cut.
  const marked = new Set(copied.map((range) => lineOf(range) + copiedMark));
  const lines = [...keys.map(lineOf), ...marked];
  const text = `${[checksumOf(lines), ...lines].join("\n")}\n`;
  try {
    mkdirSync(folder, { recursive: true });
    for (const path of pathsOf(folder)) {
      writeFileSync(`${path}.new`, text, { flush: true });
      renameSync(`${path}.new`, path);
    }
    // Windows cannot sync a directory.
    if (process.platform !== "win32") {
      for (const path of [folder, dirname(folder)]) {
        const directory = openSync(path, "r");
        try {
          fsyncSync(directory);
        } finally {
          closeSync(directory);
        }
      }
    }
  } catch (error) {
    throw storeFailure(`writing ${join(folder, "keys")}`, error);
  }
}

function rangeOf(line: string): CopiedRange {
  const [gte = "", lt = "", table = ""] = line.split(" ");
  const range = { gte: Buffer.from(gte, "hex"), lt: Buffer.from(lt, "hex") };
  return /^\d+$/.test(table) ? { ...range, table: Number(table) } : range;
}

function lineOf({ gte, lt, table }: CopiedRange): string {
  const bounds = [gte, lt].map((key) => Buffer.from(key).toString("hex")).join(" ");
  return table === undefined ? bounds : `${bounds} ${table}`;
}

function checksumOf(lines: readonly string[]): string {
  return crc32c(Buffer.from(lines.join("\n"))).toString(16);
}
