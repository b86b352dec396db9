import type { FastifyReply, FastifyRequest } from "fastify";
import { ServiceError } from "../../../base/api/errors.ts";
import { checkedRange } from "../../../data/keyspace/listing.ts";
import { fenceOf, idempotencyOf } from "../forms/conditions.ts";
import { keyParameter, numberParameter, queryForm, textParameter } from "../forms/query.ts";
import { replayHeader, sendJson } from "../kit/responses.ts";
import { callOf, commonParameters, refuseBody, type RouteKit } from "../kit/route-kit.ts";
import { readCursor, writeCursor } from "../forms/cursor.ts";
import { boundParameters } from "./scan.ts";

/** Returns the query parameters of `DELETE /v1/kv?prefix=`. */
export function deletePrefixForm(kit: RouteKit) {
  const { keyBytesMax, pageItemsMax } = kit.config;
  return queryForm({
    ...commonParameters(kit.config),
    prefix: keyParameter("Delete the keys that begin with these bytes.", keyBytesMax),
    ...boundParameters(keyBytesMax),
    limit: numberParameter({
      description: "Maximum number of keys to delete.",
      otherwise: pageItemsMax,
      min: 1,
      max: pageItemsMax,
      limit: "pageItems",
    }),
    cursor: textParameter({
      description: "`next_cursor` of the previous answer, to continue after it.",
      allowed: "what next_cursor said",
      otherwise: null,
      read: (text) => text,
    }),
  });
}

type DeletePrefixForm = ReturnType<ReturnType<typeof deletePrefixForm>["parse"]>;

/** Answers `DELETE /v1/kv?prefix=`: deletes the first keys with a prefix, in byte order. */
export async function deletePrefix(
  kit: RouteKit,
  form: DeletePrefixForm,
  request: FastifyRequest,
  reply: FastifyReply,
): Promise<void> {
  const prefix = form.prefix ?? new Uint8Array(0);
  refuseBody(request.body, "DELETE");
  if (request.headers["if-match"] !== undefined || request.headers["if-none-match"] !== undefined) {
    throw new ServiceError("bad_request", "If-Match and If-None-Match are for one key");
  }
  // An empty start would be no bound, and is usually a variable without a value in a script.
  if (form.start?.length === 0 || form.end?.length === 0) {
    throw new ServiceError("bad_request", "start and end of a deletion must not be empty");
  }
  if (form.start !== null && form.end !== null && Buffer.compare(form.start, form.end) > 0) {
    throw new ServiceError("bad_request", "start must not come after end");
  }
  const bounds = checkedRange(prefix, form);
  const start = form.cursor === null ? null : readCursor(form.cursor, bounds.start, bounds.end);
  const idempotency = idempotencyOf(request, new Uint8Array(0));
  const { count, isAtLeast, next, replayed } = await kit.keyspace.deletePrefix(
    { prefix, bounds, start, limit: form.limit, fence: fenceOf(request.headers), idempotency },
    callOf(request, form.timeout),
  );
  const body = {
    deleted_keys: count,
    ...(isAtLeast ? { at_least: true } : {}),
    more: next !== null,
    ...(next === null ? {} : { next_cursor: writeCursor(next) }),
  };
  sendJson(reply, request.exchange, 200, body, replayHeader(request, replayed === true));
}
