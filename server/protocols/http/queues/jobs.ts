import type { FastifyReply, FastifyRequest } from "fastify";
import { type Static, Type } from "../../../../cluster/documents/schema.ts";
import { jobJson } from "../../../../storage/backup/records/job-json.ts";
import { jobErrorBytesMax, type QueueJobState } from "../../../../storage/commands/job-state.ts";
import { endOfPrefix } from "../../../../storage/disk/key-ranges.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import type { JobFailure } from "../../../data/queues/queues.ts";
import { checkedKey } from "../../../data/keyspace/limits.ts";
import { listJobs } from "../../../data/queues/job-list.ts";
import { checkQueue } from "../../../data/queues/policy.ts";
import { idempotencyOf } from "../forms/conditions.ts";
import { cursorParameter, readCursor, writeCursor } from "../forms/cursor.ts";
import { startAt, startMembersOf } from "../forms/delay.ts";
import { durationPattern } from "../forms/duration.ts";
import { revisionOf } from "../forms/json-input.ts";
import { jsonKey, keySchema } from "../forms/json-values.ts";
import { parseTarget } from "../forms/keys.ts";
import {
  numberParameter,
  type Parameter,
  queryForm,
  switchParameter,
  textParameter,
} from "../forms/query.ts";
import { refuseUnreadConditions, revisionHeaders } from "../forms/unread-input.ts";
import { replayHeader, sendJson } from "../kit/responses.ts";
import {
  callOf,
  commonParameters,
  commonProblems,
  idempotencyHeader,
  json,
  key64Parameter,
  problem,
  type RouteDocs,
  type RouteKit,
  type Routes,
  withKey64,
} from "../kit/route-kit.ts";

const bareRoute = "/v1/queues";
const listedJobs = 100;

const failBody = Type.Object(
  {
    error: Type.Optional(Type.String(`The reason. Its first ${jobErrorBytesMax} bytes are kept.`)),
    final: Type.Optional(Type.Boolean("Move the job to the `failed` of its take now.")),
    delay: Type.Optional(
      Type.String({
        pattern: durationPattern,
        description: "Time until the next attempt, in place of the backoff.",
      }),
    ),
    at: Type.Optional(Type.String("Or its time of day, such as 2027-03-01T09:00:00Z.")),
  },
  { additionalProperties: false },
);
type Fail = { readonly Body: Static<typeof failBody> };

/** Adds the routes that show the jobs of a queue (`GET`), and report a failure (`PATCH`). */
export const jobStateRoutes: Routes = (app, kit) => {
  const forms = formsOf(kit);
  const add = (url: string, described: (docs: RouteDocs) => RouteDocs): void => {
    const config = (docs: RouteDocs) => ({ access: "user", docs: described(docs) }) as const;
    app.get(url, { config: config(showDocs(forms)) }, (request, reply) =>
      onShow(kit, forms, request, reply),
    );
    app.patch<Fail>(
      url,
      { schema: { body: failBody }, config: config(failDocs(forms)) },
      (request, reply) => onFail(kit, forms, request, reply),
    );
  };
  add(`${bareRoute}/*`, (docs) => docs);
  add(bareRoute, withKey64);
};

/** Returns the query parameter `token` of a claim. */
export function tokenParameter(): Parameter<string | null> {
  return textParameter({
    description: "The token that was returned when the key was taken. Required.",
    allowed: "the token that taking the key gave",
    pattern: "^[0-9]+$",
    otherwise: null,
    read: (text) => text,
  });
}

function formsOf({ config }: RouteKit) {
  const common = { ...commonParameters(config), key64: key64Parameter() };
  return {
    show: queryForm({
      ...common,
      jobs: switchParameter("List the jobs instead of counting them."),
      limit: numberParameter({
        description: `Maximum number of jobs in this page. Default for a list: ${listedJobs}.`,
        otherwise: null,
        min: 1,
        max: config.pageItemsMax,
        limit: "pageItems",
      }),
      cursor: cursorParameter(),
    }),
    fail: queryForm({ ...common, token: tokenParameter() }),
  };
}

type Forms = ReturnType<typeof formsOf>;

async function onShow(kit: RouteKit, forms: Forms, request: FastifyRequest, reply: FastifyReply) {
  const { key: prefix, query } = parseTarget(request.raw.url, bareRoute, forms.show);
  const { limits } = kit.keyspace;
  // A list names its keys, so it can have any prefix, such as the key of one job.
  (query.jobs ? checkedKey : checkQueue)(prefix, limits);
  const start =
    query.cursor === null ? prefix : readCursor(query.cursor, prefix, endOfPrefix(prefix));
  const limit = Math.min(query.limit ?? (query.jobs ? listedJobs : Infinity), limits.pageItemsMax);
  const call = callOf(request, query.timeout);
  const { jobs, next } = await listJobs(kit.keyspace, { prefix, start, limit }, call);
  const rest = next === null ? { more: false } : { more: true, next_cursor: writeCursor(next) };
  if (query.jobs) {
    const items = jobs.map((job) => ({
      ...jsonKey(job.key),
      state: job.state,
      ...jsonJob(job),
      ...(job.attempts > 0 && { last_error: job.error }),
    }));
    return sendJson(reply, request.exchange, 200, { items, ...rest });
  }
  const counts = { waiting: 0, delayed: 0, taken: 0 };
  jobs.forEach(({ state }) => (counts[state] += 1));
  sendJson(reply, request.exchange, 200, { ...counts, ...rest });
}

async function onFail(
  kit: RouteKit,
  forms: Forms,
  request: FastifyRequest<Fail>,
  reply: FastifyReply,
) {
  const { key, query } = parseTarget(request.raw.url, bareRoute, forms.fail);
  refuseUnreadConditions(request, revisionHeaders);
  if (query.token === null) {
    throw new ServiceError("bad_request", "a failure needs the token of the claim: ?token=");
  }
  const text = Buffer.from(request.body.error ?? "");
  // A stream holds back the bytes of a character that was cut.
  const error = new TextDecoder().decode(text.subarray(0, jobErrorBytesMax), { stream: true });
  const { job, replayed, expiresFirst } = await kit.queues.fail(
    {
      type: "fail",
      key,
      token: revisionOf(query.token, "token"),
      error,
      ...planOf(request.body),
    },
    callOf(request, query.timeout),
    // Releases without `final`, `delay` and `at` compare only the reason.
    idempotencyOf(request, Buffer.concat([text, Buffer.from(failureOptionsText(request.body))])),
  );
  const letter = job.deadLetter && jsonKey(job.deadLetter);
  const body = {
    ...jsonKey(key),
    state: letter ? "failed" : expiresFirst ? "expiring" : job.delayMs > 0 ? "delayed" : "waiting",
    ...jsonJob(job),
    ...(letter && ("key" in letter ? { failed_key: letter.key } : { failed_key64: letter.key64 })),
  };
  sendJson(reply, request.exchange, 200, body, replayHeader(request, replayed));
}

function failureOptionsText({ final = false, delay, at }: Fail["Body"]): string {
  return final || (delay ?? at) !== undefined ? JSON.stringify([final, delay, at]) : "";
}

/** Returns what a worker asks to follow its failure. */
function planOf(body: Fail["Body"]): Partial<JobFailure> {
  const { delay, at } = startMembersOf(body);
  const count = Number(body.final === true) + Number(delay !== null) + Number(at !== null);
  if (count > 1) {
    throw new ServiceError("bad_request", "final, delay and at do not go with each other");
  }
  const start = typeof delay === "number" ? { delayMs: delay } : at === null ? null : startAt(at);
  return { isFinal: body.final === true, start };
}

function jsonJob(job: QueueJobState) {
  const { last_error: _, ...members } = jobJson(job);
  return members;
}

const tags = ["queues"];
const failures = { ...commonProblems, 414: problem("`key_too_long`") };
const jobMembers = {
  ...keySchema,
  attempts: Type.Integer({ description: "Number of failed attempts." }),
  delay_ms: Type.Optional(Type.Integer({ description: "Time until a take can get the job." })),
  at: Type.Optional(Type.String("The time of day at which the delay ends, if it follows one.")),
};

function showDocs({ show }: Forms): RouteDocs {
  const count = Type.Optional(Type.Integer());
  const job = Type.Object({
    ...jobMembers,
    state: Type.String({
      enum: ["waiting", "delayed", "taken"],
      description: "A waiting job is free to take.",
    }),
    last_error: Type.Optional(Type.String()),
  });
  return {
    id: "showQueue",
    summary: "Count or list the jobs of a queue",
    description:
      "Each answer covers one page of the queue. While `more` is true, send `next_cursor` as `cursor`, and add up the numbers.",
    example: { key: "jobs/" },
    tags,
    query: show,
    responses: {
      ...failures,
      200: json(
        "The numbers, or `items` with `jobs=true`.",
        Type.Object({
          waiting: Type.Integer("The number of jobs on this page that are free to take."),
          delayed: count,
          taken: count,
          items: Type.Optional(Type.Array(job)),
          more: Type.Boolean(),
          next_cursor: Type.Optional(Type.String()),
        }),
      ),
    },
  };
}

function failDocs({ fail }: Forms): RouteDocs {
  return {
    id: "failJob",
    summary: "Report that a job has failed",
    description:
      "Counts an attempt and ends the claim. The job returns after the `backoff` of its take. After its last attempt, or if it would expire before the next one, it moves to the prefix `failed`.",
    example: { key: "jobs/1", token: "17" },
    tags,
    query: fail,
    required: ["token"],
    body: { error: "the mail server has refused" },
    headers: idempotencyHeader,
    responses: {
      ...failures,
      200: json(
        "The new state of the job.",
        Type.Object({
          ...jobMembers,
          state: Type.String({
            enum: ["waiting", "delayed", "failed", "expiring"],
            description: "`expiring`: its time to live ends before its next attempt.",
          }),
          failed_key: Type.Optional(Type.String("The key of the dead letter.")),
          failed_key64: Type.Optional(Type.String("Or its bytes in base64url.")),
        }),
      ),
      404: problem("`not_found`: somebody has deleted the job."),
      412: problem("`lock_lost`: your time was up, and the key may be somebody else's."),
    },
  };
}
