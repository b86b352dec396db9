import { isMet } from "../../../storage/commands/commands.ts";
import type { LiveRecord, QueryResultOf } from "../../../storage/commands/queries.ts";
import { missingKey, ServiceError } from "../../api/errors.ts";
import { conditionOf } from "../forms/conditions.ts";
import { recordHeaders, servedHeaders } from "./answers.ts";
import { redirectParameter } from "./writes.ts";
import { problemOf } from "../forms/problem.ts";
import { durationParameter, queryForm } from "../forms/query.ts";
import { inertHeaders } from "../kit/browsers.ts";
import type { KeyReply, KeyRequest } from "./key-request.ts";
import {
  callOf,
  consistencyOf,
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
  readonly request: KeyRequest;
  readonly reply: KeyReply;
  readonly key: Uint8Array;
  readonly form: ReturnType<ReturnType<typeof getForm>["parse"]>;
}

type GetResult = QueryResultOf<"get">;

/**
 * Answers GET and HEAD with the value of a key. If `If-None-Match` shows that the client already
 * has the value, the answer is 304.
 *
 * With `?wait=`, the function first waits until the answer changes: until the key has a new value,
 * or until a missing key exists.
 */
export async function get(kit: RouteKit, read: ReadRequest): Promise<void> {
  const { request, reply, key, form } = read;
  const condition = conditionOf(request.headers);
  const isMatch = request.headers["if-match"] !== undefined;
  if (form.wait !== null && isMatch) {
    throw new ServiceError("bad_request", "wait works with If-None-Match, but not with If-Match");
  }
  const consistency = consistencyOf(form.consistency, request.headers);
  const call = callOf(request, form.timeout);
  // Without a condition, the client waits until the key exists.
  const isAwaited = (record: LiveRecord | null): boolean =>
    isMet(condition ?? { type: "present" }, record);
  const signal = form.wait === null ? null : streamSignal(request, form.wait);
  const served = await (signal === null
    ? kit.keyspace.query({ type: "get", key }, consistency, call)
    : kit.keyspace.waitFor({ key, consistency, isAwaited, signal }, call));
  if (condition === null || isMet(condition, served.value.record)) {
    sendRecord(request, reply, served);
  } else if (isMatch) {
    throw new ServiceError("precondition_failed", "the key has none of the revisions in If-Match");
  } else {
    sendNotModified(request, reply, served);
  }
}

function sendRecord(request: KeyRequest, reply: KeyReply, served: Served<GetResult>): void {
  const { record } = served.value;
  const headers = servedHeaders(request, reply, served);
  if (record === null) {
    const problem = problemOf(missingKey(served.shard), request.id);
    const body = Buffer.from(JSON.stringify(problem));
    headers.push("Content-Type", "application/problem+json", "Content-Length", String(body.length));
    reply.send(404, headers, request.method === "HEAD" ? null : body);
    return;
  }
  recordHeaders(headers, record);
  headers.push("Content-Type", record.contentType, "Content-Length", String(record.value.length));
  headers.push(...inertHeaders);
  reply.send(200, headers, request.method === "HEAD" ? null : record.value);
}

function sendNotModified(request: KeyRequest, reply: KeyReply, served: Served<GetResult>): void {
  const headers = servedHeaders(request, reply, served);
  if (served.value.record !== null) {
    recordHeaders(headers, served.value.record);
  }
  reply.send(304, headers, null);
}
