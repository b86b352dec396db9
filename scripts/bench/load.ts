import { spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";

/** Kind of requests. `mixed` means nine reads for each write. */
export type Workload = "write" | "read" | "mixed";

/** Returns whether a text is the name of a workload. */
export function isWorkload(text: string): text is Workload {
  return text === "write" || text === "read" || text === "mixed";
}

/** Returns the share of a workload's requests that are writes. */
export function writeShareOf(workload: Workload): number {
  return { write: 1, read: 0, mixed: 0.1 }[workload];
}

/** Protocol of the store under load: HTTP of Flotilla or Consul, etcd's gRPC, or etcd's gateway. */
export type Dialect = "flotilla" | "consul" | "etcd" | "gateway";

/** Settings of one measurement. */
export interface LoadOptions {
  readonly dialect: Dialect;
  readonly workload: Workload;
  readonly urls: readonly string[];
  /** Number of requests in flight. For gRPC, they are streams of one connection to each node. */
  readonly connections: number;
  readonly seconds: number;
  /** Each request uses a random key from `prefix` + 1 to `prefix` + `keys`. */
  readonly prefix: string;
  readonly keys: number;
  readonly valueBytes: number;
  /** Whether values are random bytes. By default they are random letters, which fit into JSON. */
  readonly isBinary?: boolean;
  /** Makes each request a batch of this many puts, which is a Txn in etcd. Not for the gateway. */
  readonly batchKeys?: number;
  /** Whether to count answers with status 503 separately. This makes the load generator slower. */
  readonly countRefusals?: boolean;
  /** Directory for the files of the load generators. */
  readonly directory: string;
}

/** Results of one measurement. */
export interface LoadResult {
  /** Number of successful requests per second. */
  readonly requestsPerSecond: number;
  readonly p50Ms: number;
  readonly p99Ms: number;
  readonly maxMs: number;
  readonly requests: number;
  /**
   * Number of failed requests: answers with an error status, broken connections and timeouts. A
   * missing key also counts, and so does a batch of which one operation has failed.
   */
  readonly errors: number;
  /** Number of errors with status 503. Always 0 without `countRefusals`. */
  readonly refused: number;
  /** Number of errors that are broken connections or timeouts. */
  readonly broken: number;
  /** Processor time that the load generator has used, in seconds per second. */
  readonly generatorCores: number;
}

/** Small, because wrk's first thread already sends requests while the others read the file. */
const valuesFileBytes = 2 * 2 ** 20;

/**
 * Returns the path of a file of random bytes or letters. Every value is another slice of it,
 * because LevelDB would compress a repeated value, and etcd would not.
 */
export async function valuesFile(directory: string, isBinary: boolean): Promise<string> {
  const path = join(directory, isBinary ? "values.bin" : "values.txt");
  if (!existsSync(path)) {
    await writeFile(path, isBinary ? randomBytes(valuesFileBytes) : randomText(valuesFileBytes));
  }
  return path;
}

/** Returns random letters of the base64 alphabet. */
export function randomText(length: number): string {
  return randomBytes(length).toString("base64").slice(0, length);
}

/** Runs a load generator, which prints `RESULT` and a `LoadResult` as JSON in one line. */
export async function runGenerator(command: string, args: readonly string[]): Promise<LoadResult> {
  const child = spawn(command, args, { stdio: ["ignore", "pipe", "inherit"] });
  const kill = (): void => void child.kill("SIGKILL");
  process.prependOnceListener("exit", kill);
  let output = "";
  child.stdout.setEncoding("utf8").on("data", (chunk: string) => (output += chunk));
  await once(child, "close").finally(() => process.off("exit", kill));
  const result = /^RESULT (.*)$/m.exec(output)?.[1];
  if (child.exitCode !== 0 || result === undefined) {
    const how = child.exitCode ?? child.signalCode;
    throw new Error(`the load generator ended with ${how}\n${output}`);
  }
  return JSON.parse(result) as LoadResult;
}
