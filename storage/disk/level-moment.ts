import type { Snapshot } from "classic-level";
import type { Level } from "./level.ts";

/*
 * LevelDB 1.20 brings deleted keys back if a compaction begins while a snapshot is open. That
 * compaction keeps several versions of a key, and may end a table between them. A later one can
 * move only the table with the newer versions to the next level, and drop the deletion there.
 *
 * The binding opens a hidden snapshot for `iterator`, `clear`, `get`, `getMany`, `has` and
 * `hasMany`, and keeps it until their work is done. But an iterator needs none: it holds on to the
 * buffers and tables of its moment, and reads its snapshot only while it is created. So all reads
 * go through `getSync`, which has no snapshot, or through `atThisMoment`.
 *
 * The short snapshot of `atThisMoment` is harmless, however long this thread stalls in it. It makes
 * a compaction keep a second version only if a table has a record that is newer than the snapshot.
 * For that, one operation must write the record, and a later one must begin the flush of its
 * buffer, because LevelDB switches buffers only at the start of an operation. `LevelWrites` lets
 * only one such operation run at a time, and only this thread can start the next.
 */

/** The binding would otherwise keep the snapshot open for each step of a reader. */
const uncounted: Pick<Snapshot, "ref" | "unref"> = { ref: () => {}, unref: () => {} };

/**
 * Calls `open` with a snapshot that is released before this function returns. `open` may pass it
 * only to `iterator`, which reads it at once. Other methods would use the freed snapshot on another
 * thread.
 */
export function atThisMoment<T>(level: Level, open: (snapshot: Snapshot) => T): T {
  const snapshot = level.snapshot();
  try {
    // An object that inherits from the snapshot would have a new shape each time, which is slow.
    return open(Object.assign(snapshot, uncounted));
  } finally {
    // The release itself is synchronous, and cannot fail.
    void snapshot.close();
  }
}
