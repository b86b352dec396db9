import type { FastifyReply, FastifyRequest } from "fastify";
import type { Static } from "typebox";
import { lockValueBytesMax, type LockView } from "../../../storage/commands/lock-commands.ts";
import { lockListBytes, locksBytes, type NamedLock } from "../../../storage/commands/queries.ts";
import { runWork } from "../../runtime/long-work.ts";
import { ServiceError } from "../../api/errors.ts";
import { jsonKey } from "../forms/json-values.ts";
import { keyOfRequest, namesKey } from "../forms/keys.ts";
import { acquire } from "./acquire.ts";
import { acquireBody, keepAliveBody, lockDocs } from "./docs.ts";
import { lockForms, type LockForms } from "./query-forms.ts";
import { durationOf, jsonValueOf, revisionOf } from "../forms/json-input.ts";
import { expectResult, jsonParty } from "../forms/outcomes.ts";
import { splitTarget } from "../forms/percent.ts";
import { readLock, tokenOfHolder } from "../kit/lock-holder.ts";
import { sendJson } from "../kit/responses.ts";
import {
  consistencyOf,
  contextOf,
  type RouteDocs,
  type RouteKit,
  type Routes,
  withKey64,
} from "../kit/route-kit.ts";
import { endOfPrefix } from "../../../storage/disk/key-ranges.ts";
import { nextLink, readCursor, writeCursor } from "../forms/cursor.ts";

const bareRoute = "/v1/locks";
/**
 * Maximum size of a body. The longest owner and value fit, even if JSON needs six characters for
 * each of their bytes.
 */
const bodyLimit = 64 * 1024;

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
      { schema: { body: acquireBody }, bodyLimit, config: config(docs.acquire) },
      (request, reply) => onAcquire(kit, forms, request, request.body, reply),
    );
    app.put<KeepAlive>(
      url,
      { schema: { body: keepAliveBody }, bodyLimit, config: config(docs.keepAlive) },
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
  const { lock, query } = named(kit, forms.acquire, request);
  const { owner, ttl, token, value = "", encoding = "utf8" } = body;
  const held = await acquire(kit, request, query.timeout, {
    lock,
    owner,
    value: checkedValue(jsonValueOf({ value, encoding }, "the lock")),
    ttlMs: durationOf(ttl, "ttl"),
    token: token === undefined ? null : revisionOf(token, "token"),
    waitMs: query.wait,
    stays: query.stay,
  });
  answer(request, reply, lock, { owner, token: String(held.token), ttl_ms: held.ttlMs });
}

/**
 * Returns the value if its size is allowed, otherwise throws. The state machine checks the size
 * again, but refusing here saves a log entry.
 */
function checkedValue(value: Uint8Array): Uint8Array {
  if (value.length > lockValueBytesMax) {
    throw new ServiceError(
      "value_too_large",
      `the value of the lock has ${value.length} bytes; locks take up to ${lockValueBytesMax}`,
      { extra: { limit_bytes: lockValueBytesMax } },
    );
  }
  return value;
}

async function onKeepAlive(
  kit: RouteKit,
  forms: LockForms,
  request: FastifyRequest,
  body: Static<typeof keepAliveBody>,
  reply: FastifyReply,
): Promise<void> {
  const { lock, query } = named(kit, forms.keepAlive, request);
  const { owner, ttl } = body;
  const ttlMs = durationOf(ttl, "ttl");
  const context = contextOf(kit, request, query.timeout);
  const token =
    body.token === undefined
      ? await tokenOfHolder(kit, lock, owner, context)
      : revisionOf(body.token, "token");
  const served = await kit.service.execute(
    lock,
    { type: "lock_keep_alive", lock, owner, token, ttlMs },
    context,
    null,
  );
  const held = expectResult(served, "lock_held", "lock_queued");
  if (held.type === "lock_queued") {
    throw new ServiceError("lock_lost", `${owner} does not hold the lock, but waits for it`);
  }
  answer(request, reply, lock, { owner, token: String(held.token), ttl_ms: held.ttlMs });
}

async function onRelease(
  kit: RouteKit,
  forms: LockForms,
  request: FastifyRequest,
  reply: FastifyReply,
): Promise<void> {
  const { lock, query } = named(kit, forms.release, request);
  const { owner, token } = query;
  if (owner === null) {
    throw new ServiceError("bad_request", "releasing a lock needs ?owner=");
  }
  const served = await kit.service.execute(
    lock,
    {
      type: "lock_release",
      lock,
      owner,
      token: token === null ? null : revisionOf(token, "token"),
    },
    contextOf(kit, request, query.timeout),
    null,
  );
  expectResult(served, "lock_released");
  answer(request, reply, lock, { released: true });
}

/** Factor by which a value can be larger as JSON. */
const jsonGrowthMax = 6;

async function onLook(
  kit: RouteKit,
  forms: LockForms,
  request: FastifyRequest,
  reply: FastifyReply,
): Promise<void> {
  const { lock, query } = named(kit, forms.look, request);
  const consistency = consistencyOf(query.consistency, request.headers);
  const context = contextOf(kit, request, query.timeout);
  const view = await readLock(kit, lock, consistency, context);
  const bytes = jsonGrowthMax * locksBytes([{ name: lock, lock: view }]);
  await runWork(bytes, () => answer(request, reply, lock, jsonLock(view)));
}

async function onList(
  kit: RouteKit,
  forms: LockForms,
  request: FastifyRequest,
  reply: FastifyReply,
): Promise<void> {
  const query = forms.list.parse(splitTarget(request.raw.url ?? "").query);
  const { locks, next } = pageOf(await listLocks(kit, request, query), query.limit);
  // Nodes of the previous release cannot continue a list from a cursor, so send none.
  const cursor =
    next === undefined || !kit.service.hasFeature("lock_pages") ? null : writeCursor(next.name);
  const links = cursor === null ? [] : [...nextLink(request.raw.url ?? "", cursor)];
  await runWork(jsonGrowthMax * locksBytes(locks), () => {
    const items = locks.map(({ name, lock }) => ({ ...jsonKey(name), ...jsonLock(lock) }));
    const rest = { more: next !== undefined, ...(cursor === null ? {} : { next_cursor: cursor }) };
    sendJson(reply, request.exchange, 200, { items, ...rest }, links);
  });
}

/**
 * Merges the lists of all shards into a page, and returns the first lock after it. If a shard has
 * ended its list early, the page ends before the last lock of that list.
 */
function pageOf(lists: readonly (readonly NamedLock[])[], limit: number) {
  const shortened = lists.filter((list) => locksBytes(list.slice(0, -1)) >= lockListBytes);
  const ends = new Set(shortened.map((list) => list.at(-1)));
  const all = lists.flat().sort((a, b) => Buffer.compare(a.name, b.name));
  const count = all.findIndex((lock, at) => at === limit || ends.has(lock));
  return { locks: count < 0 ? all : all.slice(0, count), next: all[count] };
}

function named<Query extends { readonly key64: string | null }>(
  kit: RouteKit,
  form: { parse(query: string): Query },
  request: FastifyRequest,
): { readonly lock: Uint8Array; readonly query: Query } {
  const { path, query: text } = splitTarget(request.raw.url ?? "");
  const query = form.parse(text);
  return { lock: keyOfRequest(path, bareRoute, query.key64, kit.config.keyBytesMax), query };
}

async function listLocks(
  kit: RouteKit,
  request: FastifyRequest,
  query: ReturnType<LockForms["list"]["parse"]>,
) {
  const prefix = query.prefix ?? new Uint8Array(0);
  const first = kit.service.hasFeature("lock_pages") ? prefix : null;
  const start =
    query.cursor === null ? first : readCursor(query.cursor, prefix, endOfPrefix(prefix));
  const consistency = consistencyOf(query.consistency, request.headers);
  const answers = await Promise.all(
    kit.service
      .shards()
      .map((shard) =>
        kit.service.queryShard(
          shard,
          { type: "locks", prefix, start, limit: query.limit + 1 },
          consistency,
          contextOf(kit, request, query.timeout, request.exchange.gone),
        ),
      ),
  );
  return answers.map(({ value }) => (value.type === "locks" ? value.locks : []));
}

function answer(
  request: FastifyRequest,
  reply: FastifyReply,
  lock: Uint8Array,
  document: object,
): void {
  sendJson(reply, request.exchange, 200, { ...jsonKey(lock), ...document });
}

function jsonLock(lock: LockView) {
  return {
    holder: lock.holder && jsonParty(lock.holder),
    waiters: lock.waiters.map(jsonParty),
  };
}
