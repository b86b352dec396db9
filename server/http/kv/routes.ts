import type { FastifyInstance, FastifyReply, FastifyRequest, onRequestHookHandler } from "fastify";
import { ServiceError } from "../../api/errors.ts";
import { schemeOf } from "../../config/access.ts";
import { unreadValueTooLarge } from "../../keyspace/limits.ts";
import { deletePrefix, deletePrefixForm } from "./delete-prefix.ts";
import { get, getForm } from "./reads.ts";
import { kvDocs } from "./docs.ts";
import {
  acknowledge,
  append,
  increment,
  put,
  remove,
  touch,
  writeForms,
  type WriteRequest,
} from "./writes.ts";
import { readBody } from "../forms/body-reader.ts";
import { keyOfRequest, namesKey, parseTarget } from "../forms/keys.ts";
import { splitTarget } from "../forms/percent.ts";
import { parameterOf } from "../forms/query.ts";
import type { RouteKit, Routes } from "../kit/route-kit.ts";
import { sendRaw } from "../kit/responses.ts";
import { scan, scanForm } from "./scan.ts";

const bareRoute = "/v1/kv";

/**
 * Adds the routes of single keys and of scans. The key is the rest of the path after `/v1/kv/`, or
 * the query parameter `key64` if the path is `/v1/kv`. Without `key64`, `GET /v1/kv` is a scan, and
 * `DELETE /v1/kv` deletes all keys with a prefix.
 */
export const kvRoutes: Routes = (app, kit) => {
  readRawBodies(app, kit);
  const read = getForm(kit);
  const range = scanForm(kit);
  const forms = writeForms(kit);

  const onGet = (request: FastifyRequest, reply: FastifyReply): Promise<void> => {
    const { path, query } = splitTarget(request.raw.url ?? "");
    if (path === bareRoute && !namesKey(query)) {
      return scan(kit, range.parse(query), request, reply);
    }
    const form = read.parse(query);
    const key = keyOfRequest(path, bareRoute, form.key64);
    return redirected(kit, request, reply, key, form.redirect)
      ? Promise.resolve()
      : get(kit, { request, reply, key, form });
  };
  const writing =
    <Form extends KeyChoice>(
      form: { parse(query: string): Form },
      run: (kit: RouteKit, write: WriteRequest<Form>) => Promise<void>,
    ) =>
    (request: FastifyRequest, reply: FastifyReply): Promise<void> => {
      const { key, query } = parseTarget(request.raw.url, bareRoute, form);
      return redirected(kit, request, reply, key, query.redirect)
        ? Promise.resolve()
        : run(kit, { request, reply, key, form: query });
    };
  const onPut = writing(forms.put, put);
  const deleteKey = writing(forms.delete, remove);
  const deletion = deletePrefixForm(kit);
  const onDelete = (request: FastifyRequest, reply: FastifyReply): Promise<void> => {
    const { path, query } = splitTarget(request.raw.url ?? "");
    return path === bareRoute && !namesKey(query)
      ? deletePrefix(kit, deletion.parse(query), request, reply)
      : deleteKey(request, reply);
  };
  const operations: Readonly<Record<string, typeof onPut>> = {
    increment: writing(forms.increment, increment),
    append: writing(forms.append, append),
    touch: writing(forms.touch, touch),
    acknowledge: writing(forms.acknowledge, acknowledge),
  };
  const onPost = (request: FastifyRequest, reply: FastifyReply): Promise<void> => {
    const name = parameterOf(splitTarget(request.raw.url ?? "").query, "op") ?? "";
    const operation = Object.hasOwn(operations, name) ? operations[name] : undefined;
    if (operation === undefined) {
      throw new ServiceError(
        "bad_request",
        "POST needs ?op=increment, append, touch or acknowledge; to store a value use PUT",
      );
    }
    return operation(request, reply);
  };

  const docs = kvDocs(read, range, forms, deletion);
  const onRequest = acceptAnyType;
  const add = (url: string, routes: typeof docs.byPath): void => {
    app.put(url, { onRequest, config: { access: "user", docs: routes.put } }, onPut);
    app.get(url, { config: { access: "user", docs: routes.get } }, onGet);
    app.head(url, { config: { access: "user", docs: routes.head } }, onGet);
    app.post(url, { onRequest, config: { access: "user", docs: routes.post } }, onPost);
    app.delete(url, { onRequest, config: { access: "user", docs: routes.delete } }, onDelete);
  };
  add(`${bareRoute}/*`, docs.byPath);
  add(bareRoute, docs.byQuery);
};

/** Makes the routes read bodies of every content type as bytes. */
function readRawBodies(app: FastifyInstance, kit: RouteKit): void {
  const limit = {
    bytesMax: kit.keyspace.limits.valueBytesMax,
    refusal: () => unreadValueTooLarge(kit.config),
  };
  app.removeAllContentTypeParsers();
  // Do not use "*", but a pattern that matches every content type. Fastify remembers a parser that
  // it has found by a pattern. With "*", it repeats the search for every request.
  app.addContentTypeParser(/^/, (request, _payload, done) => readBody(request, limit, done));
}

/**
 * Shows Fastify another content type if the client's does not have the form `type/subtype`. Fastify
 * would refuse it, but a batch accepts it. The client's content type stays in `request.raw`.
 */
const acceptAnyType: onRequestHookHandler = (request, _reply, next) => {
  const type = request.raw.headers["content-type"] ?? "";
  if (type !== "" && !/^[\w.+-]+\/[\w.+-]+(;|$)/.test(type)) {
    request.headers = { "content-type": "application/octet-stream" };
  }
  next();
};

interface KeyChoice {
  readonly key64: string | null;
  readonly redirect: boolean;
}

/**
 * Redirects the client to the leader of the key's shard if the client wants that and another node
 * is the leader. Returns whether it has sent the redirect.
 */
function redirected(
  kit: RouteKit,
  request: FastifyRequest,
  reply: FastifyReply,
  key: Uint8Array,
  isWanted: boolean,
): boolean {
  const leader = isWanted ? kit.keyspace.leaderAddressOf(key) : null;
  if (leader === null || leader === kit.advertisedAddress()) {
    return false;
  }
  const { path, query } = splitTarget(request.raw.url ?? "");
  sendRaw(
    reply,
    307,
    [
      "Location",
      `${schemeOf(kit.config)}://${leader}${path}?${query}`,
      "Content-Length",
      "0",
      "Cache-Control",
      "no-store",
    ],
    null,
  );
  return true;
}
