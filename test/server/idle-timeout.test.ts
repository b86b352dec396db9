import assert from "node:assert/strict";
import { Socket } from "node:net";
import { test } from "node:test";
import { IdleTimeout } from "../../server/http/kit/idle-timeout.ts";

test("the timeout of an idle connection begins again when a part of a request arrives", () => {
  let bytesRead = 0;
  const socket = Object.defineProperty(new Socket(), "bytesRead", { get: () => bytesRead });
  const timeout = new IdleTimeout(socket);
  const expiredAt = (...times: number[]): boolean[] => times.map((ms) => timeout.hasExpired(ms));
  assert.deepEqual(expiredAt(0, 10_000), [false, false]);
  socket.setTimeout(2000);
  assert.deepEqual(expiredAt(11_000, 12_000), [false, false]);
  bytesRead = 5;
  assert.deepEqual(expiredAt(13_000, 14_000, 15_000), [false, false, true]);
});
