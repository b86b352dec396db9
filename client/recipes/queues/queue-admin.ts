import { randomName } from "../../base/encoding.ts";
import { afterChange } from "../../base/errors.ts";
import { decodeUtf8 } from "../../base/values.ts";
import type { Caller, CallOptions, WriteOptions } from "../../connection/caller.ts";
import { answerWith } from "../../connection/failed-attempt.ts";
import * as wire from "../../connection/http/wire.ts";

/** The numbers of the jobs in a queue. */
export interface QueueCounts {
  /** Jobs that a worker can take now. */
  readonly waiting: number;
  /** Jobs whose delay or backoff is not over. */
  readonly delayed: number;
  /** Jobs that workers have. */
  readonly taken: number;
}

/** A job or a dead letter, without its value. */
export interface JobInfo {
  readonly key: string;
  readonly keyBytes: Uint8Array;
  readonly state: keyof QueueCounts;
  /** Number of attempts that have failed. */
  readonly attempts: number;
  readonly lastError: string | undefined;
  /** Time until a delayed job is due. */
  readonly delayMs: number | undefined;
  /** The time of day at which it is due, if it follows one. */
  readonly at?: Date;
}

/** Options of `requeue`. */
export interface RequeueOptions extends WriteOptions {
  /** Moves only the job with this key, which begins with `from`. */
  readonly key?: string;
}

/** Returns a member of an answer that is text, or is left out. */
export function optionalText(member: unknown): string | undefined {
  return typeof member === "string" ? member : undefined;
}

async function* pagesOf(caller: Caller, prefix: string, jobs: boolean, options: CallOptions) {
  let cursor: string | undefined;
  do {
    const path = wire.queuePath(prefix, { jobs, cursor });
    const answer = await caller.call({ method: "GET", path, kind: "read" }, options);
    const page = answerWith(answer, "more");
    yield page;
    cursor = wire.nextCursorOf(page);
  } while (cursor !== undefined);
}

/** Counts the jobs of a queue, with as many requests as that needs. */
export async function countJobs(
  caller: Caller,
  prefix: string,
  options: CallOptions,
): Promise<QueueCounts> {
  const counts = { waiting: 0, delayed: 0, taken: 0 };
  for await (const page of pagesOf(caller, prefix, false, options)) {
    for (const state of ["waiting", "delayed", "taken"] as const) {
      counts[state] += Number(page[state]);
    }
  }
  return counts;
}

/** Lists the jobs of a queue. Reads them in pages, while the loop runs. */
export async function* listJobs(
  caller: Caller,
  prefix: string,
  options: CallOptions,
): AsyncGenerator<JobInfo> {
  for await (const page of pagesOf(caller, prefix, true, options)) {
    for (const item of wire.listOf(page["items"])) {
      const keyBytes = wire.keyOf(item);
      yield {
        key: decodeUtf8(keyBytes),
        keyBytes,
        state: item["state"] as JobInfo["state"],
        attempts: Number(item["attempts"]),
        lastError: optionalText(item["last_error"]),
        delayMs: item["delay_ms"] as number | undefined,
        ...(typeof item["at"] === "string" && { at: new Date(item["at"]) }),
      };
    }
  }
}

/** Moves the jobs of one prefix to another, and returns their number. */
export async function requeue(
  caller: Caller,
  from: string,
  to: string,
  options: RequeueOptions,
): Promise<number> {
  // All pages have one key, so that the whole call can be repeated with it.
  const name = options.idempotencyKey ?? randomName();
  const request = { method: "POST", path: "/v1/requeue", kind: "write", name } as const;
  let count = 0;
  let cursor: string | undefined;
  try {
    do {
      // A node that does not know `key` refuses the request, and so moves nothing.
      const sent = wire.jsonBody({ from, to, key: options.key, cursor });
      const page = answerWith(await caller.call({ ...request, ...sent }, options), "moved");
      count += Number(page["moved"]);
      cursor = optionalText(page["next_cursor"]);
    } while (cursor !== undefined);
    return count;
  } catch (error) {
    const moved = `${count} jobs were moved, and others remain`;
    throw count > 0 ? afterChange(error, name, moved) : error;
  }
}
