/**
 * Real time for a program whose test has faked the timers of Node.js. Test tools also replace the
 * functions of `node:timers`, and may do so before the client is loaded.
 */
import type { MessageChannel } from "node:worker_threads";

/**
 * Returns whether this runtime has the parts of Node.js that the functions below need. Cloudflare
 * Workers have its modules, but not all that is in them.
 */
export function hasRealTime(): boolean {
  return (
    typeof globalThis.process?.uptime === "function" &&
    typeof process.getBuiltinModule?.("node:worker_threads")?.MessagePort?.prototype.ref ===
      "function"
  );
}

/** Returns the time in milliseconds on a clock that test tools leave alone. */
export function realNow(): number {
  return process.uptime() * 1000;
}

let pending = 0;
/** Keeps the process alive while timers are pending. Bun needs both ports, and Deno a listener. */
let channel: MessageChannel | undefined;
let isTicking = false;

/** Calls `run` after `ms` of real time, and returns a function that cancels this. */
export function afterRealTime(ms: number, run: () => void): () => void {
  let isPending = true;
  const cancel = (): void => {
    stop();
    if (isPending && --pending === 0) {
      channel?.port1.close();
    }
    isPending = false;
  };
  const stop = idleTimer(ms, () => {
    cancel();
    run();
  });
  if (pending++ === 0) {
    channel = new (process.getBuiltinModule("node:worker_threads").MessageChannel)();
    channel.port1.on("message", () => {}).ref();
  }
  if (!isTicking) {
    runTicks();
  }
  return cancel;
}

/** The idle timer of a socket needs no connection, and does not use the public timers. */
function idleTimer(ms: number, run: () => void): () => void {
  const socket = new (process.getBuiltinModule("node:net").Socket)();
  socket.setTimeout(Math.max(1, ms), run);
  // If Node.js has loaded its sockets under fake timers, it cannot clear this one.
  return () => void socket.removeAllListeners("timeout").setTimeout(0);
}

/** A function that Sinon has faked. */
interface Faked {
  readonly clock?: { runMicrotasks(): void };
}

/**
 * Runs the callbacks of a `process.nextTick` that Sinon has faked, because all sockets and pipes
 * of Node.js wait for them, also after the last timer. Jest fakes only the copy of `process` in
 * its sandbox.
 */
function runTicks(): void {
  const real = process.getBuiltinModule("node:vm").runInThisContext("process") as NodeJS.Process;
  const clockOf = () => (real.nextTick as Faked).clock;
  const run = (): void => clockOf()?.runMicrotasks();
  isTicking = pending > 0 || clockOf() !== undefined;
  if (isTicking) {
    real.on("beforeExit", run);
    idleTimer(clockOf() === undefined ? 100 : 1, () => {
      real.off("beforeExit", run);
      runTicks();
      run();
    });
  }
}
