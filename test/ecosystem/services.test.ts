import assert from "node:assert/strict";
import { on, once } from "node:events";
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { Client, credentials } from "@grpc/grpc-js";
import { loadSync, type ServiceDefinition } from "@grpc/proto-loader";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { Programs, whyMissing } from "./support/programs.ts";
import { etcdctl, startEtcd, startFlotilla } from "./support/servers.ts";

const definition = loadSync(
  ["etcd-lock", "etcd-election", "health"].map((name) =>
    fileURLToPath(new URL(`../../proto/${name}.proto`, import.meta.url)),
  ),
  { keepCase: true, longs: String, bytes: String, enums: String },
);

/** Removes the fields that identify a server. */
const comparable = (value: unknown) =>
  JSON.parse(JSON.stringify(value), (name, each) =>
    ["cluster_id", "member_id", "raft_term"].includes(name) ? undefined : each,
  );

/** Calls one server over gRPC, and through its gateway. */
class Caller {
  readonly grpc: Client;
  readonly #url: string;

  constructor(endpoint: string) {
    this.grpc = new Client(endpoint, credentials.createInsecure(), { "grpc.enable_http_proxy": 0 });
    this.#url = `http://${endpoint}/v3`;
  }

  call(method: string, request: object): Promise<Record<string, unknown>> {
    return new Promise((resolve) => {
      this.grpc.makeUnaryRequest(...methodOf(method), request, (error, answer) =>
        resolve(error ? { code: error.code, error: error.details } : comparable(answer)),
      );
    });
  }

  stream(method: string, request: object) {
    return this.grpc.makeServerStreamRequest(...methodOf(method), request).on("error", () => {});
  }

  open(path: string, body: object, signal: AbortSignal | null = null) {
    return fetch(`${this.#url}/${path}`, { method: "POST", body: JSON.stringify(body), signal });
  }

  async post(path: string, body: object, signal: AbortSignal | null = null) {
    return comparable(await (await this.open(path, body, signal)).json());
  }

  /** Waits until a lock or an election has this many keys. */
  async until(name: string, count: number): Promise<void> {
    const range = { key: btoa(`${name}/`), range_end: btoa(`${name}0`) };
    await eventually(`${count} keys of ${name}`, limits.settleMs, async () => {
      return Number((await this.post("kv/range", range)).count ?? 0) === count || null;
    });
  }
}

function methodOf(method: string) {
  const [service = "", name = ""] = method.split("/");
  const found = (definition[service] as ServiceDefinition)[name];
  assert.ok(found);
  return [found.path, found.requestSerialize, found.responseDeserialize] as const;
}

/** Each scenario returns the answers that it has got. */
const scenarios: Record<string, (server: Caller) => Promise<unknown[]>> = {
  async "a lock passes on in order, and skips those who have left"(server) {
    const name = btoa("m");
    for (const ID of [1, 2, 3, 4, 255]) {
      await server.post("lease/grant", { ID, TTL: 600 });
    }
    const first = await server.call("v3lockpb.Lock/Lock", { name, lease: 1 });
    const leaving = new AbortController();
    const left = server.post("lock/lock", { name, lease: 2 }, leaving.signal).catch(() => "left");
    await server.until("m", 2);
    const revoked = server.call("v3lockpb.Lock/Lock", { name, lease: 3 });
    await server.until("m", 3);
    const second = server.post("lock/lock", { name, lease: 255 });
    await server.until("m", 4);
    const third = server.call("v3lockpb.Lock/Lock", { name, lease: 4 });
    await server.until("m", 5);
    leaving.abort();
    await server.until("m", 4);
    await server.post("lease/revoke", { ID: 3 });
    assert.equal(await Promise.race([second, third, server.until("m", 3)]), undefined);
    const unlocked = await server.call("v3lockpb.Lock/Unlock", { key: first["key"] });
    const answers = [first, await left, unlocked, await revoked, await second];
    assert.equal(await Promise.race([third, server.until("m", 2)]), undefined);
    await server.post("lease/revoke", { ID: 255 });
    return [...answers, await third, await server.post("lock/unlock", { key: btoa("m/4") })];
  },

  async "an observer sees each leader and each of its values"(server) {
    const name = btoa("e");
    const call = (method: string, request: object) =>
      server.call(`v3electionpb.Election/${method}`, request);
    const answers: unknown[] = [await call("Leader", { name })];
    const stream = server.stream("v3electionpb.Election/Observe", { name });
    const seen = on(stream, "data");
    const see = async () => answers.push(comparable((await seen.next()).value[0].kv));
    const first = await call("Campaign", { name, lease: 1, value: btoa("a") });
    const { leader } = first;
    await see();
    const second = server.post("election/campaign", { name, lease: 2, value: btoa("b") });
    await server.until("e", 2);
    answers.push(first, await call("Proclaim", { leader, value: btoa("a2") }));
    await see();
    answers.push(await server.post("election/leader", { name }), await call("Resign", { leader }));
    await see();
    stream.cancel();
    answers.push(await second, await call("Proclaim", { leader, value: btoa("late") }));
    answers.push(await call("Resign", { leader }), await call("Resign", {}));
    const input = Readable.fromWeb((await server.open("election/observe", { name })).body as never);
    const [line] = await once(
      createInterface({ input }).on("error", () => {}),
      "line",
    );
    input.destroy();
    return [...answers, comparable(JSON.parse(line))];
  },

  async "health checks and the status of access control"(server) {
    const answers: unknown[] = [await server.post("auth/status", {})];
    for (const service of ["", "other"]) {
      const stream = server.stream("grpc.health.v1.Health/Watch", { service });
      answers.push(await once(stream, "data"));
      stream.cancel();
      answers.push(await server.call("grpc.health.v1.Health/Check", { service }));
    }
    return answers;
  },
};

test("locks, elections and probes work as in etcd", { skip: whyMissing("etcd") }, async (t) => {
  const programs = await Programs.open(t);
  const [reference, { cluster, endpoints }] = await Promise.all([
    startEtcd(programs),
    startFlotilla(t, 1),
  ]);
  const [etcd, flotilla] = [new Caller(reference), new Caller(endpoints.join())];
  t.after(() => [etcd, flotilla].forEach(({ grpc }) => grpc.close()));
  for (const [name, run] of Object.entries(scenarios)) {
    await t.test(name, async () => assert.deepEqual(await run(flotilla), await run(etcd)));
  }

  await t.test("etcdctl reads the status of access control", async () => {
    assert.match((await etcdctl(endpoints, "auth", "status")).stdout, /Status: false/);
  });

  await t.test("a node that stops ends the calls that wait", async () => {
    const name = btoa("last");
    await flotilla.post("lock/lock", { name });
    const waiting = flotilla.call("v3lockpb.Lock/Lock", { name, lease: 1 });
    const health = flotilla.stream("grpc.health.v1.Health/Watch", {});
    await Promise.all([once(health, "data"), flotilla.until("last", 2)]);
    const [[error]] = await Promise.all([once(health, "error"), cluster.stop("n1")]);
    assert.deepEqual([error.code, (await waiting)["code"]], [14, 14]);
  });
});
