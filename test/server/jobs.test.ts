import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { limits } from "../support/limits.ts";
import { readEvents } from "../support/sse.ts";
import { startServer, type TestServer } from "./support.ts";

let server: TestServer;
before(async () => {
  server = await startServer();
});
after(() => server.close());

async function ask(
  method: "GET" | "POST" | "DELETE",
  url: string,
): Promise<Readonly<Record<string, unknown>>> {
  const answer = await server.request({ method, url });
  return { ...answer.json<object>(), status: answer.statusCode };
}

test("a dry run shows the job and changes nothing", async () => {
  const plan = await ask("POST", "/v1/nodes/n1/drain?dry_run=1");
  assert.deepEqual([plan["status"], plan["job_id"], plan["kind"]], [200, 0, "drain"]);
  assert.match(String(plan["waiting"]), /no other active node .* add a node/);
  assert.deepEqual((await ask("GET", "/v1/jobs"))["jobs"], []);
});

test("a drain starts one job, a removal takes it over, and an undrain cancels it", async () => {
  const started = await ask("POST", "/v1/nodes/n1/drain");
  assert.deepEqual([started["status"], started["job_id"], started["state"]], [202, 1, "running"]);
  const again = await ask("POST", "/v1/nodes/n1/drain");
  assert.equal(again["job_id"], 1);
  const removal = await ask("DELETE", "/v1/nodes/n1");
  assert.deepEqual([removal["job_id"], removal["kind"]], [1, "remove"]);
  const cancelled = await ask("POST", "/v1/nodes/n1/undrain");
  assert.deepEqual([cancelled["job_id"], cancelled["state"]], [1, "cancelling"]);
  assert.equal((await ask("POST", "/v1/nodes/n1/undrain"))["status"], 200);
});

test("the progress of a job is a stream of events", async () => {
  const { url } = await server.listen();
  const id = Number((await ask("POST", "/v1/nodes/n1/drain"))["job_id"]);
  const headers = { accept: "text/event-stream" };
  const states: unknown[] = [];
  const signal = AbortSignal.timeout(limits.stepMs);
  for await (const { event, data } of readEvents(`${url}/v1/jobs/${id}`, headers, signal)) {
    assert.equal(event, "job");
    states.push((JSON.parse(data) as { state: unknown }).state);
    if (states.length === 2) {
      break;
    }
    await ask("DELETE", `/v1/jobs/${id}`);
  }
  assert.deepEqual(states, ["running", "cancelling"]);
});

test("refusals say what is wrong", async () => {
  for (const [method, url, status, code] of [
    ["POST", "/v1/nodes/n9/drain", 404, "no_such_node"],
    ["DELETE", "/v1/nodes/n9", 404, "no_such_node"],
    ["POST", "/v1/machines/m9/drain", 404, "no_such_node"],
    ["POST", "/v1/machines/m9/undrain", 404, "no_such_node"],
    ["DELETE", "/v1/machines/m9", 404, "no_such_node"],
    ["DELETE", `/v1/machines/${"m".repeat(253)}?dry_run=1`, 404, "no_such_node"],
    ["GET", "/v1/nodes/can-stop?id=n9", 404, "no_such_node"],
    ["GET", "/v1/nodes/can-stop?machine=m9", 404, "no_such_node"],
    ["GET", "/v1/nodes/can-stop?machine=a%20b", 400, "bad_request"],
    ["GET", "/v1/nodes/can-stop", 400, "bad_request"],
    ["GET", "/v1/jobs/99", 404, "no_such_job"],
    ["DELETE", "/v1/jobs/x", 404, "no_such_job"],
    ["POST", "/v1/shards/99/transfer?to=n1", 404, "no_such_shard"],
    ["POST", "/v1/shards/1/transfer", 400, "bad_request"],
    ["POST", "/v1/nodes/n1/drain?dryrun=1", 400, "unknown_parameter"],
  ] as const) {
    const answer = await ask(method, url);
    assert.deepEqual([answer["status"], answer["code"]], [status, code], url);
  }
});
