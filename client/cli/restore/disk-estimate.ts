import type { BackupRecord } from "../../../storage/backup/records/records.ts";

/** Disk space of a row that no compression removes: its checksum, revisions and LevelDB's data. */
const rowBytes = 24;
/** A node stores rows of this size in payload files, without compression. */
const payloadBytesMin = 2 * 1024;
/** The newest part of the Raft logs, which stays on the disk and is not compressed either. */
const logBytes = 64 * 1024 * 1024;

/** Estimates the disk space that one copy of some records needs while they are loaded. */
export class DiskEstimate {
  /** The bytes that keep their size, and those that LevelDB compresses. */
  #fixedBytes = 0;
  #smallBytes = 0;

  add(record: BackupRecord): void {
    if (record.type === "key") {
      this.#addRow(record.key.length + (record.large?.sizeBytes ?? record.value.length));
    } else if (record.type === "namespace_key") {
      this.#addRow(record.key.length + record.value.length);
      this.#addRow(record.key.length);
    } else if (record.type === "group") {
      this.#addRow(record.name.length);
    } else if (record.type === "answer") {
      this.#addRow(record.name.length + record.resource.length + record.outcome.length);
    }
  }

  /** Returns the estimate. `storedBytes` is the size of the files that have these records. */
  bytes(storedBytes: number): number {
    // LevelDB compresses half as well as these files, and its small blocks always keep some bytes.
    const compressed = 2 * storedBytes + this.#smallBytes / 8;
    return Math.ceil(this.#fixedBytes + Math.min(this.#smallBytes, compressed + logBytes));
  }

  #addRow(bytes: number): void {
    const isSmall = rowBytes + bytes < payloadBytesMin;
    this.#fixedBytes += rowBytes + (isSmall ? 0 : bytes);
    this.#smallBytes += isSmall ? bytes : 0;
  }
}
