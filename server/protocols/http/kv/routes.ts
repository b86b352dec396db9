import type { FastifyInstance, FastifyReply, FastifyRequest, onRequestHookHandler } from "fastify";
import { tooLarge } from "../../../data/large/upload.ts";
import { takesLargeValues, unreadValueTooLarge } from "../../../data/keyspace/limits.ts";
import { deletePrefix, deletePrefixForm } from "./delete-prefix.ts";
import { getForm } from "./reads.ts";
import { kvDocs } from "./docs.ts";
import { bareRoute, type KeyHandler, keyHandlers } from "./handlers.ts";
import { SingleReply } from "./key-request.ts";
import { writeForms } from "./writes.ts";
import { readBody } from "../forms/body-reader.ts";
import { BodyStream, mayExceed } from "../forms/body-stream.ts";
import { hasDigest } from "../forms/digests.ts";
import { namesKey } from "../forms/keys.ts";
import { splitTarget } from "../forms/percent.ts";
import type { RouteKit, Routes } from "../kit/route-kit.ts";
import { scan, scanForm } from "./scan.ts";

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

  const deletion = deletePrefixForm(kit);
  const handlers = keyHandlers(kit);

  const single =
    (handle: KeyHandler) =>
    (request: FastifyRequest, reply: FastifyReply): Promise<void> =>
      handle(request, new SingleReply(reply));
  const onGet = (request: FastifyRequest, reply: FastifyReply): Promise<void> => {
    const { path, query } = splitTarget(request.raw.url ?? "");
    return path === bareRoute && !namesKey(query)
      ? scan(kit, range.parse(query), request, reply)
      : handlers.GET(request, new SingleReply(reply));
  };
  const onDelete = (request: FastifyRequest, reply: FastifyReply): Promise<void> => {
    const { path, query } = splitTarget(request.raw.url ?? "");
    return path === bareRoute && !namesKey(query)
      ? deletePrefix(kit, deletion.parse(query), request, reply)
      : handlers.DELETE(request, new SingleReply(reply));
  };
  const onPut = single(handlers.PUT);
  const onPost = single(handlers.POST);

  const docs = kvDocs(read, range, forms, deletion);
  const onRequest = acceptAnyType;
  const { limits } = kit.keyspace;
  const streamed = takesLargeValues(limits) ? { heldBodyBytesMax: limits.valueBytesMax } : {};
  const add = (url: string, routes: typeof docs.byPath): void => {
    app.put(url, { onRequest, config: { access: "user", docs: routes.put, ...streamed } }, onPut);
    app.get(url, { config: { access: "user", docs: routes.get } }, onGet);
    app.head(url, { config: { access: "user", docs: routes.head } }, onGet);
    app.post(url, { onRequest, config: { access: "user", docs: routes.post } }, onPost);
    app.delete(url, { onRequest, config: { access: "user", docs: routes.delete } }, onDelete);
  };
  add(`${bareRoute}/*`, docs.byPath);
  add(bareRoute, docs.byQuery);
};

/**
 * Makes the routes read bodies of every content type as bytes. A body that may be a large value
 * reaches its handler unread, as a `BodyStream`.
 */
export function readRawBodies(app: FastifyInstance, { config, keyspace }: RouteKit): void {
  const { valueBytesMax, largeValueBytesMax } = keyspace.limits;
  const limit = { bytesMax: valueBytesMax, refusal: () => unreadValueTooLarge(keyspace.limits) };
  const streamLimit = {
    bytesMax: largeValueBytesMax,
    refusal: () => tooLarge(largeValueBytesMax),
    silenceMs: config.bodyTimeoutMs,
  };
  const streams = takesLargeValues(keyspace.limits);
  app.removeAllContentTypeParsers();
  // Do not use "*", but a pattern that matches every content type. Fastify remembers a parser that
  // it has found by a pattern. With "*", it repeats the search for every request.
  app.addContentTypeParser(/^/, (request, _payload, done) => {
    if (streams && request.method === "PUT" && mayExceed(request, valueBytesMax)) {
      done(null, new BodyStream(request, streamLimit));
    } else {
      readBody(request, limit, done);
    }
  });
}

const usualType = /^[\w.+-]+\/[\w.+-]+(; ?charset=[\w-]+)?$/;

/**
 * Shows Fastify another content type unless the client's has one of the usual forms. Fastify would
 * refuse a malformed one, but a batch accepts it. The client's content type stays in `request.raw`.
 */
export const acceptAnyType: onRequestHookHandler = (request, _reply, next) => {
  const type = request.raw.headers["content-type"] ?? "";
  // Without a type, Fastify reads no empty body, and its digest would not be checked.
  if (type === "" ? hasDigest(request.raw.headers) : !usualType.test(type)) {
    request.headers = { "content-type": "application/octet-stream" };
  }
  next();
};
