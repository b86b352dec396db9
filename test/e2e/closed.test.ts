// All routes and all of etcd's methods on a cluster whose standby takes over.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { Agent, get } from "node:http";
import { connect } from "node:http2";
import { join } from "node:path";
import { test } from "node:test";
import { grpcMethods } from "../../server/protocols/etcd/methods.ts";
import "../../server/protocols/etcd/services/locks.ts";
import { endOf, frameOf, openCall } from "../etcd/raw-calls.ts";
import { defaultRequest, type Document, operationsOf } from "../server/examples.ts";
import { freePorts, startCluster, startProcesses } from "../support/cluster.ts";
import { flotillaWith } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const words = (text: string) => text.trim().split(/\s+/);

/** The routes by their `operationId`. */
const routes = {
  /** They fail with `writes_closed`, and work with `consistency=stale`. */
  reads: words("getKey headKey headKey64 listKeys getLock listLocks"),
  /** They fail with `writes_closed`. */
  refused: words(`
    putKey updateKey deleteKey putKey64 updateKey64 deleteKeys runTransaction watchKeys acquireLock
    renewLock releaseLock acquireLock64 renewLock64 releaseLock64 showQueue failJob takeKey
    finishKey enqueueKey showQueue64 failJob64 takeKey64 finishKey64 enqueueKey64 requeueJobs
    keepGroup endGroup keepGroup64 endGroup64 putTerraformState putTerraformStateByPut
    putTerraformStateByPatch getTerraformState deleteTerraformState listTerraformVersions
    restoreTerraformVersion putRole deleteRole putUser deleteUser createToken deleteToken
    deleteLogin putLimit deleteLimit
  `),
  /** Each of their parts fails with `writes_closed`. */
  parts: ["runBatch", "runCombined", "openWatchStream"],
  /** They fail with `cluster_refuses`. */
  frozen: ["putNamespace"],
  /** They describe or change the cluster itself, and are not refused for its closing. */
  open: words(`
    getTokens getCluster listNodes getSizes locateKey locateKey64 getUsage canStopNodes
    listScrapeTargets addShards removeShard setReplicationFactor setLeaderZones drainMachine
    removeMachine undrainMachine drainNode removeNode undrainNode transferShard listJobs getJob
    cancelJob takeBackup getBackups listBackups reportBackup beginRestore restoreRecords
    finishRestore getStandby followRestore listStandby getSwitchover stepSwitchover abandonRestore
    restorePrefix loadNamespace planRecovery applyRecovery getAccess listRoles getRole listUsers
    getUser addLogin listNamespaces getNamespace deleteNamespace listNamespaceKeys watchCluster
    getLoadHistory startCompaction getCompaction getLiveness getReadiness getMetrics
    listSlowRequests listHotKeys getHealth changeWatchStream
  `),
};

const key = Buffer.from("a");
const leader = { name: key, key, rev: 1 };
const ok = "0";
const failedPrecondition = "9";
const unavailable = "14";

/** For each of etcd's methods, its requests with the status of gRPC that they get. */
const methods: Record<string, [message: object, status: string][]> = {
  Range: [
    [{ key }, unavailable],
    [{ key, serializable: true }, ok],
  ],
  Put: [[{ key }, failedPrecondition]],
  DeleteRange: [[{ key }, failedPrecondition]],
  Txn: [
    [{ success: [{ request_range: { key } }] }, unavailable],
    [{ compare: [{ key, target: 0, version: 1 }] }, unavailable],
    [{ success: [{ request_put: { key } }] }, failedPrecondition],
  ],
  Compact: [[{ revision: 1 }, failedPrecondition]],
  Watch: [[{ create_request: { key } }, unavailable]],
  LeaseGrant: [[{ TTL: 60 }, failedPrecondition]],
  LeaseRevoke: [[{ ID: 1 }, failedPrecondition]],
  LeaseKeepAlive: [[{ ID: 1 }, failedPrecondition]],
  LeaseTimeToLive: [[{ ID: 1 }, unavailable]],
  LeaseLeases: [[{}, unavailable]],
  Lock: [[{ name: key, lease: 1 }, failedPrecondition]],
  Unlock: [[{ key }, failedPrecondition]],
  Campaign: [[{ name: key, lease: 1 }, failedPrecondition]],
  Proclaim: [[{ leader }, failedPrecondition]],
  Resign: [[{ leader }, failedPrecondition]],
  Leader: [[{ name: key }, unavailable]],
  Observe: [[{ name: key }, unavailable]],
  Status: [[{}, ok]],
  Alarm: [[{}, ok]],
  Defragment: [[{}, ok]],
  MemberList: [[{}, ok]],
  AuthStatus: [[{}, ok]],
  Authenticate: [[{ name: "a", password: "b" }, failedPrecondition]],
};

test("a closed cluster", { timeout: limits.jobMs }, async (context) => {
  const port = await freePorts(1);
  const options = { nodes: 1, shards: 2, replicationFactor: 1, etcdBasePorts: { default: port } };
  const { urls, directory } = await startCluster(context, options);
  const [url = ""] = urls;
  const etcdUrl = `http://127.0.0.1:${port}`;
  const json = { "content-type": "application/json" };
  const send = async (method: string, path: string, body?: string | Buffer, headers = {}) => {
    const answer = await fetch(url + path, {
      method,
      headers,
      body: body ?? null,
      signal: context.signal,
    });
    // A stream about the cluster never ends.
    const isStream = answer.headers.get("content-type") === "text/event-stream";
    const isEndless = isStream && method === "GET";
    const text = isEndless ? String(await answer.body?.cancel()) : await answer.text();
    return { status: answer.status, headers: answer.headers, text };
  };
  const callEtcd = async (path: string, type: string, message: object) => {
    const session = connect(etcdUrl);
    const call = openCall(session, "", { ":path": path });
    const ended = endOf(call.resume());
    call.write(frameOf(type, message));
    if (grpcMethods.get(path)?.name !== "LeaseKeepAlive") {
      call.end();
    }
    return ended.finally(() => session.destroy());
  };
  const lock = (owner: string, query = "") =>
    send("POST", `/v1/locks/held${query}`, JSON.stringify({ owner, ttl: "1h" }), json);
  await send("PUT", "/v1/kv/a", "old");
  await send("PUT", "/v1/kv/film", randomBytes(3 * 2 ** 20));
  await lock("ann");
  assert.match(await callEtcd("/etcdserverpb.KV/Put", "PutRequest", { key }), /^0 /);
  const page = async (query: string) => JSON.parse((await send("GET", `/v1/kv?${query}`)).text);
  const { next_cursor: cursor } = await page("limit=1&consistency=snapshot");

  const agent = new Agent({ keepAlive: true });
  context.after(() => agent.destroy());
  const [idle] = await once(get(`${url}/livez`, { agent }), "response");
  const idleClosed = once(idle.socket, "close");
  idle.resume();
  const session = connect(etcdUrl);
  context.after(() => session.destroy());
  const goneAway = once(session, "goaway");
  const etcdWatch = openCall(session, "Watch/Watch");
  const etcdWatchEnd = endOf(etcdWatch);
  etcdWatch.write(frameOf("WatchRequest", { create_request: { key } }));
  await once(etcdWatch, "data");
  const watch = await fetch(`${url}/v1/watch?initial=true`);
  const etag = (await send("GET", "/v1/kv/a")).headers.get("etag") ?? "";
  const waits = [
    send("GET", "/v1/kv/a?wait=50s", undefined, { "if-none-match": etag }),
    send("POST", "/v1/queues/jobs/?wait=50s"),
  ];
  const waiter = lock("ben", "?wait=50s");
  const isQueued = async () => (await send("GET", "/v1/locks/held")).text.includes("ben") || null;
  await eventually("the waiter", limits.stepMs, isQueued);
  const change = (query: string) => send("POST", `/v1/restores/switchover?${query}`);
  assert.equal((await change("action=close&standby_id=0123456789abcdef")).status, 200);

  await context.test("answers each route as the table says", async () => {
    const document: Document = JSON.parse((await send("GET", "/openapi.json")).text);
    const kinds = new Map(
      Object.entries(routes).flatMap(([kind, ids]) => ids.map((id) => [id, kind])),
    );
    for (const { path, method, operation } of operationsOf(document)) {
      const { operationId: id } = operation;
      const request = defaultRequest(path, method, operation);
      const body = request.payload as string | undefined;
      const ask = (target: string) => send(method.toUpperCase(), target, body, request.headers);
      const { status, headers, text } = await ask(String(request.url));
      const said = `${id}: ${status} ${text.slice(0, 300)}`;
      const kind = kinds.get(id);
      assert.ok(kinds.delete(id), `${id} has no entry`);
      assert.deepEqual(
        [headers.get("flotilla-closed"), headers.get("connection")],
        ["true", "close"],
        id,
      );
      const isRefused = status === 503 && (method === "head" || text.includes('"writes_closed"'));
      assert.equal(isRefused, kind === "reads" || kind === "refused", said);
      assert.equal(status === 409 && text.includes("closed this cluster"), kind === "frozen", said);
      if (kind === "parts") {
        assert.match(text, /writes_closed/, said);
        assert.doesNotMatch(text, /"status":(2\d\d|404)/, said);
      } else if (kind === "reads") {
        const target = new URL(String(request.url), url);
        target.searchParams.set("consistency", "stale");
        assert.ok([200, 404].includes((await ask(target.pathname + target.search)).status), id);
      }
    }
    assert.deepEqual([...kinds.keys()], []);
    // OpenAPI cannot describe these methods.
    for (const method of ["LOCK", "UNLOCK"]) {
      const { text } = await send(method, "/v1/terraform/app", '{"ID":"1"}', json);
      assert.match(text, /writes_closed/, method);
    }
  });

  await context.test("serves only stale reads, of an unknown age", async () => {
    for (const query of ["consistency=lease", "consistency=session", "max_staleness=1h"]) {
      assert.match((await send("GET", `/v1/kv/a?${query}`)).text, /writes_closed/, query);
    }
    for (const query of ["count=true", `consistency=snapshot&cursor=${cursor}`]) {
      assert.equal((await page(query)).code, "writes_closed", query);
    }
    assert.match((await send("GET", "/v1/namespaces/default/keys")).text, /writes_closed/);
    const reading = JSON.stringify({ success: [{ op: "get", key: "a" }] });
    assert.match((await send("POST", "/v1/txn", reading, json)).text, /writes_closed/);
    assert.equal((await send("GET", "/v1/kv/film")).status, 503);
    assert.equal((await send("GET", "/v1/kv/film?consistency=stale")).status, 200);
    const { text, headers } = await send("GET", "/v1/kv/a?consistency=stale");
    assert.deepEqual([text, headers.get("flotilla-staleness-ms")], ["old", "unknown"]);
  });

  await context.test("answers each of etcd's methods as the table says", async () => {
    const names = [...grpcMethods.values()].map(({ name }) => name);
    assert.deepEqual(names.sort(), Object.keys(methods).sort());
    for (const [path, { name, requestType }] of grpcMethods) {
      for (const [message, status] of methods[name] ?? []) {
        const end = await callEtcd(path, requestType.name, message);
        assert.equal(end.split(" ")[0], status, `${name}: ${end}`);
      }
    }
  });

  await context.test("slows down a client that repeats its watch of etcd at once", async () => {
    const body = JSON.stringify({ create_request: { key: key.toString("base64") } });
    const startMs = performance.now();
    for (let count = 0; count < 3; count++) {
      const answer = await fetch(`${etcdUrl}/v3/watch`, { method: "POST", body });
      assert.match(await answer.text(), /closed/);
    }
    assert.ok(performance.now() - startMs > 1000);
  });

  await context.test("is ready for operators, but not for clients", async () => {
    const statusOf = async (target: string) => (await fetch(target, { method: "HEAD" })).status;
    const probes = [
      `${url}/readyz`,
      `${url}/readyz?active`,
      `${etcdUrl}/readyz`,
      `${etcdUrl}/health`,
    ];
    assert.deepEqual(await Promise.all(probes.map(statusOf)), [200, 503, 503, 503]);
  });

  await context.test("is exported whole", async () => {
    const { code, stdout, stderr } = await flotillaWith(directory)(
      "export",
      "--native-only",
      `--endpoints=${url}`,
    );
    assert.equal(code, 0, stderr);
    assert.match(stdout, /"value":"old".*"export_count":2/s);
    assert.match(stderr, /This cluster is closed/);
  });

  await context.test("ends waits, watches and connections", async () => {
    for (const { status, text } of await Promise.all(waits)) {
      assert.match(`${status} ${text}`, /^503 .*writes_closed/);
    }
    // Its place in the queue cannot be removed.
    assert.match((await waiter).text, /outcome_unknown/);
    assert.equal((await waiter).headers.get("flotilla-closed"), "true");
    assert.match(await watch.text(), /event: error\n.*writes_closed/);
    assert.match(await etcdWatchEnd, /^14 .*closed/);
    await Promise.all([idleClosed, goneAway]);
  });

  await context.test("serves everything again after an undo", async () => {
    await change("action=force_open");
    const { text, headers } = await send("GET", "/v1/kv/a");
    assert.deepEqual([text, headers.get("flotilla-closed")], ["old", null]);
    assert.equal((await send("GET", "/readyz?active")).status, 200);
    assert.equal((await send("GET", "/v1/watch?timeout=10ms")).status, 200);
    assert.match(await callEtcd("/etcdserverpb.KV/Range", "RangeRequest", { key }), /^0 /);
  });
});

test("a cluster that is not open yet lets the clients of its source go", async (context) => {
  const port = await freePorts(1);
  const own = randomBytes(32).toString("hex");
  const foreign = randomBytes(32).toString("hex");
  const file = join(await temporaryDirectory(context), "token");
  await writeFile(file, own, { mode: 0o600 });
  const flags = ["--await-restore", "--bootstrap-token-file", file];
  const options = { nodes: 1, shards: 1, replicationFactor: 1, etcdBasePorts: { default: port } };
  const { urls } = await startProcesses(context, { ...options, flags });
  const ask = async (path: string, token: string | null, method = "GET") => {
    const headers = token === null ? {} : { authorization: `Bearer ${token}` };
    const answer = await fetch(urls[0] + path, { method, headers });
    const code = /"code":"(\w+)"/.exec(await answer.text())?.[1];
    return [code, answer.headers.get("flotilla-closed"), answer.headers.get("connection")];
  };
  const hasStarted = async () => (await ask("/v1/kv/a", own))[0] === "restoring" || null;
  await eventually("the start", limits.settleMs, () => hasStarted().catch(() => null));

  for (const token of [own, foreign]) {
    assert.deepEqual(await ask("/v1/kv/a", token), ["restoring", "true", "close"]);
    assert.deepEqual(await ask("/v1/watch", token), ["restoring", "true", "close"]);
  }
  assert.deepEqual(await ask("/v1/combined", foreign, "POST"), ["restoring", "true", "close"]);
  assert.equal((await ask("/v1/kv/a", null))[0], "unauthenticated");
  for (const path of ["/v1/cluster", "/v1/access", "/v1/health", "/v1/restores/standby"]) {
    assert.deepEqual(await ask(path, foreign), ["unauthenticated", null, "keep-alive"], path);
  }

  const session = connect(`http://127.0.0.1:${port}`);
  context.after(() => session.destroy());
  const goneAway = once(session, "goaway", { signal: AbortSignal.timeout(limits.stepMs) });
  const range = openCall(session, "KV/Range", { token: foreign });
  const login = openCall(session, "Auth/Authenticate");
  const ends = [range, login].map((call) => endOf(call.resume()));
  range.end(frameOf("RangeRequest", { key }));
  login.end(frameOf("AuthenticateRequest", { name: "a", password: foreign }));
  for (const end of await Promise.all(ends)) {
    assert.equal(end.split(" ")[0], unavailable, end);
  }
  await goneAway;
});
