import { spawnSync } from "node:child_process";
import { environmentOf, listProcesses, openPathOf, type ProcessRow } from "./process-table.ts";

/** The descriptor of `ProcessMarks.path`. Shell scripts use lower numbers for their own files. */
export const markDescriptor = 19;

/** The marks that the processes of one program inherit, and no other process has. */
export interface ProcessMarks {
  /** A text in the environment. */
  readonly id: string;
  /** The file that is open as `markDescriptor`. Null on systems without `/proc`. */
  readonly path: string | null;
  /** Whether the program has a session of its own. */
  readonly hasSession: boolean;
}

/**
 * A program and all processes that it has started, directly or not.
 *
 * A process group is not enough: children can leave it, and a program that uses the terminal must
 * stay in the group of `flotilla`. So a process belongs to the tree if its parent does, if it did
 * at an earlier search, if it is in the program's session, or if it has one of the marks.
 */
export class ProcessTree {
  readonly #marks: ProcessMarks;
  /** Start time of each process that the last search has found, by its id. */
  #known = new Map<number, number>();
  #root: number | null = null;
  /** Null after the session has ended, because another process can then get its id. */
  #session: number | null = null;

  constructor(marks: ProcessMarks) {
    this.#marks = marks;
  }

  /** Adds the process of the program itself. */
  addRoot(pid: number): void {
    this.#root = pid;
    this.#session = this.#marks.hasSession ? pid : null;
    const row = process.platform === "win32" ? undefined : listProcesses().find(hasId(pid));
    if (row !== undefined) {
      this.#known.set(pid, row.start);
    }
  }

  /** Records new children while their parents run. This is cheaper than `find`. */
  follow(): void {
    this.#search(false);
  }

  /** Returns the ids of the running processes, parents first. */
  find(): readonly number[] {
    const found = this.#search(true);
    // A search misses a process that starts a child and ends while the table is being read.
    return found.length > 0 ? found : this.#search(true);
  }

  /** Sends a signal to the program itself, if it still runs. */
  signalRoot(signal: NodeJS.Signals): void {
    signalAll(
      this.#search(false).filter((pid) => pid === this.#root),
      signal,
    );
  }

  #search(readsMarks: boolean): readonly number[] {
    if (process.platform === "win32") {
      return this.#root !== null && send(this.#root, 0) ? [this.#root] : [];
    }
    const rows = listProcesses();
    const ownStart = rows.find(hasId(process.pid))?.start ?? 0;
    if (!rows.some(({ session }) => session === this.#session)) {
      this.#session = null;
    }
    const found = new Map<number, number>();
    for (const { pid, parent, session, start } of rows) {
      const isMember =
        this.#known.get(pid) === start ||
        found.has(parent) ||
        session === this.#session ||
        (readsMarks && start >= ownStart && pid !== process.pid && this.#isMarked(pid));
      if (isMember) {
        found.set(pid, start);
      }
    }
    this.#known = found;
    return [...found.keys()];
  }

  #isMarked(pid: number): boolean {
    const { id, path } = this.#marks;
    const openPath = openPathOf(pid, markDescriptor).replace(/ \(deleted\)$/, "");
    return openPath === path || environmentOf(pid).includes(id);
  }
}

/** Sends a signal to processes. Stopped processes continue, so that they can handle it. */
export function signalAll(pids: readonly number[], signal: NodeJS.Signals): void {
  for (const pid of pids) {
    if (process.platform === "win32") {
      spawnSync("taskkill", ["/pid", String(pid), "/t", "/f"], { windowsHide: true });
    } else {
      send(pid, signal);
      send(pid, "SIGCONT");
    }
  }
}

/** Returns false if the process has ended, or belongs to another user. */
function send(pid: number, signal: NodeJS.Signals | 0): boolean {
  try {
    return process.kill(pid, signal);
  } catch {
    return false;
  }
}

function hasId(pid: number): (row: ProcessRow) => boolean {
  return (row) => row.pid === pid;
}
