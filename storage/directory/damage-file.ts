import { mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { codeOf } from "../../cluster/errors.ts";
import { crc32c } from "../disk/checksum.ts";
import type { KeyRange } from "../disk/database.ts";
import { storeFailure } from "../disk/failure.ts";
import { allKeys } from "../disk/key-ranges.ts";

/**
 * The file `damaged/keys`: a checksum, and a line for each range. Release 0.4.0 ignores the mark on
 * copied ranges. So it repairs their replicas too, or refuses to start.
 */
export interface DamageFile {
  /** Ranges whose replicas must be quarantined. */
  readonly keys: readonly KeyRange[];
  /**
   * Lost ranges that no checksum shows any more: a compaction has copied their damage, or a start
   * has cut it out.
   */
  readonly copied: readonly KeyRange[];
}

const copiedMark = " copied";

/** If the file itself is damaged, `keys` is the range of all keys. */
export function readDamageFile(folder: string): DamageFile {
  const path = join(folder, "keys");
  let text: string;
  try {
    text = readFileSync(path, "utf8");
  } catch (error) {
    if (codeOf(error) === "ENOENT") {
      return { keys: [], copied: [] };
    }
    throw storeFailure(`reading ${path}`, error);
  }
  const [checksum, ...lines] = text.trimEnd().split("\n");
  if (checksum !== checksumOf(lines)) {
    return { keys: [allKeys], copied: [] };
  }
  return {
    keys: lines.filter((line) => !line.endsWith(copiedMark)).map(rangeOf),
    copied: lines.filter((line) => line.endsWith(copiedMark)).map(rangeOf),
  };
}

/** Replaces parts of the file. It is synchronous, so that no change can overwrite another. */
export function changeDamageFile(
  folder: string,
  change: (file: DamageFile) => Partial<DamageFile>,
): void {
  const file = readDamageFile(folder);
  const { keys, copied } = { ...file, ...change(file) };
  // Each start records the ranges of a table that it cannot cut.
  const marked = new Set(copied.map((range) => lineOf(range) + copiedMark));
  const lines = [...keys.map(lineOf), ...marked];
  const path = join(folder, "keys");
  try {
    mkdirSync(folder, { recursive: true });
    writeFileSync(`${path}.new`, `${[checksumOf(lines), ...lines].join("\n")}\n`, { flush: true });
    renameSync(`${path}.new`, path);
  } catch (error) {
    throw storeFailure(`writing ${path}`, error);
  }
}

function rangeOf(line: string): KeyRange {
  const [gte = "", lt = ""] = line.split(" ");
  return { gte: Buffer.from(gte, "hex"), lt: Buffer.from(lt, "hex") };
}

function lineOf({ gte, lt }: KeyRange): string {
  return `${Buffer.from(gte).toString("hex")} ${Buffer.from(lt).toString("hex")}`;
}

function checksumOf(lines: readonly string[]): string {
  return crc32c(Buffer.from(lines.join("\n"))).toString(16);
}
