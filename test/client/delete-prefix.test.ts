import assert from "node:assert/strict";
import { test } from "node:test";
import { Flotilla, OutcomeUnknownError } from "../../client/index.ts";
import { startServer } from "../server/support.ts";
import { limits } from "../support/limits.ts";
import { answers, breaksOff, refuses, startScriptedNode } from "./scripted-node.ts";

const found = answers(200, { items: [], count: 10, more: false });
const page = (count: number, rest = {}) =>
  answers(200, { deleted_keys: count, more: true, next_cursor: "c", ...rest });
const last = (count: number) => answers(200, { deleted_keys: count, more: false });

test("deletePrefix adds up pages, and uses its first count only if one is lost", async (context) => {
  for (const [script, expected] of [
    [[page(4), last(3)], 7],
    [[page(4), breaksOff, last(3)], 10],
    [[page(4, { at_least: true }), last(3)], 10],
    [[breaksOff, page(4), last(8)], 12],
  ] as const) {
    const node = await startScriptedNode(context, found, ...script);
    await using client = new Flotilla({ endpoints: node.url });
    assert.equal(await client.deletePrefix("p/"), expected);
    assert.deepEqual(new Set(node.keys), new Set([null]));
  }
});

test("deletePrefix never says that nothing was done after a page or a lost answer", async (context) => {
  for (const script of [[page(4)], [breaksOff], [breaksOff, page(0)]]) {
    const node = await startScriptedNode(context, found, ...script, refuses(409, "lock_lost"));
    await using client = new Flotilla({ endpoints: node.url });
    await assert.rejects(client.deletePrefix("p/"), OutcomeUnknownError);
  }
});

test("deletePrefix names the keys if a cluster cannot count, or a fenced prefix has no tag", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  await using client = new Flotilla({ endpoints: (await server.listen()).url, timeout: "1h" });
  await using lock = await client.lock("{t}lock");
  const fill = () => Promise.all(["p/{t}1", "p/{t}2"].map((key) => client.put(key, "")));
  await fill();
  assert.equal(await client.deletePrefix("p/", { fence: lock }), 2);
  await fill();
  server.service.featureLevel = 5;
  // It must not wait for the upgrade.
  assert.equal(await client.deletePrefix("p/", { signal: AbortSignal.timeout(limits.stepMs) }), 2);
});
