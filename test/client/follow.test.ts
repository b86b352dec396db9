import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Flotilla as BrowserFlotilla } from "../../client/browser.ts";
import { Flotilla, type Mirror } from "../../client/index.ts";
import { startServer } from "../server/support.ts";
import { wakes } from "../support/settled.ts";
import { put, sends, startScriptedNode } from "./scripted-node.ts";

test("A watch goes on after the last event when its connection ends", async (context) => {
  const positions: unknown[] = [];
  const node = await startScriptedNode(
    context,
    sends(["progress", "v1~1"], put("a", "2")),
    (request, response) => {
      positions.push(request.headers["last-event-id"]);
      sends(["progress", "v1~2"], put("a", "3"))(request, response);
    },
  );
  await using client = new Flotilla({ endpoints: node.url });
  const seen: string[] = [];
  for await (const event of client.watch({ key: "a" })) {
    seen.push(event.type === "put" ? event.entry.text() : event.type);
    if (seen.length === 3) {
      break;
    }
  }
  assert.deepEqual(seen, ["synced", "2", "3"]);
  assert.deepEqual(positions, ["v1~2"]);
});

test("A mirror reports only differences after a reset", async (context) => {
  const node = await startScriptedNode(
    context,
    sends(put("a", "1"), put("b", "2"), ["synced", "v1~2"]),
    sends(["reset", "v1"], put("a", "1"), put("c", "5"), ["synced", "v1~5"]),
    () => {},
  );
  await using client = new Flotilla({ endpoints: node.url });
  const changes: string[] = [];
  const { promise, resolve } = Promise.withResolvers<void>();
  await using mirror: Mirror = await client.mirror({
    onChange: (key, entry) => {
      changes.push(`${key} ${entry?.text() ?? "gone"}`);
      if (changes.length === 2) {
        resolve();
      }
    },
  });
  await promise;
  assert.deepEqual(changes, ["b gone", "c 5"]);
  assert.deepEqual([...mirror].map(({ key }) => key).sort(), ["a", "c"]);
});

test("A mirror applies the changes of one log entry together, over connections", async (context) => {
  const [more, last] = ["shard: 1\nmore: true\n", "shard: 1\n"];
  const node = await startScriptedNode(
    context,
    sends(["synced", "v1~1"], [...put("a", "2"), more], [...put("x", "3"), "shard: 2\n"]),
    sends([...put("b", "4"), last], [...put("c", "5"), more], ["progress", "v1~5"]),
    sends([...put("y", "6"), "shard: 2\n"], ["progress", "v1~6", {}, last]),
    // A node of release 0.8.0 continues an entry, and a reset drops half of one.
    sends([...put("d", "7"), more], put("e", "8"), [...put("lost", "9"), more]),
    sends(["reset", "v1"], put("z", "10"), ["synced", "v1~10"]),
    () => {},
  );
  await using client = new Flotilla({ endpoints: node.url });
  const seen: string[] = [];
  const { promise, resolve } = Promise.withResolvers<void>();
  await using mirror: Mirror = await client.mirror({
    async onChange(key, entry) {
      const keys = [...mirror].map((each) => each.key).sort();
      seen.push(...(entry === null ? [] : [`${key}: ${keys.join("")}`]));
      return key === "z" && resolve();
    },
  });
  await promise;
  const both = ["d: abcdexy", "e: abcdexy"];
  assert.deepEqual(seen, ["x: x", "a: abx", "b: abx", "y: abxy", "c: abcxy", ...both, "z: z"]);
});

describe("With a server,", () => {
  test("a lock reports its loss, and its fence stops writes", async (context) => {
    const server = await startServer();
    context.after(() => server.close());
    const { url } = await server.listen();
    await using client = new Flotilla({ endpoints: url });
    await using lock = await client.lock("{a}lock", { ttl: "300ms" });
    await client.put("{a}key", "1", { fence: lock });
    await server.service.advance(60_000);
    // On a slow machine, the short time to live may have passed already.
    if (!lock.signal.aborted) {
      await once(lock.signal, "abort");
    }
    await assert.rejects(client.put("{a}key", "2", { fence: lock }), { code: "lock_lost" });
  });

  test("many calls leave no listeners behind", async (context) => {
    const server = await startServer();
    context.after(() => server.close());
    const { url } = await server.listen();
    const warnings: string[] = [];
    const note = (warning: Error): void => void warnings.push(warning.message);
    process.on("warning", note);
    await using client = new Flotilla({ endpoints: url });
    for (let count = 0; count < 30; count++) {
      await client.get("a", { signal: context.signal });
    }
    await setImmediate();
    process.off("warning", note);
    assert.deepEqual(warnings, []);
  });

  test("a read can wait until its key exists", wakes, async (context) => {
    const server = await startServer();
    context.after(() => server.close());
    const { url } = await server.listen();
    await using client = new Flotilla({ endpoints: url });
    const reading = client.get("later", { wait: "60s" });
    assert.equal(await client.get("later"), null);
    await client.put("later", "now");
    assert.equal((await reading)?.text(), "now");
    assert.equal(await client.get("never", { wait: 10 }), null);
  });

  test("a worker that was too slow loses its job, and takes the next one", async (context) => {
    const server = await startServer();
    context.after(() => server.close());
    const { url } = await server.listen();
    await using client = new Flotilla({ endpoints: url });
    await client.enqueue("{q}jobs/", "slow");
    const stop = new AbortController();
    const started: string[] = [];
    await client.work("{q}jobs/", { ttl: "10s", signal: stop.signal }, async (job) => {
      started.push(job.entry.text());
      if (started.length === 1) {
        await server.service.advance(60_000);
      } else {
        stop.abort();
      }
    });
    assert.deepEqual(started, ["slow", "slow"]);
    assert.equal(await client.deletePrefix("{q}jobs/"), 0, "the job is finished");
  });

  test("the client for browsers works with fetch", async (context) => {
    const server = await startServer();
    context.after(() => server.close());
    const { url } = await server.listen();
    await using client = new BrowserFlotilla({ endpoints: url });
    for await (const event of client.watch({ prefix: "k" })) {
      if (event.type === "synced") {
        await client.put("k1", new Uint8Array([0, 255]));
      } else if (event.type === "put") {
        assert.deepEqual(event.entry.value, new Uint8Array([0, 255]));
        break;
      }
    }
    assert.deepEqual((await client.get("k1"))?.value, new Uint8Array([0, 255]));
  });
});
