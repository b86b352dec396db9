import { accessSync, constants } from "node:fs";

interface Handle {
  readonly setBlocking?: (isBlocking: boolean) => void;
}

/** Time that writes in progress get before their threads are ended. */
const lastWritesMs = 100;

/**
 * Ends this process with a code, even if one of its threads waits in a mount whose server is gone.
 * `isClosed` says that no native module has work left, which Node.js cannot know.
 */
export function exitProcess(code: number, isClosed = false): never {
  // The listeners that write the last lines come before this one.
  process.once("exit", () => {
    const hasRequests = process
      .getActiveResourcesInfo()
      .some((name) => /^(FSReq|CloseReq|FileHandleCloseReq|Get\w+InfoReq)/.test(name));
    if (hasRequests) {
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, lastWritesMs);
    }
    if (hasRequests || !isClosed) {
      becomeProgramThatExits(code);
    }
  });
  process.exit(code);
}

/**
 * Makes open pipes blocking again, before this process becomes another program. Node.js does so
 * only at a real exit, and the next program of a script may share them.
 */
export function resetPipes(streams: readonly object[]): void {
  for (const stream of streams) {
    (Reflect.get(stream, "_handle") as Handle | undefined)?.setBlocking?.(true);
  }
}

/**
 * Node.js waits for all its threads at an exit, and process 1 of a container cannot kill itself.
 * But the system ends the threads of a process that becomes another program. Returns if it cannot.
 */
function becomeProgramThatExits(code: number): void {
  resetPipes([process.stdout, process.stderr]);
  for (const words of [
    ["/bin/sh", "-c", `exit ${code}`],
    [process.execPath, "-e", `process.exit(${code})`],
  ] as const) {
    try {
      // Node.js aborts if the system refuses the program.
      accessSync(words[0], constants.X_OK);
      process.execve?.(words[0], words, {});
    } catch {
      // The image has no shell, or the system has no such call.
    }
  }
}
