import { crc32c } from "../disk/checksum.ts";
import type { KeyRange } from "../disk/database.ts";
import { StoreFailure } from "../disk/failure.ts";
import { keyAfter } from "../disk/key-ranges.ts";
import { recordsOfBlock } from "./level-block.ts";
import { sequenceBytes, varint } from "./level-encoding.ts";
import { checksumOf, masked } from "./level-log.ts";
import { damagedFile, type LiveTable } from "./level-manifest.ts";
import {
  type BlockHandle,
  blockTrailerBytes,
  footerBytes,
  readBlock,
  tableMagic,
} from "./table-checker.ts";

/** A block of records, with the internal key of the last one. */
export interface DataBlock extends BlockHandle {
  readonly last: Buffer;
}

/** The blocks of a table up to the first damaged one. */
export interface FoundBlocks {
  readonly blocks: readonly DataBlock[];
  /** The keys after these blocks, and those of blocks that an earlier start has emptied. */
  readonly lost: readonly KeyRange[];
}

/** Finds the blocks of a table without its index. The file of another table has none. */
export function findBlocks(content: Buffer, table: LiveTable): FoundBlocks {
  const blocks: DataBlock[] = [];
  const lost: KeyRange[] = [];
  const loseUpTo = (next: Uint8Array): void => {
    const gte = (blocks.at(-1)?.last ?? table.first).subarray(0, -sequenceBytes);
    lost.push({ gte, lt: keyAfter(next.subarray(0, -sequenceBytes)) });
  };
  for (let offset = 0, isInGap = false; blocks.at(-1)?.last.equals(table.last) !== true;) {
    const size = sizeOfBlock(content, offset);
    const keys = size === null ? null : keysOf(content, { offset, size });
    const first = keys?.at(0);
    const last = keys?.at(-1);
    if (size === null || keys === null || (offset === 0 && first?.equals(table.first) === false)) {
      loseUpTo(table.last);
      break;
    }
    if (first !== undefined && last !== undefined) {
      if (isInGap) {
        loseUpTo(first);
      }
      blocks.push({ offset, size, last });
    }
    isInGap = keys.length === 0;
    offset += size + blockTrailerBytes;
  }
  return { blocks, lost };
}

/** A block ends where a type of compression, 0 or 1, is followed by the checksum up to there. */
function sizeOfBlock(content: Buffer, offset: number): number | null {
  let crc = 0;
  let summed = offset;
  for (let end = offset + 4; end + blockTrailerBytes <= content.length; end++) {
    if ((content[end] ?? 0) <= 1) {
      crc = crc32c(content, crc, summed, end + 1);
      summed = end + 1;
      if (masked(crc) === content.readUInt32LE(summed)) {
        return end - offset;
      }
    }
  }
  return null;
}

/** Returns the internal keys in a block, or null if it is no block of records, as a filter is. */
function keysOf(content: Buffer, handle: BlockHandle): readonly Buffer[] | null {
  try {
    const malformed = (): StoreFailure => damagedFile("a block", "malformed record");
    return Array.from(recordsOfBlock(readBlock(content, handle, ""), malformed), ({ key }) => key);
  } catch (error) {
    if (error instanceof StoreFailure) {
      return null;
    }
    throw error;
  }
}

const filterName = Buffer.from("filter.leveldb.BuiltinBloomFilter2");
/** One Bloom filter for 2^31 bytes of the file. All its bits are set, so it rules out no key. */
const openFilter = Buffer.of(0xff, 1, 0, 0, 0, 0, 2, 0, 0, 0, 31);

/** Appends a filter, an index of these blocks and a footer (LevelDB's doc/table_format.md). */
export function withNewIndex(content: Buffer, blocks: readonly DataBlock[]): Buffer {
  const parts = [content];
  const append = (block: Buffer): BlockHandle => {
    const offset = parts.reduce((sum, { length }) => sum + length, 0);
    const stored = Buffer.concat([block], block.length + blockTrailerBytes);
    stored.writeUInt32LE(checksumOf(stored, 0, block.length + 1), block.length + 1);
    parts.push(stored);
    return { offset, size: block.length };
  };
  const metaindex = append(indexOf([{ ...append(openFilter), last: filterName }]));
  const footer = Buffer.alloc(footerBytes);
  footer.set([metaindex, append(indexOf(blocks))].flatMap(bytesOf));
  footer.set(tableMagic, footerBytes - tableMagic.length);
  return Buffer.concat([...parts, footer]);
}

/** Returns an index block, in which each entry is a restart point. */
function indexOf(blocks: readonly DataBlock[]): Buffer {
  const restarts = Buffer.alloc(4 * blocks.length + 4);
  restarts.writeUInt32LE(blocks.length, 4 * blocks.length);
  let offset = 0;
  const entries = blocks.map((block, at) => {
    const key = block.last;
    const value = bytesOf(block);
    const entry = Buffer.from([0, ...varint(key.length), value.length, ...key, ...value]);
    restarts.writeUInt32LE(offset, 4 * at);
    offset += entry.length;
    return entry;
  });
  return Buffer.concat([...entries, restarts]);
}

function bytesOf({ offset, size }: BlockHandle): number[] {
  return [...varint(offset), ...varint(size)];
}
