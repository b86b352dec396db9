import type { FastifyReply, FastifyRequest } from "fastify";
import { type Condition, isMet } from "../../../storage/commands/commands.ts";
import type { QueryResult } from "../../../storage/commands/queries.ts";
import { InvariantViolation } from "../../../cluster/assert.ts";
import { missingKey, problemOf, ServiceError } from "../../api/errors.ts";
import { conditionOf } from "../forms/conditions.ts";
import { recordHeaders, servedHeaders } from "./answers.ts";
import { redirectParameter } from "./writes.ts";
import { untilChanged } from "./long-poll.ts";
import { durationParameter, queryForm } from "../forms/query.ts";
import { inertHeaders } from "../kit/browsers.ts";
import { sendRaw } from "../kit/responses.ts";
import {
  consistencyOf,
  contextOf,
  key64Parameter,
  readParameters,
  type RouteKit,
  streamSignal,
} from "../kit/route-kit.ts";
import type { Served } from "../../api/service.ts";

/** Returns the query parameters of GET and HEAD for one key. */
export function getForm(kit: RouteKit) {
  return queryForm({
    ...readParameters(kit.config),
    key64: key64Parameter(),
    redirect: redirectParameter(),
    wait: durationParameter(
      "Wait this long for the key to exist; with If-None-Match, for it to change.",
      kit.config.requestTimeoutMaxMs,
    ),
  });
}

/** A GET or HEAD request for one key. */
export interface ReadRequest {
  readonly request: FastifyRequest;
  readonly reply: FastifyReply;
  readonly key: Uint8Array;
  readonly form: ReturnType<ReturnType<typeof getForm>["parse"]>;
}

type GetResult = Extract<QueryResult, { type: "get" }>;

/**
 * Answers GET and HEAD with the value of a key. If `If-None-Match` shows that the client already
 * has the value, the answer is 304.
 *
 * With `?wait=`, the function first waits until the answer changes: until the key has a new value,
 * or until a missing key exists.
 */
export async function get(kit: RouteKit, read: ReadRequest): Promise<void> {
  const { request, reply, form } = read;
  const condition = conditionOf(request.headers);
  const isMatch = request.headers["if-match"] !== undefined;
  if (form.wait !== null && isMatch) {
    throw new ServiceError("bad_request", "wait works with If-None-Match, but not with If-Match");
  }
  let served = asGet(await readKey(kit, read));
  if (form.wait !== null && !isAwaited(condition, served.value)) {
    request.exchange.becomeWatcher();
    served = await untilChanged({
      kit,
      key: read.key,
      present: served,
      hasChanged: (result) => isAwaited(condition, result),
      read: () => readKey(kit, read).then(asGet),
      context: contextOf(kit, request, form.timeout),
      signal: streamSignal(kit, request, form.wait),
      nextTurn: () => request.exchange.nextTurn(),
    });
  }
  if (condition === null || isMet(condition, served.value.record)) {
    sendRecord(request, reply, served);
  } else if (isMatch) {
    throw new ServiceError("precondition_failed", "the key has none of the revisions in If-Match");
  } else {
    sendNotModified(request, reply, served);
  }
}

/**
 * Returns whether this result ends the wait of the client. Without a condition, the client waits
 * until the key exists.
 */
function isAwaited(condition: Condition | null, { record }: GetResult): boolean {
  return condition === null ? record !== null : isMet(condition, record);
}

function readKey(kit: RouteKit, { request, key, form }: ReadRequest): Promise<Served<QueryResult>> {
  return kit.service.query(
    key,
    { type: "get", key },
    consistencyOf(form.consistency, request.headers),
    contextOf(kit, request, form.timeout),
  );
}

function asGet({ value, shard, servedBy, stalenessMs }: Served<QueryResult>): Served<GetResult> {
  if (value.type !== "get") {
    throw new InvariantViolation(`a get was answered with ${value.type}`);
  }
  return { value, shard, servedBy, stalenessMs };
}

function sendRecord(request: FastifyRequest, reply: FastifyReply, served: Served<GetResult>): void {
  const { record } = served.value;
  const headers = servedHeaders(request, served);
  if (record === null) {
    const problem = problemOf(missingKey(served.shard), request.id);
    const body = Buffer.from(JSON.stringify(problem));
    headers.push("Content-Type", "application/problem+json", "Content-Length", String(body.length));
    sendRaw(reply, 404, headers, request.method === "HEAD" ? null : body);
    return;
  }
  recordHeaders(headers, record);
  headers.push("Content-Type", record.contentType, "Content-Length", String(record.value.length));
  headers.push(...inertHeaders);
  sendRaw(reply, 200, headers, request.method === "HEAD" ? null : record.value);
}

function sendNotModified(
  request: FastifyRequest,
  reply: FastifyReply,
  served: Served<GetResult>,
): void {
  const headers = servedHeaders(request, served);
  if (served.value.record !== null) {
    recordHeaders(headers, served.value.record);
  }
  sendRaw(reply, 304, headers, null);
}
