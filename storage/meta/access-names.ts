import { list, struct, text, uint, versioned } from "../codec/fields.ts";
import { crc32c } from "../disk/checksum.ts";
import type { StateStore } from "../state/state-store.ts";
import { stateTable } from "../state/state-tables.ts";

/** Number of rows among which the names of one table are divided. It is part of the format. */
const buckets = 128;

/** `epoch` and `at` give the names the order that they have in memory. */
const bucketField = versioned(
  "a row of names",
  1,
  list(struct({ name: text, epoch: uint, at: uint })),
);

/**
 * The names of all users, or of all roles. A replica needs them to load its rows, because it cannot
 * wait for a scan then. They are in many rows, so that a change writes only a few of them again.
 */
export class AccessNames {
  readonly #rows: StateStore;
  readonly #table: number;

  /** @param table the table whose rows have these names */
  constructor(rows: StateStore, table: number) {
    this.#rows = rows;
    this.#table = table;
  }

  /** Returns the names in the order in which they were last added. */
  all(): readonly string[] {
    return Array.from({ length: buckets }, (_, bucket) => this.#read(bucket))
      .flat()
      .sort((a, b) => a.epoch - b.epoch || a.at - b.at)
      .map(({ name }) => name);
  }

  /** Removes names, and moves or adds others to the end. `epoch` must grow with each call. */
  change(removed: readonly string[], added: readonly string[], epoch: number): void {
    const changed = new Set([...removed, ...added]);
    const entries = Map.groupBy(
      added.map((name, at) => ({ name, epoch, at })),
      ({ name }) => bucketOf(name),
    );
    for (const bucket of new Set([...changed].map(bucketOf))) {
      const kept = this.#read(bucket).filter(({ name }) => !changed.has(name));
      const all = [...kept, ...(entries.get(bucket) ?? [])];
      this.#rows.write(
        stateTable.access,
        Uint8Array.of(this.#table, bucket),
        bucketField.write,
        all,
      );
    }
  }

  #read(bucket: number): ReturnType<typeof bucketField.read> {
    return (
      this.#rows.read(stateTable.access, Uint8Array.of(this.#table, bucket), bucketField.read) ?? []
    );
  }
}

function bucketOf(name: string): number {
  return crc32c(Buffer.from(name)) % buckets;
}
