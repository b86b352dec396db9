import { LogIndex } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import type { RequestId } from "../commands/commands.ts";
import type { StateLimits } from "../state/state-limits.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import type { StateStore } from "../state/state-store.ts";
import {
  type ByteReader,
  type ByteWriter,
  decodeWith,
  expectVersion,
} from "../codec/wire-codec.ts";

/** The requests of one origin (one start of a node) that may still be retried. */
interface RetryWindow {
  readonly name: string;
  ackedBelow: number;
  /** Index of the log entry with the origin's last request. */
  lastIndex: LogIndex;
  /** Sequence number -> encoded outcome, in the order in which the requests were applied. */
  readonly answers: Map<number, Uint8Array>;
  bytes: number;
}

/** State of a request that is about to be applied. */
export type RequestState =
  | { readonly type: "new" }
  | { readonly type: "answered"; readonly outcome: Uint8Array }
  | { readonly type: "stale" };

/**
 * Recognises retries of requests between nodes (Raft paper, section 8). If a request was applied
 * before, its retry gets the first answer. All windows are in memory. Changed windows are written
 * once per batch.
 */
export class RetryWindows {
  readonly #store: StateStore;
  readonly #limits: StateLimits;
  readonly #windows = new Map<string, RetryWindow>();
  readonly #touched = new Set<RetryWindow>();
  #isDirectoryDirty = false;

  constructor(store: StateStore, limits: StateLimits) {
    this.#store = store;
    this.#limits = limits;
    this.reload();
  }

  /** Reads all windows from the current state. */
  reload(): void {
    this.#windows.clear();
    this.#touched.clear();
    this.#isDirectoryDirty = false;
    const directory = this.#store.get(stateTable.retryWindowDirectory, soleRow);
    if (directory !== null) {
      for (const name of decodeWith(directoryField.read, directory)) {
        const body = this.#store.get(stateTable.retryWindows, Buffer.from(name));
        if (body !== null) {
          this.#windows.set(
            name,
            decodeWith((reader) => readWindow(reader, name), body),
          );
        }
      }
    }
  }

  /** Returns whether a request has been applied, and its answer is still kept. */
  has({ origin, sequence }: RequestId): boolean {
    return this.#windows.get(origin)?.answers.has(sequence) === true;
  }

  /** Updates the window of the request's origin. Returns whether the request was applied before. */
  begin(request: RequestId, index: LogIndex): RequestState {
    const window = this.#windows.get(request.origin) ?? this.#create(request.origin);
    window.lastIndex = index;
    this.#touched.add(window);
    if (request.ackedBelow > window.ackedBelow) {
      window.ackedBelow = request.ackedBelow;
      this.#dropAcknowledged(window);
    }
    if (request.sequence < window.ackedBelow) {
      return { type: "stale" };
    }
    const outcome = window.answers.get(request.sequence);
    return outcome === undefined ? { type: "new" } : { type: "answered", outcome };
  }

  /** Keeps the answer to a request for which `begin` returned `new`. */
  record(request: RequestId, outcome: Uint8Array): void {
    const window = this.#windows.get(request.origin);
    if (window === undefined) {
      return;
    }
    window.answers.set(request.sequence, outcome);
    window.bytes += outcome.length;
    const { windowAnswersMax, windowBytesMax } = this.#limits;
    for (const sequence of window.answers.keys()) {
      if (window.answers.size <= windowAnswersMax && window.bytes <= windowBytesMax) {
        break;
      }
      forget(window, sequence);
      window.ackedBelow = Math.max(window.ackedBelow, sequence + 1);
    }
  }

  /** Writes the windows that have changed since the last call. */
  flush(): void {
    for (const window of this.#touched) {
      this.#store.write(stateTable.retryWindows, Buffer.from(window.name), writeWindow, window);
    }
    this.#touched.clear();
    if (this.#isDirectoryDirty) {
      this.#isDirectoryDirty = false;
      const row = this.#store.find(stateTable.retryWindowDirectory, soleRow);
      this.#store.put(row, directoryField.write, [...this.#windows.keys()]);
    }
  }

  #create(name: string): RetryWindow {
    if (this.#windows.size >= this.#limits.retryWindowsMax) {
      this.#evictOldest();
    }
    const window = { name, ackedBelow: 0, lastIndex: LogIndex(0), answers: new Map(), bytes: 0 };
    this.#windows.set(name, window);
    this.#isDirectoryDirty = true;
    return window;
  }

  #evictOldest(): void {
    let oldest: RetryWindow | undefined;
    for (const window of this.#windows.values()) {
      if (oldest === undefined || window.lastIndex < oldest.lastIndex) {
        oldest = window;
      }
    }
    if (oldest !== undefined) {
      this.#windows.delete(oldest.name);
      this.#touched.delete(oldest);
      this.#store.delete(this.#store.find(stateTable.retryWindows, Buffer.from(oldest.name)));
    }
  }

  /**
   * Removes acknowledged answers from the start of the map, up to the first answer that is still
   * needed. Answers are nearly in the order of their sequence numbers, so only a few acknowledged
   * answers can remain behind that answer. Later calls remove them, and `begin` ignores them until
   * then.
   */
  #dropAcknowledged(window: RetryWindow): void {
    for (const sequence of window.answers.keys()) {
      if (sequence >= window.ackedBelow) {
        break;
      }
      forget(window, sequence);
    }
  }
}

function forget(window: RetryWindow, sequence: number): void {
  window.bytes -= window.answers.get(sequence)?.length ?? 0;
  window.answers.delete(sequence);
}

const version = 1;

const directoryField = field.versioned("the directory of windows", version, field.list(field.text));

/**
 * Writes version u8, `ackedBelow`, last index and number of answers, then sequence number and
 * outcome of each answer.
 */
function writeWindow(writer: ByteWriter, window: RetryWindow): void {
  writer.u8(version);
  writer.varuint(window.ackedBelow);
  writer.varuint(window.lastIndex);
  writer.varuint(window.answers.size);
  for (const [sequence, outcome] of window.answers) {
    writer.varuint(sequence);
    writer.bytes(outcome);
  }
}

function readWindow(reader: ByteReader, name: string): RetryWindow {
  expectVersion(reader, version, "a window");
  const ackedBelow = reader.varuint();
  const lastIndex = LogIndex(reader.varuint());
  const answers = new Map<number, Uint8Array>();
  let bytes = 0;
  for (let left = reader.count(2); left > 0; left--) {
    const sequence = reader.varuint();
    const outcome = reader.bytes();
    answers.set(sequence, outcome);
    bytes += outcome.length;
  }
  return { name, ackedBelow, lastIndex, answers, bytes };
}
