import type { FastifyError, FastifyReply, FastifyRequest } from "fastify";
import { type ErrorCode, errorForClient, ServiceError } from "../../../base/api/errors.ts";
import { problemOf } from "../forms/problem.ts";
import { sessionHeader } from "../forms/session-token.ts";
import { refuseAsEvent } from "./event-source.ts";
import type { Call } from "../../../data/keyspace/call.ts";
import type { Log } from "../../../base/runtime/log.ts";
import { answerEarly, isReceiving } from "./early-answer.ts";

/** Answers a request with `application/problem+json`. All routes and Fastify itself use it. */
export function answerProblem(
  thrown: unknown,
  request: FastifyRequest,
  reply: FastifyReply,
  log: Log,
): void {
  const error = asServiceError(thrown, request.raw.url);
  if (error.status === 500) {
    log.error({ request: request.id, method: request.method, error: thrown }, "request failed");
  }
  const problem = problemOf(error, request.id);
  if (refuseAsEvent(request.raw, reply.raw, problem)) {
    reply.hijack();
    return;
  }
  const { retryAfterMs } = error.options;
  if (retryAfterMs !== undefined) {
    void reply.header("retry-after", String(Math.max(1, Math.ceil(retryAfterMs / 1000))));
  }
  if (error.code === "unauthenticated") {
    void reply.header("www-authenticate", "Bearer");
  }
  // A refusal can show the state of a key. Some errors come before the exchange exists.
  const [name, token] = sessionHeader(
    request.headers,
    (request.exchange as Call | null)?.seen ?? null,
  );
  if (name !== undefined) {
    void reply.header(name, token);
  }
  const body = Buffer.from(JSON.stringify(problem));
  void reply
    .code(error.status)
    .header("content-type", "application/problem+json")
    .header("cache-control", "no-store")
    .header("x-request-id", request.id);
  if (isReceiving(request.raw)) {
    reply.hijack();
    answerEarly(request.raw, reply.raw, {
      status: error.status,
      headers: reply.getHeaders(),
      body,
    });
  } else {
    void reply.send(body);
  }
}

/** Codes and messages for clients by the code of Fastify's error. */
const fastifyCodes: Readonly<Record<string, readonly [ErrorCode, string]>> = {
  FST_ERR_BAD_URL: [
    "bad_key",
    "the path has a broken % escape, or its bytes are not UTF-8; write % itself as %25",
  ],
  FST_ERR_MAX_PARAM_LENGTH: ["key_too_long", "the path is longer than any key may be"],
  FST_ERR_CTP_INVALID_MEDIA_TYPE: [
    "unsupported_media_type",
    "the route does not take this Content-Type; JSON has application/json",
  ],
  FST_ERR_CTP_EMPTY_JSON_BODY: ["bad_request", "the body is empty; this route takes JSON"],
  FST_ERR_CTP_INVALID_JSON_BODY: ["bad_request", "the body is not JSON, or nested too deep"],
};

/** The paths of the routes that also take `?key64=`. */
const keyPaths = /^(https?:\/\/[^/]*)?\/v1\/(kv|locks|queues|ttl-groups|cluster\/ring)\//;

/** Converts any exception, also one of Fastify, to the error that the client gets. */
export function asServiceError(thrown: unknown, target = ""): ServiceError {
  if (thrown instanceof ServiceError) {
    return thrown;
  }
  if (isFastifyError(thrown)) {
    const known = fastifyCodes[thrown.code];
    if (known !== undefined) {
      const hasKey64 = thrown.code === "FST_ERR_BAD_URL" && keyPaths.test(target);
      const advice = hasKey64 ? ", or name the key by ?key64=<base64url of its bytes>" : "";
      return new ServiceError(known[0], `${known[1]}${advice}`, { cause: thrown });
    }
    const status = thrown.statusCode ?? 500;
    if (status >= 400 && status < 500) {
      return new ServiceError("bad_request", thrown.message, { cause: thrown });
    }
  }
  return errorForClient(thrown);
}

function isFastifyError(thrown: unknown): thrown is FastifyError {
  return thrown instanceof Error && "code" in thrown && typeof thrown.code === "string";
}
