import assert from "node:assert/strict";
import { request } from "node:http";
import { json } from "node:stream/consumers";
import { test } from "node:test";
import { RivalCounts } from "../../server/protocols/http/batch/rival-counts.ts";
import { startServer } from "./support.ts";

const key = Buffer.from("stock");

function addMany(counts, clients, nowMs) {
  return Array.from({ length: clients }, (_, at) => counts.add(key, `c${at}`, nowMs)).at(-1);
}

test("rivals are clients on one key, not attempts", () => {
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
  const send = (value, rival?) =>
    new Promise((resolve, reject) => {
      const headers = {
        "content-type": "application/json",
        ...(rival && { "flotilla-rival": rival }),
      };
      request(`${url}/v1/txn`, { method: "POST", headers, agent: false }, (it) => resolve(json(it)))
        .on("error", reject)
        .end(JSON.stringify({ compare: [{ key: "stock", target: "exists", op: "=", value }] }));
    });
  // One program that polls is no crowd, although each of its requests has a new connection.
  for (const rival of [undefined, "poller"]) {
    const polls = await Promise.all(Array.from({ length: 40 }, () => send(true, rival)));
    assert.ok(polls.every(({ rivals }) => rivals === undefined));
  }
  // The crowd may fall into two periods.
  const crowd = await Promise.all(Array.from({ length: 40 }, (_, at) => send(true, `c${at}`)));
  assert.ok(crowd.some(({ succeeded, rivals }) => !succeeded && rivals >= 20));
  const { succeeded, rivals } = await send(false, "c0");
  assert.deepEqual([succeeded, rivals], [true, undefined]);
});
