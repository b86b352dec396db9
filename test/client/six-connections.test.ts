// A deployed Cloudflare Worker has six open requests at most, and queues the others.
import assert from "node:assert/strict";
import { test } from "node:test";
import { answers, isSilent, startScriptedNode } from "./scripted-node.ts";

test("In a Worker, writes to a frozen node leave room for their next attempts", async (context) => {
  context.mock.getter(navigator, "userAgent", () => "Cloudflare-Workers");
  const { Flotilla } = await import("../../client/browser.ts");
  const frozen = await startScriptedNode(context, isSilent);
  frozen.freeze();
  const healthy = await startScriptedNode(context, answers(200, { succeeded: true, results: [] }));
  const send = fetch;
  const waiting: (() => void)[] = [];
  let free = 6;
  context.mock.method(globalThis, "fetch", async (url: string, how: RequestInit) => {
    if (--free < 0) {
      await new Promise<void>((resolve) => waiting.push(resolve));
    }
    return send(url, how).finally(() => {
      free++;
      waiting.shift()?.();
    });
  });
  await using client = new Flotilla({ endpoints: [frozen.url, healthy.url] });
  const write = () => client.txn({ success: [{ op: "delete", key: "k" }] });
  await Promise.all(Array.from({ length: 6 }, write));
  assert.equal(healthy.keys.length, 6);
});
