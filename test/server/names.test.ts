import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before, describe, test } from "node:test";
import { currentNamesOnly } from "../../client/connection/http/wire.ts";
import { limits } from "../support/limits.ts";
import { readEvents } from "../support/sse.ts";
import { startServer, type TestServer } from "./support.ts";

/** A JSON Schema, as far as the description of the API uses it. */
interface Schema {
  readonly type?: string;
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
  readonly headers?: Readonly<Record<string, unknown>>;
}

interface Operation {
  readonly parameters?: readonly { name: string; in: string; schema: Schema }[];
  readonly requestBody?: Content;
  readonly responses: Readonly<Record<string, Content>>;
}

type Direction = "request" | "answer";

/** One item of the lists of names in the two files fields.md. */
interface Row {
  readonly request: readonly string[];
  readonly answer: readonly string[];
  readonly header: string;
}

/** Standard headers, which are not in the table. */
const standardHeaders = new Set([
  ...["etag", "link", "content-security-policy"],
  ...["range", "if-range", "accept-ranges", "content-range"],
  ...["content-digest", "repr-digest", "want-repr-digest", "content-md5", "digest"],
]);

function readTable(): ReadonlyMap<string, Row> {
  const page = ["docs", "server/protocols/http"]
    .map((folder) => readFileSync(new URL(`../../${folder}/fields.md`, import.meta.url), "utf8"))
    .join("\n");
  const rows = new Map<string, Row>();
  // An item reads: - `name` (request: text or boolean; answer: text; header: `Name`): meaning
  const items = page.replaceAll("\n  ", " ").matchAll(/^- `([a-z0-9_]+|ID)` \(([^)]+)\): /gm);
  for (const [, name = "", uses = ""] of items) {
    assert.ok(!rows.has(name), `${name} is listed twice`);
    const use = (place: string) => new RegExp(`${place}[a-z ]*: \`?([^;\`]+)`).exec(uses)?.[1];
    const types = (direction: Direction) => use(direction)?.split(" or ") ?? [];
    rows.set(name, {
      request: types("request"),
      answer: types("answer"),
      header: use("header") ?? "",
    });
  }
  return rows;
}

/** Returns the types of a schema in the words of the table. */
function typesOf(schema: Schema): readonly string[] {
  const choices = schema.anyOf ?? schema.oneOf;
  if (choices !== undefined) {
    return choices.flatMap(typesOf);
  }
  if (schema.type === "string" || typeof schema.enum?.[0] === "string") {
    const isDuration = schema.pattern?.includes("ms|s|m|h|d") === true;
    return [isDuration ? "duration" : schema.pattern === "^[0-9]+$" ? "counter" : "text"];
  }
  const { type = schema.$ref === undefined ? "any" : "object" } = schema;
  const isNull = schema.enum?.length === 1 && schema.enum[0] === null;
  return isNull ? [] : [type === "array" ? "list" : type];
}

/** Calls `see` for each member in a schema, at every depth. */
function walkSchema(schema: Schema, see: (name: string, types: readonly string[]) => void): void {
  for (const [name, member] of Object.entries(schema.properties ?? {})) {
    see(name, typesOf(member));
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

/** Leaves deprecated names out of a document. The table has only the current ones. */
function withoutDeprecated(_name: string, value: unknown): unknown {
  if (Array.isArray(value)) {
    return value.filter((each) => each !== undefined);
  }
  return typeof value === "object" && value !== null && "deprecated" in value ? undefined : value;
}

describe("names, types and units", () => {
  const rows = readTable();
  let server: TestServer;
  let named: readonly (readonly [name: string, schema: Schema])[];
  let operations: readonly (readonly [where: string, operation: Operation])[];
  before(async () => {
    server = await startServer();
    const { paths, components } = JSON.parse(
      (await server.request({ url: "/openapi.json" })).payload,
      withoutDeprecated,
    ) as {
      paths: Readonly<Record<string, Readonly<Record<string, Operation>>>>;
      components: { schemas: Readonly<Record<string, Schema>> };
    };
    named = Object.entries(components.schemas);
    operations = Object.entries(paths).flatMap(([path, methods]) =>
      Object.entries(methods).map(
        ([method, operation]) => [`${method} ${path}`, operation] as const,
      ),
    );
  });
  after(() => server.close());

  test("the table follows its own rule", () => {
    for (const [name, { request, answer, header }] of rows) {
      if (header.startsWith("Flotilla-")) {
        assert.equal(header.slice(9).toLowerCase().replaceAll("-", "_"), name);
      }
      const isMeasured = /_(ms|bytes)$/.test(name);
      for (const type of [...request, ...answer]) {
        assert.ok(!isMeasured || ["integer", "number", "object"].includes(type), name);
      }
    }
  });

  /**
   * Each name, together with the place where it was seen: `request`, `answer` or `header`. For
   * example `answer revision`.
   */
  const used = new Set<string>();
  const nameOfHeader = new Map([...rows].map(([name, row]) => [row.header.toLowerCase(), name]));

  function seeHeader(where: string, header: string): void {
    const name = nameOfHeader.get(header.toLowerCase());
    const isStandard = standardHeaders.has(header.toLowerCase());
    assert.ok(name !== undefined || isStandard, `${where}: the header ${header} has no row`);
    used.add(`header ${name}`);
  }

  const see = (where: string, direction: Direction) => (name: string, types: readonly string[]) => {
    const allowed = rows.get(name)?.[direction] ?? [];
    assert.ok(types.length > 0, `${where}: ${name} has no type`);
    for (const type of types) {
      assert.ok(allowed.includes(type), `${where}: ${name} is ${type} in the ${direction}`);
      used.add(`${direction} ${name}`);
    }
  };

  function seeDocument(where: string, document: unknown): void {
    walkDocument(document, (name, value) => {
      const types = rows.get(name)?.answer ?? [];
      assert.ok(types.length > 0, `${where}: ${name} has no row`);
      const fits = value === null || types.some((type) => isOfType(value, type));
      assert.ok(fits, `${where}: ${name} is ${JSON.stringify(value)}, not ${types.join(" or ")}`);
      used.add(`answer ${name}`);
    });
  }

  test("the descriptions of all routes follow the table", () => {
    for (const [name, schema] of named) {
      walkSchema(schema, see(name, "answer"));
    }
    for (const [where, operation] of operations) {
      const seeAll = (direction: Direction, { content = {} }: Content): void =>
        Object.values(content).forEach(({ schema }) => walkSchema(schema, see(where, direction)));
      for (const parameter of operation.parameters ?? []) {
        if (parameter.in === "query") {
          // A list is a parameter that can be repeated. The type in the table is the type of one
          // value.
          const { items, ...schema } = parameter.schema;
          see(where, "request")(parameter.name, typesOf(items ?? schema));
        } else if (parameter.in === "header") {
          seeHeader(where, parameter.name);
        }
      }
      seeAll("request", operation.requestBody ?? {});
      for (const response of Object.values(operation.responses)) {
        seeAll("answer", response);
        Object.keys(response.headers ?? {}).forEach((header) => seeHeader(where, header));
      }
    }
  });

  test("real answers follow the table", async () => {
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
    for (const [method, url, body, headers] of requests) {
      const isJson = typeof body === "object";
      const answer = await server.request({
        method,
        url,
        headers: {
          ...(isJson ? { "content-type": "application/json" } : {}),
          ...currentNamesOnly,
          ...headers,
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

  test("the events of a watch follow the table", async () => {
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

  test("the last line of a failed stream follows the table", async () => {
    // With pages of one key, a shard is scanned again after its first key. So a scan can fail after
    // the server has already sent some lines.
    const small = await startServer({ pageItemsDefault: 1, pageItemsMax: 1 });
    const operations = Array.from({ length: 9 }, (_, at) => ({
      op: "put",
      key: `{e}${at}`,
      value: "",
    }));
    const headers = { "content-type": "application/json", accept: "application/x-ndjson" };
    const payload = JSON.stringify({ operations });
    await small.request({ method: "POST", url: "/v1/batch", headers, payload });
    let scans = 0;
    small.service.intercept = () => {
      scans += 1;
      if (scans > 6) {
        throw new Error("lost");
      }
    };
    const lines = (await small.request({ url: "/v1/kv", headers })).payload.trimEnd().split("\n");
    assert.ok(lines.length > 1);
    lines.forEach((line) => seeDocument("a line", JSON.parse(line)));
    await small.close();
  });

  test("the table has no name that no route has", () => {
    const documented = [...rows].flatMap(([name, row]) => [
      ...(row.request.length > 0 ? [`request ${name}`] : []),
      ...(row.answer.length > 0 ? [`answer ${name}`] : []),
      ...(row.header === "" ? [] : [`header ${name}`]),
    ]);
    const headersOfBodies = new Set(["header content_type"]);
    assert.deepEqual(
      documented.filter((each) => !used.has(each) && !headersOfBodies.has(each)),
      [],
    );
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
