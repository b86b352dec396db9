import assert from "node:assert/strict";
import { mkdir, readFile, rename, rm, stat } from "node:fs/promises";
import { join } from "node:path";
import { describe, test, type TestContext } from "node:test";
import { LostLines } from "../../cluster/daemon/line-output.ts";
import { AuditFile } from "../../server/base/access/audit-file.ts";
import { AuditLog } from "../../server/base/access/audit-log.ts";
import { ServiceError } from "../../server/base/api/errors.ts";
import { systemTimers as timers } from "../../server/base/runtime/timers.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { MemoryAccess } from "./memory-access.ts";
import { startServer } from "./support.ts";

async function openFile(path: string): Promise<readonly [AuditFile, LostLines]> {
  const lost = new LostLines({ onEnd: () => {} });
  const file = new AuditFile(path, lost);
  await file.create();
  return [file, lost];
}

async function start(context: TestContext, withData: boolean) {
  const lines: string[] = [];
  const denied: string[] = [];
  const output = { write: (line: string) => void lines.push(line), flush: () => Promise.resolve() };
  const onDenied = (code: string): void => void denied.push(code);
  const audit = new AuditLog({ output, withData, onDenied, timers });
  const access = new MemoryAccess();
  const server = await startServer({}, { access: access.control, audit });
  context.after(async () => {
    await server.close();
    await audit.close();
  });
  access.administrator("root");
  access.grant("ann", [["app/", "read", "write"]]);
  const request = (
    user: string,
    method: "GET" | "PUT" | "POST" | "DELETE",
    url: string,
    body = "",
  ) =>
    server.request({
      method,
      url,
      payload: body,
      headers: {
        authorization: `Bearer ${access.tokenOf(user)}`,
        "x-request-id": "r1",
        ...(body.startsWith("{") ? { "content-type": "application/json" } : {}),
      },
    });
  const entries = () => lines.map((line) => JSON.parse(line) as Record<string, unknown>);
  return { access, audit, server, request, lines, entries, denied };
}

describe("the audit log", () => {
  test("lacks commands that no shard can apply, whatever the rights are", async (context) => {
    const { entries, request } = await start(context, true);
    const compare = [..."abcdefgh"].map((key) => ({ key, target: "exists" }));
    for (const user of ["root", "ann"]) {
      const spread = await request(user, "POST", "/v1/txn", JSON.stringify({ compare }));
      assert.equal(spread.json<{ code: string }>().code, "cross_shard", user);
    }
    assert.deepEqual(entries(), []);
  });

  test("has one line for each deletion by prefix, also without data", async (context) => {
    const { entries, request, server, access } = await start(context, false);
    for (const key of ["a1", "a2", "a3", "b1", "b2"]) {
      await request("ann", "PUT", `/v1/kv/app/${key}`, "x");
    }
    await request("ann", "DELETE", "/v1/kv?prefix=app/a&limit=2");
    await request("ann", "DELETE", "/v1/kv?prefix=app/a");
    await request("ann", "DELETE", "/v1/kv?prefix=app/none");
    const batch = (key: string, deletion: string) =>
      server.request({
        method: "POST",
        url: "/v1/batch",
        payload: { operations: [{ op: "delete", key }] },
        headers: {
          authorization: `Bearer ${access.tokenOf("ann")}`,
          "flotilla-deletion": deletion,
        },
      });
    for (const wrong of ["prefix=other", "prefix=", "more=1", "prefix=%"]) {
      assert.equal((await batch("app/b1", wrong)).statusCode, 400, wrong);
    }
    await batch("app/b1", "prefix=app%2Fb&more=1");
    await batch("app/b2", "prefix=app%2Fb");
    assert.deepEqual(
      entries().map(({ user, operation, on, deleted_keys }) => [user, operation, on, deleted_keys]),
      [
        ["ann", "delete_prefix", [{ prefix: "app/a" }], 3],
        ["ann", "delete_prefix", [{ prefix: "app/b" }], 2],
      ],
    );
  });

  test("leaves out only the keys that an earlier request has deleted", async (context) => {
    const { entries, request, server, access } = await start(context, false);
    const { service } = server;
    const execute = service.executeShard.bind(service);
    const remove = async (prefix: string, headers: Record<string, string>) => {
      const authorization = `Bearer ${access.tokenOf("ann")}`;
      const url = `/v1/kv?prefix=${prefix}`;
      await server.request({ method: "DELETE", url, headers: { authorization, ...headers } });
      return entries().map((each) => each["deleted_keys"]);
    };
    for (const key of ["a1", "a2", "b1", "b2"]) {
      await request("ann", "PUT", `/v1/kv/app/${key}`, "x");
    }
    // The node loses each answer, and gets it from the retry window of the shard.
    const resending = context.mock.method(service, "executeShard", async (...all) => {
      const served = await execute(...all);
      return { ...served, value: { ...served.value, replayed: true }, isResent: true };
    });
    assert.deepEqual(await remove("app/a", {}), [2]);
    assert.deepEqual(await remove("app/b", { "idempotency-key": "k" }), [2, 2]);
    resending.mock.restore();
    assert.deepEqual(await remove("app/b", { "idempotency-key": "k" }), [2, 2]);
  });

  test("has denials and changes of the cluster, but no data", async (context) => {
    const { entries, request, denied } = await start(context, false);
    await request("ann", "PUT", "/v1/kv/app/a", "x");
    await request("ann", "PUT", "/v1/kv/%6Fther%2Fk%C3%A4se", "x");
    await request("ann", "GET", "/v1/users/%72oot");
    await request("root", "GET", "/v1/users");
    await request("root", "PUT", "/v1/roles/new", '{"grants":[]}');
    await request("root", "DELETE", "/v1/roles/ann");
    await request("nobody", "GET", "/v1/kv/%61");
    const expected = [
      ["ann", "put", { key: "other/käse" }, "forbidden"],
      ["ann", "GET /v1/users/:name", { path: "/v1/users/root" }, "forbidden"],
      ["root", "PUT /v1/roles/:name", { path: "/v1/roles/new" }, "ok"],
      ["root", "DELETE /v1/roles/:name", { path: "/v1/roles/ann" }, "cluster_refuses"],
      [null, "GET /v1/kv/*", { path: "/v1/kv/a" }, "unauthenticated"],
    ];
    assert.deepEqual(
      entries().map(({ user, operation, on, outcome }) => [user, operation, on, outcome]),
      expected.map(([user, operation, on, outcome]) => [user, operation, [on], outcome]),
    );
    for (const { time, client, request_id: id } of entries()) {
      assert.match(String(time), /^\d{4}-.*Z$/);
      assert.deepEqual([client, id], ["127.0.0.1", "r1"]);
    }
    assert.deepEqual(denied, ["forbidden", "forbidden", "unauthenticated"]);
  });

  test("has reads and writes of keys if it should", async (context) => {
    const { entries, request } = await start(context, true);
    await request("ann", "PUT", "/v1/kv/app/a", "secret value");
    await request("ann", "GET", "/v1/kv?prefix=app/a");
    const operations = [
      { op: "get", key: "app/a" },
      { op: "put", key: "app/a", value: "v" },
    ];
    await request("ann", "POST", "/v1/txn", JSON.stringify({ success: operations }));
    const shown = new Map(
      entries().map(({ operation, on, outcome }) => [operation, [on, outcome]]),
    );
    assert.deepEqual(Object.fromEntries(shown), {
      put: [[{ key: "app/a" }], "ok"],
      scan: [[{ prefix: "app/a" }], "ok"],
      transaction: [[{ key: "app/a" }, { key: "app/a" }], "ok"],
    });
  });

  test("has the token, the outcome of a failure, and at most 20 keys", async (context) => {
    const { entries, request, server, access } = await start(context, true);
    await request(
      "ann",
      "PUT",
      `/v1/kv?key64=${Buffer.from("app/\xff", "latin1").toString("base64url")}`,
    );
    const success = Array.from({ length: 23 }, () => ({ op: "get", key: "app/a" }));
    await request("ann", "POST", "/v1/txn", JSON.stringify({ success }));
    for (const error of [new ServiceError("disk_full", "full"), new Error("a bug")]) {
      server.service.intercept = () => {
        throw error;
      };
      await request("ann", "DELETE", "/v1/kv/app/a");
    }
    const id = String(access.control.principalOf(access.tokenOf("ann"))?.token?.id);
    const key = { key: "app/a" };
    assert.deepEqual(
      entries().map((it) => [it["token_id"], it["on"], it["omitted_targets"], it["outcome"]]),
      [
        [id, [{ key64: "YXBwL_8" }], undefined, "ok"],
        [id, Array<object>(20).fill(key), 3, "ok"],
        [id, [key], undefined, "disk_full"],
        [id, [key], undefined, "internal"],
      ],
    );
  });

  test("sums up each second, and gives the next one ten lines again", (context) => {
    context.mock.timers.enable({ apis: ["setTimeout"] });
    const lines: string[] = [];
    const output = { write: (line: string) => void lines.push(line), flush: async () => {} };
    const audit = new AuditLog({ output, withData: false, onDenied: () => {}, timers });
    const entry = { principal: null, operation: "get", targets: [], client: "", requestId: "r1" };
    for (const omitted of [5, 2]) {
      for (let count = 0; count < 10 + omitted; count++) {
        audit.denied({ ...entry, outcome: "unauthenticated" });
      }
      context.mock.timers.tick(999);
      assert.equal(lines.splice(0).length, 10);
      context.mock.timers.tick(1);
      assert.deepEqual(
        lines.splice(0).map((line) => JSON.parse(line).omitted_denials),
        [omitted],
      );
    }
  });

  test("is not needed to count denials", () => {
    const denied: string[] = [];
    const onDenied = (code: string): void => void denied.push(code);
    const audit = new AuditLog({ output: null, withData: true, onDenied, timers });
    const entry = { principal: null, operation: "get", targets: [], client: "", requestId: "r1" };
    audit.denied({ ...entry, outcome: "forbidden" });
    assert.deepEqual([denied, audit.hasData], [["forbidden"], false]);
  });

  test("cannot be filled by a client without rights", async (context) => {
    const { audit, entries, request, denied } = await start(context, false);
    await Promise.all(Array.from({ length: 50 }, () => request("ann", "GET", "/v1/kv/other")));
    await audit.close();
    const written = entries().filter(({ outcome }) => outcome === "forbidden").length;
    const omitted = entries().reduce(
      (sum, entry) => sum + Number(entry["omitted_denials"] ?? 0),
      0,
    );
    assert.equal(denied.length, 50);
    assert.equal(written + omitted, 50);
    assert.ok(omitted > 0, `${written} lines`);
  });

  test("counts all addresses of an IPv6 network as one client", async () => {
    const lines: string[] = [];
    const output = {
      write: (line: string) => void lines.push(line),
      flush: () => Promise.resolve(),
    };
    const audit = new AuditLog({ output, withData: false, onDenied: () => {}, timers });
    for (let host = 1; host <= 50; host += 1) {
      const client = `2001:db8::${host}`;
      const entry = { principal: null, operation: "get", targets: [], client, requestId: "r1" };
      audit.denied({ ...entry, outcome: "unauthenticated" });
    }
    await audit.close();
    assert.equal(lines.length, 11);
    assert.match(lines.at(-1) ?? "", /"client":"2001:db8:0:0::\/64","omitted_denials":40/);
  });

  test("names users and keys in a flood of denials, in few lines", async () => {
    const lines: string[] = [];
    const output = { write: (line: string) => void lines.push(line), flush: async () => {} };
    const audit = new AuditLog({ output, withData: false, onDenied: () => {}, timers });
    const access = new MemoryAccess();
    access.administrator("root");
    const deny = (user: string, key: string, client = "10.0.0.1") => {
      const principal = access.control.principalOf(access.tokenOf(user));
      const targets = [{ type: "key", name: Buffer.from(key) }] as const;
      const entry = { principal, operation: "get", targets, client, requestId: "r1" };
      audit.denied({ ...entry, outcome: "forbidden" });
    };
    access.grant("ann", []);
    access.grant("bob", []);
    for (let count = 0; count < 1000; count++) {
      deny("ann", count === 500 ? "payroll" : `orders/${String.fromCodePoint(0x4e00 + count)}`);
    }
    deny("bob", "shares the address");
    for (let host = 0; host < 5000; host++) {
      deny("bob", `${host}${"x".repeat(1000)}`, `10.1.${host >> 8}.${host % 256}`);
    }
    await audit.close();
    assert.ok(lines.length < 150 && lines.every((line) => line.length < 8000));
    assert.match(lines[10] ?? "", /"user":"bob".*shares the address/);
    const [ann, bob] = lines.slice(-2).map((line) => JSON.parse(line));
    assert.deepEqual(
      [ann.user, ann.client, ann.omitted_denials, ann.operations, ann.outcomes],
      ["ann", "10.0.0.1", 990, { get: 990 }, { forbidden: 990 }],
    );
    assert.deepEqual(ann.on.pop(), { key: "payroll", denials: 1 });
    let denials = 0;
    for (const each of ann.on) {
      assert.match(each.key ?? each.prefix, /^orders\//);
      denials += each.denials;
    }
    assert.equal(denials, 989);
    assert.deepEqual([bob.user, bob.client, bob.omitted_denials], ["bob", null, 4902]);
  });

  test("names the denied key of a long transaction", async (context) => {
    const { entries, request, access } = await start(context, false);
    access.grant("ann", [["{a}own", "read"]]);
    const keys = [...Array<string>(30).fill("{a}own"), "{a}other"];
    const success = keys.map((key) => ({ op: "get", key }));
    await request("ann", "POST", "/v1/txn", JSON.stringify({ success }));
    assert.match(JSON.stringify(entries()), /"on":\[\{"key":"\{a\}other"/);
  });

  test("has the content of changes of roles, users and tokens", async (context) => {
    const { entries, request } = await start(context, false);
    const grants = [{ prefix: "cart/", permissions: ["read", "write"] }];
    await request("root", "PUT", "/v1/roles/shop", JSON.stringify({ grants }));
    await request("root", "PUT", "/v1/users/bob", '{"roles":["shop"]}');
    const created = await request("root", "POST", "/v1/users/bob/tokens", '{"ttl":"1h"}');
    const { id, expires_at } = created.json<{ id: string; expires_at: string }>();
    assert.deepEqual(
      entries().map(({ change }) => change),
      [{ grants }, { roles: ["shop"] }, { token_id: id, expires_at }],
    );
  });

  test("has no secrets, and neither has the log of the node", async (context) => {
    const { access, lines, request, server } = await start(context, true);
    const created = await request("root", "POST", "/v1/users/ann/tokens", "{}");
    const { token } = created.json<{ token: string }>();
    assert.match(token, /^flt_[A-Za-z0-9_-]{43}$/);
    server.service.intercept = () => {
      throw new Error("a bug");
    };
    const failed = await request("ann", "PUT", "/v1/kv/app/a", "secret value");
    assert.equal(failed.statusCode, 500);
    const shown = [...lines, ...server.logged, failed.payload].join("\n");
    assert.match(shown, /request failed/);
    for (const secret of [token, access.tokenOf("root"), access.tokenOf("ann"), "secret value"]) {
      assert.ok(!shown.includes(secret));
    }
  });

  test("goes on in a new file when its file was renamed", async (context) => {
    const folder = await temporaryDirectory(context);
    const path = join(folder, "audit.log");
    const [file] = await openFile(path);
    file.write("1\n");
    file.write("2\n");
    await file.flush();
    await rename(path, join(folder, "old.log"));
    file.write("3\n");
    await file.flush();
    assert.equal(await readFile(join(folder, "old.log"), "utf8"), "1\n2\n");
    assert.equal(await readFile(path, "utf8"), "3\n");
    assert.equal((await stat(path)).mode & 0o777, 0o600);
  });

  test("keeps the lines of an earlier run, for its owner only", async (context) => {
    const path = join(await temporaryDirectory(context), "audit.log");
    for (const requestId of ["first", "second"]) {
      const [output] = await openFile(path);
      const audit = new AuditLog({ output, withData: false, onDenied: () => {}, timers });
      const entry = { principal: null, operation: "put", targets: [], client: "", requestId };
      audit.record({ ...entry, outcome: "ok" });
      audit.record({ ...entry, outcome: "ok" });
      await audit.close();
    }
    const ids = (await readFile(path, "utf8")).match(/first|second/g);
    assert.deepEqual(ids, ["first", "first", "second", "second"]);
    assert.equal((await stat(path)).mode & 0o777, 0o600);
  });

  test("lets at most 4 MiB wait for the disk, and then has room again", async (context) => {
    const path = join(await temporaryDirectory(context), "audit.log");
    const [file, lost] = await openFile(path);
    // The first line does not wait.
    for (const lines of [6, 1]) {
      Array<string>(lines)
        .fill("x".repeat(1 << 20))
        .forEach(file.write);
      await file.flush();
    }
    assert.deepEqual([lost.total, (await stat(path)).size], [1, 6 << 20]);
  });

  test("reports lines that could not be written", async (context) => {
    const folder = await temporaryDirectory(context);
    await assert.rejects(openFile(folder), /EISDIR/);
    const path = join(folder, "audit.log");
    const [file, lost] = await openFile(path);
    await rm(path);
    await mkdir(path);
    file.write("lost\n");
    await file.flush();
    assert.equal(lost.total, 1);
  });
});
