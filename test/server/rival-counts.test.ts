import assert from "node:assert/strict";
import { request } from "node:http";
import { json } from "node:stream/consumers";
import { test } from "node:test";
import { RivalCounts } from "../../server/protocols/http/batch/rival-counts.ts";
import { startServer } from "./support.ts";

const key = Buffer.from("stock");

function addMany(counts, connections, nowMs) {
  return Array.from({ length: connections }, (_, at) => counts.add(key, `c${at}`, nowMs)).at(-1);
}

test("rivals are connections on one key, not attempts", () => {
  const counts = new RivalCounts();
  assert.equal(addMany(counts, 15, 0), null);
  assert.equal(addMany(counts, 15, 1), null);
  assert.equal(addMany(counts, 40, 2), 40);
  assert.equal(counts.add(Buffer.from("other"), "c0", 3), null);
});

test("a crowd is forgotten after two periods, and its count has a limit", () => {
  const counts = new RivalCounts();
  assert.equal(addMany(counts, 20_000, 0), 16_384);
  assert.equal(addMany(counts, 1, 19_999), 16_384);
  assert.equal(addMany(counts, 1, 20_000), null);
  addMany(counts, 40, 20_000);
  assert.equal(addMany(counts, 1, 40_000), null);
});

test("only a failed transaction in a crowd has the field rivals", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  const { url } = await server.listen();
  const send = (value) =>
    new Promise((resolve, reject) => {
      const headers = { "content-type": "application/json" };
      request(`${url}/v1/txn`, { method: "POST", headers, agent: false }, (it) => resolve(json(it)))
        .on("error", reject)
        .end(JSON.stringify({ compare: [{ key: "stock", target: "exists", op: "=", value }] }));
    });
  assert.equal((await send(true)).rivals, undefined);
  // The crowd may fall into two periods.
  const crowd = await Promise.all(Array.from({ length: 40 }, () => send(true)));
  assert.ok(crowd.some(({ succeeded, rivals }) => !succeeded && rivals >= 20));
  const { succeeded, rivals } = await send(false);
  assert.deepEqual([succeeded, rivals], [true, undefined]);
});
