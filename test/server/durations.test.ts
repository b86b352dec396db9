import assert from "node:assert/strict";
import { test } from "node:test";
import { milliseconds, type Duration } from "../../client/base/time.ts";
import { duration } from "../../server/base/config/setting-kinds.ts";
import { parseDuration } from "../../server/base/runtime/duration.ts";
import { delayPattern } from "../../server/protocols/http/forms/delay.ts";
import { durationPattern, ttlPattern } from "../../server/protocols/http/forms/duration.ts";
import { startServer } from "./support.ts";

const accepted = {
  "500ms": 500,
  "007s": 7000,
  "7d": 604_800_000,
  "1.5h": 5_400_000,
  "1.1h": 3_960_000,
  "1h30m": 5_400_000,
  "1h0m0s": 3_600_000,
  "1m1ms": 60_001,
  "1d1h1m1.5s1ms": 90_061_501,
};
const refused = [
  "",
  "5",
  "h",
  "1h30",
  "1h 30m",
  "1.h",
  "1,5h",
  "1.2.3s",
  "-1s",
  "1e3s",
  "1H",
  "1s\n",
];
const patterns = [durationPattern, ttlPattern, delayPattern].map((it) => new RegExp(it, "u"));

test("requests, settings and the client read the same durations", () => {
  const setting = duration({ group: "", help: "", default: "1s", min: "1ms", max: "7d" } as never);
  for (const [text, ms] of Object.entries(accepted)) {
    const read = [parseDuration(text), setting.parse(text)?.value, milliseconds(text as Duration)];
    assert.deepEqual(read, [ms, ms, ms], text);
    assert.ok(
      patterns.every((pattern) => pattern.test(text)),
      text,
    );
  }
  for (const text of refused) {
    assert.equal(parseDuration(text), null, text);
    assert.throws(() => milliseconds(text as Duration), RangeError, text);
    assert.ok(!patterns.some((pattern) => pattern.test(text)), text);
  }
});

test("a node rounds up to milliseconds, and limits the sum of the parts", () => {
  assert.equal(parseDuration("0.1ms"), 1);
  assert.equal(parseDuration("3650d1ms"), null);
});

test("a time to live may have a fraction or several parts, in a URL and in JSON", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  for (const ttl of ["1.5h", "1h30m", "new:1h30m"]) {
    const operations = [{ op: "put", key: `json${ttl}`, value: "1", ttl }];
    await server.request({ method: "POST", url: "/v1/batch", payload: { operations } });
    await server.request({ method: "PUT", url: `/v1/kv/url${ttl}?ttl=${ttl}`, payload: "1" });
    for (const key of [`json${ttl}`, `url${ttl}`]) {
      const { headers } = await server.request({ method: "GET", url: `/v1/kv/${key}` });
      assert.equal(Math.round(Number(headers["flotilla-expires-in-ms"]) / 60_000), 90, key);
    }
  }
});
