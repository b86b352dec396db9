/** The file in which the command of a job can choose its next attempt, which exit codes cannot. */
import { randomUUID } from "node:crypto";
import { existsSync, readFileSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { resolve } from "node:path";
import { decodeText } from "../../../cluster/text-file.ts";
import { milliseconds, type Duration } from "../../base/time.ts";
import { timeOfDay, type FailOptions } from "../../recipes/queues/job.ts";
import { note } from "../base/output.ts";

/** Maximum size of the file. A duration or a time is much shorter. */
const bytesMax = 100;

/** Returns a path at which there is no file yet. */
export function retryPath(): string {
  return resolve(tmpdir(), `flotilla-retry-${randomUUID()}`);
}

/** Reads and deletes the file. Returns null if the command has not created it. */
export function takeRetryFile(path: string): FailOptions | null {
  if (!existsSync(path)) {
    return null;
  }
  try {
    const stats = statSync(path);
    const isSmall = stats.isFile() && stats.size <= bytesMax;
    return optionsOf(isSmall ? decodeText(readFileSync(path), path) : "");
  } catch {
    note("FLOTILLA_RETRY_FILE must have `never`, a duration such as 5m, or a time with its zone");
    return {};
  } finally {
    rmSync(path, { force: true, recursive: true });
  }
}

function optionsOf(content: string): FailOptions {
  const text = content.trim();
  if (text.toLowerCase() === "never") {
    return { final: true };
  }
  return text.includes(":") ? { at: timeOfDay(text) } : { delay: milliseconds(text as Duration) };
}
