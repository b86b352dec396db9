import { randomBytes } from "node:crypto";
import type { FastifyReply, FastifyRequest } from "fastify";
import { takesLargeValues } from "../../../data/keyspace/limits.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { BodyStream } from "../forms/body-stream.ts";
import { idempotencyOf } from "../forms/conditions.ts";
import { jsonKey } from "../forms/json-values.ts";
import { parseTarget } from "../forms/keys.ts";
import { queryForm, switchParameter } from "../forms/query.ts";
import { sendJson } from "../kit/responses.ts";
import { callOf, type RouteDocs, type Routes, withKey64 } from "../kit/route-kit.ts";
import { SingleReply } from "../kv/key-request.ts";
import { acceptAnyType, readRawBodies } from "../kv/routes.ts";
import { putStream } from "../kv/upload.ts";
import { put, writeForms } from "../kv/writes.ts";
import { enqueueDocs } from "./docs.ts";

const bareRoute = "/v1/queues";

/** Adds `PUT /v1/queues/{prefix}`, which stores its body like any put, under a new name. */
export const enqueueRoutes: Routes = (app, kit) => {
  readRawBodies(app, kit);
  const {
    previous: _previous,
    redirect: _redirect,
    job_state: _jobState,
    ...parameters
  } = writeForms(kit).put.parameters;
  const queries = queryForm({
    ...parameters,
    name_only: switchParameter(
      "Store nothing. The body proposes a name, and the answer is the first key that this Idempotency-Key has got.",
    ),
  });
  const nextName = jobNames();
  const onPut = async (request: FastifyRequest, reply: FastifyReply): Promise<void> => {
    const { key: prefix, query } = parseTarget(request.raw.url, bareRoute, queries);
    // The put compares the body, which may not have arrived yet.
    const idempotency = idempotencyOf(request, new Uint8Array(0));
    const call = callOf(request, query.timeout);
    if (query.name_only) {
      const { body: name } = request;
      if (!(name instanceof Uint8Array) || name.length === 0) {
        throw new ServiceError("bad_request", "name_only needs a name for the job as its body");
      }
      const first = await kit.queues.keyOfNewJob(prefix, name, call, idempotency);
      return sendJson(reply, request.exchange, 200, jsonKey(first));
    }
    const key = await kit.queues.keyOfNewJob(prefix, nextName(), call, idempotency);
    const form = { ...query, previous: false, redirect: false, job_state: null };
    const write = { request, reply: new SingleReply(reply), key, form, isKeyNew: true };
    const { body } = request;
    return body instanceof BodyStream ? putStream(kit, write, body) : put(kit, write);
  };
  const { limits } = kit.keyspace;
  const streamed = takesLargeValues(limits) ? { heldBodyBytesMax: limits.valueBytesMax } : {};
  const add = (url: string, docs: RouteDocs): void => {
    app.put(
      url,
      { onRequest: acceptAnyType, config: { access: "user", docs, ...streamed } },
      onPut,
    );
  };
  add(`${bareRoute}/*`, enqueueDocs(queries));
  add(bareRoute, withKey64(enqueueDocs(queries)));
};

/**
 * Returns a function whose names sort after its earlier ones, and among those that clients choose:
 * the time, a counter for jobs of the same millisecond, and a random part.
 */
function jobNames(): () => Uint8Array {
  let latestMs = 0;
  let count = 0;
  return () => {
    const timeMs = Date.now();
    count = timeMs > latestMs ? 0 : count + 1;
    latestMs = Math.max(timeMs, latestMs);
    const order = `${String(latestMs).padStart(15, "0")}-${String(count).padStart(6, "0")}`;
    return Buffer.from(`${order}-${randomBytes(6).toString("hex")}`);
  };
}
