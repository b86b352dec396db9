import { jobJsonForm, jobOfJson, parseTime } from "../../../../storage/backup/records/job-json.ts";
import type { PutCommand, TtlChange } from "../../../../storage/commands/commands.ts";
import {
  delayMsMax,
  type JobStart,
  newJob,
  unlessNew,
  withStart,
} from "../../../../storage/commands/job-state.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { limitText } from "../../../base/api/limits.ts";
import { parseDuration } from "../../../base/runtime/duration.ts";
import { durationForm, durationPattern, durationExcess } from "./duration.ts";

/** Describes the delay of a put. */
export const delayDescription =
  "No take gets the key before this time has passed. Up to a year. `keep` lets a delay go on, which is the default if the put requires a revision.";

/** The pattern of the delay of a put. */
export const delayPattern = `^keep$|${durationPattern}`;

/** Describes the allowed values of `delay` in error messages. */
export const delayForm = `${durationForm}; at most ${delayMsMax}ms; or keep`;

/** Describes the `at` of a put. */
export const atDescription =
  "No take gets the key before this time of day, such as 2027-03-01T09:00:00Z. Up to a year ahead.";

/** Describes the allowed values of `at` in error messages. */
export const atForm =
  "a time with its zone, such as 2027-03-01T09:00:00Z; in a URL, write + as %2B";

/** Describes the `job_state` of a put. */
export const jobStateDescription =
  "Copies a job: its `job_state` from a list, in place of `delay`.";

/** The members of a put that concern its job. At most one may be set. */
export interface JobMembers {
  readonly delay: number | "keep" | null;
  readonly at: number | null;
  readonly job_state: unknown;
}

/** The properties of a put on which the meaning of `JobMembers` depends. */
export interface PutFacts {
  readonly ttl: TtlChange;
  /** Whether the put requires the key to be as its client has read it. */
  readonly isWriteBack: boolean;
}

/** Parses the delay of a put. Returns undefined if the text is malformed. */
export function parseDelay(text: string): number | "keep" | undefined {
  const delayMs = parseDuration(text) ?? Infinity;
  return text === "keep" ? text : delayMs <= delayMsMax ? delayMs : undefined;
}

/** Names the limit of delays if the text is a duration beyond it. */
export function delayExcess(text: string): string | null {
  return durationExcess(text, "delay", delayMsMax);
}

/** Reads the members `delay` and `at` of a JSON object. */
export function startMembersOf(json: {
  readonly delay?: string;
  readonly at?: string;
}): Pick<JobMembers, "delay" | "at"> {
  const delay = json.delay === undefined ? null : parseDelay(json.delay);
  const at = json.at === undefined ? null : parseTime(json.at);
  if (delay === undefined || at === undefined) {
    const detail =
      at === undefined
        ? `at must be ${atForm}`
        : `the delay is too large; ${limitText("delay", delayMsMax)}`;
    throw new ServiceError("bad_request", detail);
  }
  return { delay, at };
}

/** Returns the start of a job at a time of day. A time that has passed gives no delay. */
export function startAt(atMs: number): JobStart {
  const delayMs = atMs - Date.now();
  if (delayMs > delayMsMax) {
    throw new ServiceError("bad_request", "at can be at most 366d ahead");
  }
  return delayMs > 0 ? { delayMs, atMs } : { delayMs: 0 };
}

/** Returns the part of a put that concerns its job. Throws if no worker could get the key. */
export function jobOfPut(
  { delay, at, job_state: copied }: JobMembers,
  { ttl, isWriteBack }: PutFacts,
): Pick<PutCommand, "job" | "keepsDelay" | "expiresAtMs"> {
  if (Number(delay !== null) + Number(at !== null) + Number(copied !== null) > 1) {
    throw new ServiceError("bad_request", "delay, at and job_state do not go with each other");
  }
  if (copied !== null) {
    return copiedJobOf(copied);
  }
  if (delay === "keep") {
    return keptDelay(ttl);
  }
  const start = at === null ? delay !== null && { delayMs: delay } : startAt(at);
  if (start === false) {
    return isWriteBack ? keptDelay(ttl) : {};
  }
  const ttlMs = typeof ttl === "object" && ttl !== null && "initialMs" in ttl ? ttl.initialMs : ttl;
  if (typeof ttlMs === "number" && start.delayMs > 0 && ttlMs <= start.delayMs) {
    const detail = "the key would expire before its delay ends; give it a longer ttl, or none";
    throw new ServiceError("bad_request", detail);
  }
  // Even without a delay, the state tells the shard that the job's holder asks for another run.
  return { job: withStart(newJob, start) };
}

/** Returns the part of a put that keeps a delay. Only the shard knows when that ends. */
function keptDelay(ttl: TtlChange): Pick<PutCommand, "keepsDelay" | "expiresAtMs"> {
  return typeof ttl === "number"
    ? { keepsDelay: true, expiresAtMs: Date.now() + ttl }
    : { keepsDelay: true };
}

/** Returns the part of a put that copies the state of a job. Its delay may outlast its key. */
function copiedJobOf(json: unknown): Pick<PutCommand, "job"> {
  const given = jobOfJson(json);
  if (given === undefined) {
    throw new ServiceError("bad_request", `job_state must be ${jobJsonForm}`);
  }
  const job = unlessNew(given.atMs === undefined ? given : withStart(given, startAt(given.atMs)));
  return job === undefined ? {} : { job };
}
