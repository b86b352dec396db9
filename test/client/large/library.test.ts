import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { Flotilla as BrowserFlotilla } from "../../../client/browser.ts";
import { Flotilla, type Download, type Entry } from "../../../client/index.ts";
import { Sha256 } from "../../../client/connection/transport/sha256.ts";
import { startCluster } from "../../support/cluster.ts";
import { eventually } from "../../support/eventually.ts";
import { limits } from "../../support/limits.ts";
import { startFront } from "./front.ts";

const MiB = 2 ** 20;
const [film, other] = [randomBytes(3 * MiB + 17), randomBytes(2 * MiB)];
const sha = (bytes: Uint8Array) => createHash("sha256").update(bytes).digest("hex");
const large = { sizeBytes: film.length, sha256: sha(film) };
const has = (entry: unknown, bytes: Uint8Array) =>
  assert.equal(sha((entry as Entry).value), sha(bytes));
const read = async (value: Download | null) => buffer(value ?? assert.fail("no such key"));

async function* pieces(bytes: Uint8Array) {
  for (let at = 0; at < bytes.length; at += 100_000) {
    yield bytes.subarray(at, at + 100_000);
  }
}

test("the SHA-256 for browsers agrees with that of Node.js", () => {
  for (const length of [0, 1, 55, 56, 63, 64, 65, 119, 120, 100_001]) {
    const hash = new Sha256();
    hash.update(film.subarray(0, length >> 1));
    hash.update(film.subarray(length >> 1, length));
    assert.equal(hash.digest("hex"), sha(film.subarray(0, length)));
  }
});

test("the client and large values", async (context) => {
  const flags = ["--large-value-bytes-max", "4MiB"];
  const { urls } = await startCluster(context, {
    nodes: 1,
    replicationFactor: 1,
    shards: 2,
    flags,
  });
  const [url = ""] = urls;
  const front = await startFront(context, url);
  await using client = new Flotilla({ endpoints: url, timeout: "60s" });
  await using proxied = new Flotilla({ endpoints: front.url, timeout: "60s" });

  await context.test("stores every kind of source, and returns it as a stream", async () => {
    await using browser = new BrowserFlotilla({ endpoints: url, timeout: "60s" });
    const cases = [
      [client, film],
      [client, new Blob([film])],
      [client, Readable.from(pieces(film))],
      [client, () => pieces(film)],
      [browser, new Blob([film]).stream()],
    ] as const;
    for (const [each, value] of cases) {
      let sent = 0;
      const { revision } = await each.put("film", value, {
        onProgress: (p) => (sent = p.doneBytes),
      });
      const got = (await each.download("film")) ?? assert.fail();
      assert.deepEqual([sent, got.revision, got.sha256], [film.length, revision, large.sha256]);
      assert.equal(sha(await buffer(got.stream())), large.sha256);
    }
    has(await browser.get("film"), film);
    await client.put("short", Readable.from(["a", "b"]));
    assert.equal(String(await read(await client.download("short"))), "ab");
    assert.equal(await client.download("missing"), null);
  });

  await context.test("reads ranges", async () => {
    for (const range of [{ start: 262_000, end: 2 * MiB }, { start: -5 }, { start: 3 * MiB }]) {
      const part = await read(await client.download("film", { range }));
      assert.equal(sha(part), sha(film.subarray(range.start, range.end)));
    }
    const beyond = client.download("film", { range: { start: film.length } });
    await assert.rejects(beyond, { code: "range_not_satisfiable" });
  });

  await context.test("keeps the old value if a source fails or is not as announced", async () => {
    async function* failing() {
      yield other;
      throw new Error("the source has failed");
    }
    await assert.rejects(client.put("film", failing()), /the source has failed/);
    for (const sizeBytes of [other.length - 1, 2_000_000, other.length + 1]) {
      await assert.rejects(client.put("film", pieces(other), { sizeBytes }), /were announced/);
    }
    const { sha256 } = large;
    await assert.rejects(client.put("film", pieces(other), { sha256 }), {
      code: "digest_mismatch",
    });
    const tooLarge = { code: "value_too_large", applied: "no" };
    await assert.rejects(client.put("film", new Uint8Array(5 * MiB)), tooLarge);
    assert.deepEqual(await client.cas("film", null, pieces(other)), { swapped: false });
    const stop = new AbortController();
    const aborted = { signal: stop.signal, onProgress: () => stop.abort(new Error("enough")) };
    await assert.rejects(client.put("film", other, aborted), /enough/);
    has(await client.get("film"), film);
  });

  await context.test(
    "repeats an upload once, and only if its source can be read again",
    async () => {
      front.faults.push("cut", "lose");
      assert.equal((await proxied.put("again", new Blob([film]))).created, true);
      assert.equal((await client.get("again"))?.version, "1");
      front.faults.push("cut");
      await assert.rejects(proxied.put("again", pieces(other)), /a stream cannot be sent again/);
      front.faults.push("flip");
      await assert.rejects(proxied.put("again", other), { code: "digest_mismatch", applied: "no" });
      has(await client.get("again"), film);
    },
  );

  await context.test("resumes a download, but never with wrong bytes", async () => {
    front.faults.push("cut");
    const touched = await proxied.download("again");
    await client.touch("again", "1h");
    assert.equal(sha(await read(touched)), large.sha256);
    assert.ok(front.seen.some(({ headers }) => headers["if-range"] === `"${touched?.revision}"`));
    front.faults.push("flip");
    await assert.rejects(read(await proxied.download("again")), { code: "digest_mismatch" });
    front.faults.push("cut");
    const replaced = await proxied.download("again");
    await client.put("again", other);
    await assert.rejects(read(replaced), { code: "value_gone" });
  });

  await context.test("leaves a node that is silent", async (inner) => {
    front.faults.push("stall");
    const before = front.seen.length;
    inner.mock.timers.enable({ apis: ["setTimeout"] });
    let length = 0;
    // The clock jumps while the first request has the download, and has got most that it will.
    const clock = setInterval(() => {
      inner.mock.timers.tick(length > MiB && front.seen.length === before + 1 ? 31_000 : 20);
    }, 20);
    inner.after(() => clearInterval(clock));
    const onProgress = ({ doneBytes }: { doneBytes: number }) => (length = doneBytes);
    assert.equal(sha(await read(await proxied.download("film", { onProgress }))), large.sha256);
    assert.ok(front.seen.length > before + 1, "a second request has delivered the rest");
  });

  await context.test("loads values for the calls that return entries", async () => {
    const get = { op: "get", key: "film" } as const;
    const [first, second] = await Promise.all([client.get("film"), client.get("film")]);
    const { value: listed } = await client.list({ prefix: "film" }).next();
    const [batched] = await client.batch([get]);
    const [inTxn] = (await client.txn({ success: [get] })).results;
    const [inTransaction] = await client.transaction((tx) => tx.get(["film", "short"]));
    for (const entry of [first, second, listed, batched, inTxn, inTransaction]) {
      has(entry, film);
    }
    for await (const event of client.watch({ key: "film", initial: true })) {
      has(event.type === "put" && event.entry, film);
      break;
    }
    await client.enqueue("{q}/", pieces(other));
    await using job = await client.take("{q}/", { ttl: "1m" });
    has(job.entry, other);
    await using mirror = await client.mirror({ key: "again", largeBytesMax: film.length });
    has(mirror.get("again"), other);
    await client.put("again", film);
    await eventually(
      "the mirror has the new value",
      limits.settleMs,
      async () => mirror.get("again")?.large?.sha256 === large.sha256 || null,
    );
    has(mirror.get("again"), film);
  });

  await context.test("says why an entry lacks its value", async () => {
    const entry = (await client.get("film", { largeBytesMax: 0 })) ?? assert.fail();
    assert.deepEqual(entry.large, large);
    assert.throws(() => entry.text(), { code: "value_not_loaded" });
    const gets = ["film", "again"].map((key) => ({ op: "get", key }) as const);
    const results = (await client.batch(gets, { largeBytesMax: 4 * MiB })) as readonly Entry[];
    assert.deepEqual(
      results.map((each) => each.valueError?.code),
      [undefined, "value_not_loaded"],
    );
    assert.equal(sha(await read(await client.download(entry))), large.sha256);
    const { previous } = await client.put("film", "small", { previous: true });
    assert.deepEqual(previous?.large, large);
    assert.throws(() => previous?.value, { code: "value_gone" });
    await assert.rejects(client.download(entry), { code: "value_gone" });
    const success = [
      { op: "get", key: "again" },
      { op: "delete", key: "again" },
    ] as const;
    assert.equal((await client.txn({ success })).results[0]?.valueError?.code, "value_gone");
  });
});
