import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { PageSize } from "../../client/calls/keys/page-size.ts";
import { pagesOf } from "../../client/calls/keys/pages.ts";
import { Endpoints } from "../../client/connection/nodes/endpoints.ts";
import { Flotilla, NotDoneError } from "../../client/index.ts";
import { answers, breaksOff, startScriptedNode } from "./scripted-node.ts";

const pageOf = (more: boolean) => ({ items: [{ key: "k" }], more, next_cursor: "next" });

test("a list requests one page ahead after its first, and cancels it when it ends early", async () => {
  const signals: AbortSignal[] = [];
  const body = Buffer.from(JSON.stringify(pageOf(true)));
  const pages = pagesOf((_, { signal }) => {
    signals.push(signal);
    return Promise.resolve(body);
  });
  await pages.next();
  await nextTurn();
  assert.equal(signals.length, 1);
  await pages.next();
  assert.deepEqual([signals.length, signals[2]?.aborted], [3, false]);
  await pages.return(null);
  assert.deepEqual([signals.length, signals[2]?.aborted], [3, true]);
});

test("a page ahead that fails or is left blames no node, and is read when it is due", async (context) => {
  const failed = context.mock.method(Endpoints.prototype, "failed");
  const more = answers(200, pageOf(true));
  const broken = await startScriptedNode(
    context,
    more,
    more,
    breaksOff,
    answers(200, pageOf(false)),
  );
  await using client = new Flotilla({ endpoints: broken.url });
  assert.equal((await Array.fromAsync(client.list())).length, 3);

  const ahead = Promise.withResolvers<void>();
  const closed = Promise.withResolvers<void>();
  const silent = await startScriptedNode(context, more, more, ({ socket }) => {
    socket.on("close", () => closed.resolve());
    ahead.resolve();
  });
  await using other = new Flotilla({ endpoints: silent.url });
  const entries = other.list();
  await entries.next();
  await entries.next();
  await ahead.promise;
  await entries.return(null);
  await closed.promise;
  assert.equal(failed.mock.callCount(), 0);
});

test("later pages have about 512 KiB, and the usual size after one was too slow", async () => {
  const { signal } = new AbortController();
  const limitsOf = async (itemBytes: number, itemsMax = Infinity) => {
    const size = new PageSize(signal);
    const limits: number[] = [];
    for (const cursor of [undefined, "a", "b"]) {
      await size.read(cursor, { signal, isAhead: false }, async (limit = 100) => {
        limits.push(limit);
        if (limit > itemsMax) {
          throw new NotDoneError({ code: "timeout", message: "too slow" });
        }
        return new Uint8Array(limit * itemBytes);
      });
    }
    return limits;
  };
  assert.deepEqual(await limitsOf(300), [100, 1000, 1000]);
  assert.deepEqual(await limitsOf(4096), [100, 128, 128]);
  assert.deepEqual(await limitsOf(9000), [100, 100, 100]);
  assert.deepEqual(await limitsOf(300, 500), [100, 1000, 100, 100]);
});
