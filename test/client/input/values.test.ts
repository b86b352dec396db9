import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { createReadStream } from "node:fs";
import { open } from "node:fs/promises";
import { PassThrough, pipeline, Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { Flotilla, type Operation } from "../../../client/index.ts";
import { startCluster } from "../../support/cluster.ts";
import { launcher } from "../../support/command.ts";
import { run } from "../../support/run.ts";
import { eventually } from "../../support/eventually.ts";
import { limits } from "../../support/limits.ts";
import { startFront } from "../large/front.ts";
import { firstWrite, startLossyProxy, startShell } from "./shell.ts";

const bytes = (content: string) => new TextEncoder().encode(content);
const mebibyte = 2 ** 20;

async function* generate(...chunks: readonly (string | Uint8Array)[]) {
  yield* chunks;
}

const streams = {
  node: () => Readable.from(["ab", "c"]),
  web: () => new Blob(["abc"]).stream(),
  generator: () => generate("ab", "c"),
  wrapper: () => {
    const inner = generate("abc");
    return {
      async *[Symbol.asyncIterator]() {
        yield* inner;
      },
    };
  },
};

class Secret {
  readonly #content = "lost";
  get content() {
    return this.#content;
  }
}

test("The client", async (context) => {
  const [url = ""] = (await startCluster(context, { nodes: 1 })).urls;
  const connect = (endpoints: string, more: object = {}) => {
    const connected = new Flotilla({ endpoints, timeout: limits.settleMs, ...more });
    context.after(() => connected.close());
    return connected;
  };
  const client = connect(url);
  const read = async (key: string) => (await client.get(key))?.text();
  let writes = 0;
  const counter = await startLossyProxy(context, url, ({ method }) => {
    writes += Number(method !== "GET");
    return false;
  });
  /** A client whose calls must all fail before they send a write. */
  const silent = connect(counter);

  await context.test("refuses a stream that an earlier call has read or is reading", async () => {
    for (const [kind, make] of Object.entries(streams)) {
      const stream = make();
      const first = client.put(kind, stream);
      if (kind !== "wrapper") {
        await assert.rejects(silent.put(kind, stream), /read already/);
      }
      await first;
      await assert.rejects(silent.put(kind, stream), /read already/);
      await assert.rejects(
        silent.enqueue(`${kind}/`, () => stream),
        /read already/,
      );
      assert.equal(await read(kind), "abc");
    }
    assert.equal(writes, 0);
  });

  await context.test("refuses a stream that the program has used up", async () => {
    const node = streams.node();
    const web = streams.web();
    const cancelled = streams.web();
    const locked = streams.web();
    await Promise.all([text(node), text(web), cancelled.cancel(), locked.getReader()]);
    for (const stream of [node, web, cancelled, locked]) {
      await assert.rejects(silent.put("k", stream), /read already/);
    }
    await assert.rejects(silent.put("k", streams.node().destroy()));
    await assert.rejects(
      silent.put("k", () => createReadStream("/no/such/file")),
      /ENOENT/,
    );
    assert.equal(writes, 0);
  });

  await context.test("refuses any stream without bytes, unless it is allowed", async () => {
    const used = streams.node();
    await text(used);
    const wrapped = () => Readable.toWeb(used) as ReadableStream<Uint8Array>;
    for (const value of [wrapped(), wrapped]) {
      await assert.rejects(silent.put("k", value), /no bytes.*allowEmpty/);
    }
    await client.put("emptied", wrapped(), { allowEmpty: true });
  });

  await context.test("refuses the stream of a file handle that is at its end", async () => {
    await using handle = await open(import.meta.filename);
    const content = await handle.readFile("utf8");
    const stream = (range = {}) => handle.createReadStream({ autoClose: false, ...range });
    const ofDescriptor = createReadStream("", { fd: handle.fd, autoClose: false });
    for (const value of [stream(), stream, ofDescriptor]) {
      await assert.rejects(silent.put("k", value), /read already.*start: 0/);
    }
    await client.put("file", stream({ start: 0 }));
    assert.equal(await read("file"), content);
    await client.put("file", stream({ start: Buffer.byteLength(content) }), { allowEmpty: true });
    assert.equal(await read("file"), "");
  });

  await context.test("refuses a used stream behind a function or a pipe", async () => {
    const finished = streams.generator();
    const used = streams.node();
    await Promise.all([text(finished), text(used)]);
    await assert.rejects(
      silent.put("k", () => finished),
      /read already/,
    );
    await assert.rejects(silent.put("k", used.pipe(new PassThrough())), /read already/);
    await assert.rejects(
      silent.put(
        "k",
        pipeline(used, new PassThrough(), () => {}),
      ),
      /read already/,
    );
    assert.equal(writes, 0);
  });

  await context.test("as a command, stores no input that another program has read", async () => {
    const env = { ...process.env, FLOTILLA_ENDPOINTS: url };
    const shell = (script: string) =>
      run("sh", ["-c", script, process.execPath, launcher, import.meta.filename], { env });
    await client.put("input", "kept");
    const file = await shell('{ cat >/dev/null; "$0" "$1" put input; } <"$2"');
    assert.match(file.stderr, /has been read to its end/);
    for (const script of [': | "$0" "$1" put input', '"$0" "$1" put input </dev/null']) {
      assert.match((await shell(script)).stderr, /is empty; nothing was stored/);
    }
    assert.equal(await read("input"), "kept");
    await shell(': | "$0" "$1" put input ""');
    assert.equal(await read("input"), "");
  });

  await context.test("stores empty, repeatable and partly read streams", async () => {
    const again = { [Symbol.asyncIterator]: streams.generator };
    const begun = streams.node();
    await begun.iterator({ destroyOnReturn: false }).next();
    for (const [value, stored] of [
      [again, "abc"],
      [Readable.from([]), ""],
      [again, "abc"],
      [generate(""), ""],
      [
        (async function* () {
          yield* Readable.from([]);
        })(),
        "",
      ],
      [streams.web, "abc"],
      [new Blob([]).stream(), ""],
      [begun, "c"],
      [() => generate(), ""],
    ] as const) {
      await client.put("stream", value, { allowEmpty: stored === "" });
      assert.equal(await read("stream"), stored);
    }
  });

  await context.test("refuses a function that returns other bytes for a retry", async () => {
    const front = await startFront(context, url);
    const retrying = connect(front.url);
    const large = (fill: number) => generate(new Uint8Array(3 * mebibyte).fill(fill));
    for (const later of [generate(), large(2)]) {
      const all = [large(1), later];
      front.faults.push("cut");
      await assert.rejects(retrying.put("retried", () => all.shift() ?? generate()));
      assert.deepEqual([all.length, await client.get("retried")], [0, null]);
    }
  });

  await context.test("refuses what has no bytes and no JSON, in every call", async () => {
    await using handle = await open(import.meta.filename);
    const detached = new Uint8Array(4);
    const view = new DataView(detached.buffer);
    const { buffer } = detached;
    structuredClone(buffer, { transfer: [buffer] });
    const resizable = new ArrayBuffer(4, { maxByteLength: 4 });
    const beyond = new Uint8Array(resizable, 0, 4);
    resizable.resize(2);
    const values = [
      ...[handle, { handle }, new Response("a"), new EventEmitter(), new Secret(), [new Secret()]],
      ...[Promise.resolve("a"), { then: () => {} }, new Map([[1, 2]]), new Set([1]), new WeakMap()],
      ...[["a"].values(), bytes("a").entries(), { *[Symbol.iterator]() {} }, () => "a", Symbol()],
      ...[NaN, Object(NaN), 1n, { a: 1n }, new Date(NaN), "\ud800", detached, view, buffer, beyond],
    ] as never[];
    const calls: ((value: never) => Promise<unknown>)[] = [
      (value) => silent.put("k", value),
      (value) => silent.cas("k", null, value),
      (value) => silent.append("k", value),
      (value) => silent.enqueue("k/", value),
      (value) => silent.announce("k", value),
      (value) => silent.lock("k", { value }),
      (value) => silent.batch([{ op: "put", key: "k", value }]),
      (value) => silent.txn({ compare: [{ key: "k", value }], success: [] }),
      (value) => silent.transaction((tx) => tx.put("k", value)),
      (key) => silent.put(key, "a"),
      (key) => silent.delete(key),
    ];
    for (const call of calls) {
      for (const [at, value] of values.entries()) {
        await assert.rejects(call(value), TypeError, `value ${at} in ${call}`);
      }
    }
    await assert.rejects(silent.put("k", undefined as never), TypeError);
    await assert.rejects(silent.put("k", handle), /FileHandle.*createReadStream\(\{ start: 0/);
    assert.equal(writes, 0);
  });

  await context.test("stores dates and instances with data as JSON", async () => {
    class Model extends EventEmitter {
      id = 7;
    }
    await client.put("json", [new Date(0), new (class {})(), Object.create(null), { f() {} }]);
    assert.equal(await read("json"), '["1970-01-01T00:00:00.000Z",{},{},{}]');
    await client.put("json", { a: Buffer.from("x") });
    assert.equal(await read("json"), '{"a":{"type":"Buffer","data":[120]}}');
    await client.put("json", new Model());
    assert.equal((await client.get("json"))?.json<Model>().id, 7);
  });

  await context.test("stores the bytes of the call, alone, combined and repeated", async () => {
    const lossy = connect(await startLossyProxy(context, url, firstWrite()));
    for (const [at, sender] of [lossy, client].entries()) {
      for (const size of [3, 2 * mebibyte]) {
        const memories = [new ArrayBuffer(size), new SharedArrayBuffer(size)];
        const views = memories.map((memory) => new Uint8Array(memory).fill(97));
        const values = [...memories, ...views, new DataView(views[0]?.buffer ?? assert.fail())];
        const keys = values.map((_, index) => `changed/${at}/${size}/${index}`);
        const calls = values.map((value, index) => sender.put(keys[index] ?? "", value));
        views.forEach((each) => each.fill(98));
        await Promise.all(calls);
        for (const key of keys) {
          assert.ok((await read(key)) === "a".repeat(size), key);
        }
      }
    }
    const tail = bytes("a");
    const appended = client.append("tail", tail);
    structuredClone(tail, { transfer: [tail.buffer] });
    await appended;
    assert.equal(await read("tail"), "a");
  });

  await context.test("uses the keys, operations and options of the call", async () => {
    await Promise.all([client.put("a", "A"), client.put("b", "B")]);
    const key = bytes("a");
    const operations: Operation[] = [{ op: "get", key }];
    const options = { contentType: "text/first" };
    const calls = Promise.all([
      client.get(key),
      client.batch(operations),
      client.put("typed", streams.web(), options),
      client.update("updated", () => "u", options),
    ]);
    key.set(bytes("b"));
    operations.length = 0;
    options.contentType = "text/second";
    const [entry, results] = await calls;
    assert.deepEqual([entry?.key, (results[0] as typeof entry)?.key], ["a", "a"]);
    for (const name of ["typed", "updated"]) {
      assert.equal((await client.get(name))?.contentType, "text/first");
    }
    const updated = client.update(key, (old) => `${old?.text()}!`);
    key.set(bytes("a"));
    await updated;
    assert.deepEqual([await read("a"), await read("b")], ["A", "B!"]);
  });

  await context.test("announces and leads with the value of the call", async () => {
    const value = { port: 1 };
    await using announced = await client.announce("service", value, "3s");
    const seen: unknown[] = [];
    const election = client.elect("leader", { value, ttl: "3s" }, async (leadership) => {
      if (seen.push((await client.holder("leader"))?.value) === 1) {
        leadership.stopWith(AbortSignal.abort());
      }
    });
    value.port = 2;
    await Promise.all([election, client.delete("service")]);
    assert.deepEqual(seen, ['{"port":1}', '{"port":1}']);
    const entry = await eventually("the renewal", limits.settleMs, () => client.get("service"));
    assert.deepEqual([entry.text(), entry.contentType], ['{"port":1}', "application/json"]);
    await announced.end();
  });

  await context.test("says that text which no header can carry was not sent", async () => {
    const stream = streams.node();
    for (const bad of ["текст", "a\nb", "a\r\nX: y", "a\0"]) {
      for (const call of [
        () => silent.put("k", "v", { contentType: bad }),
        () => silent.put("k", stream, { contentType: bad }),
        () => silent.put("k", new Uint8Array(2 * mebibyte), { idempotencyKey: bad }),
        () => silent.increment("k", { idempotencyKey: bad }),
        () => silent.batch([{ op: "delete", key: "k" }], { fence: { name: "l", token: bad } }),
        () => silent.cas("k", bad, stream),
        () => silent.delete("k", { ifRevision: bad }),
        () => silent.watch({ after: bad }).next(),
        () => connect(counter, { token: bad }).put("k", "v"),
        () => connect(counter, { token: () => bad }).put("k", streams.web),
        () => connect(counter, { token: bad }).watch().next(),
      ]) {
        const expected = { name: "NotDoneError", message: /header.*nothing was sent/ };
        await assert.rejects(async () => call(), expected, String(call));
      }
    }
    await assert.rejects(silent.lock("k", { owner: "\ud800" }), /the owner has a lone surrogate/);
    const { run } = await startShell(context, counter);
    const { code, stderr } = await run("flotilla put k v --type текст");
    assert.match(`${code} ${stderr}`, /^1 flotilla: the content type has .*nothing was sent\n$/);
    assert.equal(writes, 0);
    await using lock = await client.lock("замок\n", { owner: "владелец" });
    await client.put("k", stream, { contentType: "text/é", fence: lock });
    assert.equal(await read("k"), "abc");
  });
});
