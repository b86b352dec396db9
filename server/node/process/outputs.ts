import { LineOutput, LostLines } from "../../../cluster/daemon/line-output.ts";
import { AuditFile, type AuditOutput } from "../../base/access/audit-file.ts";
import { createLog, type Log, type LogOptions } from "../../base/runtime/log.ts";

/** The options of the log that can change while the process runs. */
export type LogSettings = Omit<LogOptions, "destination">;

/** Paths of the standard streams, which cannot be opened if they are sockets, as under systemd. */
const streams: ReadonlyMap<string, "stdout" | "stderr"> = new Map([
  ["-", "stdout"],
  ["/dev/stdout", "stdout"],
  ["/dev/fd/1", "stdout"],
  ["/proc/self/fd/1", "stdout"],
  ["/dev/stderr", "stderr"],
  ["/dev/fd/2", "stderr"],
  ["/proc/self/fd/2", "stderr"],
]);

/**
 * The log and the audit log of a process. Neither can stop the node or make it wait. Lines that
 * cannot be written are dropped, counted, and reported when their output works again.
 */
export class Outputs {
  readonly log: Log = {
    debug: (fields, message) => this.#current.debug(fields, message),
    info: (fields, message) => this.#current.info(fields, message),
    warn: (fields, message) => this.#current.warn(fields, message),
    error: (fields, message) => this.#current.error(fields, message),
    fatal: (fields, message) => this.#current.fatal(fields, message),
  };
  /** Null without `--audit-log`. */
  readonly audit: AuditOutput | null;
  readonly lost: Readonly<Record<"node" | "audit", LostLines>> = {
    node: new LostLines({
      onEnd: (lines, reason) => this.log.warn({ lines, reason }, "lines of this log were lost"),
    }),
    audit: new LostLines({
      onBegin: (reason) => this.log.error({ reason }, "the audit log is losing lines"),
      onEnd: (lines, reason) => {
        this.log.error({ lines, reason }, "lines of the audit log were lost");
        const time = new Date().toISOString();
        this.audit?.write(`${JSON.stringify({ time, lost_lines: lines })}\n`);
      },
    }),
  };
  readonly standard = new LineOutput("stdout");
  #settings: LogSettings;
  #current: Log;

  constructor(settings: LogSettings, auditPath: string | null) {
    // Node.js writes its own warnings there.
    process.stderr.on("error", () => {});
    this.#settings = settings;
    this.#current = this.#createLog();
    const stream = streams.get(auditPath ?? "");
    const output = stream === "stderr" ? new LineOutput(stream) : this.standard;
    const standard: AuditOutput = {
      write: (line) => output.write(line, this.lost.audit),
      flush: () => Promise.resolve(),
    };
    this.audit =
      auditPath === null
        ? null
        : stream !== undefined
          ? standard
          : new AuditFile(auditPath, this.lost.audit);
  }

  /** Changes the following lines of the log. */
  configure(changes: Partial<LogSettings>): void {
    this.#settings = { ...this.#settings, ...changes };
    this.#current = this.#createLog();
  }

  /** Creates the file of the audit log if it is missing. Rejects if it cannot be written. */
  async openAudit(): Promise<void> {
    if (this.audit instanceof AuditFile) {
      await this.audit.create();
    }
  }

  #createLog(): Log {
    const write = (line: string): void => this.standard.write(line, this.lost.node);
    return createLog({ ...this.#settings, destination: { write } });
  }
}
