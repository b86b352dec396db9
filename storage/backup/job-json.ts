/** The state of a job as `job_state`: lists and exports have it, and puts accept it. */
import { delayMsMax, jobErrorBytesMax, type QueueJobState } from "../commands/job-state.ts";

/** The JSON form of a `QueueJobState`. */
export interface JobJson {
  readonly attempts: number;
  readonly last_error?: string;
  readonly delay_ms?: number;
}

/** Describes that form in error messages. */
export const jobJsonForm = `an object with the integers attempts and delay_ms (up to a year), and last_error of up to ${jobErrorBytesMax} bytes`;

/** A new leader extends deadlines, so the rest of a delay can be above the maximum. */
const restMsMax = delayMsMax + 86_400_000;
const attemptsMax = 2 ** 32;

/** Converts a state to JSON. A job without attempts left is buried after one more failure. */
export function jobJson({ attempts, error, delayMs }: QueueJobState): JobJson {
  return {
    attempts,
    ...(attempts > 0 && { last_error: error }),
    ...(delayMs > 0 && { delay_ms: Math.ceil(delayMs) }),
  };
}

/** Reads the result of `jobJson`. Returns undefined for anything else. */
export function jobOfJson(json: unknown): QueueJobState | undefined {
  if (typeof json !== "object" || json === null) {
    return undefined;
  }
  const fields = json as Readonly<Record<string, unknown>>;
  const { attempts, last_error: error = "", delay_ms: delayMs = 0, ...others } = fields;
  const isError = typeof error === "string" && Buffer.byteLength(error) <= jobErrorBytesMax;
  const hasNumbers = isUpTo(attempts, attemptsMax) && isUpTo(delayMs, restMsMax);
  return isError && hasNumbers && Object.keys(others).length === 0
    ? { attempts, error, delayMs, deadLetter: null }
    : undefined;
}

function isUpTo(value: unknown, max: number): value is number {
  return typeof value === "number" && Number.isInteger(value) && value >= 0 && value <= max;
}
