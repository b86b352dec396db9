import type { FastifyReply, FastifyRequest } from "fastify";
import { clientOf } from "../../../base/api/client-name.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { readBody } from "../forms/body-reader.ts";
import { idempotencyOf } from "../forms/conditions.ts";
import { revisionOf } from "../forms/json-input.ts";
import { jsonKey, jsonRecord } from "../forms/json-values.ts";
import { parseTarget } from "../forms/keys.ts";
import {
  durationParameter,
  keyParameter,
  lifetimeParameter,
  numberParameter,
  queryForm,
  textParameter,
} from "../forms/query.ts";
import {
  membersOfBody,
  parametersBytesMax,
  refuseUnreadBody,
  refuseUnreadConditions,
  revisionHeaders,
} from "../forms/unread-input.ts";
import { replayHeader, sendJson } from "../kit/responses.ts";
import {
  callOf,
  commonParameters,
  key64Parameter,
  type RouteDocs,
  type RouteKit,
  type Routes,
  withKey64,
} from "../kit/route-kit.ts";
import { finishDocs, takeDocs } from "./docs.ts";
import { tokenParameter } from "./jobs.ts";
import { delayMsMax } from "../../../../storage/commands/job-state.ts";
import type { QueuePolicy, TakenKey } from "../../../base/api/service.ts";
import { takenKeysMax } from "../../../base/api/take-limits.ts";
import { sendChange } from "../kv/answers.ts";
import type { KeyHandler } from "../kv/handlers.ts";
import { type HttpKeyRequest, type KeyReply, SingleReply } from "../kv/key-request.ts";
import { acceptAnyType } from "../kv/routes.ts";

const bareRoute = "/v1/queues";
const ownerCharactersMax = 256;
/** Time for which a client has a key if the request has no `?ttl=`. */
const claimMs = 60_000;
/** Delay after the first failure if the request has `?attempts=` and no `?backoff=`. */
const backoffMs = 1000;

/**
 * Adds the routes of queues. `POST` takes the next key of the queue whose prefix is the rest of the
 * path. `DELETE` deletes a key that was taken. If the path is `/v1/queues`, the query parameter
 * `key64` has the prefix or the key.
 */
export const queueRoutes: Routes = (app, kit) => {
  // A job may have any content type, and a take must recognise it to name the right method.
  const limit = { bytesMax: parametersBytesMax, refusal: unwantedBody };
  app.removeAllContentTypeParsers();
  app.addContentTypeParser(/^/, (request, _payload, done) => readBody(request, limit, done));
  const forms = queueForms(kit);
  const take = takeDocs(forms.take);
  const finish = finishDocs(forms.finish);
  const onFinish = finishHandler(kit);
  const add = (url: string, docs: readonly [take: RouteDocs, finish: RouteDocs]): void => {
    app.post(
      url,
      { onRequest: acceptAnyType, config: { access: "user", docs: docs[0] } },
      (request, reply) => onTake(kit, forms, request, reply),
    );
    app.delete(url, { config: { access: "user", docs: docs[1] } }, (request, reply) =>
      onFinish(request, new SingleReply(reply)),
    );
  };
  add(`${bareRoute}/*`, [take, finish]);
  add(bareRoute, [withKey64(take), withKey64(finish)]);
};

function queueForms(kit: RouteKit) {
  const { requestTimeoutMaxMs } = kit.config;
  const common = { ...commonParameters(kit.config), key64: key64Parameter() };
  const owner = textParameter({
    description:
      "Name that others see as the holder of the key. By default the address of the client.",
    allowed: `1 to ${ownerCharactersMax} characters`,
    otherwise: null,
    read: (text) => {
      const { length } = Array.from(text);
      return length > 0 && length <= ownerCharactersMax ? text : undefined;
    },
  });
  return {
    take: queryForm({
      ...common,
      ttl: lifetimeParameter("Time for which the key is claimed. Default: 1m."),
      wait: durationParameter("Wait this long for a key.", requestTimeoutMaxMs, "timeout"),
      owner,
      count: numberParameter({
        description: "Take up to this many keys. The answer then has them in `items`.",
        otherwise: null,
        min: 1,
        max: takenKeysMax,
      }),
      attempts: numberParameter({
        description: "Number of attempts after which a job moves to `failed`.",
        otherwise: null,
        min: 1,
        max: 1_000_000,
      }),
      backoff: durationParameter(
        "Delay after the first failure. It doubles with each further one, up to 1h. Default with `attempts`: 1s.",
        delayMsMax,
        "delay",
      ),
      failed: keyParameter("Prefix of the dead letters.", kit.config.keyBytesMax),
    }),
    finish: queryForm({
      ...common,
      owner: { ...owner, description: "Has no effect, because the token names the claim." },
      token: tokenParameter(),
    }),
  };
}

type QueueForms = ReturnType<typeof queueForms>;

async function onTake(
  kit: RouteKit,
  forms: QueueForms,
  request: FastifyRequest,
  reply: FastifyReply,
): Promise<void> {
  const { key: prefix, query } = parseTarget(request.raw.url, bareRoute, forms.take);
  if (
    membersOfBody(request.body)?.every(([name]) => Object.hasOwn(forms.take.parameters, name)) !==
    true
  ) {
    throw unwantedBody();
  }
  const call = callOf(request, query.timeout);
  const ttlMs = query.ttl ?? claimMs;
  if (ttlMs < 1) {
    throw new ServiceError("bad_request", "ttl must be at least 1ms");
  }
  const owner = query.owner ?? clientOf({ remoteAddress: call.client });
  const waitMs = query.wait ?? 0;
  const idempotency = idempotencyOf(request, new Uint8Array(0));
  if (query.count !== null && idempotency !== null) {
    throw new ServiceError("bad_request", "a take with an Idempotency-Key cannot have a count");
  }
  const wanted = { prefix, owner, ttlMs, waitMs, policy: policyOf(query) };
  const taken =
    query.count === null
      ? [await kit.queues.take(wanted, call, idempotency)].filter((each) => each !== null)
      : await kit.queues.takeSeveral({ ...wanted, count: query.count }, call);
  const items = taken.map(jsonTaken);
  const [first] = items;
  if (first === undefined) {
    throw new ServiceError(
      "queue_empty",
      "no key with this prefix is free; ?wait=30s waits for one",
    );
  }
  const headers = replayHeader(request, taken[0]?.replayed === true);
  sendJson(reply, request.exchange, 200, query.count === null ? first : { items }, headers);
}

function unwantedBody(): ServiceError {
  const detail =
    "POST takes a job and DELETE finishes one, both without a body; to add a job, use PUT";
  return new ServiceError("bad_request", detail);
}

function jsonTaken({ key, record, owner, token, ttlMs }: TakenKey) {
  return {
    ...jsonKey(key),
    record: jsonRecord(record),
    owner,
    token: String(token),
    ttl_ms: ttlMs,
    attempt: (record.job?.attempts ?? 0) + 1,
    ...(record.job?.attempts ? { last_error: record.job.error } : {}),
  };
}

function policyOf(query: ReturnType<QueueForms["take"]["parse"]>): QueuePolicy | undefined {
  const { attempts, backoff, failed } = query;
  if ((attempts === null) !== (failed === null)) {
    const detail =
      "attempts and failed belong together: a job moves to the prefix in failed after its last attempt";
    throw new ServiceError("bad_request", detail);
  }
  const limit = attempts === null || failed === null ? null : { attempts, failed };
  return limit === null && backoff === null
    ? undefined
    : { backoffMs: backoff ?? backoffMs, limit };
}

/** Returns the handler that finishes a job, whether the request arrives alone or combined. */
export function finishHandler(kit: RouteKit): KeyHandler {
  const forms = queueForms(kit);
  return (request, reply) => finishJob(kit, forms, request, reply);
}

async function finishJob(
  kit: RouteKit,
  forms: QueueForms,
  request: HttpKeyRequest,
  reply: KeyReply,
): Promise<void> {
  const { key, query } = parseTarget(request.raw.url, bareRoute, forms.finish);
  // A program may send the answer of its take.
  refuseUnreadBody(request, ["key64", "owner", "ttl_ms", "last_error"]);
  refuseUnreadConditions(request, revisionHeaders);
  const call = callOf(request, query.timeout);
  if (query.token === null) {
    throw new ServiceError("bad_request", "a finish needs the token of the claim: ?token=");
  }
  const token = revisionOf(query.token, "token");
  const idempotency = idempotencyOf(request, new Uint8Array(0));
  // Writes that share a command also share its deadline.
  const coalescer = query.timeout === null ? request.coalescer : undefined;
  const served = await kit.queues.finish(key, token, call, idempotency, coalescer);
  const { deleted, rewritten, revision } = served.value.result;
  const body = JSON.stringify({ ...jsonKey(key), deleted, rewritten, revision: String(revision) });
  sendChange(request, reply, served, { status: 200, etag: null, body });
}
