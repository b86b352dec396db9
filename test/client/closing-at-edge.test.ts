// `close` in an edge runtime, where it has no `setImmediate`, and where a change may vanish.
import assert from "node:assert/strict";
import { mock, test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Keyv } from "keyv-6";

mock.getter(navigator, "userAgent", () => "Cloudflare-Workers");
const { Flotilla } = await import("../../client/browser.ts");
const { KeyvFlotilla } = await import("../../client/adapters/keyv.ts");
const { startServer } = await import("../server/support.ts");

test("At the edge, close", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  const endpoints = (await server.listen()).url;

  await context.test("lets a write end that has begun in Keyv", async () => {
    const client = new Flotilla({ endpoints });
    const stored = new Keyv({ store: new KeyvFlotilla(client) }).set("k", "v");
    await client.close();
    assert.equal(await stored, true);
  });

  await context.test("waits for a change as long as the client's timeout", async (each) => {
    const client = new Flotilla({ endpoints, timeout: "1h" });
    const begun = Promise.withResolvers<void>();
    const value = Promise.withResolvers<string>();
    const updated = client.update("slow", () => {
      begun.resolve();
      return value.promise;
    });
    await begun.promise;
    each.mock.timers.enable({ apis: ["setTimeout"] });
    const closed = client.close();
    await setImmediate();
    each.mock.timers.tick(60_000);
    await setImmediate();
    value.resolve("v");
    await Promise.all([updated, closed]);
  });
});
