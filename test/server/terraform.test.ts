import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { once } from "node:events";
import { type IncomingMessage, request } from "node:http";
import { json } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { Flotilla } from "../../client/index.ts";
import type { Config } from "../../server/base/config/config.ts";
import { versionsKept } from "../../server/data/terraform/versions.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { MemoryAccess } from "./memory-access.ts";
import { startServer } from "./support.ts";

const valueBytesMax = 4096;
const sizes = { small: 100, large: 600_000 };
const stateOf = (serial: number, bytes = 0): string =>
  JSON.stringify({ outputs: { padding: "x".repeat(bytes) }, version: 4, serial });
const [old, next] = [stateOf(100), stateOf(101)];
const info = (ID: string): string => JSON.stringify({ ID, Who: "ü@host" });
const md5 = (body: string) => ({ "content-md5": hash("md5", body, "base64") });

async function start(context: TestContext, config: Partial<Config> = {}, access?: MemoryAccess) {
  const server = await startServer(
    { valueBytesMax, largeValueBytesMax: 1_000_000, ...config },
    access === undefined ? {} : { access: access.control },
  );
  context.after(() => server.close());
  const { url } = await server.listen();
  /** Sends a request as the backend does. */
  async function send(method: string, target: string, body?: string, more: object = {}) {
    const ofBody = body === undefined ? {} : { "content-type": "application/json", ...md5(body) };
    const options = { method, headers: { ...ofBody, ...more }, body: body ?? null };
    const answer = await fetch(`${url}/v1/terraform/${target}`, options);
    return { status: answer.status, text: await answer.text() };
  }
  const status = async (...given: Parameters<typeof send>) => (await send(...given)).status;
  const client = new Flotilla({ endpoints: url, timeout: limits.settleMs });
  context.after(() => client.close());
  const listed = async (name: string) =>
    (await client.terraform.versions(name)).map((each) => [
      each.version,
      each.serial,
      each.isCurrent,
    ]);
  return { server, url, send, status, client, listed };
}

test("a lock has one holder, and only its ID or an empty UNLOCK frees it", async (context) => {
  const { url, send, status } = await start(context);
  const ids = ["a", "b", "c", "d"];
  const answers = await Promise.all(ids.map((id) => send("LOCK", "x/y", info(id))));
  const holder = ids[answers.findIndex((each) => each.status === 200)] ?? "";
  const busy = { status: 423, text: info(holder) };
  assert.deepEqual(
    answers.filter((each) => each.status !== 200),
    [busy, busy, busy],
  );
  assert.equal(await status("LOCK", "x/y", info(holder)), 200);
  assert.equal(await status("LOCK", "x", info("e")), 200);
  const stored = await fetch(`${url}/v1/kv/terraform/{x/y}/lock`, { method: "HEAD" });
  assert.deepEqual([stored.status, stored.headers.get("flotilla-ttl-ms")], [200, null]);
  assert.deepEqual(await send("UNLOCK", "x/y", info("e")), busy);
  assert.equal(await status("UNLOCK", "x/y", info(holder)), 200);
  assert.equal(await status("UNLOCK", "x/y", info(holder)), 200);
  for (const empty of ["", undefined]) {
    assert.equal(await status("LOCK", "x/y", info(`next ${empty}`)), 200);
    assert.equal(await status("UNLOCK", "x/y", empty), 200);
  }
  assert.equal(await status("LOCK", "x/y", info("f")), 200);
});

for (const [size, bytes] of Object.entries(sizes)) {
  const [state, second, third] = [stateOf(1, bytes), stateOf(2, bytes), stateOf(3, bytes)];

  test(`a ${size} body that is no state never replaces a state`, async (context) => {
    const { send, status, listed } = await start(context);
    await send("POST", "s", old);
    const padding = " ".repeat(bytes);
    const texts = [
      ...["", "{}", "[]", "null", "<html>", '"version"', `[${next}]`, `{"a":${next}}`, info("a")],
      ...['{"version":"4","serial":1}', '{"version":4}', '{"Version":4,"serial":1}', `${next}x`],
      ...[next.slice(0, -1), next + next, next.replace("}", "]"), next.replace(":4", ":04")],
      ...[next.replace("1}", "1,}"), next.replace(",", ""), next.replace('""', '"\n"')],
    ];
    for (const text of texts) {
      assert.equal(await status("POST", "s", padding + text), 400, text);
    }
    assert.equal((await send("GET", "s")).text, old);
    assert.deepEqual(await listed("s"), [["1", 100, true]]);
    for (const text of [
      '{"meta":{},"encrypted_data":"AA==","encryption_version":"v0"}',
      '{\n\t"version" : 3, "serial": 0, "ID": "é\\\\\\"", "a": [[], {}, -1.5e+3, true, null]}\r\n',
    ]) {
      assert.equal(await status("POST", "s", padding + text), 200, text);
    }
  });

  test(`a ${size} state keeps 20 versions, and each can come back`, async (context) => {
    const { client, send, status, listed } = await start(context);
    // The versions in the middle are small, which saves time.
    const textOf = (serial: number) => stateOf(serial, serial < 5 || serial > 21 ? bytes : 0);
    for (let serial = 1; serial <= 22; serial++) {
      assert.equal(await status("POST", "a/b ü", textOf(serial)), 200);
    }
    await send("POST", "a/b ü", textOf(22));
    const expected = [...Array(20).keys()].map((at) => [String(22 - at), 22 - at, at === 0]);
    assert.deepEqual(await listed("a/b ü"), expected);
    const oldest = (await client.terraform.versions("a/b ü")).at(-1) ?? assert.fail();
    assert.deepEqual([oldest.sizeBytes, oldest.sha256], [third.length, hash("sha256", third)]);
    assert.ok(Date.now() - Number(oldest.createdAt) < 600_000);
    assert.ok((await client.get(oldest.key))?.text() === third);
    await assert.rejects(client.terraform.restore("a/b ü", 2), { code: "not_found" });

    await send("LOCK", "a/b ü", info("run"));
    await assert.rejects(client.terraform.restore("a/b ü", 3), { code: "locked", message: /run/ });
    const once = { lockId: "run", idempotencyKey: "once" };
    assert.deepEqual(await client.terraform.restore("a/b ü", 3, once), { version: "23" });
    assert.ok((await send("GET", "a/b ü")).text === third);
    await send("DELETE", "a/b ü?ID=run");
    assert.deepEqual(await client.terraform.restore("a/b ü", 3, once), { version: "23" });
    assert.deepEqual((await listed("a/b ü"))[0], ["23", 3, false]);
    await send("UNLOCK", "a/b ü", "");
    await client.terraform.restore("a/b ü", "22");
    assert.ok((await send("GET", "a/b ü")).text === textOf(22));
  });

  test(`a ${size} state of an earlier release becomes a version`, async (context) => {
    const { client, send, listed } = await start(context);
    const serial = size === "small" ? 1 : null;
    for (const method of ["POST", "DELETE"]) {
      await client.put(`terraform/{${method}}/state`, state);
      assert.deepEqual(await listed(method), [["1", serial, true]]);
      await send(method, method, method === "POST" ? second : undefined);
      assert.deepEqual((await listed(method)).at(-1), ["1", serial, false]);
      await client.terraform.restore(method, 1);
      assert.ok((await client.get(`terraform/{${method}}/state`))?.text() === state);
    }
  });

  test(`writers of a ${size} state without a lock each get a version`, async (context) => {
    const { client, send, status } = await start(context);
    const all = await Promise.all([state, second, third].map((each) => status("POST", "s", each)));
    assert.deepEqual(all, [200, 200, 200]);
    const versions = await client.terraform.versions("s");
    assert.deepEqual(versions.map(({ serial }) => serial).sort(), [1, 2, 3]);
    assert.equal(versions[0]?.sha256, hash("sha256", (await send("GET", "s")).text));
  });

  test(`a ${size} state changes only with the ID of its lock`, async (context) => {
    const { send, status } = await start(context);
    assert.equal(await status("GET", "s"), 404);
    assert.equal(await status("POST", "s", state), 200);
    await send("LOCK", "s", info("a"));
    for (const target of ["s", "s?ID=b"]) {
      assert.deepEqual(await send("POST", target, second), { status: 423, text: info("a") });
      assert.equal(await status("DELETE", target), 423);
    }
    assert.match((await send("POST", "s?ID=a", second, md5(state))).text, /digest_mismatch/);
    assert.ok((await send("GET", "s")).text === state);
    assert.equal(await status("POST", "s?ID=a", second), 200);
    await send("UNLOCK", "s", "");
    assert.equal(await status("POST", "s?ID=a", third), 412);
    assert.ok((await send("GET", "s")).text === second);
    assert.equal(await status("DELETE", "s"), 200);
    assert.equal(await status("GET", "s"), 404);
  });

  for (const [target, refusal] of [
    ["s?ID=a", 412],
    ["s", 423],
  ] as const) {
    test(`POST ${target} of a ${size} state fails if the lock changes after its check`, async (context) => {
      const { server, send, status, listed } = await start(context);
      await send("POST", "s", old);
      if (target !== "s") {
        await send("LOCK", "s", info("a"));
      }
      const query = server.keyspace.query.bind(server.keyspace);
      const spy = context.mock.method(server.keyspace, "query", async (...given: unknown[]) => {
        spy.mock.restore();
        const answer = await query(...(given as Parameters<typeof query>));
        await send("UNLOCK", "s", "");
        await send("LOCK", "s", info("b"));
        return answer;
      });
      assert.equal(await status("POST", target, state), refusal);
      assert.equal((await send("GET", "s")).text, old);
      assert.equal((await listed("s")).length, 1);
    });
  }

  test(`a ${size} state may arrive without Content-Length`, async (context) => {
    const { server, url, send } = await start(context);
    for (const [claimed, code] of [
      [state, undefined],
      ["other", "digest_mismatch"],
    ] as const) {
      const isIdle = async () => server.keyspace.callLimits.load.requests === 0;
      await eventually("an idle node", limits.stepMs, async () => (await isIdle()) || null);
      const sent = request(`${url}/v1/terraform/s`, { method: "POST", headers: md5(claimed) });
      sent.write(code === undefined ? state : second);
      await eventually("the request", limits.stepMs, async () => !(await isIdle()) || null);
      const [answer] = (await once(sent.end(), "response")) as [IncomingMessage];
      assert.equal(((await json(answer)) as { code?: string }).code, code);
      assert.ok((await send("GET", "s")).text === state);
    }
  });
}

for (const [address, lock, unlock] of [
  ["s", "POST s/lock", "DELETE s/lock"],
  ["s", "PUT s/lock", "DELETE s/lock"],
  ["s", "LOCK s/lock", "UNLOCK s/lock"],
  ["s", "LOCK s/lock", "UNLOCK s/unlock"],
  ["s", "POST s/lock", "POST s/unlock"],
  ["s", "LOCK s", "DELETE s"],
  ["s/state", "POST s/lock", "POST s/unlock"],
  ["state/s", "PUT lock/s", "PUT unlock/s"],
  ["s/", "POST s/lock", "DELETE s/lock"],
  ["s", "LOCK locks/other", "UNLOCK locks/other"],
  ["s/lock", "LOCK s/lock", "UNLOCK s/lock"],
] as const) {
  test(`the state ${address} works with ${lock} and ${unlock}`, async (context) => {
    const { client, send, status } = await start(context);
    const ask = (line: string, body: string) =>
      status(...(line.split(" ") as [string, string]), body);
    for (const [serial, method] of ["POST", "PUT", "PATCH"].entries()) {
      assert.deepEqual([await ask(lock, info(method)), await ask(lock, info("other"))], [200, 423]);
      assert.equal(await status(method, `${address}?ID=${method}`, stateOf(serial)), 200);
      assert.equal(await ask(unlock, info(method)), 200);
    }
    assert.equal(await ask(lock, info("stale")), 200);
    if (!lock.includes("other")) {
      await assert.rejects(client.terraform.restore(address, 1), { code: "locked" });
    }
    assert.deepEqual([await ask(unlock, ""), await ask(unlock, "")], [200, 200]);
    assert.equal(await status("POST", `${address}?ID=stale`, next), 412);
    assert.equal((await send("GET", address)).text, stateOf(2));
  });
}

for (const [method, body] of [["POST", next], ["DELETE"]] as const) {
  for (const [id, refusal] of [
    [null, 423],
    ["a", 412],
  ] as const) {
    test(`a ${method} that has only given the old state a version gets ${refusal}`, async (context) => {
      const { server, client, send, status, listed } = await start(context);
      for (let serial = 1; serial <= versionsKept; serial++) {
        await send("POST", "s", stateOf(serial));
      }
      await client.put("terraform/{s}/state", old);
      const before = await listed("s");
      if (id !== null) {
        await send("LOCK", "s", info(id));
      }
      const execute = server.keyspace.execute.bind(server.keyspace);
      const spy = context.mock.method(server.keyspace, "execute", async (...given: unknown[]) => {
        spy.mock.restore();
        const answer = await execute(...(given as Parameters<typeof execute>));
        await send("UNLOCK", "s");
        await send("LOCK", "s", info("b"));
        return answer;
      });
      assert.equal(await status(method, id === null ? "s" : `s?ID=${id}`, body), refusal);
      assert.equal((await send("GET", "s")).text, old);
      assert.deepEqual(await listed("s"), before);

      assert.equal(await status(method, "s?ID=b", body), 200);
      assert.equal((await listed("s")).length, versionsKept);
    });
  }
}

test("a lock that cannot work is refused, and changes nothing", async (context) => {
  const { url, send, status } = await start(context);
  await send("POST", "s", old);
  for (const method of ["POST", "PUT", "PATCH"]) {
    assert.match((await send(method, "s", info("a"))).text, /400.*add \/lock to lock_address/);
  }
  const headers = { "content-length": info("a").length };
  const sent = request(`${url}/v1/terraform/s`, { headers }).end(info("a").slice(0, -1));
  const [answer] = (await once(sent, "response")) as [IncomingMessage];
  assert.equal(answer.resume().statusCode, 400);
  assert.equal((await send("GET", "s")).text, old);
  assert.equal(await status("LOCK", "s", info("b")), 200);
  assert.equal(await status("DELETE", "s/lock"), 200);
  assert.equal(await status("LOCK", "s", info("c")), 200);
});

test("a name that leaves no room for the key of a version still has a state", async (context) => {
  const { status, listed } = await start(context);
  const name = "n".repeat(1000);
  assert.deepEqual([await status("POST", name, old), await status("POST", name, next)], [200, 200]);
  assert.deepEqual(await listed(name), [["1", 101, true]]);
});

test("bad requests are refused and change nothing", async (context) => {
  const { url, send, status } = await start(context, { largeValueBytesMax: 10_000 });
  await send("POST", "s", old);
  for (const body of ["", "{", "null", "[]", '{"ID":1}', '{"ID":""}']) {
    assert.equal(await status("LOCK", "s", body), 400, body);
  }
  assert.equal(await status("LOCK", "s", info("a"), md5("other")), 400);
  assert.equal(await status("LOCK", "s", info("a".repeat(20_000))), 413);
  assert.equal(await status("UNLOCK", "s", "{}"), 400);
  for (const target of ["", "a%7Db", "%7Ba", "s?id=a", "s?ID="]) {
    assert.equal(await status("POST", target, next), 400, target);
  }
  assert.match((await send("GET", "a%2F..%2Fb")).text, /400.*Give the state another name/);
  assert.equal(await status("POST", "n".repeat(1100), next), 414);
  assert.equal(await status("POST", "s", ""), 400);
  assert.equal(await status("POST", "s", next, { "content-encoding": "br" }), 415);
  for (const name of ["a%zz", "100%", "a%ff"]) {
    const { text } = await send("GET", name);
    assert.match(text, /400.*%25/);
    assert.doesNotMatch(text, /key64/);
  }
  assert.match(await (await fetch(`${url}/v1/kv/a%ff`)).text(), /key64/);
  for (const path of [
    "api/v4/projects/1/terraform/state/s",
    "v1/terraform",
    "s.tfstate",
    "state/app",
    "v1/states/app",
    "client/team/app/state",
  ]) {
    assert.equal((await fetch(`${url}/${path}`)).status, 400, path);
  }
  assert.match((await send("POST", "s", "x".repeat(10_001))).text, /413.*--large-value-bytes-max/);
  assert.equal((await send("GET", "s")).text, old);
  assert.equal(await status("LOCK", "s", info("b")), 200);
});

test("the password is a token, whose prefixes decide about the states", async (context) => {
  const access = new MemoryAccess();
  const { url, status } = await start(context, {}, access);
  access.administrator("root");
  access.grant("team", [["terraform/{a/", "read", "write"]]);
  access.grant("viewer", [["terraform/", "read"]]);
  const basic = (token: string) => ({ authorization: `Basic ${btoa(`anybody:${token}`)}` });
  const [team, viewer] = [basic(access.tokenOf("team")), basic(access.tokenOf("viewer"))];
  for (const [method, query, body] of [
    ["LOCK", "", info("i")],
    ["POST", "?ID=i", old],
    ["POST", "?ID=i", stateOf(1, sizes.large)],
    ["GET", "", undefined],
    ["DELETE", "?ID=i", undefined],
    ["UNLOCK", "", ""],
  ] as const) {
    const as = (headers: object, name = "a/s") => status(method, name + query, body, headers);
    assert.deepEqual(
      [await as({}), await as(basic("wrong")), await as(team, "b/s"), await as(viewer)],
      [401, 401, 403, method === "GET" ? 200 : 403],
      method,
    );
    assert.equal(await as(team), 200, method);
  }
  const exact = ["state", "lock"].map(
    (end) => [`terraform/{a/s}/${end}`, "read", "write"] as const,
  );
  access.grant(
    "exact",
    exact.map((each) => [...each]),
  );
  assert.equal(await status("POST", "a/s", next, basic(access.tokenOf("exact"))), 200);
  const versions = async (user: string, method: string, target: string) => {
    const headers = { authorization: `Bearer ${access.tokenOf(user)}` };
    return (await fetch(`${url}/v1/terraform-versions/${target}`, { method, headers })).status;
  };
  assert.equal(await versions("team", "GET", "b/s"), 403);
  assert.equal(await versions("viewer", "GET", "a/s"), 200);
  assert.equal(await versions("viewer", "POST", "a/s?version=1"), 403);
  assert.equal(await versions("exact", "POST", "a/s?version=1"), 200);
  assert.equal(await status("LOCK", "a/other", info("j"), team), 200);
  assert.equal(await status("POST", "a/s?ID=j", next, team), 200);
  assert.equal((await fetch(`${url}/v1/access`, { headers: team })).status, 401);
});
