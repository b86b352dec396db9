// Each way in which a job is read and written back keeps its delay.
import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { test } from "node:test";
import { type Entry, Flotilla } from "../../client/index.ts";
import { MemoryService } from "../server/memory-service.ts";
import { startServer } from "../server/support.ts";

type Way = (client: Flotilla, job: Entry, url: string) => Promise<unknown>;

const value = { text: "new" };
const put = ({ key }: Entry) => ({ op: "put", key, value }) as const;

const ofClient: Record<string, Way> = {
  update: (client, { key }) => client.update(key, () => value),
  updateJson: (client, { key }) => client.updateJson(key, () => value),
  "updateJson of a view": (client, { key }) =>
    client.within("{q}").updateJson(key.slice(3), () => value),
  cas: (client, { key, revision }) => client.cas(key, revision, value),
  "cas with a stream": (client, { key, revision }) =>
    client.cas(key, revision, Readable.from([Buffer.from(JSON.stringify(value))])),
  transaction: (client, { key }) =>
    client.transaction(async (tx) => tx.put(key, (await tx.get(key)) ? value : "")),
  "txn on the revision": (client, job) =>
    client.txn({ compare: [{ key: job.key, revision: job.revision }], success: [put(job)] }),
  "txn on the value": (client, job) =>
    client.txn({ compare: [{ key: job.key, value: job.value }], success: [put(job)] }),
  batch: (client, job) => client.batch([{ ...put(job), ifRevision: job.revision }]),
  append: (client, { key }) => client.append(key, "new"),
  touch: (client, { key }) => client.append(key, "new").then(() => client.touch(key, "30d")),
};

/** Requests as other programs send them. */
const ofOthers: Record<string, Way> = {
  "If-Match": (_, { key, revision }, url) =>
    fetch(`${url}/v1/kv/${key}?ttl=keep`, {
      method: "PUT",
      headers: { "if-match": `"${revision}"` },
      body: "new",
    }),
  "a comparison": (_, { key, version }, url) => {
    const compare = [{ key, target: "version", op: "=", value: version }];
    const body = JSON.stringify({ compare, success: [{ op: "put", key, value: "new" }] });
    return fetch(`${url}/v1/txn`, { method: "POST", body });
  },
  "delay=keep": (_, { key }, url) =>
    fetch(`${url}/v1/kv/${key}?delay=keep`, { method: "PUT", body: "new" }),
};

const ending: Record<string, Way> = {
  put: (client, { key }) => client.put(key, value),
  "txn on another key": (client, job) =>
    client.txn({ compare: [{ key: "{q}none", exists: false }], success: [put(job)] }),
  "update with no delay": (client, { key }) => client.update(key, () => value, { delay: 0 }),
};

test("a delay", async (context) => {
  const service = await MemoryService.create();
  const server = await startServer({}, { service });
  context.after(() => server.close());
  const { url } = await server.listen();
  const at = new Date(Date.now() + 7_200_000);
  const starts = [{ delay: "2h" } as const, { at }];
  await context.test("a time to live that ends first is refused", async () => {
    await using client = new Flotilla({ endpoints: url });
    const key = await client.enqueue("{q}/", "old", { delay: "2h" });
    await assert.rejects(
      client.update(key, () => value, { ttl: "1h" }),
      { code: "expires_first" },
    );
  });
  await context.test("a view passes on the start of a job in a batch", async () => {
    await using client = new Flotilla({ endpoints: url });
    await client.within("view/").batch([{ op: "put", key: "1", value, at }]);
    const [job] = await Array.fromAsync(client.jobs("view/"));
    assert.deepEqual(job?.at, at);
  });
  for (const [name, way] of Object.entries({ ...ofClient, ...ofOthers, ...ending })) {
    await context.test(`${name in ending ? "ends with" : "survives"} ${name}`, async () => {
      await using client = new Flotilla({ endpoints: url });
      for (const start of starts) {
        await client.deletePrefix("{q}/");
        const key = await client.enqueue("{q}/", { text: "old" }, start);
        await service.advance(3_600_000);
        await way(client, (await client.get(key)) ?? assert.fail(), url);
        assert.match((await client.get(key))?.text() ?? "", /new/);
        const [job] = await Array.fromAsync(client.jobs("{q}/"));
        const expected = name in ending ? [0, undefined] : "at" in start ? [2, at] : [1, undefined];
        assert.deepEqual([Math.round((job?.delayMs ?? 0) / 3_600_000), job?.at], expected);
      }
    });
  }
});
