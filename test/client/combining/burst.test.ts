import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";
import { Caller, type FlotillaOptions } from "../../../client/connection/caller.ts";
import { combinedType } from "../../../client/connection/combining/frames.ts";
import { FlotillaError } from "../../../client/base/errors.ts";
import { FetchTransport } from "../../../client/connection/transport/fetch-transport.ts";
import { FlotillaClient } from "../../../client/api/flotilla.ts";
import type { HttpAnswer, HttpRequest } from "../../../client/connection/transport/transport.ts";
import { answerHead } from "../../../server/protocols/http/combined/frames.ts";
import { stopRealTime } from "../../support/fake-timers.ts";

const stored = Buffer.from('{"revision":"1","token":"1"}');

function answerOf(status: number, body: Uint8Array, type = "application/json"): HttpAnswer {
  return {
    status,
    header: (name) => (name === "content-type" ? type : null),
    bytes: async () => body,
    cancel() {},
    async *chunks() {
      yield body;
    },
  };
}

/** A request that the nodes have not answered yet. */
interface Open extends HttpRequest {
  readonly paths: readonly string[];
  readonly answer: (status?: number) => void;
}

/** Returns the `send` of a transport that records requests and keeps them open. */
function silentNodes() {
  const open = new Set<Open>();
  const all: Open[] = [];
  const peak = { requests: 0, calls: 0, bytes: 0 };
  const send = (request: HttpRequest, signal: AbortSignal) =>
    new Promise<HttpAnswer>((resolve, reject) => {
      if (request.url.includes("/v1/cluster")) {
        resolve(answerOf(404, stored));
        return;
      }
      const isCombined = request.url.endsWith("/v1/combined");
      const paths = isCombined
        ? Array.from(
            Buffer.from(request.body ?? [])
              .toString()
              .matchAll(/"path":"([^"]*)"/g),
            ([, path = ""]) => path,
          )
        : [new URL(request.url).pathname];
      const answer = (status = 200) => {
        open.delete(entry);
        const parts = paths.map((_, at) => `${answerHead(at, 200, [], stored.length)}${stored}\n`);
        resolve(
          isCombined && status === 200
            ? answerOf(200, Buffer.from(parts.join("")), combinedType)
            : answerOf(status, stored),
        );
      };
      const entry = { ...request, paths, answer };
      all.push(entry);
      const now = [...open.add(entry)];
      const sum = (of: (each: Open) => number) => now.reduce((total, each) => total + of(each), 0);
      peak.requests = Math.max(peak.requests, now.length);
      peak.calls = Math.max(
        peak.calls,
        sum(({ paths }) => paths.length),
      );
      peak.bytes = Math.max(
        peak.bytes,
        sum(({ body }) => body?.length ?? 0),
      );
      signal.addEventListener("abort", () => {
        open.delete(entry);
        reject(signal.reason as Error);
      });
    });
  return { send, open, all, peak };
}

/** Returns a client whose nodes answer, and whose clock advances, only when the test says so. */
function start({ mock }: TestContext, options: Partial<FlotillaOptions> = {}) {
  stopRealTime({ mock });
  mock.timers.enable({ apis: ["setTimeout", "Date"] });
  mock.method(performance, "now", () => Date.now());
  const { send, open, all, peak } = silentNodes();
  const transport = Object.assign(new FetchTransport(), { send });
  const caller = new Caller(transport, { endpoints: "http://n1", ...options });
  const client = new FlotillaClient(caller);
  /** Advances the clock, and lets the client do all that it can. */
  const pass = async (ms = 0) => {
    for (let left = ms; left >= 0; left -= 100) {
      mock.timers.tick(left > 0 ? 100 : 0);
      for (let turn = 0; turn < 4; turn++) {
        await new Promise(setImmediate);
      }
    }
  };
  /** Answers requests until the client sends no more. */
  const serve = async (statusOf = (_request: Open) => 200) => {
    for (await pass(); open.size > 0; await pass()) {
      [...open].forEach((request) => request.answer(statusOf(request)));
    }
  };
  const puts = (count: number, value: string | Uint8Array = "x", how = {}) =>
    Promise.all(
      Array.from({ length: count }, (_, at) => outcomeOf(client.put(`k${at}`, value, how))),
    );
  const sent = () => new Set(all.flatMap(({ paths }) => paths));
  return { client, open, all, peak, pass, serve, puts, sent };
}

const outcomeOf = (call: Promise<unknown>) =>
  call.then(
    () => "ok",
    (error: unknown) =>
      error instanceof FlotillaError ? `${error.code}, applied: ${error.applied}` : error,
  );

const kinds = async (outcomes: Promise<unknown[]>) => [...new Set(await outcomes)];

describe("a burst of calls", () => {
  for (const [title, count, value, combine] of [
    ["small values", 3000, "x", true],
    ["large values", 300, new Uint8Array(64 * 1024), true],
    ["calls that are not combined", 500, "x", false],
  ] as const) {
    test(`stays within the limits with ${title}`, async (context) => {
      const { puts, serve, peak } = start(context, { combine });
      const outcomes = puts(count, value);
      await serve();
      assert.deepEqual(await kinds(outcomes), ["ok"]);
      const { requests, calls, bytes } = peak;
      assert.ok(requests <= 128 && calls <= 1280 && bytes <= 4 * 2 ** 20, JSON.stringify(peak));
    });
  }

  test("stays within the limits if the node refuses combined requests", async (context) => {
    const { puts, serve, peak } = start(context);
    const outcomes = puts(2000);
    await serve(({ url }) => (url.endsWith("/v1/combined") ? 404 : 200));
    assert.deepEqual(await kinds(outcomes), ["ok"]);
    assert.ok(peak.requests <= 144, `${peak.requests} requests`);
  });

  test("does not fan out when its node pauses", async (context) => {
    const { puts, pass, serve, peak, all } = start(context);
    const outcomes = puts(4000);
    await pass(2500);
    await serve();
    assert.deepEqual(await kinds(outcomes), ["ok"]);
    assert.ok(peak.requests <= 224, `${peak.requests} requests`);
    assert.ok(all.length < 1500, "calls that had not timed out went alone");
  });

  test("moves to another node when its node hangs", async (context) => {
    const { puts, pass, serve, all } = start(context, { endpoints: "http://n1,http://n2" });
    const outcomes = puts(3000);
    await pass(1900);
    const before = all.length;
    await pass(200);
    await serve();
    assert.deepEqual(await kinds(outcomes), ["ok"]);
    assert.ok(all.slice(before).every(({ url }) => url.startsWith("http://n2/")));
  });

  for (const when of ["before", "during"]) {
    test(`that times out ${when} a close is unknown only where it was sent`, async (context) => {
      const { client, puts, pass, sent } = start(context, { timeout: "1s" });
      const outcomes = puts(2000);
      await pass(when === "before" ? 1000 : 0);
      await Promise.all([client.close(), pass(1000)]);
      const paths = sent();
      assert.equal(paths.size, 1280);
      (await outcomes).forEach((outcome, at) => {
        assert.equal(outcome, `timeout, applied: ${paths.has(`/v1/kv/k${at}`) ? "unknown" : "no"}`);
      });
    });
  }

  test("sends no call that a slow node cannot answer in time", async (context) => {
    const { puts, pass, open } = start(context, { combine: false });
    const outcomes = puts(1000);
    for (let round = 0; round < 6; round++) {
      await pass(1800);
      [...open].forEach((request) => request.answer());
    }
    assert.deepEqual(await kinds(outcomes), ["ok", "timeout, applied: no"]);
  });

  test("lets a waiting call end at its own deadline or signal", async (context) => {
    const { client, puts, pass, serve, sent } = start(context);
    const outcomes = puts(1500);
    const stop = new AbortController();
    const hasty = outcomeOf(client.put("hasty", "x", { timeout: 300 }));
    const aborted = outcomeOf(client.put("aborted", "x", { signal: stop.signal }));
    await pass(300);
    stop.abort("stop");
    assert.deepEqual([await hasty, await aborted], ["timeout, applied: no", "stop"]);
    await serve();
    assert.deepEqual(await kinds(outcomes), ["ok"]);
    assert.equal(sent().size, 1500);
  });

  test("delays no wait, no lock and no renewal", async (context) => {
    const { client, puts, pass, serve, open } = start(context, { combine: false });
    const held = Promise.all([
      client.lock("held", { ttl: "3s" }),
      client.announce("here", "x", "3s"),
      client.announceAll("group", "3s", async () => {}),
    ]);
    await serve();
    await held;
    const calls = [
      puts(500),
      client.get("awaited", { wait: "5s" }),
      client.lock("tried", { wait: 0 }),
      client.take("jobs/", { wait: 0 }),
    ].map(outcomeOf);
    await pass(1100);
    const names = [...open].map(({ paths }) => paths[0]?.split("/").at(-1) ?? "");
    const urgent = names.filter((name) => !/^k\d/.test(name)).sort();
    assert.deepEqual(urgent, ["awaited", "group", "held", "here", "queues", "tried"]);
    assert.equal(names.length - urgent.length, 128);
    const closed = client.close();
    await serve();
    await Promise.all([closed, ...calls]);
  });
});
