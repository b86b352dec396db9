/** The location of some bytes in a payload file. */
export interface Extent {
  readonly file: number;
  readonly offset: number;
  readonly length: number;
}

/** A read of the bytes at `offset` of a file, which fills `target`. */
export interface FileRead {
  readonly file: number;
  readonly offset: number;
  readonly target: Uint8Array;
}

/** A read that the disk has failed. `code` is the error of the system, such as EIO. */
export interface ReadFault {
  readonly file: number;
  readonly code: string;
}

/**
 * Numbered files that only grow. There are two implementations: a folder, and memory for tests and
 * simulation. Methods throw or reject with a StoreFailure.
 *
 * Bytes that a file does not have, because it is missing or too short, are read as zeros. So is the
 * rest of a read that meets a `ReadFault`. The checksum of the record that points to these bytes
 * detects this like any other damage.
 */
export interface PayloadFiles {
  /** The size of each file at the time when the files were opened. */
  readonly found: ReadonlyMap<number, number>;
  /** Creates a file, and resolves when its name is durable. */
  create(file: number): Promise<OpenFile>;
  /** Blocks the event loop until the bytes are read. */
  readSync(read: FileRead): ReadFault | null;
  read(reads: readonly FileRead[]): Promise<readonly ReadFault[]>;
  /** Deletes a file. A power failure may undo the deletion, and an unreadable file may stay. */
  remove(file: number): Promise<void>;
  /** Resolves to the free space on the disk in bytes. */
  freeBytes(): Promise<number>;
  /** Returns the name of a file for messages. */
  nameOf(file: number): string;
  close(): void;
}

/** A new file. Only one call may be in progress at a time. */
export interface OpenFile {
  append(chunks: readonly Uint8Array[]): Promise<void>;
  /** Resolves when all appended bytes are durable. */
  sync(): Promise<void>;
  close(): Promise<void>;
}
