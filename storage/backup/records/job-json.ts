/** The state of a job as `job_state`: lists and exports have it, and puts accept it. */
import { delayMsMax, jobErrorBytesMax, type QueueJobState } from "../../commands/job-state.ts";

/** The JSON form of a `QueueJobState`. */
export interface JobJson {
  readonly attempts: number;
  readonly last_error?: string;
  readonly delay_ms?: number;
  readonly at?: string;
}

/** Describes that form in error messages. */
export const jobJsonForm = `an object with the integers attempts and delay_ms (up to a year), the time at, and last_error of up to ${jobErrorBytesMax} bytes`;

/** A new leader extends deadlines, so the remaining delay can be above the maximum. */
const restMsMax = delayMsMax + 86_400_000;
const attemptsMax = 2 ** 32;

/** Converts a state to JSON. A job with no attempts left is dead after one more failure. */
export function jobJson({ attempts, error, delayMs, atMs }: QueueJobState): JobJson {
  return {
    attempts,
    ...(attempts > 0 && { last_error: error }),
    ...(delayMs > 0 && { delay_ms: Math.ceil(delayMs) }),
    ...(atMs !== undefined && { at: new Date(atMs).toISOString() }),
  };
}

/** Reads the result of `jobJson`. Returns undefined for anything else. */
export function jobOfJson(json: unknown): QueueJobState | undefined {
  if (typeof json !== "object" || json === null) {
    return undefined;
  }
  const fields = json as Readonly<Record<string, unknown>>;
  const { attempts, last_error: error = "", delay_ms: delayMs = 0, at, ...others } = fields;
  const isError = typeof error === "string" && Buffer.byteLength(error) <= jobErrorBytesMax;
  const hasNumbers = isUpTo(attempts, attemptsMax) && isUpTo(delayMs, restMsMax);
  if (!isError || !hasNumbers || Object.keys(others).length > 0) {
    return undefined;
  }
  const job = { attempts, error, delayMs, deadLetter: null };
  if (at === undefined) {
    return job;
  }
  const atMs = typeof at === "string" ? parseTime(at) : undefined;
  return atMs === undefined ? undefined : { ...job, atMs };
}

const timePattern =
  /^(\d{4}-\d\d-\d\d)T(?:[01]\d|2[0-3]):[0-5]\d:[0-5]\d(?:\.\d{1,3}(\d{0,6}))?(?:Z|[+-]\d\d:\d\d)$/i;

/** Reads a time in the form of RFC 3339, rounded up. Returns undefined for any other text. */
export function parseTime(text: string): number | undefined {
  const [, day, rest = ""] = timePattern.exec(text) ?? [];
  const atMs = Date.parse(text.toUpperCase());
  // `Date.parse` takes February 30 for a day in March.
  const isReal =
    day !== undefined && !Number.isNaN(atMs) && new Date(day).toJSON()?.startsWith(day);
  return isReal ? atMs + Number(Number(rest) > 0) : undefined;
}

function isUpTo(value: unknown, max: number): value is number {
  return typeof value === "number" && Number.isInteger(value) && value >= 0 && value <= max;
}
