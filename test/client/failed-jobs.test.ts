import assert from "node:assert/strict";
import { test } from "node:test";
import { timeOfDay } from "../../client/recipes/queues/job.ts";
import { Caller } from "../../client/connection/caller.ts";
import { FetchTransport } from "../../client/connection/transport/fetch-transport.ts";
import { FlotillaClient } from "../../client/api/flotilla.ts";
import type { HttpRequest } from "../../client/connection/transport/transport.ts";

const taken = { key: "q/1", token: "2", record: { value: "job", revision: "1" }, state: "waiting" };

for (const [name, status, isAwaited] of [
  ["is still on its way", 200, false],
  ["was refused", 400, true],
] as const) {
  test(`work neither finishes nor releases a job whose failure report ${name}`, async () => {
    const methods: string[] = [];
    const send = async ({ method }: HttpRequest) => {
      methods.push(method);
      await new Promise(setImmediate);
      return {
        status: { GET: 404, PATCH: status }[method] ?? 200,
        header: () => null,
        bytes: async () => Buffer.from(JSON.stringify(taken)),
      };
    };
    const transport = Object.assign(new FetchTransport(), { send });
    await using client = new FlotillaClient(new Caller(transport, { endpoints: "http://n1" }));
    const stop = new AbortController();
    await client.work("q/", { signal: stop.signal }, async (job) => {
      stop.abort();
      const report = job.fail("bad").catch(() => {});
      if (isAwaited) {
        await report;
      }
    });
    assert.deepEqual(
      methods.filter((method) => method !== "GET"),
      ["POST", "PATCH"],
    );
  });
}

test("A node that cannot name the next attempt still counts the failure", async (context) => {
  const printed = context.mock.method(console, "warn", () => {}).mock;
  const reports: unknown[] = [];
  const send = async ({ method, body }: HttpRequest) => {
    const report = method === "PATCH" ? Buffer.from(body ?? []).toString() : "";
    const isRefused = report.includes("final");
    reports.push(...(report === "" ? [] : [JSON.parse(report)]));
    return {
      status: isRefused ? 400 : 200,
      header: () => null,
      bytes: async () => Buffer.from(JSON.stringify(isRefused ? { code: "bad_request" } : taken)),
    };
  };
  const transport = Object.assign(new FetchTransport(), { send });
  await using client = new FlotillaClient(new Caller(transport, { endpoints: "http://n1" }));
  const job = await client.take("q/");
  const startMs = performance.now();
  assert.equal((await job.fail("bad", { final: true })).state, "waiting");
  assert.ok(performance.now() - startMs > 400, "the job would run in a tight loop");
  assert.deepEqual(reports, [{ error: "bad", final: true }, { error: "bad" }]);
  assert.match(String(printed.calls[0]?.arguments[0]), /q\/1 fails in the usual way/);
});

test("The time of a next attempt may have a space, and its day must exist", () => {
  assert.equal(timeOfDay("2028-02-29 00:30:00+01:00"), "2028-02-28T23:30:00.000Z");
  for (const text of ["2027-02-29T09:00:00Z", "2027-13-01T09:00:00Z", "2027-03-01 09:00:00"]) {
    assert.throws(() => timeOfDay(text), /is not a time/);
  }
});
