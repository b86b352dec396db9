import assert from "node:assert/strict";
import { createHook } from "node:async_hooks";
import { getEventListeners } from "node:events";
import { Readable } from "node:stream";
import { describe, test } from "node:test";
import { setImmediate } from "node:timers/promises";
import * as browser from "../../client/browser.ts";
import { Flotilla } from "../../client/index.ts";
import { answers, breaksOff, startScriptedNode, type Step } from "./scripted-node.ts";

/** Ends a test that hangs. */
const limit = { timeout: 20_000 };
const done = { done: true, value: undefined };

/** Returns a step that sends `body`, if there is one, and then stays silent. */
function stalling(body?: string) {
  const arrived = Promise.withResolvers<void>();
  const closed = Promise.withResolvers<void>();
  const step: Step = (_request, response) => {
    response.on("close", closed.resolve);
    if (body !== undefined) {
      response.writeHead(200, { "content-length": "1000", "flotilla-revision": "1" }).write(body);
    }
    arrived.resolve();
  };
  return { step, arrived: arrived.promise, closed: closed.promise };
}

for (const [name, Client] of Object.entries({ node: Flotilla, fetch: browser.Flotilla })) {
  describe(`With the ${name} transport,`, { concurrency: true }, () => {
    type Open = (client: Flotilla, signal: AbortSignal) => unknown;
    const iterables: Record<string, [Open, string?]> = {
      watch: [(client, signal) => client.watch({ signal }), ":\n\n"],
      "view's watch": [(client, signal) => client.within("a/").watch({ signal }), ":\n\n"],
      list: [(client, signal) => client.list({ signal })],
      "view's list": [(client, signal) => client.within("a/").list({ signal })],
      backup: [(client, signal) => client.backup({ signal })],
    };
    for (const [what, [open, body]] of Object.entries(iterables)) {
      test(`return() ends a ${what} while next() waits`, limit, async (context) => {
        const { step, arrived, closed } = stalling(body);
        const { url } = await startScriptedNode(context, step);
        const client = new Client({ endpoints: url, timeout: "1h" });
        context.after(() => client.close());
        const { signal } = new AbortController();
        const items = open(client, signal) as AsyncGenerator;
        const waiting = items.next();
        await arrived;
        assert.deepEqual(await Promise.all([waiting, items.return(undefined)]), [done, done]);
        await closed;
        assert.deepEqual(getEventListeners(signal, "abort"), []);
      });
    }

    for (const how of ["return() before next()", "return() while next() waits", "using"]) {
      test(`${how} ends a download`, limit, async (context) => {
        const { step, closed } = stalling("a");
        const { url } = await startScriptedNode(context, step);
        const client = new Client({ endpoints: url, timeout: "1h" });
        context.after(() => client.close());
        const { signal } = new AbortController();
        const download = await client.within("a/").download("k", { signal });
        assert.ok(download);
        if (how === "using") {
          await using _ = download;
        } else {
          const chunks = download[Symbol.asyncIterator]();
          const waiting = how.includes("waits") ? (await chunks.next(), chunks.next()) : done;
          assert.deepEqual(await Promise.all([waiting, chunks.return?.()]), [done, done]);
        }
        await closed;
        assert.deepEqual(getEventListeners(signal, "abort"), []);
      });
    }

    test("an aborted upload closes the stream of its second attempt", limit, async (context) => {
      const { url } = await startScriptedNode(
        context,
        (request, response) => request.once("data", () => breaksOff(request, response)),
        (request) => request.once("data", () => stop.abort()),
      );
      await using client = new Client({ endpoints: url });
      const stop = new AbortController();
      const streams: Readable[] = [];
      const open = () => {
        const stream = new Readable({ read() {} });
        stream.push("a");
        streams.push(stream);
        return stream;
      };
      await assert.rejects(client.put("k", open, { signal: stop.signal }), { name: "AbortError" });
      assert.deepEqual(
        streams.map((each) => each.destroyed),
        [true, true],
      );
    });
  });
}

test("A closed client leaves no timer of a lock or an announcement", limit, async (context) => {
  const node = await startScriptedNode(context, answers(200, { token: "1", revision: "1" }));
  const timers: NodeJS.Timeout[] = [];
  const hook = createHook({
    init: (_id, type, _trigger, timer) => void (type === "Timeout" && timers.push(timer as never)),
  }).enable();
  context.after(() => timers.forEach(clearTimeout));
  const client = new Flotilla({ endpoints: node.url });
  const lock = await client.lock("a", { ttl: "1h" });
  await client.announce("b", "", "1h");
  await client.announceAll("c", "1h", async () => {});
  await client.close();
  hook.disable();
  const long = timers.filter((timer) => Reflect.get(timer, "_idleTimeout") > 600_000);
  assert.equal(long.length, 0);
  assert.equal(lock.signal.reason.code, "lock_lost");
  const requests = node.keys.length;
  await lock.release();
  assert.equal(node.keys.length, requests + 1);
});

test("A released lock listens to no signal", async (context) => {
  const node = await startScriptedNode(context, answers(200, { token: "1" }));
  await using client = new Flotilla({ endpoints: node.url });
  const lock = await client.lock("a");
  const { signal } = new AbortController();
  lock.stopWith(signal);
  lock.stopWith(signal);
  await lock.release();
  lock.stopWith(signal);
  assert.deepEqual(getEventListeners(signal, "abort"), []);
});

test("Closing a client frees the signal of an upload whose source hangs", async () => {
  const client = new Flotilla({ endpoints: "127.0.0.1:1" });
  const { signal } = new AbortController();
  const source = { [Symbol.asyncIterator]: () => ({ next: () => new Promise<never>(() => {}) }) };
  const failing = assert.rejects(client.put("k", source, { signal }), { code: "closed" });
  await setImmediate();
  await client.close();
  await failing;
  assert.deepEqual(getEventListeners(signal, "abort"), []);
});
