import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { describeFailure } from "../../../client/cli/base/failure.ts";
import { Flotilla, type OpenTransaction } from "../../../client/index.ts";
import { pauseLimitMs } from "../../../client/recipes/transactions/transaction-call.ts";
import { answers, breaksOff, refuses, startScriptedNode, type Step } from "../scripted-node.ts";

const absent = refuses(404, "not_found");
const committed = answers(200, { succeeded: true, revision: "7", results: [] });
const conflicted = answers(200, { succeeded: false, revision: "7", results: [] });
const forbidden = refuses(403, "forbidden");
const write = (tx: OpenTransaction) => tx.put("a", "v");

async function scripted(context: TestContext, ...script: readonly Step[]) {
  const node = await startScriptedNode(context, ...script);
  const client = new Flotilla({ endpoints: node.url, timeout: "1m" });
  context.after(() => client.close());
  return { client, keys: node.keys };
}

test("reads have no idempotency key, and one read needs no commit", async (context) => {
  const { client, keys } = await scripted(context, absent, absent, committed);
  await client.transaction(async (tx) => [await tx.get("a"), await tx.get("b"), await tx.get("a")]);
  await client.transaction((tx) => tx.get(["a", "b"]));
  await client.txn({ success: [{ op: "get", key: "a" }] });
  await client.txn({ success: [{ op: "get", key: "a" }] }, { idempotencyKey: "mine" });
  assert.deepEqual(keys, [null, null, null, null, null, "mine"]);
});

test("a transaction that only reads is never unknown", async (context) => {
  const { client } = await scripted(context, breaksOff, forbidden);
  await assert.rejects(client.txn({ success: [{ op: "get", key: "a" }] }), { applied: "no" });
});

test("a commit keeps its idempotency key, and each run has its own", async (context) => {
  const locked = refuses(503, "key_locked", { retryable: true });
  const { client, keys } = await scripted(context, locked, breaksOff, conflicted, committed);
  await client.transaction(write);
  assert.deepEqual(
    keys.map((key) => key !== null && keys.indexOf(key)),
    [0, 0, 0, 3],
  );
});

test("an unknown commit does not run the function again", async (context) => {
  const { client, keys } = await scripted(context, breaksOff, forbidden);
  await assert.rejects(client.transaction(write), { applied: "unknown", idempotencyKey: null });
  assert.equal(keys.length, 2);
  await assert.rejects(client.transaction(write), { applied: "no", code: "forbidden" });
});

test("an abort is unknown only during the commit", async (context) => {
  const [early, late] = [new AbortController(), new AbortController()];
  const { client, keys } = await scripted(context, () => late.abort());
  const hanging = (tx: OpenTransaction) => new Promise(() => [write(tx), early.abort()]);
  await assert.rejects(client.transaction(hanging, { signal: early.signal }), {
    name: "AbortError",
  });
  assert.equal(keys.length, 0);
  await assert.rejects(client.transaction(write, { signal: late.signal }), {
    applied: "unknown",
    code: "aborted",
  });
});

test("the time limit ends conflicts, and a function that hangs", async (context) => {
  let nowMs = 0;
  context.mock.method(performance, "now", () => nowMs);
  const { client, keys } = await scripted(context, conflicted, conflicted, (request, response) => {
    nowMs += 60_000;
    conflicted(request, response);
  });
  await assert.rejects(client.transaction(write), { applied: "no", code: "conflict" });
  assert.equal(keys.length, 3);
  const hanging = client.transaction(() => new Promise(() => {}), { timeout: 1 });
  await assert.rejects(hanging, { applied: "no", code: "timeout" });
});

test("mistakes are refused, and nothing is sent", async (context) => {
  const { client, keys } = await scripted(context, committed);
  const ended = await client.transaction((tx) => tx);
  assert.throws(() => write(ended), /has ended/);
  await assert.rejects(ended.get("a"), /has ended/);
  const mistakes: ((tx: OpenTransaction) => unknown)[] = [
    (tx) => tx.put("a", new Map()),
    (tx) => tx.put("a", "v", { previous: true } as object),
    (tx) => tx.increment("a", { by: 0.5 }),
    (tx) => tx.get(undefined as never),
    (tx) => tx.finish({ name: "a", token: "1" } as never),
    (tx) => ["a", "b"].forEach((name) => tx.fence({ name, token: "1" })),
  ];
  for (const mistake of mistakes) {
    await assert.rejects(client.transaction(mistake), TypeError, String(mistake));
  }
  await assert.rejects(client.transaction(write, { idempotencyKey: "k" } as object), TypeError);
  await assert.rejects(client.transaction({ success: [] } as never), /txn takes/);
  assert.deepEqual(keys, []);
});

test("closing the client leaves a function that hangs to its timeout", async (context) => {
  const { client } = await scripted(context);
  const hanging = client.transaction(() => new Promise(() => {}), { timeout: 50 });
  await Promise.all([assert.rejects(hanging, { code: "timeout", applied: "no" }), client.close()]);
});

test("pauses grow with conflicts, and shrink towards the deadline", () => {
  const pause = (conflicts: number, leftMs: number) =>
    pauseLimitMs({ conflicts, attemptMs: 10, leftMs });
  assert.ok(pause(1, 9000) < pause(4, 9000));
  assert.ok(pause(2000, 1000) < pause(2000, 5000));
  assert.ok(pause(2000, Infinity) <= 2000);
});

test("the command explains a locked key, and exits with 5", async (context) => {
  const { client } = await scripted(context, refuses(503, "key_locked"));
  const { code, text } = describeFailure(await client.put("a", "v").catch((error) => error));
  assert.equal(code, 5);
  assert.match(text, /flotilla status/);
});
