import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import type { LightMyRequestResponse } from "fastify";
import { Ajv2020 } from "ajv/dist/2020.js";
import { defaultRequest, type Document, operationsOf } from "./examples.ts";
import { startServer, type TestServer } from "./support.ts";

describe("the API's description", () => {
  let server: TestServer;
  let document: Document;
  before(async () => {
    server = await startServer();
    document = (await server.request({ url: "/openapi.json" })).json<Document>();
  });
  after(() => server.close());

  const operations = () => operationsOf(document);

  /** Checks the status and the body of an answer. */
  function check(path: string, method: string, answer: LightMyRequestResponse): void {
    const where = `${method} ${path} ${answer.statusCode}`;
    const described = document.paths[path]?.[method]?.responses[String(answer.statusCode)];
    assert.ok(described !== undefined, `${where} is not described: ${answer.payload}`);
    const [[type, { schema }] = ["", { schema: {} }]] = Object.entries(described.content ?? {});
    const sent = String(answer.headers["content-type"] ?? "");
    assert.ok(type === "*/*" || sent.startsWith(type), `${where} is ${sent}, not ${type}`);
    if (type.endsWith("json")) {
      const ajv = new Ajv2020({ strict: false, validateFormats: false });
      const isValid = ajv.validate({ ...schema, components: document.components }, answer.json());
      assert.ok(isValid, `${where}: ${ajv.errorsText()}`);
    }
  }

  test("lists every route of the API", () => {
    const all = ["GET", "HEAD", "PUT", "DELETE", "POST"];
    const some = ["GET", "PUT", "DELETE", "POST"];
    assert.deepEqual(
      new Set(operations().map(({ path, method }) => `${method.toUpperCase()} ${path}`)),
      new Set([
        ...all.flatMap((method) => [`${method} /v1/kv/{key}`, `${method} /v1/kv`]),
        "POST /v1/batch",
        "POST /v1/txn",
        "POST /v1/combined",
        "POST /v1/nodes/{id}/drain",
        "POST /v1/nodes/{id}/undrain",
        "DELETE /v1/nodes/{id}",
        "POST /v1/machines/{name}/drain",
        "POST /v1/machines/{name}/undrain",
        "DELETE /v1/machines/{name}",
        "POST /v1/shards/{id}/transfer",
        "POST /v1/shards",
        "DELETE /v1/shards/{id}",
        "PUT /v1/replication-factor",
        "PUT /v1/leader-zones",
        "GET /v1/jobs",
        "GET /v1/backups",
        "GET /v1/backups/stored",
        "PUT /v1/backups/manual",
        "POST /v1/backups",
        "GET /v1/compaction",
        "POST /v1/compaction",
        "GET /v1/jobs/{id}",
        "DELETE /v1/jobs/{id}",
        "GET /v1/recovery/plan",
        "POST /v1/recovery/plans/{id}/apply",
        ...["GET", "POST", "PATCH"].map((method) => `${method} /v1/watch`),
        "GET /v1/restores/standby",
        "GET /v1/restores/switchover",
        "POST /v1/restores/switchover",
        ...[
          "",
          "/records",
          "/finish",
          "/abandon",
          "/prefix",
          "/standby",
          "/contents",
          "/namespace",
        ].map((step) => `POST /v1/restores${step}`),
        ...some.flatMap((method) => [`${method} /v1/locks/{key}`, `${method} /v1/locks`]),
        ...["GET", "PATCH"].flatMap((method) => [
          `${method} /v1/queues/{key}`,
          `${method} /v1/queues`,
        ]),
        "PUT /v1/queues/{key}",
        "PUT /v1/queues",
        "POST /v1/requeue",
        "POST /v1/queues/{key}",
        "DELETE /v1/queues/{key}",
        "POST /v1/queues",
        "DELETE /v1/queues",
        "PUT /v1/ttl-groups/{key}",
        "DELETE /v1/ttl-groups/{key}",
        "PUT /v1/ttl-groups",
        "DELETE /v1/ttl-groups",
        ...[...some, "PATCH"].map((method) => `${method} /v1/terraform/{name}`),
        ...["GET", "POST"].map((method) => `${method} /v1/terraform-versions/{name}`),
        "GET /v1/cluster",
        "GET /v1/nodes",
        "GET /v1/cluster/sizes",
        "GET /v1/nodes/can-stop",
        "GET /v1/nodes/history",
        "GET /v1/nodes/targets",
        "GET /v1/usage",
        "GET /v1/events",
        "GET /v1/health",
        "GET /v1/cluster/ring/{key}",
        "GET /v1/cluster/ring",
        "GET /v1/cluster/tokens",
        "GET /v1/access",
        ...["namespaces", "roles", "users"].flatMap((name) => [
          `GET /v1/${name}`,
          ...["GET", "PUT", "DELETE"].map((method) => `${method} /v1/${name}/{name}`),
        ]),
        "GET /v1/namespaces/{name}/keys",
        "POST /v1/users/{name}/tokens",
        "DELETE /v1/users/{name}/tokens/{id}",
        "POST /v1/users/{name}/logins",
        "DELETE /v1/users/{name}/logins/{id}",
        "PUT /v1/users/{name}/limit",
        "DELETE /v1/users/{name}/limit",
        "GET /livez",
        "GET /readyz",
        "GET /metrics",
        "GET /v1/debug/slow",
        "GET /v1/debug/hot-keys",
      ]),
    );
  });

  test("every operation has a name of its own, a summary and a known tag", () => {
    const ids = new Set<string>();
    const tags = document.tags.map(({ name }) => name);
    for (const { path, method, operation } of operations()) {
      const where = `${method} ${path}`;
      assert.match(operation.operationId, /^[a-z]+[A-Z][A-Za-z]+(64)?$/, where);
      assert.ok(!ids.has(operation.operationId), where);
      ids.add(operation.operationId);
      assert.ok((operation.summary ?? "").length > 3, where);
      assert.ok(operation.tags?.length === 1 && tags.includes(operation.tags[0] ?? ""), where);
    }
  });

  test("every operation succeeds with its documented example, in the order of the page", async () => {
    const empty = await startServer({ loginIssuer: new Map([["corp", "https://corp.invalid"]]) });
    // The bodies of a restore are parts of a backup, which no example can show. Nor can an
    // example know the token of a claim, or the name of a stream.
    const all = operations().filter(
      ({ path, operation }) =>
        !path.startsWith("/v1/restores") &&
        !/^(failJob|finishKey|changeWatch)/.test(operation.operationId),
    );
    for (const { path, method, operation } of all) {
      const request = defaultRequest(path, method, operation);
      const answer = await empty.request(request);
      const where = `${request.method} ${String(request.url)}: ${answer.payload}`;
      assert.ok(answer.statusCode >= 200 && answer.statusCode < 300, where);
      check(path, method, answer);
    }
    await empty.close();
  });

  test("the documented query parameters are those that the routes read", () => {
    const names = (path: string, method: string) =>
      (document.paths[path]?.[method]?.parameters ?? [])
        .filter((each) => each.in === "query")
        .map(({ name }) => name);
    assert.deepEqual(names("/v1/kv/{key}", "put"), [
      "timeout",
      "redirect",
      "ttl",
      "previous",
      "delay",
      "at",
      "job_state",
    ]);
    assert.ok(names("/v1/kv", "get").includes("delimiter"));
    assert.ok(names("/v1/locks", "put").includes("key64"));
    assert.ok(names("/v1/locks", "get").includes("key64"));
    assert.ok(names("/v1/watch", "get").includes("after"));
  });

  test("every query parameter is explained, also one that can be repeated", () => {
    const unexplained = operations().flatMap(({ path, operation }) =>
      operation.parameters
        .filter((each) => each.in === "query" && /^(undefined|$)/.test(each.description ?? ""))
        .map(({ name }) => `${path}?${name}`),
    );
    assert.deepEqual(unexplained, []);
  });

  test("answers are as described, errors too", async () => {
    const json = { "content-type": "application/json" };
    const success = [
      { op: "get", key: "a" },
      { op: "put", key: "a", value: "", previous: true },
    ];
    const sliding = [
      { op: "touch", key: "{s}n", ttl: "none" },
      { op: "increment", key: "{s}n", ttl: "5s" },
      { op: "touch", key: "{s}n", ttl: "5s", record: true },
      { op: "touch", key: "{s}n", ttl: "none", record: true },
    ];
    const requests = [
      ["/v1/kv/{key}", "put", "/v1/kv/a?previous=1", "x"],
      ["/v1/kv/{key}", "put", "/v1/kv/a?previous=1", "x"],
      ["/v1/kv/{key}", "post", "/v1/kv/n?op=increment", undefined],
      ["/v1/kv/{key}", "post", "/v1/kv/n?op=touch&ttl=5s", undefined],
      ["/v1/kv/{key}", "post", "/v1/kv/n?op=increment", undefined],
      ["/v1/kv/{key}", "post", "/v1/kv/n?op=touch&ttl=5s&record=true", undefined],
      ["/v1/txn", "post", "/v1/txn", { success: sliding }],
      ["/v1/batch", "post", "/v1/batch", { operations: sliding }],
      ["/v1/kv/{key}", "get", "/v1/kv/none", undefined],
      ["/v1/kv/{key}", "get", "/v1/kv/a?x=1", undefined],
      ["/v1/kv/{key}", "delete", "/v1/kv/a?previous=1", undefined],
      ["/v1/txn", "post", "/v1/txn", { success }],
      ["/v1/locks/{key}", "post", "/v1/locks/l", { owner: "a", ttl: "5s" }],
      ["/v1/locks/{key}", "post", "/v1/locks/l", { owner: "b", ttl: "5s" }],
      ["/v1/locks/{key}", "get", "/v1/locks/l", undefined],
      ["/readyz", "get", "/readyz?verbose", undefined],
    ] as const;
    for (const [path, method, url, body] of requests) {
      const payload = typeof body === "object" ? JSON.stringify(body) : (body ?? "");
      const headers = typeof body === "object" ? json : {};
      check(path, method, await server.request({ method, url, headers, payload }));
    }
  });

  test("the reference page loads nothing from other hosts, and allows only its own scripts", async () => {
    const page = await server.request({ url: "/docs" });
    assert.equal(page.statusCode, 200);
    assert.ok(!/(src|href)="(https?:)?\/\//.test(page.payload));
    const policy = String(page.headers["content-security-policy"]);
    const nonce = /script-src 'nonce-([^']+)';/.exec(policy)?.[1] ?? "";
    assert.ok(nonce.length > 20 && !policy.includes("unsafe"), policy);
    const scripts = page.payload.match(/<script[^>]*>/g) ?? [];
    assert.ok(scripts.every((script) => script.includes(`nonce="${nonce}"`)));
    const again = await server.request({ url: "/docs" });
    assert.ok(!again.payload.includes(nonce));
    const assets = [...page.payload.matchAll(/(?:src|href)="\.(\/docs\/[^"]+)"/g)];
    assert.equal(assets.length, 2);
    for (const [, asset = ""] of assets) {
      assert.equal((await server.request({ url: asset })).statusCode, 200, asset);
    }
  });

  test("the landing page and the page of errors load no other files", async () => {
    for (const url of ["/", "/errors"]) {
      const page = await server.request({ url });
      assert.match(String(page.headers["content-type"]), /text\/html/);
      assert.ok(!/(src|href)="(https?:)?\/\//.test(page.payload));
    }
    assert.match((await server.request({ url: "/errors" })).payload, /id="outcome_unknown"/);
  });
});
