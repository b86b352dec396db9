import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test";
import { startServer, type TestServer } from "./support.ts";

let server: TestServer;
beforeEach(async () => {
  server = await startServer();
});
afterEach(() => server.close());

async function ask(
  method: "GET" | "PUT" | "POST" | "DELETE",
  url: string,
  payload?: object,
  headers: Record<string, string> = {},
): Promise<Readonly<Record<string, unknown>>> {
  const answer = await server.request({ method, url, headers, ...(payload && { payload }) });
  return { ...answer.json<object>(), status: answer.statusCode };
}

test("a dry run shows the new shards and the share that moves, and changes nothing", async () => {
  const plan = await ask("POST", "/v1/shards?dry_run=1", { add: 4 });
  assert.deepEqual([plan["status"], plan["job_id"], plan["shards"]], [200, 0, [5, 6, 7, 8]]);
  assert.ok(Math.abs(Number(plan["share_total"]) - 0.5) < 1e-4);
  assert.equal((await ask("DELETE", "/v1/shards/2?dry_run=1"))["arc_moves_total"], 3);
  assert.deepEqual((await ask("GET", "/v1/jobs"))["jobs"], []);
});

test("a request to add shards is repeated safely with an Idempotency-Key", async () => {
  const add = (count: number, key: string) =>
    ask("POST", "/v1/shards", { add: count }, { "idempotency-key": key });
  const first = await add(2, "a");
  assert.deepEqual([first["status"], first["job_id"], first["waiting"]], [202, 1, null]);
  assert.equal((await add(2, "a"))["job_id"], 1);
  assert.equal((await add(3, "a"))["code"], "idempotency_mismatch");
  assert.equal((await add(2, "b"))["waiting"], "job 1 changes the shards first");
  assert.match(String((await add(4089, "c"))["detail"]), /at most 4096 shards, and this one has 8/);
});

test("removals queue up, but the last shard stays", async () => {
  for (const id of [1, 2, 3, 3]) {
    assert.equal((await ask("DELETE", `/v1/shards/${id}`))["job_id"], id);
  }
  const last = await ask("DELETE", "/v1/shards/4");
  assert.equal(last["status"], 409);
  assert.match(String(last["detail"]), /last shard that no job removes/);
});

test("leader zones must have voting nodes, and each may appear once", async () => {
  const set = (...zones: string[]) => ask("PUT", "/v1/leader-zones", { leader_zones: zones });
  const [{ zone }] = (await ask("GET", "/v1/cluster"))["nodes"] as [{ zone: string }];
  assert.deepEqual(await set(zone), { status: 200, leader_zones: [zone] });
  assert.equal((await set(zone, zone))["status"], 400);
  const typo = await set(zone, "eu_1");
  assert.equal(typo["status"], 409);
  assert.equal(typo["detail"], `no voting node is in the zone "eu_1": choose from ${zone}`);
  assert.equal((await set())["status"], 200);
});

test("impossible requests are refused with the reason", async () => {
  for (const [method, url, body, status, reason] of [
    ["DELETE", "/v1/shards/0", undefined, 409, /holds the cluster map/],
    ["DELETE", "/v1/shards/99", undefined, 404, /no shard 99/],
    ["DELETE", "/v1/shards/x", undefined, 404, /number of a shard/],
    ["POST", "/v1/shards", { add: 0 }, 400, /add/],
    ["POST", "/v1/shards", { add: 1.5 }, 400, /add/],
    ["POST", "/v1/shards", { add: 5000 }, 400, /4096/],
    ["POST", "/v1/shards", { count: 1 }, 400, /add|count/],
    ["PUT", "/v1/replication-factor", { replication_factor: 0 }, 400, /replication_factor/],
    ["PUT", "/v1/replication-factor", { replication_factor: 3 }, 409, /has 1 active node/],
  ] as const) {
    for (const query of ["", "?dry_run=1"]) {
      const answer = await ask(method, url + query, body);
      assert.equal(answer["status"], status, url);
      assert.match(String(answer["detail"]), reason);
    }
  }
});
