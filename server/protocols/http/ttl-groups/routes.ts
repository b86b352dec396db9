import type { FastifyReply, FastifyRequest } from "fastify";
import { Type } from "../../../../cluster/documents/schema.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import type { Call } from "../../../data/keyspace/call.ts";
import type { IdempotencyKey } from "../../../../storage/commands/commands.ts";
import { idempotencyOfWhole } from "../forms/conditions.ts";
import { jsonKey, keySchema } from "../forms/json-values.ts";
import { parseTarget } from "../forms/keys.ts";
import { lifetimeParameter, queryForm } from "../forms/query.ts";
import { refuseUnreadBody, refuseUnreadConditions } from "../forms/unread-input.ts";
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

const bareRoute = "/v1/ttl-groups";
const failures = { ...commonProblems, 414: problem("`key_too_long`") };

/**
 * Adds the routes of TTL groups. `PUT` creates a group or restarts its time to live, and `DELETE`
 * ends it. The name of the group is the rest of the path, or `key64` if the path is
 * `/v1/ttl-groups`.
 */
export const groupRoutes: Routes = (app, kit) => {
  const forms = groupForms(kit);
  const keep = keepDocs(forms);
  const end = endDocs(forms);
  const add = (url: string, docs: readonly [keep: RouteDocs, end: RouteDocs]): void => {
    app.put(url, { config: { access: "user", docs: docs[0] } }, (request, reply) =>
      onKeep(kit, forms, request, reply),
    );
    app.delete(url, { config: { access: "user", docs: docs[1] } }, (request, reply) =>
      onEnd(kit, forms, request, reply),
    );
  };
  add(`${bareRoute}/*`, [keep, end]);
  add(bareRoute, [withKey64(keep), withKey64(end)]);
};

function groupForms(kit: RouteKit) {
  const common = { ...commonParameters(kit.config), key64: key64Parameter() };
  return {
    keep: queryForm({
      ...common,
      ttl: lifetimeParameter("Time to live of the group and its keys."),
    }),
    end: queryForm(common),
  };
}

type GroupForms = ReturnType<typeof groupForms>;

async function onKeep(
  kit: RouteKit,
  forms: GroupForms,
  request: FastifyRequest,
  reply: FastifyReply,
): Promise<void> {
  const { key: group, query } = parseTarget(request.raw.url, bareRoute, forms.keep);
  refuseUnreadBody(request);
  const { ttl: ttlMs } = query;
  if (ttlMs === null || ttlMs < 1) {
    throw new ServiceError("bad_request", "a TTL group needs ?ttl=, a duration such as 30s");
  }
  const call = callOf(request, query.timeout);
  const keyed = kit.keyspace.keyed(idempotencyOfWhole(request), call);
  const once = keyed?.part("keep").attempts;
  const { result, replayed } = (await keep(kit, { group, ttlMs }, call, once)).value;
  const { created } = result;
  const isRepeated = replayed && keyed !== null;
  if (created && !isRepeated) {
    call.userMeter?.spend();
  }
  const body = { ...jsonKey(group), created, ttl_ms: ttlMs };
  sendJson(reply, request.exchange, created ? 201 : 200, body, replayHeader(request, isRepeated));
}

/** Creates or renews a group. Only the renewal is free, so a user over its limit creates none. */
function keep(
  { keyspace }: RouteKit,
  wanted: { group: Uint8Array; ttlMs: number },
  call: Call,
  key?: IdempotencyKey,
) {
  const meter = call.userMeter;
  if (meter === null || meter.isWithinLimit) {
    return keyspace.execute({ type: "group_keep", ...wanted }, call, key);
  }
  return keyspace.execute({ type: "group_renew", ...wanted }, call, key).catch((error: unknown) => {
    if (error instanceof ServiceError && error.code === "no_ttl_group") {
      throw meter.refusal();
    }
    throw error;
  });
}

async function onEnd(
  kit: RouteKit,
  forms: GroupForms,
  request: FastifyRequest,
  reply: FastifyReply,
): Promise<void> {
  const { key: group, query } = parseTarget(request.raw.url, bareRoute, forms.end);
  refuseUnreadBody(request);
  refuseUnreadConditions(request);
  const call = callOf(request, query.timeout);
  const keyed = kit.keyspace.keyed(idempotencyOfWhole(request), call);
  const once = keyed?.part("end").attempts;
  const { value } = await kit.keyspace.execute({ type: "group_end", group }, call, once);
  const { deleted } = value.result;
  const headers = replayHeader(request, value.replayed && keyed !== null);
  sendJson(reply, request.exchange, 200, { ...jsonKey(group), deleted }, headers);
}

function keepDocs(forms: GroupForms): RouteDocs {
  const group = Type.Object({
    ...keySchema,
    created: Type.Boolean(),
    ttl_ms: Type.Integer(),
  });
  return {
    id: "keepGroup",
    summary: "Create a TTL group, or restart its time to live",
    example: { key: "session-1", ttl: "30s" },
    required: ["ttl"],
    description:
      "Write keys with ?ttl=group:NAME. They are deleted together when the group has not been kept alive for its `ttl`. If the answer says `created`, the group had ended before: write its keys again.",
    tags: ["ttl groups"],
    query: forms.keep,
    headers: idempotencyHeader,
    responses: {
      ...failures,
      200: json("The time to live starts again.", group),
      201: json("Created.", group),
      404: problem("`no_ttl_group`: the group has just ended, and its keys are being deleted."),
    },
  };
}

function endDocs(forms: GroupForms): RouteDocs {
  return {
    id: "endGroup",
    summary: "End a TTL group, and delete its keys",
    example: { key: "session-1" },
    tags: ["ttl groups"],
    query: forms.end,
    headers: idempotencyHeader,
    responses: {
      ...failures,
      200: json(
        "The group is gone. `deleted` is false if there was none.",
        Type.Object({ ...keySchema, deleted: Type.Boolean() }),
      ),
    },
  };
}
