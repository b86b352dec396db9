import type { Database } from "../disk/database.ts";
import type { FileTable } from "./file-table.ts";
import type { FileRead } from "./payload-files.ts";
import { decodeStub } from "./stub.ts";

/** Maximum size of the payloads that one call reads ahead. */
const aheadBytesMax = 16 * 1024 * 1024;
const pieceBytes = 256 * 1024;
/** Receives all reads. Only the system's cache needs the bytes. */
const dropped = new Uint8Array(pieceBytes);

/** Returns the `readAhead` of a database with stubs. It also reads the payloads of the keys. */
export function payloadsAhead(inner: Database, table: FileTable): Database["readAhead"] {
  const { readAhead } = inner;
  return (
    readAhead && {
      get isCold(): boolean {
        return readAhead.isCold;
      },
      load: async (keys) => {
        const isLoaded = await readAhead.load(keys);
        try {
          await table.files.read(isLoaded && table.infos.size > 0 ? readsOf(inner, keys) : []);
        } catch {
          // The read that follows meets the same error, and reports it.
        }
        return isLoaded;
      },
    }
  );
}

function readsOf(inner: Database, keys: readonly Uint8Array[]): readonly FileRead[] {
  const reads: FileRead[] = [];
  let bytes = 0;
  for (const key of keys) {
    const value = bytes < aheadBytesMax ? inner.getSync(key) : undefined;
    for (const { file, offset, length } of (value && decodeStub(key, value)?.pointers) ?? []) {
      bytes += length;
      for (let done = 0; done < length; done += pieceBytes) {
        reads.push({ file, offset: offset + done, target: dropped.subarray(0, length - done) });
      }
    }
  }
  return reads;
}
