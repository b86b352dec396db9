import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { meanings } from "../../server/protocols/http/node/openapi-meanings.ts";
import { limits } from "../support/limits.ts";
import { readEvents } from "../support/sse.ts";
import { startServer, type TestServer } from "./support.ts";

/** A JSON Schema, as far as the description of the API uses it. */
interface Schema {
  readonly type?: string;
  readonly description?: string;
  readonly pattern?: string;
  readonly enum?: readonly unknown[];
  readonly anyOf?: readonly Schema[];
  readonly oneOf?: readonly Schema[];
  readonly items?: Schema;
  readonly properties?: Readonly<Record<string, Schema>>;
  readonly $ref?: string;
}

interface Content {
  readonly content?: Readonly<Record<string, { readonly schema: Schema }>>;
  readonly headers?: Readonly<Record<string, { readonly description?: string }>>;
}

interface Operation {
  readonly parameters?: readonly {
    name: string;
    in: string;
    description?: string;
    schema: Schema;
  }[];
  readonly requestBody?: Content;
  readonly responses: Readonly<Record<string, Content>>;
}

/** A member or a query parameter, at one place in the API reference. */
interface Field {
  readonly where: string;
  readonly name: string;
  readonly isInAnswer: boolean;
  readonly schema: Schema;
}

interface Header {
  readonly where: string;
  readonly name: string;
  readonly description: string | undefined;
}

/** Returns the types of a schema, and tells counters from other texts. */
function typesOf(schema: Schema): readonly string[] {
  const choices = schema.anyOf ?? schema.oneOf;
  if (choices !== undefined) {
    return choices.flatMap(typesOf);
  }
  if (schema.type === "string" || typeof schema.enum?.[0] === "string") {
    return [schema.pattern === "^[0-9]+$" ? "counter" : "text"];
  }
  const { type = schema.$ref === undefined ? "any" : "object" } = schema;
  const isNull = schema.enum?.length === 1 && schema.enum[0] === null;
  return isNull ? [] : [type === "array" ? "list" : type];
}

/** Calls `see` for each member in a schema, at every depth. */
function walkSchema(schema: Schema, see: (name: string, member: Schema) => void): void {
  for (const [name, member] of Object.entries(schema.properties ?? {})) {
    see(name, member);
    walkSchema(member, see);
  }
  const inner = schema.items === undefined ? [] : [schema.items];
  for (const each of [...inner, ...(schema.anyOf ?? schema.oneOf ?? [])]) {
    walkSchema(each, see);
  }
}

/** Names of JSON objects whose keys are not names of the API, but for example ids of nodes. */
const maps = new Set(["lag_entries", "lag_bytes", "stages_ms"]);

/** Calls `see` for each member in a document, at every depth. */
function walkDocument(document: unknown, see: (name: string, value: unknown) => void): void {
  if (typeof document !== "object" || document === null) {
    return;
  }
  for (const [name, value] of Object.entries(document)) {
    if (!Array.isArray(document)) {
      see(name, value);
    }
    if (!maps.has(name)) {
      walkDocument(value, see);
    }
  }
}

function isOfType(value: unknown, type: string): boolean {
  switch (type) {
    case "counter":
      return typeof value === "string" && /^\d+$/.test(value);
    case "text":
      return typeof value === "string";
    case "integer":
      return Number.isInteger(value);
    case "list":
      return Array.isArray(value);
    default:
      return typeof value === type;
  }
}

describe("the names, types and units in the API reference", () => {
  let server: TestServer;
  let components: Readonly<Record<string, Schema>>;
  const fields: Field[] = [];
  const headers: Header[] = [];

  function addMembers(where: string, isInAnswer: boolean, document: Schema): void {
    walkSchema(document, (name, schema) => fields.push({ where, name, isInAnswer, schema }));
  }

  function addOperation(where: string, operation: Operation): void {
    for (const { name, description, schema, in: place } of operation.parameters ?? []) {
      if (place === "query") {
        // A list is a parameter that can be repeated, so the type of one value counts.
        const described = { ...(schema.items ?? schema), description: description ?? "" };
        fields.push({ where, name, isInAnswer: false, schema: described });
      } else if (place === "header") {
        headers.push({ where, name, description });
      }
    }
    for (const { schema } of Object.values(operation.requestBody?.content ?? {})) {
      addMembers(where, false, schema);
    }
    for (const response of Object.values(operation.responses)) {
      for (const { schema } of Object.values(response.content ?? {})) {
        addMembers(where, true, schema);
      }
      for (const [name, { description }] of Object.entries(response.headers ?? {})) {
        headers.push({ where, name, description });
      }
    }
  }

  before(async () => {
    server = await startServer();
    const reference = JSON.parse((await server.request({ url: "/openapi.json" })).payload) as {
      paths: Readonly<Record<string, Readonly<Record<string, Operation>>>>;
      components: { schemas: Readonly<Record<string, Schema>> };
    };
    components = reference.components.schemas;
    for (const [name, schema] of Object.entries(components)) {
      addMembers(name, true, schema);
    }
    for (const [path, methods] of Object.entries(reference.paths)) {
      for (const [method, operation] of Object.entries(methods)) {
        addOperation(`${method} ${path}`, operation);
      }
    }
  });
  after(() => server.close());

  test("every field has a type and a meaning", () => {
    for (const { where, name, schema } of fields) {
      const types = typesOf(schema);
      assert.ok(types.length > 0 && !types.includes("any"), `${where}: ${name} has no type`);
      const component = components[schema.$ref?.split("/").at(-1) ?? ""];
      assert.ok((component ?? schema).description, `${where}: ${name} has no description`);
    }
    for (const { where, name, description } of headers) {
      assert.ok(description, `${where}: the header ${name} has no description`);
    }
  });

  test("names are in snake case, and those with a unit are numbers", () => {
    for (const { where, name, schema } of fields) {
      // Terraform chooses the spelling of `ID`.
      assert.match(name, /^([a-z0-9_]+|ID)$/, where);
      if (/_(ms|bytes)$/.test(name)) {
        for (const type of typesOf(schema)) {
          assert.ok(["integer", "number", "object"].includes(type), `${where}: ${name} is ${type}`);
        }
      }
    }
  });

  test("every shared meaning is in use", () => {
    const unused = Object.entries(meanings).filter(
      ([name, meaning]) =>
        !fields.some((field) => field.name === name && field.schema.description === meaning),
    );
    assert.deepEqual(unused, []);
  });

  function seeHeader(where: string, header: string): void {
    const isDescribed = headers.some(({ name }) => name.toLowerCase() === header);
    assert.ok(isDescribed, `${where}: the header ${header} is not in the reference`);
  }

  function seeDocument(where: string, document: unknown): void {
    walkDocument(document, (name, value) => {
      const types = fields
        .filter((field) => field.isInAnswer && field.name === name)
        .flatMap(({ schema }) => typesOf(schema));
      assert.ok(types.length > 0, `${where}: ${name} is not in the reference`);
      const fits = value === null || types.some((type) => isOfType(value, type));
      assert.ok(fits, `${where}: ${name} is ${JSON.stringify(value)}, not ${types.join(" or ")}`);
    });
  }

  test("real answers follow the reference", async () => {
    const requests = [
      ["PUT", "/v1/kv/a?ttl=30s&previous=1", "x"],
      ["PUT", "/v1/kv/a?ttl=30s&previous=1", "x"],
      ["GET", "/v1/kv/a?consistency=stale"],
      ["PUT", "/v1/kv/a", "x", { "if-match": "1" }],
      ["PUT", "/v1/kv/a", "x", { "flotilla-fence": "a=1" }],
      ["PUT", "/v1/kv/a?tll=1s", "x"],
      ["PUT", `/v1/kv/${"a".repeat(1025)}`, "x"],
      ["GET", "/v1/kv/none"],
      ["POST", "/v1/kv/n?op=increment", "", { "idempotency-key": "a" }],
      ["POST", "/v1/kv/n?op=increment", "", { "idempotency-key": "a" }],
      ["POST", "/v1/kv/l?op=append", "x"],
      ["POST", "/v1/kv/l?op=touch&ttl=1m"],
      ["POST", "/v1/kv/l?op=acknowledge", "", { "idempotency-key": "a" }],
      ["GET", "/v1/kv?delimiter=a&limit=1"],
      ["DELETE", "/v1/kv/n?previous=1"],
      ["POST", "/v1/batch", batch],
      ["POST", "/v1/txn", { success: batch.operations.slice(0, 3) }],
      ["POST", "/v1/txn", { success: ["a", "b", "c", "d"].map((key) => ({ op: "get", key })) }],
      ["POST", "/v1/locks/l", { owner: "a", ttl: "30s", value: "here" }],
      ["POST", "/v1/locks/l?wait=1ms&stay=1", { owner: "b", ttl: "30s" }],
      ["GET", "/v1/locks/l"],
      ["GET", "/v1/locks"],
      ["DELETE", "/v1/locks/l?owner=a"],
      ["GET", "/v1/cluster"],
      ["GET", "/v1/cluster/ring/a"],
      ["DELETE", "/v1/nodes/n1?dry_run=1"],
      ["POST", "/v1/nodes/n1/drain"],
      ["POST", "/v1/nodes/n1/undrain"],
      ["POST", "/v1/nodes/n9/undrain"],
      ["POST", "/v1/shards?dry_run=1", { add: 2 }],
      ["PUT", "/v1/replication-factor?dry_run=1", { replication_factor: 1 }],
      ["PUT", "/v1/leader-zones", { leader_zones: [] }],
      ["GET", "/v1/jobs"],
      ["GET", "/v1/jobs/1"],
      ["DELETE", "/v1/jobs/1"],
      ["POST", "/v1/shards/1/transfer?to=n1"],
      ["PUT", "/v1/roles/app", { grants: [{ prefix: "app/", permissions: ["read"] }] }],
      ["PUT", "/v1/users/ann", { roles: ["app"] }],
      ["POST", "/v1/users/ann/tokens", { ttl: "1h" }],
      ["PUT", "/v1/namespaces/a"],
      ["GET", "/v1/namespaces"],
      ["GET", "/v1/users"],
      ["GET", "/v1/roles"],
      ["GET", "/v1/access"],
      ["GET", "/readyz?verbose"],
      ["GET", "/v1/nodes/history"],
      ["GET", "/v1/usage"],
      ["GET", "/v1/debug/slow"],
      ["GET", "/v1/debug/hot-keys"],
    ] as const;
    for (const [method, url, body, given] of requests) {
      const isJson = typeof body === "object";
      const answer = await server.request({
        method,
        url,
        headers: {
          ...(isJson ? { "content-type": "application/json" } : {}),
          ...given,
        },
        payload: isJson ? JSON.stringify(body) : (body ?? ""),
      });
      const where = `${method} ${url} ${answer.statusCode}`;
      assert.ok(answer.statusCode < 500, where);
      Object.keys(answer.headers)
        .filter((header) => header.startsWith("flotilla-"))
        .forEach((header) => seeHeader(where, header));
      if (String(answer.headers["content-type"]).includes("json")) {
        seeDocument(where, answer.json());
      }
    }
  });

  test("the events of a watch follow the reference", async () => {
    const { url } = await server.listen();
    const write = (method: "PUT" | "DELETE") => server.request({ method, url: "/v1/kv/w" });
    await write("PUT");
    const watch = readEvents(
      `${url}/v1/watch?key=w&initial=1&previous=1`,
      {},
      AbortSignal.timeout(limits.stepMs),
    );
    for await (const { event, data } of watch) {
      seeDocument(`the event ${event}`, JSON.parse(data));
      if (event === "synced") {
        await write("DELETE");
      } else if (event === "delete") {
        break;
      }
    }
  });

  test("the last line of a failed stream follows the reference", async () => {
    // With pages of one key, a shard is scanned again after its first key. So a scan can fail after
    // the server has already sent some lines.
    const small = await startServer({ pageItemsDefault: 1, pageItemsMax: 1 });
    const operations = Array.from({ length: 9 }, (_, at) => ({
      op: "put",
      key: `{e}${at}`,
      value: "",
    }));
    const given = { "content-type": "application/json", accept: "application/x-ndjson" };
    const payload = JSON.stringify({ operations });
    await small.request({ method: "POST", url: "/v1/batch", headers: given, payload });
    let scans = 0;
    small.service.intercept = () => {
      scans += 1;
      if (scans > 6) {
        throw new Error("lost");
      }
    };
    const lines = (await small.request({ url: "/v1/kv", headers: given })).payload
      .trimEnd()
      .split("\n");
    assert.ok(lines.length > 1);
    const { error, ...rest } = JSON.parse(lines.pop() ?? "") as { error: unknown };
    assert.deepEqual(rest, {});
    assert.ok(error);
    seeDocument("the error", error);
    lines.forEach((line) => seeDocument("a line", JSON.parse(line)));
    await small.close();
  });
});

const batch = {
  operations: [
    { op: "put", key: "{b}a", value: "x", previous: true },
    { op: "get", key: "{b}a" },
    { op: "delete", key: "{b}a", previous: true },
    { op: "get", key: "{b}none" },
  ],
};
