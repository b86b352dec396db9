import { open } from "node:fs/promises";
import { crc32c } from "../disk/checksum.ts";

/**
 * The content of a file in LevelDB's log format. Write-ahead logs and manifests have this format.
 * See doc/log_format.md of LevelDB 1.20.
 */
export interface LevelLog {
  readonly records: readonly Buffer[];
  /** Offset at which the last complete record ends. */
  readonly end: number;
  /** Offset of the first record that has a gap or does not match its checksum, or null. */
  readonly damagedAt: number | null;
}

/** Size of the blocks of a log. No fragment of a record crosses the end of a block. */
export const logBlockBytes = 32 * 1024;
const headerBytes = 7;
const fullType = 1;
const firstType = 2;
const middleType = 3;
const lastType = 4;

/**
 * Reads all intact records. After a damaged record, continues with the next block, like LevelDB.
 *
 * @param start offset at which a record begins
 */
export function readLevelLog(file: Buffer, start = 0): LevelLog {
  const records: Buffer[] = [];
  let fragments: Buffer[] = [];
  let end = start;
  let damagedAt: number | null = null;
  for (let offset = start; offset + headerBytes <= file.length;) {
    const left = logBlockBytes - (offset % logBlockBytes);
    const length = left < headerBytes ? 0 : file.readUInt16LE(offset + 4);
    const type = left < headerBytes ? 0 : file[offset + 6];
    if (length === 0 && type === 0) {
      // The unused rest of a block, or zeros that the file system left after an unfinished write.
      // A record never has such a gap, because all its fragments but the last fill their blocks.
      damagedAt ??= fragments.length > 0 ? offset : null;
      fragments = [];
      offset += left;
      continue;
    }
    const next = offset + headerBytes + length;
    if (next > file.length && offset + left > file.length) {
      break;
    }
    if (next > file.length || checksumOf(file, offset + 6, next) !== file.readUInt32LE(offset)) {
      damagedAt ??= offset;
      fragments = [];
      offset += left;
      continue;
    }
    const isStart = type === fullType || type === firstType;
    const content = file.subarray(offset + headerBytes, next);
    offset = next;
    if (isStart) {
      fragments = [content];
    } else if (fragments.length > 0) {
      fragments.push(content);
    }
    if (fragments.length > 0 && (type === fullType || type === lastType)) {
      records.push(Buffer.concat(fragments));
      fragments = [];
      end = next;
    }
  }
  return { records, end, damagedAt };
}

/**
 * Durably writes records at `end`, which must be the end of the last complete record. Removes the
 * rest of an unfinished write there. Can be repeated after a crash.
 */
export async function appendToLevelLog(
  path: string,
  end: number,
  records: readonly Uint8Array[],
): Promise<void> {
  const bytes = encodeLevelLog(records, end);
  const file = await open(path, "r+");
  try {
    await file.truncate(end);
    await file.write(bytes, 0, bytes.length, end);
    await file.sync();
  } finally {
    await file.close();
  }
}

/** Returns the bytes of records that begin at the offset `start` of a log. */
export function encodeLevelLog(records: readonly Uint8Array[], start = 0): Buffer {
  const parts: Buffer[] = [];
  let offset = start;
  for (const record of records) {
    for (let from = 0, isFirst = true; isFirst || from < record.length; isFirst = false) {
      const left = logBlockBytes - (offset % logBlockBytes);
      const padding = left < headerBytes ? left : 0;
      const content = record.subarray(
        from,
        from + (padding > 0 ? logBlockBytes : left) - headerBytes,
      );
      from += content.length;
      const [ending, continued] = isFirst ? [fullType, firstType] : [lastType, middleType];
      parts.push(
        Buffer.alloc(padding),
        fragment(content, from < record.length ? continued : ending),
      );
      offset += padding + headerBytes + content.length;
    }
  }
  return Buffer.concat(parts);
}

function fragment(content: Uint8Array, type: number): Buffer {
  const record = Buffer.alloc(headerBytes + content.length);
  record.set(content, headerBytes);
  record.writeUInt16LE(content.length, 4);
  record[6] = type;
  record.writeUInt32LE(checksumOf(record, 6, record.length), 0);
  return record;
}

/**
 * Returns the CRC32C of these bytes in the form that LevelDB stores. LevelDB rotates and shifts it,
 * because the CRC of data that contains CRCs would be weak.
 */
export function checksumOf(bytes: Uint8Array, start: number, end: number): number {
  return masked(crc32c(bytes, 0, start, end));
}

/** Returns the stored form of a CRC32C. */
export function masked(crc: number): number {
  return (((crc >>> 15) | (crc << 17)) + 0xa282ead8) >>> 0;
}
