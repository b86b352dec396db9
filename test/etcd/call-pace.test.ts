import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, performServerHandshake } from "node:http2";
import { type AddressInfo, createServer } from "node:net";
import { test } from "node:test";
import { Budget } from "../../server/base/budget/budget.ts";
import { CallPace } from "../../server/protocols/etcd/call-pace.ts";
import { schedulerOf } from "../../server/protocols/shared/fair-scheduler.ts";

test("the calls of many connections begin in several iterations, and all are served", async (context) => {
  const budget = new Budget({ heldBytesMax: 1 << 20, ownerBytesMax: 1 << 20 });
  const account = budget.open("client");
  const pace = new CallPace(schedulerOf(budget));
  let [calls, callsMax] = [0, 0];
  const server = createServer((socket) => {
    const connection = { socket, account } as never;
    performServerHandshake(socket).on("stream", (stream) => {
      pace.count(connection);
      callsMax = Math.max(callsMax, ++calls);
      setImmediate(() => (calls = 0));
      stream.respond({ ":status": 204 }, { endStream: true });
    });
    pace.add(connection);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const sessions = Array.from({ length: 12 }, () => connect(url));
  context.after(() => [sessions.forEach((session) => session.destroy()), server.close()]);
  await Promise.all(sessions.map((session) => once(session, "remoteSettings")));
  const streams = sessions.flatMap((session) =>
    Array.from({ length: 200 }, () => session.request()),
  );
  await Promise.all(streams.map((stream) => once(stream, "response")));
  assert.ok(callsMax <= 400, `${callsMax} calls in one iteration`);
});
