import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";
import { describeFailure, exitCodes } from "../../client/cli/base/failure.ts";
import { Flotilla, hasCode, NotDoneError } from "../../client/index.ts";
import { answers, put, sends, startScriptedNode, type Step } from "./scripted-node.ts";

const stored = answers(200, { revision: "7", created: false, version: "2" });
const limited = (ms: number): Step =>
  answers(429, { code: "rate_limited", retryable: true, applied: "no", retry_after_ms: ms });

/** Starts a node that follows the script, and a second one that the client must leave alone. */
async function start(context: TestContext, ...script: readonly Step[]) {
  const node = await startScriptedNode(context, ...script);
  const other = await startScriptedNode(context, stored);
  const client = new Flotilla({ endpoints: [node.url, other.url], timeout: "1m" });
  context.after(() => client.close());
  return { client, counts: () => [node.keys.length, other.keys.length] };
}

describe("A client whose user is limited", () => {
  test("repeats a write on the same node", async (context) => {
    const { client, counts } = await start(context, limited(1), limited(1), stored);
    await client.put("a", "1");
    assert.deepEqual(counts(), [3, 0]);
  });

  test("reports that nothing was done if the wait is longer than its timeout", async (context) => {
    const { client, counts } = await start(context, limited(61_000), stored);
    await assert.rejects(client.put("a", "1"), (error) => {
      assert.ok(error instanceof NotDoneError && hasCode(error, "rate_limited"));
      assert.equal(describeFailure(error).code, exitCodes.unavailable);
      return true;
    });
    assert.deepEqual(counts(), [1, 0]);
  });

  test("sends a large value more often than after failures", async (context) => {
    const late: Step = (request, response) =>
      void request.on("end", () => limited(1)(request, response));
    const { client, counts } = await start(context, late, late, late, stored);
    await client.put("a", new Blob(["1"]));
    assert.deepEqual(counts(), [4, 0]);
  });

  test("opens its watch on the same node", async (context) => {
    const { client, counts } = await start(context, limited(1), sends(put("a", "3")));
    const watch = client.watch({ prefix: "a", signal: context.signal });
    assert.equal((await watch.next()).value.key, "a");
    await watch.return(undefined);
    assert.deepEqual(counts(), [2, 0]);
  });

  test("keeps asking for a lock, although one call has given up", async (context) => {
    const { client, counts } = await start(context, limited(61_000), answers(200, { token: "5" }));
    assert.equal((await client.lock("a", { wait: "50ms" })).token, "5");
    assert.deepEqual(counts(), [2, 0]);
  });
});
