import assert from "node:assert/strict";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startServer } from "../server/support.ts";
import { until } from "../support/eventually.ts";

/** Also the time limit of each request of an announcement, so it must suit a busy machine. */
const ttlMs = 9000;

type Write = (client: Flotilla, key: string, ttl: `group:${string}`) => Promise<unknown>;

const writes: Readonly<Record<string, Write>> = {
  put: (client, key, ttl) => client.put(key, "1", { ttl }),
  increment: (client, key, ttl) => client.increment(key, { ttl }),
  append: (client, key, ttl) => client.append(key, "1", { ttl }),
  batch: (client, key, ttl) => client.batch([{ op: "put", key, value: "1", ttl }]),
  txn: (client, key, ttl) => client.txn({ success: [{ op: "put", key, value: "1", ttl }] }),
};

test("announceAll", { concurrency: true }, async (context) => {
  const server = await startServer();
  const client = new Flotilla({ endpoints: (await server.listen()).url });
  context.after(() => client.close().then(() => server.close()));
  const urls: string[] = [];
  server.app.fastify.server.on("request", ({ url }) => urls.push(decodeURIComponent(url)));
  /** Resolves when one more renewal has ended, which the beginning of the next one shows. */
  const renewed = (group: string) => {
    const count = () => urls.filter((url) => url.includes(`ttl-groups/${group}`)).length;
    const wanted = count() + 2;
    return until("two renewals", () => count() >= wanted);
  };
  const returned = (key: string) =>
    until(`${key} is back`, async () => (await client.get(key)) !== null);
  const tests = Object.entries(writes).map(([name, write]) =>
    context.test(`brings back a deleted key that ${name} has written`, async () => {
      const key = `{${name}}k`;
      await using _all = await client.announceAll(name, ttlMs, async (ttl) => {
        await client.put(`{${name}}other`, "1", { ttl });
        await write(client, key, ttl);
      });
      await client.delete(key);
      await returned(key);
    }),
  );
  const idle = context.test("stores nothing again for other keys, or for a job", async () => {
    const gone = ["plain", "{g}later"];
    let stores = 0;
    await using _all = await client.announceAll("g", ttlMs, async (ttl) => {
      stores++;
      await client.put("{g}k", "1", { ttl });
      await client.put("plain", "1");
      await client.put("{g}starting", "1", { ttl });
      await client.delete("{g}starting");
      gone.push(await client.enqueue("{g}q/", "job", { ttl }));
    });
    await client.put("{g}later", "1", { ttl: "group:g" });
    await Promise.all(gone.map((key) => client.delete(key)));
    await renewed("g");
    assert.equal(stores, 1);
  });
  const twice = context.test("remembers a key that a repair has not written again", async () => {
    const keys = ["{c}a", "{c}b"];
    await using _all = await client.announceAll("c", ttlMs, async (ttl) => {
      await Promise.all(keys.map((key) => client.cas(key, null, "1", { ttl })));
    });
    for (const key of keys) {
      await client.delete(key);
      await returned(key);
    }
  });
  await Promise.all([...tests, idle, twice]);
});
