import assert from "node:assert/strict";
import { get, type IncomingMessage } from "node:http";
import { afterEach, beforeEach, describe, test } from "node:test";
import { EventSource } from "eventsource";
import { wakes } from "../support/settled.ts";
import { FairScheduler } from "../../server/protocols/shared/fair-scheduler.ts";
import { startServer, type TestServer } from "./support.ts";

interface Event {
  readonly name: string;
  readonly id: string;
  readonly data: Readonly<Record<string, unknown>>;
}

/** Reads the server-sent events of one connection. */
class Reader {
  readonly response: IncomingMessage;
  readonly #events: Event[] = [];
  #text = "";
  #wake = (): void => {};
  isEnded = false;
  comments = 0;

  constructor(response: IncomingMessage) {
    this.response = response;
    response.setEncoding("utf8");
    response.on("data", (text: string) => this.#read(text));
    response.on("close", () => {
      this.isEnded = true;
      this.#wake();
    });
  }

  static open(url: string, headers: Record<string, string> = {}): Promise<Reader> {
    return new Promise((resolve, reject) => {
      get(url, { headers, agent: false }, (response) => resolve(new Reader(response))).on(
        "error",
        reject,
      );
    });
  }

  /** Returns the next event, without `progress` events. */
  async next(): Promise<Event> {
    for (;;) {
      const event = this.#events.shift();
      if (event === undefined) {
        assert.ok(!this.isEnded, "the stream ended");
        await new Promise<void>((resolve) => (this.#wake = resolve));
      } else if (event.name !== "progress") {
        return event;
      }
    }
  }

  async ended(): Promise<void> {
    while (!this.isEnded) {
      await new Promise<void>((resolve) => (this.#wake = resolve));
    }
  }

  #read(text: string): void {
    this.#text += text;
    const blocks = this.#text.split("\n\n");
    this.#text = blocks.pop() ?? "";
    for (const block of blocks) {
      const field = (name: string) => new RegExp(`^${name}: (.*)$`, "m").exec(block)?.[1] ?? "";
      if (block.startsWith(":")) {
        this.comments += 1;
      } else if (field("event") !== "") {
        this.#events.push({
          name: field("event"),
          id: field("id"),
          data: JSON.parse(field("data")),
        });
      }
    }
    this.#wake();
  }
}

describe("watching over HTTP", () => {
  let server: TestServer;
  let base = "";
  beforeEach(async () => {
    server = await startServer({ watchHeartbeatMs: 20, watchersMax: 3 });
    base = (await server.listen()).url;
  });
  afterEach(() => server.close());

  const put = (key: string, payload: string | Buffer) =>
    server.request({ method: "PUT", url: `/v1/kv/${key}`, payload });
  const watched = async (count: number): Promise<void> => {
    while (server.service.watcherCount !== count) {
      await new Promise(setImmediate);
    }
  };

  test("a resumed stream without changes keeps the id of its client", async () => {
    const read = async (headers: Record<string, string>) =>
      (await fetch(`${base}/v1/watch?prefix=w/&timeout=100ms`, { headers })).text();
    const reader = await Reader.open(`${base}/v1/watch?prefix=w/`);
    await put("w/a", "1");
    const { id } = await reader.next();
    reader.response.destroy();
    // By the standard, a stream begins without an id, and each empty line stores the present one.
    const [first] = (await read({ "last-event-id": id })).split("\n\n");
    assert.equal(first, `retry: 1000\nid: ${id}`);
    assert.match(await read({}), /^retry: 1000\n\n/);
  });

  test("changes under a prefix come as events, with values as text or base64", async () => {
    const reader = await Reader.open(`${base}/v1/watch?prefix=w/&previous=1`);
    assert.equal(reader.response.headers["content-type"], "text/event-stream");
    assert.equal(reader.response.headers["cache-control"], "no-store");
    await put("other", "x");
    const { revision } = (await put("w/a", "line 1\nline 2")).json<{ revision: string }>();
    await put("w/a", Buffer.from([0xff]));
    const deleted = await server.request({ method: "DELETE", url: "/v1/kv/w/a" });
    await put("w/t?ttl=5s", "x");
    await server.service.advance(6000);
    const first = await reader.next();
    assert.equal(first.name, "put");
    assert.deepEqual(first.data, {
      kind: "put",
      key: "w/a",
      value: "line 1\nline 2",
      encoding: "utf8",
      content_type: "application/octet-stream",
      revision,
      create_revision: revision,
      version: "1",
      ttl_ms: null,
      previous: null,
    });
    const second = await reader.next();
    assert.equal(second.data["value"], "/w==");
    assert.equal(second.data["encoding"], "base64");
    const third = await reader.next();
    assert.equal(third.name, "delete");
    assert.equal(third.data["revision"], deleted.json()["revision"]);
    assert.partialDeepStrictEqual(third.data["previous"], { value: "/w==", version: "2" });
    assert.equal((await reader.next()).name, "put");
    assert.equal((await reader.next()).name, "expire");
    reader.response.destroy();
    await watched(0);
    assert.equal(server.keyspace.callLimits.load.watchers, 0);
  });

  test("one watch selects several prefixes and keys, and sends each change once", async () => {
    const query = "prefix=m1/&prefix=m2/&prefix=m1/deep/&key=m3&key64=bTQ";
    const reader = await Reader.open(`${base}/v1/watch?${query}`);
    for (const key of ["m1/a", "other", "m1/deep/b", "m3x", "m3", "m2/c", "m4"]) {
      await put(key, "1");
    }
    for (const key of ["m1/a", "m1/deep/b", "m3", "m2/c", "m4"]) {
      assert.equal((await reader.next()).data["key"], key);
    }
    reader.response.destroy();
    const many = Array.from({ length: 101 }, (_, at) => `prefix=${at}`).join("&");
    assert.equal((await server.request({ url: `/v1/watch?${many}` })).statusCode, 400);
  });

  test("initial=1 sends the state, then synced, then changes", async () => {
    await put("i/1", "a");
    await put("i/2", "b");
    const reader = await Reader.open(`${base}/v1/watch?prefix=i/&initial=1`);
    const state = [await reader.next(), await reader.next()];
    assert.deepEqual(new Set(state.map(({ data }) => data["key"])), new Set(["i/1", "i/2"]));
    assert.equal((await reader.next()).name, "synced");
    await put("i/3", "c");
    assert.equal((await reader.next()).data["key"], "i/3");
    reader.response.destroy();
  });

  test("a watch asks for a slice of the event loop before each event", async (t) => {
    const reader = await Reader.open(`${base}/v1/watch?prefix=i/`);
    await watched(1);
    const { mock } = t.mock.method(FairScheduler.prototype, "next");
    for (let events = 1; events <= 3; events++) {
      await put("i/a", "x");
      await reader.next();
      assert.ok(mock.callCount() >= events);
    }
    reader.response.destroy();
  });

  test("the id of any event resumes after it", async () => {
    const reader = await Reader.open(`${base}/v1/watch`);
    await watched(1);
    for (const key of ["a", "b", "c", "d", "e"]) {
      await put(key, "x");
    }
    const events: Event[] = [];
    for (let at = 0; at < 5; at++) {
      events.push(await reader.next());
    }
    reader.response.destroy();
    const after = events[1]?.id ?? "";
    const rest = new Set(events.slice(2).map(({ data }) => data["key"]));
    for (const [url, headers] of [
      [`${base}/v1/watch?after=${after}`, {}],
      [`${base}/v1/watch`, { "last-event-id": after }],
      [`${base}/v1/watch?after=${events[4]?.id}`, { "last-event-id": after }],
    ] as const) {
      const again = await Reader.open(url, { ...headers });
      const seen = [await again.next(), await again.next(), await again.next()];
      assert.deepEqual(new Set(seen.map(({ data }) => data["key"])), rest);
      again.response.destroy();
    }
  });

  test("a watch after a position without history begins with reset", async () => {
    const reader = await Reader.open(`${base}/v1/watch?prefix=old`);
    await put("old", "1");
    const { id } = await reader.next();
    reader.response.destroy();
    for (let at = 0; at < 600; at++) {
      await put("old", String(at));
    }
    const again = await Reader.open(`${base}/v1/watch?prefix=old&after=${id}`);
    assert.equal((await again.next()).name, "reset");
    assert.equal((await again.next()).data["value"], "599");
    assert.equal((await again.next()).name, "synced");
    again.response.destroy();
  });

  test("an id of another history gives a reset, and one of an earlier release resumes", async () => {
    const reader = await Reader.open(`${base}/v1/watch`, { "flotilla-liveness": "true" });
    assert.equal(reader.response.headers["flotilla-liveness"], "true");
    assert.equal((await reader.next()).name, "live");
    await put("a", "1");
    const { id } = await reader.next();
    reader.response.destroy();
    await put("a", "2");
    const marks = {
      "v1-c1a5c1a5c1a5_1_2_10": "put",
      "v1-c1a5c1a5c1a5_1_3_10": "reset",
      v1: "put",
      "v1-0123456789ab_1_2_10": "reset",
    };
    assert.match(id, /^v1-c1a5c1a5c1a5_1_2_10~/);
    for (const [mark, first] of Object.entries(marks)) {
      const again = await Reader.open(`${base}/v1/watch?after=${id.replace(/^[^~]+/, mark)}`);
      assert.equal((await again.next()).name, first, mark);
      again.response.destroy();
      await watched(0);
    }
  });

  test("an EventSource understands it, and resumes after the last event", async () => {
    const source = new EventSource(`${base}/v1/watch?prefix=es/`);
    const seen: unknown[] = [];
    let wake = (): void => {};
    source.addEventListener("put", (event) => {
      seen.push(JSON.parse(event.data).value);
      wake();
    });
    const until = async (count: number): Promise<void> => {
      while (seen.length < count) {
        await new Promise<void>((resolve) => (wake = resolve));
      }
    };
    await watched(1);
    await put("es/a", "1");
    await until(1);
    server.app.fastify.server.closeAllConnections();
    await watched(0);
    await put("es/a", "2");
    await until(2);
    source.close();
    assert.deepEqual(seen, ["1", "2"]);
  });

  test("a stream without changes sends events regularly", async () => {
    const reader = await Reader.open(`${base}/v1/watch?prefix=quiet`);
    while (reader.comments < 2) {
      await new Promise((resolve) => reader.response.once("data", resolve));
    }
    reader.response.destroy();
  });

  test("a client that stops reading for a while misses nothing", async () => {
    const reader = await Reader.open(`${base}/v1/watch?prefix=slow`);
    await watched(1);
    reader.response.pause();
    const value = Buffer.alloc(64 * 1024, "x");
    for (let at = 0; at < 500; at++) {
      await put("slow", value);
    }
    reader.response.resume();
    for (let at = 0; at < 500; at++) {
      assert.equal((await reader.next()).name, "put");
    }
    reader.response.destroy();
  });

  test("more watchers than allowed are refused", async () => {
    const readers = await Promise.all([1, 2, 3].map(() => Reader.open(`${base}/v1/watch`)));
    const refused = await server.request({ url: "/v1/watch" });
    // An EventSource would give up after an error status.
    const source = await Reader.open(`${base}/v1/watch`, { accept: "text/event-stream" });
    assert.equal(source.response.statusCode, 200);
    assert.equal((await source.next()).data["code"], "too_many_watchers");
    assert.equal(refused.statusCode, 503);
    assert.equal(refused.json<{ code: string }>().code, "too_many_watchers");
    readers.forEach(({ response }) => response.destroy());
    await watched(0);
  });

  test("closing the server ends streams and long polls at once", wakes, async () => {
    const reader = await Reader.open(`${base}/v1/watch`);
    const { etag } = (await put("p", "1")).headers;
    const poll = fetch(`${base}/v1/kv/p?wait=60s`, { headers: { "if-none-match": String(etag) } });
    await watched(2);
    await server.close();
    await reader.ended();
    assert.equal((await poll).status, 503);
  });
});
