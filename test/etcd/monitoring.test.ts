import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { Client, credentials } from "@grpc/grpc-js";
import { wrongSize } from "../../storage/backup/records/namespace-records.ts";
import { freePorts, startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";

test("an etcd port with access control serves its tools", async (context) => {
  const admin = "first-token-".repeat(4);
  const tokenFile = join(await temporaryDirectory(context), "token");
  await writeFile(tokenFile, admin);
  const { cluster, urls } = await startCluster(context, {
    nodes: 1,
    shards: 1,
    etcdBasePorts: { default: await freePorts(1), later: await freePorts(1) },
    flags: [
      "--request-timeout-ms=60000",
      "--etcd-request-bytes-max=2MiB",
      `--bootstrap-token-file=${tokenFile}`,
    ],
  });
  const { default: url = "", later = "" } = cluster.nodes[0]?.etcd ?? {};
  const send = async (token: string, method: string, target: string, body?: object) => {
    const headers = {
      authorization: token && `Bearer ${token}`,
      "content-type": "application/json",
    };
    const response = await fetch(target, {
      method,
      headers,
      body: body ? JSON.stringify(body) : null,
    });
    return { status: response.status, text: await response.text() };
  };
  const manage = async (method: string, path: string, body: object) =>
    JSON.parse((await send(admin, method, `${urls[0]}/v1/${path}`, body)).text);
  const tokenFor = async (name: string, prefix: string, ...permissions: string[]) => {
    await manage("PUT", `roles/${name}`, { grants: [{ prefix, permissions }] });
    await manage("PUT", `users/${name}`, { roles: [name] });
    return (await manage("POST", `users/${name}/tokens`, {})).token;
  };
  const app = await tokenFor("app", "namespaces/default/app/", "read", "write");

  await context.test("the metrics need the permission for metrics", async () => {
    const scrape = (token: string) => send(token, "GET", `${url}/metrics`);
    const statuses = await Promise.all(["", "x", app].map(async (it) => (await scrape(it)).status));
    assert.deepEqual(statuses, [401, 401, 403]);
    const { text } = await scrape(await tokenFor("scraper", "", "metrics"));
    // `etcdctl check datascale` reads this line.
    assert.match(text, /^process_resident_memory_bytes \d+$/m);
  });

  await context.test("AuthStatus tells a user that access control is on", async () => {
    assert.match((await send(app, "POST", `${url}/v3/auth/status`)).text, /"enabled":true/);
    assert.match((await send("", "POST", `${url}/v3/auth/status`)).text, /user name is empty/);
  });

  await context.test("a lock needs the rights to its keys", async () => {
    const lock = (name: string) => send(app, "POST", `${url}/v3/lock/lock`, { name: btoa(name) });
    assert.deepEqual([(await lock("app")).status, (await lock("other")).status], [200, 403]);
  });

  await context.test("the largest request stores a key that a restore accepts", async () => {
    const [key, value] = [Buffer.from("app/large"), Buffer.alloc(2 ** 21 - 15, "x")];
    const put = (bytes: Buffer) =>
      send(app, "POST", `${url}/v3/kv/put`, {
        key: key.toString("base64"),
        value: bytes.toString("base64"),
      });
    assert.equal((await put(value)).status, 200);
    assert.match((await put(Buffer.alloc(value.length + 1))).text, /request is too large/);
    const { text } = await send(app, "POST", `${url}/v3/kv/range`, { key: key.toString("base64") });
    assert.ok(JSON.parse(text).kvs[0].value === value.toString("base64"));
    assert.equal(wrongSize({ key, value } as never), null);
  });

  await context.test("a health check needs no token, and follows the namespace", async () => {
    const client = new Client(new URL(later).host, credentials.createInsecure(), {
      "grpc.enable_http_proxy": 0,
    });
    context.after(() => client.close());
    const statuses: unknown[] = [];
    const [request, statusOf] = [() => Buffer.alloc(0), (answer: Buffer) => answer[1]];
    const stream = client.makeServerStreamRequest(
      "/grpc.health.v1.Health/Watch",
      request,
      statusOf,
      {},
    );
    stream.on("data", (status) => statuses.push(status)).on("error", () => {});
    await eventually("NOT_SERVING", limits.settleMs, async () => statuses[0] ?? null);
    await manage("PUT", "namespaces/later", {});
    await eventually("SERVING", limits.settleMs, async () => statuses[1] ?? null);
    stream.cancel();
    assert.deepEqual(statuses, [2, 1]);
  });
});
