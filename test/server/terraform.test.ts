import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { once } from "node:events";
import { type IncomingMessage, request } from "node:http";
import { json } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import type { Config } from "../../server/config/config.ts";
import { eventually } from "../support/eventually.ts";
import { MemoryAccess } from "./memory-access.ts";
import { startServer } from "./support.ts";

const valueBytesMax = 4096;
const sizes = { small: "s".repeat(100), large: "l".repeat(600_000) };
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
  return { server, url, send, status };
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

for (const [size, state] of Object.entries(sizes)) {
  test(`a ${size} state changes only with the ID of its lock`, async (context) => {
    const { send, status } = await start(context);
    assert.equal(await status("GET", "s"), 404);
    assert.equal(await status("POST", "s", state), 200);
    await send("LOCK", "s", info("a"));
    for (const target of ["s", "s?ID=b"]) {
      assert.deepEqual(await send("POST", target, `${state}!`), { status: 423, text: info("a") });
      assert.equal(await status("DELETE", target), 423);
    }
    assert.match((await send("POST", "s?ID=a", `${state}!`, md5(state))).text, /digest_mismatch/);
    assert.ok((await send("GET", "s")).text === state);
    assert.equal(await status("POST", "s?ID=a", `${state}2`), 200);
    await send("UNLOCK", "s", "");
    assert.equal(await status("POST", "s?ID=a", `${state}3`), 412);
    assert.ok((await send("GET", "s")).text === `${state}2`);
    assert.equal(await status("DELETE", "s"), 200);
    assert.equal(await status("GET", "s"), 404);
  });

  for (const [target, refusal] of [
    ["s?ID=a", 412],
    ["s", 423],
  ] as const) {
    test(`POST ${target} of a ${size} state fails if the lock changes after its check`, async (context) => {
      const { server, send, status } = await start(context);
      await send("POST", "s", "old");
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
      assert.equal((await send("GET", "s")).text, "old");
    });
  }

  test(`a ${size} state may arrive without Content-Length`, async (context) => {
    const { server, url, send } = await start(context);
    for (const [claimed, code] of [
      [state, undefined],
      ["other", "digest_mismatch"],
    ] as const) {
      const isIdle = async () => server.keyspace.admission.load.requests === 0;
      await eventually("an idle node", 60_000, async () => (await isIdle()) || null);
      const sent = request(`${url}/v1/terraform/s`, { method: "POST", headers: md5(claimed) });
      sent.write(code === undefined ? state : `${state}!`);
      await eventually("the request", 60_000, async () => !(await isIdle()) || null);
      const [answer] = (await once(sent.end(), "response")) as [IncomingMessage];
      assert.equal(((await json(answer)) as { code?: string }).code, code);
      assert.ok((await send("GET", "s")).text === state);
    }
  });
}

test("bad requests are refused and change nothing", async (context) => {
  const { send, status } = await start(context, { largeValueBytesMax: 10_000 });
  await send("POST", "s", "old");
  for (const body of ["", "{", "null", "[]", '{"ID":1}', '{"ID":""}']) {
    assert.equal(await status("LOCK", "s", body), 400, body);
  }
  assert.equal(await status("LOCK", "s", info("a"), md5("other")), 400);
  assert.equal(await status("LOCK", "s", info("a".repeat(20_000))), 413);
  assert.equal(await status("UNLOCK", "s", "{}"), 400);
  for (const target of ["", "a%7Db", "%7Ba", "s?id=a", "s?ID="]) {
    assert.equal(await status("POST", target, "new"), 400, target);
  }
  assert.match((await send("GET", "a%2F..%2Fb")).text, /400.*Give the state another name/);
  assert.equal(await status("POST", "n".repeat(1100), "new"), 414);
  assert.equal(await status("POST", "s", ""), 400);
  assert.equal(await status("POST", "s", "new", { "content-encoding": "gzip" }), 415);
  assert.equal(await status("PUT", "s", "new"), 405);
  assert.match((await send("POST", "s", "x".repeat(10_001))).text, /413.*--large-value-bytes-max/);
  assert.equal((await send("GET", "s")).text, "old");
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
    ["POST", "?ID=i", sizes.small],
    ["POST", "?ID=i", sizes.large],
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
  assert.equal((await fetch(`${url}/v1/access`, { headers: team })).status, 401);
});
