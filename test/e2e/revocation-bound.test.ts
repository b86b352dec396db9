import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { connect } from "node:http2";
import { join } from "node:path";
import { test } from "node:test";
import { callOnce, frameOf } from "../etcd/raw-calls.ts";
import { freePorts, startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";

test("a protected cluster shows and bounds what a token opens", async (context) => {
  const admin = "first-token-".repeat(4);
  const tokenFile = join(await temporaryDirectory(context), "token");
  await writeFile(tokenFile, admin);
  const { cluster, urls } = await startCluster(context, {
    shards: 1,
    etcdBasePorts: { default: await freePorts(3) },
    flags: [`--bootstrap-token-file=${tokenFile}`, "--revocation-delay-max=5s"],
  });
  const url = `${urls[0]}`;
  const etcd = cluster.nodes[0]?.etcd?.["default"] ?? "";
  const send = (token: string, method: string, target: string, body?: object) =>
    fetch(target.startsWith("http") ? target : `${url}/v1/${target}`, {
      method,
      headers: { authorization: `Bearer ${token}`, "content-type": "application/json" },
      body: body ? JSON.stringify(body) : null,
      signal: AbortSignal.timeout(limits.settleMs),
    });
  const text = async (...request: Parameters<typeof send>) => (await send(...request)).text();
  const permissions = ["read", "write", "lock", "watch"];
  const grants = [
    { prefix: "namespaces/default/", permissions },
    { prefix: "app/", permissions },
    { prefix: "", permissions: ["metrics"] },
  ];
  await text(admin, "PUT", "roles/app", { grants });
  await text(admin, "PUT", "users/app", { roles: ["app"] });
  const { token } = JSON.parse(await text(admin, "POST", "users/app/tokens", {}));
  const range = { key: btoa("k"), serializable: true };
  assert.equal((await send(token, "POST", `${etcd}/v3/kv/range`, range)).status, 200);

  await context.test("a grant for a namespace opens no native key", async () => {
    const key = "namespaces/default/payroll";
    assert.equal((await send(admin, "PUT", `kv/${key}`, {})).status, 201);
    const requests: readonly [string, string, object?][] = [
      ["GET", `kv/${key}`],
      ["PUT", `kv/${key}`, {}],
      ["DELETE", `kv/${key}`],
      ["GET", "kv?prefix=namespaces/default/"],
      ["GET", "kv?prefix=namespaces/default/&count=1"],
      ["GET", `kv?start=${key}&end=${key}z`],
      ["DELETE", "kv?prefix=namespaces/default/"],
      ["GET", "watch?prefix=namespaces/default/"],
      ["POST", `locks/${key}`, { owner: "a", ttl: "5s" }],
      ["POST", "queues/namespaces/default/?ttl=5s"],
      ["POST", "txn", { success: [{ op: "get", key }] }],
    ];
    for (const request of requests) {
      assert.match(await text(token, ...request), /forbidden.*rename this native key/s, request[1]);
    }
  });

  await context.test(
    "a node without a majority ends streams, and refuses on all ports",
    async () => {
      const streams = [
        await send(token, "GET", "watch?prefix=app/"),
        await send(token, "POST", `${etcd}/v3/watch`, { create_request: { key: btoa("k") } }),
      ];
      assert.deepEqual(
        streams.map(({ status }) => status),
        [200, 200],
      );
      await Promise.all(["n2", "n3"].map((id) => cluster.kill(id)));
      const [native = "", ofEtcd = ""] = await Promise.all(streams.map((stream) => stream.text()));
      assert.match(native, /no_leader/);
      assert.match(ofEtcd, /"(grpc_)?code":14/);
      const stale = "kv/app/k?consistency=stale";
      await eventually("the bound", limits.stepMs, async () =>
        (await text(token, "GET", stale)).includes("--revocation-delay-max") ? true : null,
      );
      const requests: readonly Parameters<typeof send>[] = [
        [token, "GET", stale],
        [token, "GET", "watch?prefix=app/"],
        [admin, "GET", "users?consistency=stale"],
        [token, "GET", `${etcd}/metrics`],
        [token, "POST", `${etcd}/v3/kv/range`, range],
        [token, "POST", `${etcd}/v3/maintenance/status`, {}],
        ["", "POST", `${etcd}/v3/auth/authenticate`, { name: "app", password: token }],
      ];
      for (const request of requests) {
        assert.equal((await send(...request)).status, 503, request[2]);
      }
      for (const target of ["access", "cluster", "health", "jobs", `${url}/metrics`]) {
        assert.equal((await send(token, "GET", target)).status, 200, target);
      }
      assert.match(await text(admin, "GET", "recovery/plan"), /survivor/);
      const session = connect(etcd);
      context.after(() => session.destroy());
      const frame = frameOf("RangeRequest", { key: Buffer.from("k"), serializable: true });
      assert.match(await callOnce(session, "KV/Range", frame, { token }), /^14 /);
      assert.equal((await fetch(`${url}/livez`)).status, 200);

      await cluster.restart("n2");
      await eventually("the node serves again", limits.settleMs, async () =>
        (await send(token, "GET", stale)).status === 404 ? true : null,
      );
    },
  );
});
