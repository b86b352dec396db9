import assert from "node:assert/strict";
import { test } from "node:test";
import { refuseAsEvent } from "../../server/protocols/http/kit/event-source.ts";

function retryMsAfter(code) {
  const request = { method: "GET", url: "/v1/watch", headers: { accept: "text/event-stream" } };
  let body = "";
  const response = { writeHead() {}, end: (text) => (body = text) };
  refuseAsEvent(request, response, { code, retryable: true });
  return Number(/^retry: (\d+)/.exec(body)[1]);
}

test("an EventSource pauses longer if the node is full than if it stops", () => {
  assert.equal(retryMsAfter("shutting_down"), 1000);
  for (const code of ["client_limit", "too_many_watchers", "overloaded"]) {
    assert.ok(retryMsAfter(code) >= 4000, code);
  }
});

test("a refusal keeps the id of its client", () => {
  const headers = { accept: "text/event-stream", "last-event-id": "abc" };
  let body = "";
  const response = { writeHead() {}, end: (text) => (body = text) };
  refuseAsEvent({ method: "GET", url: "/v1/watch", headers }, response, { retryable: true });
  assert.match(body, /^retry: 1000\nid: abc\n\nevent: error\n/);
});
