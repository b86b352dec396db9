import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";
import { promisify } from "node:util";
import { KeyvFlotilla } from "../../../client/adapters/keyv.ts";
import { rateLimitStore } from "../../../client/adapters/rate-limit.ts";
import { Flotilla } from "../../../client/index.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { startServer } from "../../server/support.ts";
import { until } from "../../support/eventually.ts";
import { limits } from "../../support/limits.ts";

const refused = { code: "overloaded", applied: "unknown" };

/** Starts a node that refuses the next `node.refusals` writes. Its client would retry for long. */
async function start(context: TestContext) {
  const server = await startServer();
  const client = new Flotilla({ endpoints: (await server.listen()).url, timeout: "1m" });
  const node = { refusals: 0 };
  server.service.intercept = (_, { type }) => {
    if (type !== "get" && node.refusals > 0) {
      node.refusals -= 1;
      throw new ServiceError("overloaded", "planted", { retryAfterMs: 1000 });
    }
  };
  context.after(async () => {
    node.refusals = 0;
    await client.close();
    await server.close();
  });
  return { client, node };
}

type Calls = Record<"write" | "read", (key: string) => Promise<unknown>>;

const adapters: Readonly<Record<string, (client: Flotilla) => Calls>> = {
  "a cache": (client) => {
    const store = new KeyvFlotilla(client.within("shop/"));
    return { write: (key) => store.set(key, "v", 60_000), read: (key) => store.get(key) };
  },
  "a rate limit": (client) => {
    const store = new (rateLimitStore(client))({ max: 5, timeWindow: 60_000, skipOnError: true });
    const read = promisify(store.read.bind(store));
    return {
      write: promisify((key: string, done: (error: Error | null) => void) =>
        store.incr(key, done, 60_000, 5),
      ),
      read: async (key) => (await read(key))?.current,
    };
  },
};

describe("while a node refuses writes", { concurrency: true, timeout: limits.settleMs }, () => {
  for (const [name, open] of Object.entries(adapters)) {
    test(`${name} outlasts a burst, gives up at a lasting refusal, and still reads`, async (context) => {
      const { client, node } = await start(context);
      const { write, read } = open(client);
      node.refusals = 1;
      await write("old");
      node.refusals = Infinity;
      await assert.rejects(write("first"), refused);
      await assert.rejects(write("second"), refused);
      assert.ok(await read("old"));
      node.refusals = 0;
      await until("the write has arrived", async () => Boolean(await read("second")));
    });
  }

  test("a cache keeps no old value, although its calls have given up", async (context) => {
    const { client, node } = await start(context);
    const store = new KeyvFlotilla(client);
    await Promise.all([store.set("replaced", "old"), store.set("deleted", "old")]);
    node.refusals = Infinity;
    await assert.rejects(store.set("replaced", "new"), refused);
    await assert.rejects(store.delete("deleted"), refused);
    node.refusals = 0;
    await store.disconnect();
    assert.deepEqual([await store.get("replaced"), await store.get("deleted")], ["new", undefined]);
  });
});
