import type { FastifyReply, FastifyRequest } from "fastify";
import type { Static } from "../../../../cluster/documents/schema.ts";
import type { LockView } from "../../../../storage/commands/lock-commands.ts";
import { locksBytes } from "../../../../storage/commands/queries.ts";
import { runWork } from "../../../base/runtime/long-work.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { lockValueBytesMax } from "../../../../storage/commands/lock-commands.ts";
import { limitText, sizeRefusal } from "../../../base/api/limits.ts";
import type { Revision } from "../../../base/api/service.ts";
import type { Call } from "../../../data/keyspace/call.ts";
import { idempotencyOfWhole } from "../forms/conditions.ts";
import { jsonKey } from "../forms/json-values.ts";
import { namesKey, parseTarget } from "../forms/keys.ts";
import { acquireBody, keepAliveBody, lockDocs } from "./docs.ts";
import { lockForms, type LockForms } from "./query-forms.ts";
import { durationOf, jsonValueOf, revisionOf } from "../forms/json-input.ts";
import { jsonParty } from "../forms/problem.ts";
import { splitTarget } from "../forms/percent.ts";
import { refuseUnreadBody } from "../forms/unread-input.ts";
import { replayHeader, sendJson } from "../kit/responses.ts";
import {
  callOf,
  consistencyOf,
  type RouteDocs,
  type RouteKit,
  type Routes,
  withKey64,
} from "../kit/route-kit.ts";
import { endOfPrefix } from "../../../../storage/disk/key-ranges.ts";
import { nextLink, readCursor, writeCursor } from "../forms/cursor.ts";

const bareRoute = "/v1/locks";
/** Maximum size of a body. The longest owner and value fit, even fully escaped in JSON. */
const bodyBytesMax = 64 * 1024;
const jsonLimit = {
  bytesMax: bodyBytesMax,
  refusal: () =>
    sizeRefusal(
      "body_too_large",
      "the body is too large",
      "lockBody",
      bodyBytesMax,
      limitText("lockValue", lockValueBytesMax),
    ),
};

/**
 * Adds the routes that acquire, keep alive, release and show locks. The name of the lock is the
 * rest of the path after `/v1/locks/`, or the query parameter `key64` if the path is `/v1/locks`.
 * `GET /v1/locks` without `key64` lists locks.
 */
export const lockRoutes: Routes = (app, kit) => {
  const forms = lockForms(kit);
  const docs = lockDocs(forms);
  type Acquire = { Body: Static<typeof acquireBody> };
  type KeepAlive = { Body: Static<typeof keepAliveBody> };
  const onGet = (request: FastifyRequest, reply: FastifyReply): Promise<void> => {
    const { path, query } = splitTarget(request.raw.url ?? "");
    return path === bareRoute && !namesKey(query)
      ? onList(kit, forms, request, reply)
      : onLook(kit, forms, request, reply);
  };
  const add = (url: string, described: (route: RouteDocs) => RouteDocs, list?: RouteDocs): void => {
    const config = (route: RouteDocs) => ({ access: "user", docs: described(route) }) as const;
    app.post<Acquire>(
      url,
      { schema: { body: acquireBody }, config: { ...config(docs.acquire), jsonLimit } },
      (request, reply) => onAcquire(kit, forms, request, request.body, reply),
    );
    app.put<KeepAlive>(
      url,
      { schema: { body: keepAliveBody }, config: { ...config(docs.keepAlive), jsonLimit } },
      (request, reply) => onKeepAlive(kit, forms, request, request.body, reply),
    );
    app.get(url, { config: { access: "user", docs: list ?? described(docs.look) } }, onGet);
    app.delete(url, { config: config(docs.release) }, (request, reply) =>
      onRelease(kit, forms, request, reply),
    );
  };
  add(`${bareRoute}/*`, (route) => route);
  add(bareRoute, withKey64, docs.list);
};

async function onAcquire(
  kit: RouteKit,
  forms: LockForms,
  request: FastifyRequest,
  body: Static<typeof acquireBody>,
  reply: FastifyReply,
): Promise<void> {
  const { key: lock, query } = parseTarget(request.raw.url, bareRoute, forms.acquire);
  const { owner, ttl, token, value = "", encoding = "utf8" } = body;
  const wanted = {
    lock,
    owner,
    value: jsonValueOf({ value, encoding }, "the lock"),
    ttlMs: durationOf(ttl, "ttl"),
    token: token === undefined ? null : revisionOf(token, "token"),
    waitMs: query.wait,
    stays: query.stay,
  };
  const call = callOf(request, query.timeout);
  const keyed = kit.keyspace.keyed(idempotencyOfWhole(request), call);
  const idempotency = keyed?.part("acquire").attempts ?? null;
  const held = await kit.keyspace.acquireLock({ ...wanted, idempotency }, call);
  const document = { owner, token: String(held.token), ttl_ms: held.ttlMs };
  answer(request, reply, lock, document, held.replayed && keyed !== null);
}

async function onKeepAlive(
  kit: RouteKit,
  forms: LockForms,
  request: FastifyRequest,
  body: Static<typeof keepAliveBody>,
  reply: FastifyReply,
): Promise<void> {
  const { key: lock, query } = parseTarget(request.raw.url, bareRoute, forms.keepAlive);
  const { owner, ttl } = body;
  const ttlMs = durationOf(ttl, "ttl");
  const call = callOf(request, query.timeout);
  const token =
    body.token === undefined
      ? await firstToken(kit, request, { lock, owner }, call)
      : revisionOf(body.token, "token");
  const command = { type: "lock_keep_alive", lock, owner, token, ttlMs } as const;
  const held = (await kit.keyspace.execute(command, call)).value.result;
  if (held.type === "lock_queued") {
    throw new ServiceError("lock_lost", `${owner} does not hold the lock, but waits for it`);
  }
  answer(request, reply, lock, { owner, token: String(held.token), ttl_ms: held.ttlMs });
}

/** Returns the token of an owner. A repetition gets the same one, so it renews no later lock. */
async function firstToken(
  { keyspace }: RouteKit,
  request: FastifyRequest,
  { lock, owner }: { readonly lock: Uint8Array; readonly owner: string },
  call: Call,
): Promise<Revision> {
  const keyed = keyspace.keyed(idempotencyOfWhole(request), call);
  const token = await keyspace.tokenOfHolder(lock, owner, call);
  return (await keyed?.answerOnce(lock, () => Promise.resolve(token)))?.answer ?? token;
}

async function onRelease(
  kit: RouteKit,
  forms: LockForms,
  request: FastifyRequest,
  reply: FastifyReply,
): Promise<void> {
  const { key: lock, query } = parseTarget(request.raw.url, bareRoute, forms.release);
  // A program may send the body with which it has acquired the lock.
  refuseUnreadBody(request, ["ttl", "value", "encoding"]);
  const { owner } = query;
  if (owner === null) {
    throw new ServiceError("bad_request", "releasing a lock needs ?owner=");
  }
  const token = query.token === null ? null : revisionOf(query.token, "token");
  const call = callOf(request, query.timeout);
  const keyed = kit.keyspace.keyed(idempotencyOfWhole(request), call);
  const command = { type: "lock_release", lock, owner, token } as const;
  const { replayed } = (await kit.keyspace.execute(command, call, keyed?.part("release").attempts))
    .value;
  answer(request, reply, lock, { released: true }, replayed && keyed !== null);
}

/** Factor by which a value can be larger as JSON. */
const jsonGrowthMax = 6;

async function onLook(
  kit: RouteKit,
  forms: LockForms,
  request: FastifyRequest,
  reply: FastifyReply,
): Promise<void> {
  const { key: lock, query } = parseTarget(request.raw.url, bareRoute, forms.look);
  const consistency = consistencyOf(query, request.headers);
  const call = callOf(request, query.timeout);
  const view = (await kit.keyspace.query({ type: "lock", lock }, consistency, call)).value.lock;
  const bytes = jsonGrowthMax * locksBytes([{ name: lock, lock: view }]);
  await runWork(bytes, () => answer(request, reply, lock, jsonLock(view)));
}

async function onList(
  kit: RouteKit,
  forms: LockForms,
  request: FastifyRequest,
  reply: FastifyReply,
): Promise<void> {
  const query = forms.list.parseUrl(request);
  const prefix = query.prefix ?? new Uint8Array(0);
  const start =
    query.cursor === null ? null : readCursor(query.cursor, prefix, endOfPrefix(prefix));
  const consistency = consistencyOf(query, request.headers);
  const { locks, more, next } = await kit.keyspace.listLocks(
    { prefix, start, limit: query.limit, consistency },
    callOf(request, query.timeout),
  );
  const cursor = next === null ? null : writeCursor(next);
  const links = cursor === null ? [] : [...nextLink(request.raw, cursor)];
  await runWork(jsonGrowthMax * locksBytes(locks), () => {
    const items = locks.map(({ name, lock }) => ({ ...jsonKey(name), ...jsonLock(lock) }));
    const rest = { more, ...(cursor === null ? {} : { next_cursor: cursor }) };
    sendJson(reply, request.exchange, 200, { items, ...rest }, links);
  });
}

function answer(
  request: FastifyRequest,
  reply: FastifyReply,
  lock: Uint8Array,
  document: object,
  isReplayed = false,
): void {
  sendJson(
    reply,
    request.exchange,
    200,
    { ...jsonKey(lock), ...document },
    replayHeader(request, isReplayed),
  );
}

function jsonLock(lock: LockView) {
  return {
    holder: lock.holder && jsonParty(lock.holder),
    waiters: lock.waiters.map(jsonParty),
  };
}
