import pino, { type DestinationStream } from "pino";
import type { NodeId } from "../../../cluster/types.ts";

/** Writes log lines. `fields` has the details that vary, `message` is a constant sentence. */
export interface Log {
  debug(fields: object, message: string): void;
  info(fields: object, message: string): void;
  warn(fields: object, message: string): void;
  error(fields: object, message: string): void;
  fatal(fields: object, message: string): void;
}

/** Log levels, from the most detailed to the least detailed. */
export const logLevels = ["trace", "debug", "info", "warn", "error", "fatal", "silent"] as const;
/** The least important level that the log still writes. */
export type LogLevel = (typeof logLevels)[number];

/** Formats of log lines. */
export const logFormats = ["text", "json"] as const;
/** `text`: one readable line per event. `json`: one JSON object per event. */
export type LogFormat = (typeof logFormats)[number];

/** Options of the log. `node` is added to every line. */
export interface LogOptions {
  readonly node: NodeId;
  readonly level: LogLevel;
  readonly format: LogFormat;
  /** Destination of the lines. By default, standard output, written synchronously. */
  readonly destination?: DestinationStream;
}

/** Names of fields whose values the log replaces by `[redacted]`. */
const secrets = ["authorization", "cookie", "set-cookie", "value", "password", "token"];

/**
 * Creates the log. Fields that can contain secrets or clients' values are redacted at the top level
 * and up to two levels below.
 */
export function createLog(options: LogOptions): Log {
  const paths = secrets.flatMap((name) => [`["${name}"]`, `*["${name}"]`, `*.*["${name}"]`]);
  const settings = {
    level: options.level,
    base: { node: options.node },
    redact: { paths, censor: "[redacted]" },
    serializers: { error: pino.stdSerializers.err },
    formatters: { level: (label: string) => ({ level: label }) },
    timestamp: pino.stdTimeFunctions.isoTime,
  };
  const destination = options.destination ?? pino.destination({ fd: 1, sync: true });
  return pino(settings, options.format === "json" ? destination : readable(destination));
}

/** Converts each line of JSON to a line for people. */
function readable(destination: DestinationStream): DestinationStream {
  return { write: (line) => destination.write(`${humanReadable(line)}\n`) };
}

/** Formats a line for people: time, level, node, message, details, and the stack of a bug. */
function humanReadable(line: string): string {
  const { time, level, node, msg, error, ...fields } = JSON.parse(line) as Record<string, unknown>;
  const details = Object.entries(fields).map(([name, value]) => `  ${name}=${shown(value)}`);
  const head = `${shown(time)} ${shown(level).toUpperCase().padEnd(5)} ${shown(node)}: ${shown(msg)}`;
  return head + details.join("") + (isLoggedError(error) ? errorText(error) : "");
}

/** An error as pino writes it. */
interface LoggedError {
  readonly type: string;
  readonly message: string;
  readonly stack: string;
  readonly code?: unknown;
}

function isLoggedError(error: unknown): error is LoggedError {
  return typeof error === "object" && error !== null && "stack" in error;
}

/**
 * The message of a failure with a code, or of a class such as `StoreFailure`, says everything.
 * Other errors are bugs, and need their stack.
 */
function errorText({ type, message, stack, code }: LoggedError): string {
  return code === undefined && type.endsWith("Error") ? `: ${message}\n${stack}` : `: ${message}`;
}

function shown(value: unknown): string {
  return typeof value === "string" ? value : JSON.stringify(value);
}
