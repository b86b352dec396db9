import assert from "node:assert/strict";
import { test } from "node:test";
import { Flotilla, type OpenTransaction } from "../../client/index.ts";
import { startServer } from "../server/support.ts";

/** A client as a program without types sees it. */
type Untyped = Record<string, (...given: unknown[]) => Promise<unknown>>;

test("A habit from another store gets the way that works", async () => {
  await using client = new Flotilla({ endpoints: "127.0.0.1:1" });
  const guesses: readonly (readonly [RegExp, string, ...unknown[]])[] = [
    [/Promise\.all.*batch/, "get", ["a", "b"]],
    [/Promise\.all.*batch/, "get", "a", "b"],
    [/Promise\.all.*batch/, "getJson", ["a", "b"]],
    [/Promise\.all.*batch/, "delete", new Set(["a"])],
    [/Promise\.all.*batch/, "delete", "a", "b"],
    [/Promise\.all.*batch/, "put", { a: "1", b: "2" }],
    [/use cas\(/, "put", "a", "1", { NX: true }],
    [/use cas\(/, "put", "a", "1", "NX"],
    [/use cas\(/, "put", "a", "1", { ifRevision: null }],
    [/use cas\(/, "putJson", "a", "1", { ifNotExists: true }],
    [/ttl: "60s"/, "put", "a", "1", "EX", 60],
    [/previous: true/, "put", "a", "1", { GET: true }],
    [/use ifRevision/, "delete", "a", { ifMatch: "1" }],
    [/use ifRevision/, "batch", [{ op: "put", key: "a", value: "1", nx: true }]],
  ];
  for (const each of [client, client.within("v/")]) {
    for (const [message, method, ...given] of guesses) {
      const call = (each as unknown as Untyped)[method](...given);
      await assert.rejects(call, { name: "TypeError", message }, JSON.stringify([method, given]));
    }
  }
});

test("A refused transaction names no list that the client has built", async (context) => {
  const server = await startServer({ batchOperationsMax: 4, valueBytesMax: 1024 });
  context.after(() => server.close());
  await using client = new Flotilla({ endpoints: (await server.listen()).url });
  const keys = (length: number) => Array.from({ length }, (_, at) => `{t}${at}`);
  const tooMany = /^(?!.*(success|compare)).*4 parts in all .*divide the work into several calls/;
  const bodies: readonly (readonly [RegExp, (tx: OpenTransaction) => unknown])[] = [
    [tooMany, (tx) => tx.get(keys(5))],
    [tooMany, (tx) => Promise.all(keys(5).map((key) => tx.get(key)))],
    [tooMany, (tx) => keys(5).forEach((key) => tx.put(key, ""))],
    [tooMany, (tx) => keys(2000).forEach((key) => tx.put(key, ""))],
    [tooMany, (tx) => tx.get(keys(4)).then(() => tx.put("{t}0", ""))],
    [
      /the value of the key "\{t\}1" has 2000 bytes/,
      (tx) => keys(2).forEach((key, at) => tx.put(key, "x".repeat(2000 * at))),
    ],
  ];
  for (const [message, body] of bodies) {
    await assert.rejects(client.transaction(body), { name: "NotDoneError", message });
  }
});
