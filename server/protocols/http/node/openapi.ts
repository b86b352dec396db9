import type { FastifyInstance } from "fastify";
import type { RouteAccess } from "../kit/route-access.ts";
import type { ResponseDocs, RouteDocs } from "../kit/route-kit.ts";
import { type OpenApiObject, OpenApiSchemas } from "./openapi-schemas.ts";

interface DescribedRoute {
  readonly access: RouteAccess;
  readonly method: string;
  readonly url: string;
  readonly docs: RouteDocs;
  readonly body: object | null;
}

const tags = [
  { name: "keys", description: "Read and write single keys" },
  { name: "ranges", description: "Pages and streams of keys" },
  { name: "many", description: "Several keys in one request" },
  { name: "watch", description: "Changes as server-sent events" },
  { name: "locks", description: "Locks with fencing tokens" },
  { name: "queues", description: "Keys that several workers process" },
  { name: "ttl groups", description: "Keys that expire together" },
  { name: "namespaces", description: "Independent stores for etcd clients" },
  { name: "terraform", description: "States of Terraform and OpenTofu" },
  { name: "access", description: "Users, tokens and roles" },
  { name: "cluster", description: "Nodes, shards, and the place of a key" },
  { name: "operations", description: "Health, metrics, slow requests" },
  { name: "key64", description: "The same operations for keys that a path cannot contain" },
];

/** OpenAPI 3.0 has no place for other methods, such as LOCK. */
const describedMethods = new Set(["GET", "HEAD", "PUT", "POST", "DELETE", "PATCH"]);

const introduction = `Any node answers for any key. Values are bytes of any content type.

Counters such as revisions have 64 bits, and are sent as decimal text. Names that end in \`_bytes\` are sizes in bytes, and
those that end in \`_ms\` are milliseconds. A member without a value is \`null\` or left out.

Errors are \`application/problem+json\` (RFC 9457) with a stable \`code\`. 503 means that nothing was changed. 504 means that
the outcome is unknown.`;

/**
 * Collects the routes of a server that have a description. Call this function before any route is
 * added. The result describes them as an OpenAPI document, which is created when it is first asked
 * for, so that it does not delay the start of the node.
 */
export function describeRoutes(app: FastifyInstance, version: string): () => OpenApiObject {
  const routes: DescribedRoute[] = [];
  app.addHook("onRoute", ({ method, url, config, schema }) => {
    if (config?.docs !== undefined && typeof method === "string" && describedMethods.has(method)) {
      const body: unknown = schema?.body;
      const isSchema = typeof body === "object" && body !== null;
      routes.push({
        method,
        url,
        access: config.access,
        docs: config.docs,
        body: isSchema ? body : null,
      });
    }
  });
  let document: OpenApiObject | null = null;
  return () => (document ??= documentOf(routes, version));
}

function documentOf(routes: readonly DescribedRoute[], version: string): OpenApiObject {
  const schemas = new OpenApiSchemas();
  const paths: Record<string, Record<string, unknown>> = {};
  for (const route of routes) {
    const rest = `{${route.docs.pathParameter ?? "key"}}`;
    const path = route.url.replace("*", rest).replace(/:([a-z]+)/g, "{$1}");
    paths[path] = { ...paths[path], [route.method.toLowerCase()]: operationOf(route, schemas) };
  }
  return {
    openapi: "3.0.3",
    info: {
      title: "Flotilla",
      version,
      description: introduction,
      license: { name: "Apache-2.0" },
    },
    servers: [{ url: "/", description: "This node" }],
    tags,
    paths,
    security: [{ token: [] }, {}],
    components: {
      schemas: schemas.components,
      securitySchemes: { token: { type: "http", scheme: "bearer" } },
    },
  };
}

function operationOf(route: DescribedRoute, schemas: OpenApiSchemas): OpenApiObject {
  const { access, docs } = route;
  const body = bodyOf(route, schemas);
  const permission = access === "metrics" || access === "admin" ? access : null;
  const needs = permission === null ? "" : `Needs the permission \`${permission}\`.`;
  const description = [docs.description ?? "", needs].filter((each) => each !== "").join(" ");
  return {
    operationId: docs.id,
    summary: docs.summary,
    ...(description === "" ? {} : { description }),
    tags: docs.tags,
    ...(access === "public" ? { security: [] } : {}),
    parameters: parametersOf(route, schemas),
    ...(body === null ? {} : { requestBody: body }),
    responses: Object.fromEntries(
      Object.entries(docs.responses).map(([status, each]) => [status, responseOf(each, schemas)]),
    ),
  };
}

function parametersOf({ url, docs }: DescribedRoute, schemas: OpenApiSchemas): readonly object[] {
  const { example = {}, required = [], headers = {}, pathParameter = "key" } = docs;
  const exampleOf = (name: string) => (name in example ? { example: example[name] } : {});
  const isInPath = url.endsWith("*");
  const names = isInPath
    ? [pathParameter]
    : [...url.matchAll(/:([a-z]+)/g)].map(([, name = ""]) => name);
  const path = names.map((name) => ({
    name,
    in: "path",
    required: true,
    ...(isInPath ? { description: "Percent-encoded; a slash may be written as it is." } : {}),
    schema: { type: "string" },
    ...exampleOf(name),
  }));
  const query = Object.entries(docs.query?.parameters ?? {})
    // A request with the key in its path must not have the parameter `key64`.
    .filter(([name]) => !isInPath || name !== "key64")
    .map(([name, { schema }]) => {
      // The viewer would send a `default` with every request, so it is part of the text instead.
      const { description, default: standard, ...rest } = schemas.convert(schema);
      // A parameter that can be repeated is a list, and its item has the text.
      const text = description ?? (rest["items"] as OpenApiObject)["description"];
      const hint = standard === undefined || standard === false ? "" : ` Default: ${standard}.`;
      const isRequired = required.includes(name);
      return {
        name,
        in: "query",
        ...(isRequired ? { required: true } : {}),
        description: `${text}${hint}`,
        schema: rest,
        ...exampleOf(name),
      };
    });
  const header = Object.entries(headers).map(([name, text]) => ({
    name,
    in: "header",
    description: text,
    schema: { type: "string" },
  }));
  return [...path, ...query, ...header];
}

function bodyOf({ docs, body }: DescribedRoute, schemas: OpenApiSchemas): OpenApiObject | null {
  const example = docs.body === undefined ? {} : { example: docs.body };
  if (body !== null) {
    return {
      required: true,
      content: { "application/json": { schema: schemas.convert(body), ...example } },
    };
  }
  return docs.body === undefined
    ? null
    : {
        description: "Any bytes, of any content type.",
        content: {
          "text/plain": { schema: { type: "string" }, ...example },
          "application/octet-stream": { schema: { type: "string", format: "binary" } },
        },
      };
}

function responseOf(
  { description: text, content, headers }: ResponseDocs,
  schemas: OpenApiSchemas,
): OpenApiObject {
  const entries = Object.entries(content ?? {}).map(([type, schema]) => [
    type,
    { schema: schemas.convert(schema) },
  ]);
  const shown = Object.entries(headers ?? {}).map(([name, says]) => [
    name,
    { description: says, schema: { type: "string" } },
  ]);
  return {
    description: text,
    ...(headers === undefined ? {} : { headers: Object.fromEntries(shown) }),
    ...(content === undefined ? {} : { content: Object.fromEntries(entries) }),
  };
}
