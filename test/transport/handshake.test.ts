import assert from "node:assert/strict";
import { test } from "node:test";
import type { Hello } from "../../cluster/multiraft/interfaces/transport.ts";
import { outdated } from "../../cluster/transport/handshake.ts";

test("a former old copy can return to a release that does not send its rewinds", () => {
  const latest = { instanceId: "i", rewinds: 1, incarnation: 7 };
  const isRefused = (start: Partial<Hello>) => outdated(start as Hello, latest) !== null;
  assert.equal(isRefused({ incarnation: 8 }), false);
  assert.equal(isRefused({ incarnation: 6 }), true);
  assert.equal(isRefused({ incarnation: 6, rewinds: 1 }), true);
  assert.equal(isRefused({ incarnation: 6, rewinds: 2 }), false);
});
