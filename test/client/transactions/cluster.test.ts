import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { Flotilla } from "../../../client/index.ts";
import type { OpenTransaction } from "../../../client/index.ts";
import { startCluster } from "../../support/cluster.ts";
import { eventually } from "../../support/eventually.ts";
import { limits } from "../../support/limits.ts";
import { firstWrite, startLossyProxy, startShell } from "../input/shell.ts";

const named = (prefix: string, length: number) => Array.from({ length }, (_, at) => prefix + at);

function connect(context: TestContext, endpoints: string): Flotilla {
  const client = new Flotilla({ endpoints, timeout: limits.settleMs });
  context.after(() => client.close());
  return client;
}

test("Transactions over shards", async (context) => {
  const { urls } = await startCluster(context, { nodes: 1, replicationFactor: 1 });
  const [url = ""] = urls;
  const client = connect(context, url);
  for (const [name, run] of Object.entries({ ...conflicts, ...commits, ...others })) {
    await context.test(name, (inner) => run({ context: inner, client, url }));
  }
});

type Cases = Record<
  string,
  (given: { context: TestContext; client: Flotilla; url: string }) => Promise<void>
>;

const conflicts: Cases = {
  async "a change of any key that was read repeats the function"({ client }) {
    await client.put("c/changed", "1");
    await client.put("c/deleted", "1");
    const rivals = [
      () => client.put("c/changed", "2"),
      () => client.delete("c/deleted"),
      () => client.put("c/absent", "3"),
      () => client.put("c/unread", "4"),
    ];
    let runs = 0;
    const seen = await client.transaction(async (tx) => {
      const entries = await tx.get(["c/changed", "c/deleted", "c/absent"]);
      await rivals[runs++]?.();
      tx.increment("c/commits");
      return entries.map((entry) => entry?.text());
    });
    assert.deepEqual([runs, seen], [4, ["2", undefined, "3"]]);
    assert.equal((await client.get("c/commits"))?.text(), "1");
  },

  async "values of different moments are neither returned nor blamed"({ client }) {
    for (const throws of [false, true]) {
      let runs = 0;
      const isEqual = await client.transaction(async (tx) => {
        const left = await tx.get("m/left");
        if (runs++ === 0) {
          await client.transaction((rival) => ["m/left", "m/right"].map((k) => rival.increment(k)));
        }
        const right = await tx.get("m/right");
        assert.ok(!throws || left?.text() === right?.text());
        return left?.text() === right?.text();
      });
      assert.deepEqual([isEqual, runs], [true, 2]);
    }
  },

  async "an error after consistent reads is reported, and nothing is written"({ client }) {
    const error = new Error("no funds");
    const failing = client.transaction(async (tx) => {
      tx.put("e/written", `${await tx.get("e/a")} ${await tx.get("e/b")}`);
      throw error;
    });
    await assert.rejects(failing, (thrown) => thrown === error);
    assert.equal(await client.get("e/written"), null);
  },

  async "64 clients on 10 keys all commit, and the total stays the same"({ context, client, url }) {
    const keys = named("bank/", 10);
    const transfers = named("", 64).map(async (_, at) => {
      const own = connect(context, url);
      const pair = [keys[at % 10] ?? "", keys[(at + 1 + (at % 7)) % 10] ?? ""] as const;
      await own.transaction(async (tx) => {
        const [from, to] = await tx.get(pair);
        tx.put(pair[0], (from?.json<number>() ?? 0) - at);
        tx.put(pair[1], (to?.json<number>() ?? 0) + at);
      });
    });
    await Promise.all(transfers);
    const entries = await client.transaction((tx) => tx.get(keys));
    const sum = (of: (entry: (typeof entries)[0]) => unknown) =>
      entries.reduce((total, entry) => total + Number(of(entry)), 0);
    assert.deepEqual([sum((each) => each?.text()), sum((each) => each?.version)], [0, 128]);
  },
};

const commits: Cases = {
  async "reads see the buffered writes, as the commit stores them"({ client }) {
    const keys = [...named("own/", 5), Uint8Array.of(255, 0)] as const;
    await Promise.all(named("own/", 4).map((key) => client.put(key, 40)));
    const seen = await client.transaction(async (tx) => {
      const bytes = Uint8Array.of(1, 2);
      tx.put("own/0", "a", { ttl: "1h", contentType: "text/x" });
      tx.append(Buffer.from("own/0"), "b");
      tx.delete("own/1");
      tx.increment("own/2", { by: 2 });
      tx.delete("own/3");
      tx.increment("own/3");
      tx.append("own/4", "new");
      tx.append(Uint8Array.of(255, 0), bytes);
      bytes.fill(9);
      assert.equal((await client.get("own/1"))?.text(), "40");
      return tx.get(keys);
    });
    const stored = await Promise.all(keys.map((key) => client.get(key)));
    const shown = (all: typeof stored) => all.map((each) => [each?.text(), each?.contentType]);
    assert.deepEqual(shown(seen), shown(stored));
    const texts = stored.map((each) => each?.text());
    assert.deepEqual(texts, ["ab", undefined, "42", "1", "new", "\x01\x02"]);
    assert.ok((stored[0]?.expiresInMs ?? 0) > 0);
  },

  async "a put keeps the time to live of a key that was read"({ client }) {
    const keys = named("timed/", 7);
    await Promise.all(keys.slice(0, 5).map((key) => client.put(key, "", { ttl: "1h" })));
    await client.put("timed/5", "");
    await client.transaction(async (tx) => {
      await tx.get(keys.slice(1));
      tx.put("timed/0", "not read");
      tx.put("timed/1", "read");
      tx.put("timed/2", "with a time", { ttl: "2h" });
      tx.put("timed/3", "for ever", { ttl: "none" });
      tx.delete("timed/4");
      tx.put("timed/4", "created again");
      tx.put("timed/5", "delayed", { delay: "1h" });
      tx.put("timed/6", "new");
    });
    const stored = await Promise.all(keys.map((key) => client.get(key)));
    const hours = stored.map((each) => Math.round((each?.expiresInMs ?? 0) / 3_600_000));
    assert.deepEqual(hours, [0, 1, 2, 0, 0, 0, 0]);
  },

  async "a commit whose answer is lost is applied once"({ context, client, url }) {
    const lossy = connect(context, await startLossyProxy(context, url, firstWrite()));
    let runs = 0;
    await lossy.transaction(async (tx) => {
      runs++;
      tx.put("once/a", ((await tx.get("once/a"))?.json<number>() ?? 0) + 1);
      named("once/", 4).forEach((key) => tx.increment(key));
    });
    const entries = await client.transaction((tx) => tx.get(["once/a", "once/3"]));
    assert.deepEqual([runs, ...entries.map((each) => each?.text())], [1, "1", "1"]);
  },

  async "a lost lock refuses the commit"({ client }) {
    const lock = await client.lock("fence", { ttl: "1h" });
    const write = (tx: OpenTransaction) => named("fenced/", 4).forEach((key) => tx.increment(key));
    await client.transaction(write, { fence: lock });
    await lock.release();
    const lost = { code: "lock_lost", applied: "no" };
    await assert.rejects(client.transaction(write, { fence: lock }), lost);
    await assert.rejects(
      client.transaction((tx) => [tx.fence(lock), write(tx)]),
      lost,
    );
    assert.equal((await client.get("fenced/0"))?.text(), "1");
  },

  async "a job is finished together with writes in other shards"({ client }) {
    const keys = named("results/", 4);
    const writes = keys.map((key) => ({ op: "increment", key }) as const);
    await Promise.all(named("", 2).map((value) => client.enqueue("{q}jobs/", value)));
    const late = await client.take("{q}jobs/", { ttl: "1h" });
    await late.release();
    await assert.rejects(late.finish(writes), { code: "lock_lost" });
    const first = await client.take("{q}jobs/", { ttl: "1h" });
    await first.finish(writes);
    const stop = new AbortController();
    await client.work("{q}jobs/", { ttl: "1h", signal: stop.signal }, async (job) => {
      await client.transaction((tx) => [keys.forEach((key) => tx.increment(key)), tx.finish(job)]);
      assert.deepEqual([job.remainingMs, await client.holder(job.name)], [0, null]);
      stop.abort();
    });
    assert.deepEqual([first.remainingMs, await client.holder(first.name)], [0, null]);
    assert.equal((await client.list({ prefix: "{q}jobs/" }).next()).done, true);
    const results = await client.transaction((tx) => tx.get(keys));
    assert.deepEqual(new Set(results.map((each) => each?.text())), new Set(["2"]));
  },
};

const others: Cases = {
  async "a mirror shows the changes of one shard together"({ client }) {
    const keys = ["{flags}host", "{flags}password"];
    const set = (value: string) =>
      client.transaction((tx) => [...keys, "{flags}other"].forEach((key) => tx.put(key, value)));
    await set("0");
    const seen = new Set<string>();
    await using mirror = await client.mirror({
      key: keys,
      onChange: () => seen.add(keys.map((key) => mirror.get(key)?.text()[0]).join()),
    });
    // A long value ends a read of the shard's changes.
    await set("1");
    await set("2".padEnd(40_000));
    await eventually("the last change", limits.stepMs, async () => seen.has("2,2") || null);
    assert.deepEqual([...seen], ["1,1", "2,2"]);
  },

  async "a worker that stops in the middle of a job gives it back"({ client }) {
    await client.enqueue("{stop}jobs/", "half done");
    const stop = new AbortController();
    await client.work("{stop}jobs/", { ttl: "1h", signal: stop.signal }, async (job) => {
      stop.abort();
      job.signal.throwIfAborted();
    });
    const { value: left } = await client.list({ prefix: "{stop}jobs/" }).next();
    assert.equal(await client.holder(left?.key ?? assert.fail("the job is gone")), null);
  },

  async "the events of a transaction have its id"({ client }) {
    await client.put("w/old", "x");
    const events = client.watch({ prefix: "w/" });
    await events.next();
    const puts = named("w/", 4).map((key) => ({ op: "put", key, value: "v" }) as const);
    const { transactionId } = await client.txn({
      compare: [{ key: "w/none", is: "<=", number: 0 }],
      success: [...puts, { op: "delete", key: "w/old" }],
    });
    assert.ok(transactionId);
    for (let count = 0; count < 5; count++) {
      assert.equal((await events.next()).value.transactionId, transactionId);
    }
    await events.return(null);
  },

  async "a session covers all shards of a transaction"({ context, url }) {
    let token = "";
    const proxy = await startLossyProxy(context, url, ({ headers }) => {
      token = String(headers["flotilla-session"]);
      return false;
    });
    const own = connect(context, proxy);
    const success = named("s/", 8).map((key) => ({ op: "put", key, value: "v" }) as const);
    const revision = Number((await own.txn({ success })).revision).toString(36);
    await own.get("s/7", { consistency: "session" });
    const expected = new Set<string>();
    for (const { key } of success) {
      const { headers } = await fetch(`${url}/v1/kv/${key}`, { method: "HEAD" });
      expected.add(`${headers.get("flotilla-shard")}-${revision}`);
    }
    assert.ok(expected.size > 1);
    assert.deepEqual(new Set(token.split(".")), expected);
  },

  async "the command compares with <= and >="({ context, url }) {
    const { run } = await startShell(context, url);
    const line = `echo '${JSON.stringify({
      compare: [
        { key: "cli/a", is: ">=", number: 0 },
        { key: "cli/b", target: "number", op: "<=", value: "0" },
      ],
      success: ["cli/b", ...named("cli/", 4)].map((key) => ({ op: "increment", key })),
    })}' | flotilla txn`;
    const done = await run(line);
    assert.equal(done.code, 0, done.stderr);
    assert.ok(JSON.parse(done.stdout).transaction_id);
    assert.equal((await run(line)).code, 4);
  },
};
