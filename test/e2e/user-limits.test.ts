import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { connect } from "node:http2";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { callOnce, frameOf } from "../etcd/raw-calls.ts";
import { freePorts, startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";

test("a user meets one limit on all ports of a node", async (context) => {
  const admin = "first-token-".repeat(4);
  const tokenFile = join(await temporaryDirectory(context), "token");
  await writeFile(tokenFile, admin);
  const { cluster, urls } = await startCluster(context, {
    shards: 1,
    etcdBasePorts: { default: await freePorts(3) },
    flags: [
      "--request-timeout-ms=60000",
      "--inflight-requests-max=64",
      `--bootstrap-token-file=${tokenFile}`,
    ],
  });
  const [url = "", secondUrl = ""] = urls;
  const etcd = cluster.nodes[0]?.etcd?.["default"] ?? "";
  const send = (token: string, method: string, target: string, body?: object) =>
    fetch(target.startsWith("http") ? target : `${url}/v1/${target}`, {
      method,
      headers: { authorization: `Bearer ${token}`, "content-type": "application/json" },
      body: body instanceof Buffer ? body : body ? JSON.stringify(body) : null,
    });
  const json = async (...request: Parameters<typeof send>) =>
    JSON.parse(await (await send(...request)).text());
  const status = async (...request: Parameters<typeof send>) => (await send(...request)).status;
  const permissions = ["read", "write", "lock", "watch"];
  await json(admin, "PUT", "roles/all", { grants: [{ prefix: "", permissions }] });
  const tokenFor = async (name: string): Promise<string> => {
    await json(admin, "PUT", `users/${name}`, { roles: ["all"] });
    return (await json(admin, "POST", `users/${name}/tokens`, {})).token;
  };
  const shop = await tokenFor("shop");
  const other = await tokenFor("other");
  const limit = async (rates: object) =>
    assert.ok((await send(admin, "PUT", "users/shop/limit", rates)).ok);
  const counted = async (name: string) => {
    const metrics = await (await send(admin, "GET", `${url}/metrics`)).text();
    return Number(
      new RegExp(`^flotilla_user_${name}_total.user="shop". (\\d+)`, "m").exec(metrics)?.[1],
    );
  };
  const session = connect(etcd);
  context.after(() => session.destroy());
  const etcdPut = (token: string, key: string, timeout = "60S") =>
    callOnce(session, "KV/Put", frameOf("PutRequest", { key: Buffer.from(key) }), {
      token,
      "grpc-timeout": timeout,
    });

  const holder = { owner: "me", ttl: "1m" };
  assert.equal(await status(shop, "POST", "locks/l", holder), 200);
  assert.equal(await status(shop, "POST", `${etcd}/v3/lease/grant`, { ID: 7, TTL: 60 }), 200);
  await limit({ operations: 1 });
  // The debt of this transaction outlasts the test.
  const success = Array.from({ length: 128 }, () => ({ request_range: { key: btoa("k") } }));
  assert.equal(await status(shop, "POST", `${etcd}/v3/kv/txn`, { success }), 200);

  await context.test("HTTP refuses, and keeps the connection", async () => {
    const refused = await send(shop, "PUT", "kv/a", {});
    assert.deepEqual([refused.status, refused.headers.get("connection")], [429, "keep-alive"]);
    assert.ok(Number(refused.headers.get("retry-after")) > 60);
    assert.equal(await status(other, "GET", "kv/a"), 404);
    assert.equal(await status(shop, "GET", `${secondUrl}/v1/kv/a`), 404, "each node has a limit");
  });

  await context.test("a call of etcd that meets its deadline has changed nothing", async () => {
    assert.notEqual(await etcdPut(shop, "late", "200m"), await etcdPut(other, "other"));
    const range = await json(other, "POST", `${etcd}/v3/kv/range`, { key: btoa("late") });
    assert.equal(range.kvs, undefined);
  });

  await context.test("a leader resigns at once, and other transactions wait", async () => {
    const deleting = (name: string, timeout: string) => {
      const key = Buffer.from(name);
      const compare = [{ key, target: 1, create_revision: 0 }];
      const frame = frameOf("TxnRequest", {
        compare,
        success: [{ request_delete_range: { key } }],
      });
      return callOnce(session, "KV/Txn", frame, { token: shop, "grpc-timeout": timeout });
    };
    assert.equal(await deleting("election/694d7a1b2c3d4e5f", "5S"), "0 OK");
    assert.notEqual(await deleting("orders/7", "200m"), "0 OK");
  });

  await context.test("waiting calls hold up neither renewals nor other users", async () => {
    const before = await counted("limited");
    const waiting = Array.from({ length: 600 }, (_, at) => etcdPut(shop, `waited/${at}`));
    const areWaiting = async () => (await counted("limited")) === before + 600 || null;
    await eventually("more calls wait than a connection has streams", limits.stepMs, areWaiting);
    const ok = await etcdPut(other, "other");
    const renewal = await json(shop, "POST", `${etcd}/v3/lease/keepalive`, { ID: 7 });
    assert.equal(renewal.result.TTL, "60");
    const revocation = frameOf("LeaseRequest", { ID: 7 });
    assert.equal(await callOnce(session, "Lease/LeaseRevoke", revocation, { token: shop }), ok);
    const unlock = { key: btoa("mutex/694d7a1b2c3d4e5f") };
    assert.equal(await status(shop, "POST", `${etcd}/v3/kv/deleterange`, unlock), 200);
    assert.equal(await status(shop, "PUT", "locks/l", holder), 200);
    assert.equal(await status(shop, "DELETE", "locks/l?owner=me"), 200);
    await limit({ bytes: 2 ** 21 });
    assert.deepEqual(new Set(await Promise.all(waiting)), new Set([ok]));
  });

  await context.test("a watch of etcd begins and gets events beside a flood", async (own) => {
    const key = btoa("signal");
    own.after(() => limit({ bytes: 2 ** 21 }));
    for (const rates of [{ operations: 20 }, { bytes: 20_000 }]) {
      await limit(rates);
      const sent = { isOver: false };
      own.after(() => (sent.isOver = true));
      const flood = Array.from({ length: 4 }, async () => {
        while (!sent.isOver) {
          await etcdPut(shop, "x".repeat(1000));
        }
      });
      const before = await counted("limited");
      const isLimited = async () => (await counted("limited")) > before || null;
      await eventually("the flood meets the limit", limits.stepMs, isLimited);
      const watch = await fetch(`${etcd}/v3/watch`, {
        method: "POST",
        headers: { authorization: shop },
        body: JSON.stringify({ create_request: { key } }),
        signal: AbortSignal.timeout(limits.stepMs),
      });
      let text = "";
      for await (const part of watch.body?.pipeThrough(new TextDecoderStream()) ?? []) {
        text += part;
        if (text.split('"events"').length > 2) {
          break;
        }
        await etcdPut(other, "signal");
      }
      assert.match(text, /"events"/);
      sent.isOver = true;
      await Promise.all(flood);
    }
  });

  await context.test("a large value is slowed down, and arrives whole", async () => {
    const value = randomBytes(3 * 2 ** 20);
    const before = await counted("limited");
    assert.equal(await status(shop, "PUT", "kv/large", value), 201);
    const download = await eventually("a download", limits.stepMs, async () => {
      const answer = await send(shop, "GET", "kv/large");
      return answer.status === 429 ? null : answer;
    });
    assert.ok(value.equals(await download.bytes()));
    assert.ok((await counted("limited")) > before);
  });

  await context.test("every node shows the usage and the finding", async () => {
    const { users, unreported } = await json(admin, "GET", `${urls[2]}/v1/usage`);
    const { total } = users.find(({ name }: { name: string }) => name === "shop");
    assert.deepEqual([total.operations, unreported], [(await counted("operations")) + 1, []]);
    assert.ok(Math.min(total.in_bytes, total.out_bytes) >= 3 * 2 ** 20);
    const { findings } = await json(admin, "GET", `${urls[2]}/v1/health`);
    assert.ok(findings.some(({ code }: { code: string }) => code === "user_limited"));
    const env = { ...process.env, FLOTILLA_ENDPOINTS: secondUrl, FLOTILLA_TOKEN: admin };
    const { stdout } = await promisify(execFile)("client/cli/flotilla.mjs", ["usage"], { env });
    assert.match(stdout, /^USER +OPERATIONS +IN +OUT +LIMITED\nshop( +[\d.]+){4}\nother /);
  });
});
