import assert from "node:assert/strict";
import { createServer } from "node:https";
import { test, type TestContext } from "node:test";
import { Flotilla, OutcomeUnknownError } from "../../client/index.ts";
import { problemOf } from "../../server/protocols/http/forms/problem.ts";
import { diskFull } from "../../server/routing/failures.ts";
import { ShardId } from "../../cluster/types.ts";
import { answers, refuses, startScriptedNode, type Step } from "../client/scripted-node.ts";
import { listen } from "../support/sockets.ts";
import { certificate } from "./certificates.ts";

/** A call that is repeated for this long fails its test. */
const timeout = "10m";
const limit = { timeout: 30_000 };
const large = new Uint8Array(3_000_000);
const own = await certificate("node");

async function scripted(context: TestContext, ...script: Step[]) {
  const node = await startScriptedNode(context, ...script);
  const client = new Flotilla({ endpoints: node.url, timeout });
  context.after(() => client.close());
  return { client, requests: node.keys };
}

async function tlsNode(context: TestContext, options: object = {}): Promise<string> {
  const server = createServer(
    { cert: own.cert, key: own.key, ...options },
    answers(200, { revision: "1" }),
  );
  return listen(context, server);
}

test("a full disk is not retryable, and the client reports it at once", limit, async (context) => {
  const problem = problemOf(diskFull(ShardId(1)), "id");
  assert.partialDeepStrictEqual(problem, { status: 507, retryable: false });
  assert.ok(!("retry_after_ms" in problem));
  const { client, requests } = await scripted(context, answers(507, problem));
  await assert.rejects(client.put("a", "1"), { code: "disk_full", applied: "no" });
  await assert.rejects(client.put("a", large), { code: "disk_full", applied: "no" });
  assert.equal(requests.length, 2);
});

test("a full disk does not hide that an earlier attempt of a batch is open", async (context) => {
  const results = (result: object) => answers(200, { results: [result] });
  const { client } = await scripted(
    context,
    results({ code: "outcome_unknown", retryable: true, applied: "unknown" }),
    results({ code: "disk_full", retryable: false, applied: "no" }),
  );
  const [result] = await client.batch([{ op: "put", key: "a", value: "1" }]);
  assert.ok(result instanceof OutcomeUnknownError);
});

test("an empty queue is reported at once if the call must not wait", limit, async (context) => {
  const empty = refuses(404, "queue_empty", { retryable: true });
  const { client, requests } = await scripted(context, empty);
  await assert.rejects(client.take("q/", { wait: 0 }), { code: "queue_empty" });
  assert.equal(requests.length, 1);
});

test("a call waits for the last second of an upgrade, but no longer", limit, async (context) => {
  const pending = refuses(503, "upgrade_pending", { retryable: true });
  const { client } = await scripted(
    context,
    pending,
    pending,
    answers(200, { revision: "1" }),
    pending,
  );
  await client.put("a", "1");
  await assert.rejects(client.put("a", "1"), { code: "upgrade_pending" });
});

test("a proxy's refusal of the request itself is reported at once", limit, async (context) => {
  const refusals = [
    [501, "", /status 501/],
    [413, "", /proxy has refused the request as too large/],
    [400, "The plain HTTP request was sent to HTTPS port", /expects TLS/],
  ] as const;
  for (const [status, body, message] of refusals) {
    const { client } = await scripted(context, (_, answer) => answer.writeHead(status).end(body));
    await assert.rejects(client.put("a", "1"), { message, applied: "no" });
  }
});

test("wrong settings of TLS are reported at once, as not done", limit, async (context) => {
  const node = await tlsNode(context);
  const asking = await tlsNode(context, { requestCert: true, ca: own.cert });
  const plain = (await startScriptedNode(context)).url;
  const { key } = await certificate("other");
  const cases = [
    [`https://${node},https://${asking}`, {}, /is self-signed.*tls\.ca/],
    [`https://${asking}`, { ca: own.cert }, /requires a client certificate/],
    [`https://${node}`, { cert: own.cert, key }, /key does not belong/],
    [`http://${node}`, undefined, /expects TLS/],
    [plain.replace("http", "https"), {}, /does not speak TLS/],
  ] as const;
  for (const [endpoints, tls, message] of cases) {
    await using client = new Flotilla({ endpoints, tls, timeout });
    const expected = { code: "unreachable", applied: "no", message };
    await assert.rejects(client.put("a", "1"), expected);
    await assert.rejects(client.put("a", large), expected);
    await assert.rejects(client.watch().next(), expected);
  }
});

test("a node with a bad certificate does not keep a call from the others", async (context) => {
  const { cert, key } = await certificate("stranger");
  const nodes = [await tlsNode(context, { cert, key }), await tlsNode(context)];
  for (let round = 0; round < 8; round++) {
    const endpoints = nodes.map((each) => `https://${each}`);
    await using client = new Flotilla({ endpoints, tls: { ca: own.cert } });
    assert.equal((await client.put("a", "1")).created, false);
  }
});
