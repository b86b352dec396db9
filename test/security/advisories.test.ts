import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { readFile, rm } from "node:fs/promises";
import { request } from "node:https";
import { join } from "node:path";
import { test } from "node:test";
import { connect } from "node:tls";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { openAuthority } from "../../scripts/lib/certificate-folders.ts";
import { readConfig } from "../../server/base/config/config.ts";
import { documentOf, type Answer } from "../support/client.ts";
import { startMaxMs } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { readEvents } from "../support/sse.ts";
import { untilClosed } from "../support/sockets.ts";
import { startGrpc, tlsCredentials } from "../transport/grpc-harness.ts";
import { ProtectedCluster } from "./protected-cluster.ts";

/**
 * Text of values and lock owners. Nodes must not send it to clients that lack the right to read it.
 */
const secret = "hidden-from-others";
const root = new URL("../../", import.meta.url);

function assertForbidden(answer: Answer, what: string): void {
  assert.equal(answer.status, 403, `${what}: ${answer.text}`);
  assert.equal(documentOf(answer)["code"], "forbidden", what);
  assert.ok(!answer.text.includes(secret), what);
}

test("Mistakes of other systems", async (context) => {
  const cluster = await ProtectedCluster.start(context);
  const send = cluster.send.bind(cluster);
  await cluster.addUser("app", { "app/": "read,write,watch,lock" });
  await cluster.addUser("writer", { "app/": "write" });
  await cluster.addUser("operator", { "": "metrics" });
  await cluster.manage("PUT", "/v1/kv/other%2F%7Bt%7Da", { value: secret });
  await cluster.manage("PUT", "/v1/kv/app%2F%7Bt%7Da", { value: secret });

  await context.test(
    "every operation of a transaction and a batch is authorised, in both branches (etcd GHSA-rfx7-8w68-q57q, CVE-2026-44283)",
    async () => {
      const own = "app/{t}a";
      const foreign = "other/{t}a";
      const refused: readonly (readonly [user: string, operation: object])[] = [
        ["app", { op: "get", key: foreign }],
        ["app", { op: "put", key: foreign, value: "x" }],
        ["app", { op: "delete", key: foreign }],
        ["app", { op: "increment", key: foreign }],
        ["app", { op: "append", key: foreign, value: "x" }],
        ["writer", { op: "get", key: own }],
        ["writer", { op: "put", key: own, value: "x", previous: true }],
        ["writer", { op: "delete", key: own, previous: true }],
        ["writer", { op: "put", key: own, value: "x", if_match: "1" }],
        ["writer", { op: "increment", key: own }],
      ];
      const harmless = { op: "put", key: "app/{t}b", value: "x" };
      const run = (user: string, json: object) =>
        send(user, "/v1/txn", { method: "POST", json: { compare: [], ...json } });
      for (const [user, operation] of refused) {
        const what = `${user}: ${JSON.stringify(operation)}`;
        for (const branch of [
          { success: [harmless, operation], failure: [] },
          { success: [harmless], failure: [operation] },
        ]) {
          assertForbidden(await run(user, branch), what);
        }
        const json = { operations: [harmless, operation] };
        const batch = await send(user, "/v1/batch", { method: "POST", json });
        const [first, second] = documentOf(batch)["results"] as { status: number; code?: string }[];
        assert.ok(Number(first?.status) < 300, batch.text);
        assert.equal(second?.code, "forbidden", what);
        assert.ok(!batch.text.includes(secret), what);
      }
      const compare = [{ key: own, target: "value", op: "=", value: secret }];
      assertForbidden(await run("writer", { compare, success: [harmless] }), "a comparison");
      const allowed = await run("writer", { success: [harmless], failure: [harmless] });
      assert.equal(allowed.status, 200, allowed.text);
    },
  );

  await context.test(
    "a range that is wider than the grant is refused, not filtered (etcd GHSA-xg4h-6gfc-h4m8)",
    async () => {
      for (const query of ["", "prefix=", "prefix=ap", "start=app/&end=b", "start=app/"]) {
        assertForbidden(await send("app", `/v1/kv?${query}`), `a scan of ${query}`);
      }
      for (const query of ["", "prefix=ap", "prefix=app/&prefix=other/", "key=other/x"]) {
        assertForbidden(await send("app", `/v1/watch?${query}`), `a watch of ${query}`);
      }
      assertForbidden(await send("app", "/v1/locks?prefix=ap"), "a list of locks");
      assert.equal((await send("app", "/v1/kv?prefix=app/")).status, 200);
    },
  );

  await context.test(
    "the cluster, its metrics and its debug routes need a token (etcd GHSA-q8m4-xhhv-38mg)",
    async () => {
      const paths = [
        "cluster",
        "cluster/tokens",
        "nodes",
        "jobs",
        "events",
        "debug/slow",
        "access",
      ];
      for (const path of [...paths.map((each) => `/v1/${each}`), "/metrics"]) {
        assert.equal((await send(null, path)).status, 401, path);
      }
      for (const path of ["/metrics", "/v1/debug/slow", "/v1/nodes"]) {
        assertForbidden(await send("app", path), path);
      }
      assert.equal((await send("operator", "/metrics")).status, 200);
      assertForbidden(await send("operator", "/v1/users"), "users");
    },
  );

  await context.test(
    "errors tell a client nothing about keys and locks that it may not read (etcd CVE-2023-32082)",
    async () => {
      const lock = { owner: secret, ttl: "1m", value: secret };
      await cluster.manage("POST", "/v1/locks/app%2F%7Bt%7Dlock", lock);
      const key = "/v1/kv/app%2F%7Bt%7Da";
      const conditional = { method: "PUT", body: "x", headers: { "if-match": '"1"' } };
      assertForbidden(await send("writer", key, conditional), "a condition");
      const fence = { "flotilla-fence": "app%2F%7Bt%7Dlock=1" };
      const fenced = await send("writer", key, { method: "PUT", body: "x", headers: fence });
      assert.equal(fenced.status, 412, fenced.text);
      assert.ok(!fenced.text.includes(secret), fenced.text);
      const attempt = { method: "POST", json: { owner: "w", ttl: "1m" } };
      assertForbidden(await send("writer", "/v1/locks/app%2F%7Bt%7Dlock", attempt), "a lock");
      assertForbidden(await send("writer", "/v1/locks?prefix=app/"), "a list of locks");
    },
  );

  await context.test(
    "a certificate never makes its owner a user (etcd CVE-2018-16886, NATS CVE-2026-33248)",
    async () => {
      const authority = await openAuthority(cluster.certificates.folder, "test");
      const named = { names: ["administrator", "app"], nodes: [], days: 1 };
      const ofNode = join(cluster.certificates.folder, "n1");
      const issued = await authority.issue(named);
      for (const { certificate: cert, key } of [
        issued,
        {
          certificate: await readFile(join(ofNode, "tls.crt"), "utf8"),
          key: await readFile(join(ofNode, "tls.key"), "utf8"),
        },
      ]) {
        const sending = request(`${cluster.running.urls[0]}/v1/users`, { cert, key, agent: false });
        const [answer] = await once(sending.end(), "response");
        answer.resume();
        assert.equal(answer.statusCode, 401);
      }
    },
  );

  await context.test(
    "deletes outside of the grant are refused (Consul CVE-2019-12291)",
    async () => {
      const encoded = Buffer.from("other/{t}a").toString("base64url");
      for (const path of [
        "/v1/kv/other%2F%7Bt%7Da",
        `/v1/kv?key64=${encoded}`,
        "/v1/kv/app",
        "/v1/kv?prefix=ap",
        "/v1/users/app",
      ]) {
        assertForbidden(await send("app", path, { method: "DELETE" }), path);
      }
      assert.equal((await send("administrator", "/v1/kv/other%2F%7Bt%7Da")).status, 200);
    },
  );

  await context.test(
    "the audit log names the key, however its URL is escaped (Consul CVE-2021-28156)",
    async () => {
      const line = await eventually("the audit record", limits.settleMs, async () => {
        // In each second, a node records only the first 10 refusals of a client. So repeat the
        // request until its refusal is recorded.
        assertForbidden(await send("app", "/v1/kv/%6Fther%2F%61udited"), "the read");
        const records = cluster.output.filter((each) => !each.includes('"omitted_denials"'));
        return records.find((each) => each.includes('"other/audited"')) ?? null;
      });
      const { user, outcome } = JSON.parse(line) as { user: string; outcome: string };
      assert.deepEqual({ user, outcome }, { user: "app", outcome: "forbidden" });
    },
  );

  await context.test(
    "a watch ends when its token expires, is revoked, or loses the right (Nomad HCSEC-2022-26)",
    async (each) => {
      const endings: Readonly<Record<string, (id: string) => Promise<unknown>>> = {
        expiring: async () => {},
        revoked: (id) => cluster.manage("DELETE", `/v1/users/revoked/tokens/${id}`),
        restricted: () => cluster.setGrants("restricted", { "app/": "read" }),
      };
      for (const [user, end] of Object.entries(endings)) {
        const ttl = user === "expiring" ? "8s" : undefined;
        const id = await cluster.addUser(user, { "app/": "read,watch" }, ttl);
        const url = `${cluster.running.urls[1]}/v1/watch?prefix=app/`;
        const signal = AbortSignal.timeout(limits.settleMs);
        const events = readEvents(url, cluster.identity(user), signal);
        assert.notEqual((await events.next()).done, true);
        await end(id);
        const endedMs = performance.now();
        const code = user === "restricted" ? "forbidden" : "unauthenticated";
        let last = "";
        for await (const { data } of events) {
          last = data;
        }
        assert.equal((JSON.parse(last) as { code: string }).code, code, user);
        each.diagnostic(`${user}: ended after ${Math.round(performance.now() - endedMs)} ms`);
      }
    },
  );

  await context.test(
    "a partial setup does not leave the cluster open (NATS CVE-2023-47090)",
    async () => {
      // When these nodes began to serve, the token of the first administrator was set, but no user
      // existed yet.
      for (const node of [0, 1, 2]) {
        assert.equal((await send(null, "/v1/kv/a", { node })).status, 401);
      }
      for (const flags of [[], ["--tls-dir=x"], ["--bootstrap-token-file=x"]]) {
        const reading = readConfig(["--http-host=0.0.0.0", ...flags], {}, "1.0.0");
        assert.match(JSON.stringify(reading), /--insecure/, flags.join());
      }
    },
  );

  await context.test(
    "only the node that a certificate names can use it (Consul CVE-2021-37219, CVE-2019-9764)",
    async (each) => {
      const authority = await openAuthority(cluster.certificates.folder, "test");
      const client = await authority.issue({ names: ["n2"], nodes: [], days: 1 });
      const stranger = await authority.issue({
        names: ["n2"],
        nodes: [{ cluster: "other", id: "n2" }],
        days: 1,
      });
      for (const { certificate: cert, key } of [client, stranger]) {
        assert.equal(
          await greeting(cluster, cert, key),
          "",
          "the node must close the connection without sending data",
        );
      }
      const folder = join(cluster.certificates.folder, "n2");
      const own = await Promise.all(
        ["tls.crt", "tls.key"].map((file) => readFile(join(folder, file), "utf8")),
      );
      assert.notEqual(await greeting(cluster, own[0] ?? "", own[1] ?? ""), "");
      const credentials = await tlsCredentials(authority, ["n2"]);
      const impostor = await startGrpc(each, { id: "n3" }, {}, credentials);
      const { peer = "" } = cluster.running.cluster.nodes[0] ?? {};
      const call = impostor.transport.hello(peer, impostor.helloRequest, limits.settleMs);
      await assert.rejects(call, /the peer's certificate is for n2, not n3/);
    },
  );

  await context.test(
    "users and tokens survive changes of roles, a restart, and a snapshot (etcd #13300, #14355)",
    async () => {
      const { running } = cluster;
      await cluster.setGrants("app", { "app/": "read,write" });
      assert.equal((await send("app", "/v1/kv/app%2F%7Bt%7Db")).status, 200);
      // n3 loses its disk and receives all data from the other nodes. n2 only restarts.
      await running.cluster.kill("n3");
      await rm(join(running.directory, "n3"), { recursive: true });
      await running.cluster.restart("n3");
      await running.cluster.ready(startMaxMs, ["n3"]);
      await running.cluster.restart("n2");
      await running.cluster.ready(startMaxMs, ["n2"]);
      for (const node of [1, 2]) {
        const path = "/v1/kv/app%2F%7Bt%7Db?consistency=stale";
        assert.equal((await send("app", path, { node })).status, 200);
        assert.equal((await send(null, path, { node })).status, 401);
        assertForbidden(await send("app", "/v1/kv/other", { node }), "another prefix");
      }
    },
  );

  await context.test(
    "dependencies are newer than their known holes (grpc-js CVE-2026-48068, fastify CVE-2026-3635 and others)",
    () => {
      for (const [name, fixed] of [
        ["@grpc/grpc-js", "1.14.4"],
        ["fastify", "5.8.5"],
      ] as const) {
        const text = readFileSync(new URL(`node_modules/${name}/package.json`, root), "utf8");
        const { version } = JSON.parse(text) as { version: string };
        const isFixed = version.localeCompare(fixed, "en", { numeric: true }) >= 0;
        assert.ok(isFixed, `${name} ${version} is older than ${fixed}`);
      }
    },
  );

  await context.test(
    "no secret is in logs, errors or printed settings (etcd CVE-2021-28235)",
    async () => {
      const wrong = "flt_wrong-but-still-secret";
      const refused = await send(null, "/v1/kv/a", {
        headers: { authorization: `Bearer ${wrong}` },
      });
      assert.equal(refused.status, 401);
      const file = join(cluster.certificates.folder, "n1", "tls.key");
      const main = fileURLToPath(new URL("server/main.ts", root));
      const flags = ["--print-config", `--bootstrap-token-file=${file}`];
      const { stdout } = await promisify(execFile)(process.execPath, [main, ...flags]);
      const slow = await send("operator", "/v1/debug/slow");
      const shown = [...cluster.output, refused.text, stdout, slow.text].join("\n");
      assert.ok(cluster.output.length > 10, "the nodes have printed something");
      for (const token of [...cluster.tokens, wrong, "PRIVATE KEY"]) {
        assert.ok(!shown.includes(token), `${token.slice(0, 8)}... was shown`);
      }
    },
  );
});

/**
 * Connects to the peer port of a node with a certificate, and sends an invalid HTTP/2 frame.
 * Returns everything that the node sends before it closes the connection.
 */
async function greeting(cluster: ProtectedCluster, cert: string, key: string): Promise<string> {
  const [host = "", port] = (cluster.running.cluster.nodes[0]?.peer ?? "").split(":");
  const socket = connect({ host, port: Number(port), cert, key, rejectUnauthorized: false });
  let received = "";
  socket.on("data", (bytes: Buffer) => (received += bytes.toString("latin1")));
  // The node may close the connection in several ways. What matters is what it has sent.
  socket.write("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\xff\xff\xff\xff\xff\xff", "latin1");
  await untilClosed(socket);
  return received;
}
