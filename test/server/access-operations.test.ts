import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import type { InjectOptions } from "fastify";
import type { Permission } from "../../storage/access/access.ts";
import { MemoryAccess } from "./memory-access.ts";
import { startServer, type TestServer } from "./support.ts";

interface Case {
  readonly operation: object;
  readonly needs: readonly Permission[];
}

/** Every operation of transactions and batches, with the permissions that it needs for its key. */
const operations: readonly Case[] = [
  { operation: { op: "get", key: "{a}k" }, needs: ["read"] },
  { operation: { op: "put", key: "{a}k", value: "1" }, needs: ["write"] },
  { operation: { op: "put", key: "{a}k", value: "1", previous: true }, needs: ["write", "read"] },
  { operation: { op: "put", key: "{a}k", value: "1", if_match: "*" }, needs: ["write", "read"] },
  { operation: { op: "put", key: "{a}k", value: "1", ttl: "group:{a}g" }, needs: ["write"] },
  { operation: { op: "increment", key: "{a}k" }, needs: ["write", "read"] },
  { operation: { op: "append", key: "{a}k", value: "1" }, needs: ["write"] },
  { operation: { op: "append", key: "{a}k", value: "", if_match: "*" }, needs: ["write", "read"] },
  { operation: { op: "delete", key: "{a}k" }, needs: ["write"] },
  { operation: { op: "delete", key: "{a}k", previous: true }, needs: ["write", "read"] },
  { operation: { op: "delete", key: "{a}k", if_none_match: "7" }, needs: ["write", "read"] },
];
const keyPermissions: readonly Permission[] = ["read", "write", "lock", "watch"];

describe("with access control", () => {
  let server: TestServer;
  let access: MemoryAccess;
  before(async () => {
    access = new MemoryAccess();
    server = await startServer({}, { access: access.control });
    access.administrator("root");
  });
  after(() => server.close());

  async function request(user: string, options: InjectOptions) {
    const headers = { ...options.headers, authorization: `Bearer ${access.tokenOf(user)}` };
    const isJson = typeof options.payload === "object";
    const type = isJson ? { "content-type": "application/json" } : {};
    return server.request({ ...options, headers: { ...type, ...headers } });
  }
  const post = (user: string, url: string, payload: object) =>
    request(user, { method: "POST", url, payload });

  test("each operation of a transaction needs its permissions, in both branches", async () => {
    await request("root", { method: "PUT", url: "/v1/ttl-groups/{a}g?ttl=1m" });
    for (const { operation, needs } of operations) {
      for (const branch of ["success", "failure"]) {
        for (const missing of [...needs, null]) {
          const where = `${JSON.stringify(operation)} in ${branch} without ${missing}`;
          access.grant("ann", [["{a}", ...needs.filter((each) => each !== missing)]]);
          await request("root", { method: "PUT", url: "/v1/kv/{a}k", payload: "5" });
          const answer = await post("ann", "/v1/txn", { [branch]: [operation] });
          assert.equal(answer.statusCode === 403, missing !== null, `${where}: ${answer.payload}`);
          if (missing !== null) {
            assert.ok(answer.json<{ detail: string }>().detail.includes(missing), where);
            const kept = await request("root", { url: "/v1/kv/{a}k" });
            assert.equal(kept.payload, "5", `${where} must change nothing`);
          }
        }
      }
    }
  });

  test("a comparison needs read", async () => {
    const compare = [{ key: "{a}k", target: "exists", op: "=", value: true }];
    access.grant("ann", [["{a}", "write", "lock", "watch"]]);
    assert.equal((await post("ann", "/v1/txn", { compare })).statusCode, 403);
    access.grant("ann", [["{a}", "read"]]);
    assert.equal((await post("ann", "/v1/txn", { compare })).statusCode, 200);
  });

  test("each operation of a batch is allowed or denied for itself", async () => {
    for (const { operation, needs } of operations) {
      for (const missing of [...needs, null]) {
        access.grant("ann", [
          ["{a}", ...needs.filter((each) => each !== missing)],
          ["{a}own", ...keyPermissions],
        ]);
        await request("root", { method: "PUT", url: "/v1/kv/{a}k", payload: "5" });
        const own = [
          { op: "put", key: "{a}own", value: "mine" },
          { op: "get", key: "{a}own" },
        ];
        const answer = await post("ann", "/v1/batch", { operations: [own[0], operation, own[1]] });
        const [first, result, last] = answer.json<{ results: { code?: string }[] }>().results;
        const where = `${JSON.stringify(operation)} without ${missing}: ${answer.payload}`;
        assert.equal(result?.code === "forbidden", missing !== null, where);
        assert.ok(first?.code !== "forbidden" && last?.code !== "forbidden", where);
      }
    }
  });

  test("ranges wider than the grant are refused, not filtered", async () => {
    access.grant("ann", [["app/", ...keyPermissions]]);
    const inside = [
      { url: "/v1/kv?prefix=app/" },
      { url: "/v1/kv?prefix=app/x" },
      { url: "/v1/kv?start=app/a&end=app/b" },
      { url: "/v1/locks?prefix=app/" },
      { url: "/v1/watch?prefix=app/&timeout=1ms" },
      { url: "/v1/watch?key=app/a&prefix=app/b&timeout=1ms" },
      { method: "DELETE", url: "/v1/kv?prefix=app/" },
      { method: "POST", url: "/v1/queues/app/jobs/" },
    ] as const;
    const outside = [
      { url: "/v1/kv" },
      { url: "/v1/kv?prefix=app" },
      { url: "/v1/kv?start=app/a" },
      { url: "/v1/kv?start=app/a&end=b" },
      { url: "/v1/kv?start=a&end=app/b" },
      { url: "/v1/kv?prefix=app&keys_only=1" },
      { url: "/v1/locks" },
      { url: "/v1/locks?prefix=app" },
      { url: "/v1/watch?timeout=1ms" },
      { url: "/v1/watch?prefix=app&timeout=1ms" },
      { url: "/v1/watch?key=app/a&prefix=b&timeout=1ms" },
      { url: "/v1/watch?key=other&timeout=1ms" },
      { method: "DELETE", url: "/v1/kv?prefix=app" },
      { method: "DELETE", url: "/v1/kv?prefix=other" },
      { method: "POST", url: "/v1/queues/app-" },
      { method: "POST", url: "/v1/queues/app/jobs/?attempts=1&failed=other/" },
      { method: "POST", url: "/v1/queues/other/?wait=10s" },
    ] as const;
    for (const each of inside) {
      const answer = await request("ann", each);
      assert.notEqual(answer.statusCode, 403, `${each.url}: ${answer.payload}`);
    }
    for (const each of outside) {
      const answer = await request("ann", each);
      assert.equal(answer.statusCode, 403, `${each.url}: ${answer.payload}`);
    }
  });

  test("watches, queues, locks and TTL groups need each of their permissions, and no other", async () => {
    const lock = { owner: "ann", ttl: "1m" };
    const routes = [
      [{ url: "/v1/watch?prefix=app/&timeout=1ms" }, ["watch", "read"]],
      [{ url: "/v1/watch?key=app/a&prefix=app/b&timeout=1ms" }, ["watch", "read"]],
      [{ url: "/v1/watch?key=app/a&timeout=1ms" }, ["read"]],
      [{ method: "POST", url: "/v1/queues/app/jobs/" }, ["read", "lock"]],
      [{ url: "/v1/queues/app/jobs/" }, ["read", "lock"]],
      [
        { method: "POST", url: "/v1/queues/app/jobs/?attempts=1&failed=app/failed/" },
        ["read", "lock", "write"],
      ],
      [{ method: "PATCH", url: "/v1/queues/app/jobs/1?token=1", payload: {} }, ["read", "write"]],
      [{ url: "/v1/locks?prefix=app/" }, ["lock"]],
      [{ url: "/v1/kv?prefix=app/" }, ["read"]],
      [{ url: "/v1/locks/app/l" }, ["lock"]],
      [{ method: "POST", url: "/v1/locks/app/l", payload: lock }, ["lock"]],
      [{ method: "PUT", url: "/v1/locks/app/l", payload: { ...lock, token: "1" } }, ["lock"]],
      [{ method: "DELETE", url: "/v1/locks/app/l?owner=ann" }, ["lock"]],
      [{ method: "PUT", url: "/v1/ttl-groups/app/g?ttl=1m" }, ["write"]],
      [{ method: "DELETE", url: "/v1/ttl-groups/app/g" }, ["write"]],
      [{ method: "POST", url: "/v1/kv/app/a?op=touch&ttl=1m" }, ["write"]],
    ] as const;
    for (const [route, needs] of routes) {
      access.grant("ann", [["app/", ...needs]]);
      assert.notEqual((await request("ann", route)).statusCode, 403, route.url);
      for (const missing of needs) {
        access.grant("ann", [["app/", ...keyPermissions.filter((each) => each !== missing)]]);
        const { statusCode } = await request("ann", route);
        assert.equal(statusCode, 403, `${route.url} without ${missing}`);
      }
    }
  });

  test("the name of a TTL group needs write, and that of a fence read, write or lock", async () => {
    const put = { method: "PUT", url: "/v1/kv/{a}own", payload: "x" } as const;
    for (const [route, enough] of [
      [{ ...put, url: `${put.url}?ttl=group:{a}other` }, ["write"]],
      [{ ...put, headers: { "flotilla-fence": "{a}other=1" } }, ["read", "write", "lock"]],
    ] as const) {
      const allowing: Permission[] = [];
      for (const permission of keyPermissions) {
        access.grant("ann", [
          ["{a}own", "write"],
          ["{a}other", permission],
        ]);
        if ((await request("ann", route)).statusCode !== 403) {
          allowing.push(permission);
        }
      }
      assert.deepEqual(allowing, enough);
    }
  });

  test("a user has the grants of all its roles, and is shown them", async () => {
    access.grant("ann", [["a/", "read"]]);
    access.grant("bob", [["b/", "write"]]);
    access.change({ type: "put_user", name: "ann", roles: ["ann", "bob"] });
    assert.deepEqual((await request("ann", { url: "/v1/access" })).json()["grants"], [
      { prefix: "a/", permissions: ["read"] },
      { prefix: "b/", permissions: ["write"] },
    ]);
  });

  test("a token with a ttl is stored with its end, and a refused deletion is an error", async () => {
    access.change({ type: "put_user", name: "eve", roles: [] });
    const created = await post("root", "/v1/users/eve/tokens", { ttl: "1h" });
    const { token, expires_at } = created.json<{ token: string; expires_at: string }>();
    assert.equal(access.control.principalOf(token)?.token?.expiresAtMs, Date.parse(expires_at));
    const last = await request("root", { method: "DELETE", url: "/v1/users/root" });
    assert.equal(last.json()["code"], "cluster_refuses");
  });

  test("an escaped key is the same key", async () => {
    access.grant("ann", [["app/", ...keyPermissions]]);
    const urls = ["/v1/kv/%73ecret", "/v1/kv/app%2F..%2Fsecret", "/v1/kv?key64=c2VjcmV0"];
    const codes = await Promise.all(
      urls.map(async (url) => (await request("ann", { url })).statusCode),
    );
    // A path with dot segments is invalid, whatever permissions the user has.
    assert.deepEqual(codes, [403, 400, 403]);
  });

  test("errors do not reveal what the client may not see", async () => {
    const lock = { owner: "secret-host", ttl: "1m", value: "secret-address" };
    await post("root", "/v1/locks/{a}lock", lock);
    access.grant("ann", [["{a}", "read", "write"]]);
    const headers = { "flotilla-fence": "{a}lock=1" };
    const fenced = { method: "PUT", url: "/v1/kv/{a}k", payload: "x", headers } as const;
    const answers = [
      await request("ann", fenced),
      await post("ann", "/v1/locks/{a}lock", { owner: "ann", ttl: "1s" }),
      await request("ann", { url: "/v1/locks/{a}lock" }),
      await request("ann", { url: "/v1/locks" }),
      await request("ann", { method: "DELETE", url: "/v1/queues/{a}lock?token=1" }),
      await request("ann", {
        method: "POST",
        url: "/v1/txn",
        headers,
        payload: { success: [{ op: "put", key: "{a}k", value: "x" }] },
      }),
    ];
    assert.deepEqual(
      answers.map(({ statusCode }) => statusCode),
      [412, 403, 403, 403, 412, 412],
    );
    for (const { payload } of answers) {
      assert.ok(!payload.includes("secret"), payload);
    }
    // The answer names the holder of the lock only if the client has the right to see locks.
    access.grant("ann", [["{a}", "read", "write", "lock"]]);
    assert.ok((await request("ann", fenced)).payload.includes("secret-host"));
    access.grant("ann", [["{a}", "write"]]);
    const unread = { ...fenced, headers: { "if-match": "1" } };
    const refused = await request("ann", unread);
    assert.equal(refused.statusCode, 403);
    assert.ok(!refused.payload.includes("current"));
  });

  test("a fence outside the prefixes is refused, whether its token is right or not", async () => {
    const held = await post("root", "/v1/locks/{a}foreign", { owner: "root", ttl: "1h" });
    access.grant("ann", [["{a}own", ...keyPermissions]]);
    const put = [{ op: "put", key: "{a}own", value: "x" }];
    for (const token of [held.json<{ token: string }>().token, "999999"]) {
      const headers = { "flotilla-fence": `{a}foreign=${token}` };
      for (const each of [
        { method: "PUT", url: "/v1/kv/{a}own", payload: "x" },
        { method: "DELETE", url: "/v1/kv/{a}own" },
        { method: "POST", url: "/v1/kv/{a}own?op=touch&ttl=1h" },
        { method: "POST", url: "/v1/txn", payload: { success: put } },
        { method: "POST", url: "/v1/txn", payload: { success: [{ op: "get", key: "{a}own" }] } },
        { method: "POST", url: "/v1/batch", payload: { operations: put } },
      ] as const) {
        const { payload } = await request("ann", { ...each, headers });
        assert.match(payload, /"code":"forbidden"/, each.url);
      }
    }
  });

  test("an append tells the length only to a client that may read the key", async () => {
    await request("root", { method: "PUT", url: "/v1/kv/{a}log", payload: "12345" });
    const append = { op: "append", key: "{a}log", value: "" };
    const never = [{ key: "{a}own", target: "version", op: "=", value: "999999" }];
    for (const mayRead of [false, true]) {
      access.grant("ann", [
        ["{a}", "write"],
        [mayRead ? "{a}" : "{a}own", "read"],
      ]);
      for (const { statusCode, payload } of [
        await request("ann", { method: "POST", url: "/v1/kv/{a}log?op=append" }),
        await post("ann", "/v1/txn", { success: [append] }),
        await post("ann", "/v1/txn", { compare: never, failure: [append] }),
        await post("ann", "/v1/batch", { operations: [append] }),
      ]) {
        assert.equal(statusCode, 200, payload);
        assert.match(payload, /"version"/);
        assert.equal(/"value_bytes":5/.test(payload), mayRead, payload);
        assert.equal(/"value_bytes"|"length"/.test(payload), mayRead, payload);
      }
    }
  });

  test("a failing transaction does not tell whether its append would fit", async () => {
    const value = "x".repeat(600_000);
    await request("root", { method: "PUT", url: "/v1/kv/{a}log", payload: value });
    await request("root", { method: "PUT", url: "/v1/kv/{a}own", payload: "no number" });
    access.grant("ann", [
      ["{a}", "write"],
      ["{a}own", "read"],
    ]);
    const probe = async (user: string, value: string) => {
      const success = [
        { op: "append", key: "{a}log", value },
        { op: "increment", key: "{a}own" },
      ];
      const { code, detail, limit_bytes } = (await post(user, "/v1/txn", { success })).json();
      return { code, detail, limit_bytes };
    };
    assert.notDeepEqual(await probe("root", "x"), await probe("root", value));
    assert.deepEqual(await probe("ann", "x"), await probe("ann", value));
  });

  test("idempotency keys of two users are different", async () => {
    access.grant("ann", [["", ...keyPermissions]]);
    access.grant("bob", [["", ...keyPermissions]]);
    const increment = (user: string) =>
      request(user, {
        method: "POST",
        url: "/v1/kv/count?op=increment",
        headers: { "idempotency-key": "1" },
      });
    assert.match((await increment("ann")).payload, /"value":"1"/);
    assert.match((await increment("ann")).payload, /"value":"1"/);
    assert.match((await increment("bob")).payload, /"value":"2"/);
    const acknowledged = await request("ann", {
      method: "POST",
      url: "/v1/kv/count?op=acknowledge",
      headers: { "idempotency-key": "1" },
    });
    assert.equal(acknowledged.statusCode, 200);
    assert.match((await increment("ann")).payload, /"value":"3"/);
    assert.match((await increment("bob")).payload, /"value":"2"/);
  });
});
