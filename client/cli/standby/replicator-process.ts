import { constants } from "node:os";
import { exitProcess } from "../../../cluster/daemon/exit.ts";
import { LineOutput, LostLines } from "../../../cluster/daemon/line-output.ts";
import {
  type Activity,
  finalExitCode,
  isManaged,
  ServiceManager,
} from "../../../cluster/daemon/service-manager.ts";
import { handleSignals } from "../../../cluster/daemon/signals.ts";
import { unknownVariables } from "../../../cluster/daemon/unknown-names.ts";
import { BackupError } from "../../../storage/backup/targets/backup-error.ts";
import { FlotillaError } from "../../base/errors.ts";
import { TlsError } from "../../connection/transport/transport.ts";
import { describeFailure, Exit, exitCodes, isUnchanged } from "../base/failure.ts";

/** The signals that end a replicator. It needs no orderly stop: the standby stores its position. */
export const replicatorSignals = ["SIGINT", "SIGTERM"] as const;

/** Connects a replicator to the signals, the outputs and the service manager of its process. */
export class ReplicatorProcess {
  /** Writes a line to the standard output. Like `note`, it drops the line if it must. */
  readonly print: (line: string) => void = this.#writerTo("stdout", "standard output");
  readonly note: (line: string) => void = this.#writerTo("stderr", "standard error");
  readonly #manager: ServiceManager;
  #activity: Activity = { type: "waiting", text: "waiting for the standby and the target" };
  #isLoading = false;

  constructor() {
    const { note } = this;
    const loading: Activity = { type: "working", text: "copying a backup to the standby" };
    this.#manager = new ServiceManager({
      activity: () => (this.#isLoading ? loading : this.#activity),
      onWaiting: (text) => note(`The service has started, but does not follow yet: ${text}`),
      onFailure: (reason) => note(`Warning: the service manager cannot be notified: ${reason}`),
    });
    const settings = ["FLOTILLA_BACKUP_KEY_FILE", "FLOTILLA_HTTP_PORT"];
    unknownVariables(process.env, settings).forEach((text) => note(`Warning: ${text}`));
    handleSignals(
      () => note("SIGHUP: going on. A new key, certificate or option needs a restart."),
      (signal) => note(`Ignoring ${signal}.`),
    );
    for (const signal of replicatorSignals) {
      const end = async (): Promise<void> => {
        await this.stopping();
        process.removeAllListeners(signal).kill(process.pid, signal);
        // Process 1 of a container survives its own signal.
        exitProcess(128 + constants.signals[signal]);
      };
      process.on(signal, () => void end());
    }
  }

  /** Records the result of a round: its obstacle, or null if the standby follows `target`. */
  report(target: string, obstacle: string | null): void {
    this.#activity =
      obstacle === null
        ? { type: "serving", text: `following ${target}` }
        : { type: "waiting", text: obstacle };
  }

  /** Runs work whose duration depends on the size of the data. */
  loading<T>(work: () => Promise<T>): Promise<T> {
    this.#isLoading = true;
    return work().finally(() => (this.#isLoading = false));
  }

  /** Tells the service manager that the process ends. */
  stopping(): Promise<void> {
    return this.#manager.stopping(10_000);
  }

  #writerTo(stream: "stdout" | "stderr", name: string): (line: string) => void {
    const output = new LineOutput(stream);
    const lost = new LostLines({
      onEnd: (lines, reason) =>
        this.note(`Warning: the ${name} has lost ${lines} lines: ${reason}`),
    });
    return (line) => output.write(`${line}\n`, lost);
  }
}

/** Returns the failure of a replicator, with the exit code that a service manager needs. */
export function forServiceManager(error: unknown): unknown {
  return isManaged() && isLasting(error)
    ? new Exit(finalExitCode, describeFailure(error).text, { isUnchanged: isUnchanged(error) })
    : error;
}

/** Returns whether the next start would fail in the same way. */
function isLasting(error: unknown): boolean {
  if (error instanceof BackupError) {
    return ["key", "newer", "foreign"].includes(error.code) || isForbidden(error);
  }
  const isPlain = describeFailure(error).code === exitCodes.error;
  if (error instanceof FlotillaError) {
    const status = error.status ?? 0;
    return error.cause instanceof TlsError || (isPlain && status >= 400 && status < 500);
  }
  // Errors of the system and bugs may pass. The other errors are refusals of this command.
  const isBug = error instanceof TypeError || error instanceof RangeError;
  const isOfFiles = error instanceof Error && error.cause instanceof BackupError;
  return isOfFiles
    ? isLasting(error.cause)
    : isPlain && !isBug && error instanceof Error && !("syscall" in error);
}

/** Returns whether a folder of the target is closed to this user, or is a file. */
function isForbidden(error: unknown): boolean {
  return (
    error instanceof Error &&
    (("code" in error &&
      (error.code === "EACCES" || error.code === "ENOTDIR") &&
      "path" in error) ||
      isForbidden(error.cause))
  );
}
