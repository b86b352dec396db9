import { execFileSync } from "node:child_process";
import { existsSync, readdirSync, readFileSync, readlinkSync } from "node:fs";
import { constants } from "node:os";

/** A running process. */
export interface ProcessRow {
  readonly pid: number;
  readonly parent: number;
  /** Id of the session. Without `/proc`, the id of the process group. */
  readonly session: number;
  /** Start time, in a unit that depends on the system. It tells apart processes with one id. */
  readonly start: number;
}

const hasProc = existsSync("/proc/self/stat");

/** Returns the running processes of this machine, oldest first. Zombies do not count as running. */
export function listProcesses(): readonly ProcessRow[] {
  const rows = hasProc ? readdirSync("/proc").flatMap(rowsOfProc) : listWithPs();
  return rows.sort((a, b) => a.start - b.start || a.pid - b.pid);
}

/** Returns the running processes as `ps` reports them, for systems without `/proc`. */
export function listWithPs(): ProcessRow[] {
  const columns = ["pid=", "ppid=", "pgid=", "stat=", "lstart="].flatMap((each) => ["-o", each]);
  const env = { ...process.env, LC_ALL: "C" };
  return execFileSync("ps", ["-A", ...columns], { encoding: "utf8", env, maxBuffer: 1 << 26 })
    .trim()
    .split("\n")
    .flatMap((line) => {
      const [pid, parent, group, state = "", ...time] = line.trim().split(/\s+/);
      const ids = { pid: Number(pid), parent: Number(parent), session: Number(group) };
      return state.startsWith("Z") ? [] : [{ ...ids, start: Date.parse(time.join(" ")) }];
    });
}

/** Returns the environment with which a process was started. Empty if it cannot be read. */
export function environmentOf(pid: number): string {
  return orEmpty(() => readFileSync(`/proc/${pid}/environ`, "latin1"));
}

/** Returns the path that a process has open as `descriptor`. Empty if it cannot be read. */
export function openPathOf(pid: number, descriptor: number): string {
  return orEmpty(() => readlinkSync(`/proc/${pid}/fd/${descriptor}`));
}

/** Returns whether a process ignores one of the first 16 signals. False if that cannot be read. */
export function isIgnoring(pid: number, signal: NodeJS.Signals): boolean {
  const status = orEmpty(() => readFileSync(`/proc/${pid}/status`, "latin1"));
  const mask = Number.parseInt(/^SigIgn:\s*\w*(\w{4})$/m.exec(status)?.[1] ?? "0", 16);
  return (mask & (1 << (constants.signals[signal] - 1))) !== 0;
}

function rowsOfProc(name: string): ProcessRow[] {
  const stat = /^\d/.test(name) ? orEmpty(() => readFileSync(`/proc/${name}/stat`, "latin1")) : "";
  // The fields follow the name of the program, which can contain anything. See proc_pid_stat(5).
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  const [state, parent, , session] = fields;
  const [threads, , start] = fields.slice(17);
  // A process whose first thread has ended looks like a zombie, but its other threads still run.
  if (stat === "" || ((state === "Z" || state === "X") && Number(threads) <= 1)) {
    return [];
  }
  return [
    { pid: Number(name), parent: Number(parent), session: Number(session), start: Number(start) },
  ];
}

/** A process can end at any time, or belong to another user. */
function orEmpty(read: () => string): string {
  try {
    return read();
  } catch {
    return "";
  }
}
