import type { TtlChange } from "../../../../storage/commands/commands.ts";
import { jobJsonForm, jobOfJson } from "../../../../storage/backup/job-json.ts";
import { delayMsMax, type MaybeJob, newJob } from "../../../../storage/commands/job-state.ts";
import { ServiceError } from "../../../base/api/errors.ts";

/** Describes the delay of a put. */
export const delayDescription = "No take gets the key before this time has passed. Up to a year.";

/** Describes the `job_state` of a put. */
export const jobStateDescription =
  "Copies a job: its `job_state` from a list, in place of `delay`.";

/** Returns the part of a put that copies the state of a job. Its delay may outlast its key. */
export function copiedJobOf(json: unknown, hasDelay: boolean): MaybeJob {
  const job = jobOfJson(json);
  if (job === undefined || hasDelay) {
    const detail = hasDelay ? "does not go with delay" : `must be ${jobJsonForm}`;
    throw new ServiceError("bad_request", `job_state ${detail}`);
  }
  return job.attempts + job.delayMs > 0 ? { job } : {};
}

/** Returns the part of a put that gives its key a delay. Throws if no worker could get the key. */
export function delayOf(delayMs: number | null, ttl: TtlChange): MaybeJob {
  if (delayMs === null || delayMs === 0) {
    return {};
  }
  if (delayMs > delayMsMax) {
    throw new ServiceError("bad_request", "a delay is at most 366d");
  }
  const ttlMs = typeof ttl === "object" && ttl !== null && "initialMs" in ttl ? ttl.initialMs : ttl;
  if (typeof ttlMs === "number" && ttlMs <= delayMs) {
    const detail = "the key would expire before its delay ends; give it a longer ttl, or none";
    throw new ServiceError("bad_request", detail);
  }
  return { job: { ...newJob, delayMs } };
}
