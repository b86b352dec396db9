import assert from "node:assert/strict";
import { cp, readdir, readFile, truncate } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { openTarget } from "../../storage/backup/targets/open-target.ts";
import { readBackup } from "../../storage/backup/read.ts";
import { RecordWriter } from "../../storage/backup/records/records.ts";
import { startCluster, type TestCluster } from "../support/cluster.ts";
import { runOn } from "../support/command.ts";
import { limits, notInGate } from "../support/limits.ts";
import { readEvents, type SseEvent } from "../support/sse.ts";

const counters = Array.from({ length: 16 }, (_, at) => `counter/${at}`);
const chanceKeys = Array.from({ length: 100 }, (_, at) => `chance/${at}`);

/** A cluster, and the ways to use it. `token` is sent with every request. */
class Site {
  token = "";
  readonly started: TestCluster;
  readonly client: Flotilla;

  constructor(context: TestContext, started: TestCluster) {
    this.started = started;
    this.client = new Flotilla({
      endpoints: started.urls,
      token: () => this.token,
      timeout: limits.settleMs,
    });
    context.after(() => this.client.close());
  }

  get #identity(): Record<string, string> {
    return this.token === "" ? {} : { authorization: `Bearer ${this.token}` };
  }

  run(...words: string[]) {
    return runOn(this.started, words, this.token === "" ? {} : { FLOTILLA_TOKEN: this.token });
  }

  async succeed(...words: string[]) {
    const ended = await this.run(...words);
    assert.equal(ended.code, 0, ended.stderr);
    return ended;
  }

  send(method: string, path: string, headers: Record<string, string> = {}): Promise<Response> {
    return fetch(`${this.started.urls[0]}${path}`, {
      method,
      headers: { ...this.#identity, ...headers },
    });
  }

  /** Returns the first event of a stream that `isWanted` accepts. */
  async event(
    path: string,
    isWanted: (event: SseEvent) => boolean = () => true,
  ): Promise<SseEvent> {
    const url = `${this.started.urls[0]}${path}`;
    for await (const event of readEvents(
      url,
      this.#identity,
      AbortSignal.timeout(limits.settleMs),
    )) {
      if (isWanted(event)) {
        return event;
      }
    }
    return assert.fail("the stream has ended");
  }

  payOnce(): Promise<Response> {
    return this.send("POST", "/v1/kv/paid?op=increment", { "idempotency-key": "order-1" });
  }
}

/** Fills a cluster, and backs it up while a client counts through keys of different shards. */
async function backUp(old: Site, target: string) {
  const { client } = old;
  await old.succeed("user", "put", "root", "admin");
  old.token = (await old.succeed("token", "create", "root")).stdout.trim();
  await client.put("doc", "first");
  await client.put("doc", { a: 1 });
  await client.put("large", "x".repeat(1024 * 1024));
  await client.put("session", "s", { ttl: "1h" });
  await client.enqueue("jobs/", "work");
  await client.take("jobs/");
  await old.payOnce();
  for (const group of ["{web}", "untagged"]) {
    await old.send("PUT", `/v1/ttl-groups/${encodeURIComponent(group)}?ttl=1h`);
  }
  await client.put("{web}/a", "", { ttl: "group:{web}" });
  // Only the keys that happen to be on the shard of this group can join it.
  const joining = chanceKeys.map((key) => client.put(key, "", { ttl: "group:untagged" }));
  const joined = (await Promise.allSettled(joining)).map(({ status }) => status === "fulfilled");
  let count = 0;
  const next = () => client.put(counters[count % counters.length] ?? "", String(count++));
  while (count < counters.length) {
    await next();
  }
  let isTaking = true;
  const taking = old.succeed("backup", target).finally(() => (isTaking = false));
  while (isTaking) {
    await next();
  }
  await taking;
  const lock = await client.lock("leader");
  await lock.release();
  const { id } = await old.event("/v1/watch?key=doc&initial", ({ event }) => event === "synced");
  return { fence: BigInt(lock.token), id, members: chanceKeys.filter((_, at) => joined[at]) };
}

async function assertRestored(site: Site, facts: Awaited<ReturnType<typeof backUp>>) {
  const { client } = site;
  const values = await Promise.all(
    counters.map(async (key) => Number((await client.get(key))?.text())),
  );
  assert.ok(Math.max(...values) - Math.min(...values) === counters.length - 1, values.join());
  const doc = await client.get("doc");
  assert.deepEqual([doc?.json(), Number(doc?.version)], [{ a: 1 }, 2]);
  assert.ok(BigInt(doc?.revision ?? 0) > facts.fence);
  assert.equal((await client.get("large"))?.value.length, 1024 * 1024);
  assert.ok(facts.members.length > 0);
  for (const key of ["session", "{web}/a", ...facts.members]) {
    const leftMs = (await client.get(key))?.expiresInMs ?? 0;
    assert.ok(leftMs > 3_000_000 && leftMs <= 3_600_000, `${key}: ${leftMs}`);
  }
  await site.send("DELETE", `/v1/ttl-groups/${encodeURIComponent("{web}")}`);
  assert.equal(await client.get("{web}/a"), null);
  assert.equal((await site.send("POST", "/v1/queues/jobs/?ttl=1m")).status, 200);
  const lock = await client.lock("leader");
  assert.ok(BigInt(lock.token) > facts.fence);
  await lock.release();
  assert.equal((await site.event(`/v1/watch?key=doc&after=${facts.id}`)).event, "reset");
  // Even positions that exist in the new logs must not resume.
  const { id } = await site.event("/v1/watch?key=doc&initial", ({ event }) => event === "synced");
  await client.put("doc", "changed");
  const resumed = (after: string) =>
    site.event(`/v1/watch?key=doc&after=${after}`, ({ event }) => event !== "progress");
  assert.equal((await resumed(id)).event, "put");
  assert.equal((await resumed(id.replace(/^[^~]*/, "v1"))).event, "reset");
  await site.event("/v1/events", ({ data }) => data.includes("restore_ended"));
}

test("A backup of 3 nodes with 8 shards", async (context) => {
  const old = new Site(context, await startCluster(context, { flags: ["--audit-log=-"] }));
  const target = join(old.started.directory, "backup");
  const facts = await backUp(old, target);

  await context.test("brings deleted keys back into the live cluster", async () => {
    const restore = ["restore", target, "--prefix", "counter/"];
    const summary = async (...more: string[]) => (await old.succeed(...restore, ...more)).stderr;
    await old.client.deletePrefix("counter/");
    await old.client.put("counter/0", "new");
    const { id } = await old.event("/v1/watch?key=counter/1&initial");
    assert.equal((await old.run(...restore)).code, 4);
    assert.match(await summary("--on-conflict=overwrite", "--dry-run"), /Would restore 16 keys/);
    assert.equal(await old.client.get("counter/1"), null);
    assert.match(await summary("--on-conflict=skip"), /15 keys .* 0 unchanged, 1 skipped/);
    assert.equal((await old.client.get("counter/0"))?.text(), "new");
    await old.event(`/v1/watch?key=counter/1&after=${id}`, ({ event }) => event === "put");
    assert.match(await summary("--on-conflict=overwrite"), /1 key .* 15 unchanged/);
    assert.match(await summary(), /0 keys .* 16 unchanged/);
    assert.equal((await old.run("restore", target, "--prefix", "none/")).code, 3);
    assert.match(old.started.lines.join(), /"operation":"restore","on":\[{"prefix":"counter\/"/);
    assert.match(
      (await old.run("restore", target)).stderr,
      /has keys or locks; nothing was changed/,
    );
  });
  await old.client.close();
  await old.started.cluster.stopAll();

  await context.test("restores into 1 node with 3 shards, with its tokens", async (own) => {
    const site = new Site(
      own,
      await startCluster(own, { nodes: 1, shards: 3, replicationFactor: 1 }),
    );
    await beginOnly(site, target);
    assert.equal((await site.run("restore", target, "--abandon")).code, 2);
    await site.succeed("restore", "--abandon");
    assert.equal((await site.send("GET", "/v1/kv/doc")).status, 404);
    const damaged = `${target}-damaged`;
    await cp(target, damaged, { recursive: true });
    const file = join(
      damaged,
      (await readdir(damaged)).find((name) => name.startsWith("data")) ?? "",
    );
    await truncate(file, (await readFile(file)).length - 1);
    assert.match(
      (await site.run("restore", damaged, "--keep-tokens")).stderr,
      /data-.* is damaged/,
    );
    assert.match((await site.run("restore", target)).stderr, /add --recover-administrator/);
    assert.equal((await site.send("GET", "/v1/kv/doc")).status, 404);
    await site.succeed("restore", target, "--keep-tokens");
    assert.equal((await site.send("GET", "/v1/kv/doc")).status, 401);
    site.token = old.token;
    assert.equal((await site.payOnce()).headers.get("flotilla-replayed"), "true");
    assert.equal((await site.client.get("paid"))?.text(), "1");
    await assertRestored(site, facts);
  });

  await context.test(
    "restores into 5 nodes with 16 shards, after an interruption",
    notInGate,
    async (own) => {
      const site = new Site(own, await startCluster(own, { nodes: 5, shards: 16 }));
      await beginOnly(site, target);
      const refused = await site.send("PUT", "/v1/kv/early");
      assert.equal(refused.status, 503);
      assert.match(await refused.text(), /run `flotilla restore` again/);
      const status = await site.run("status");
      assert.deepEqual([status.code, /restore .* is not complete/.test(status.stdout)], [5, true]);
      assert.match(
        (await site.run("backup", `${target}-half`, "--timeout=3s")).stderr,
        /not complete/,
      );
      const metrics = async () => (await site.send("GET", "/metrics")).text();
      assert.match(await metrics(), /^flotilla_restore_incomplete\S* 1$/m);
      const { stdout } = await site.succeed("restore", target, "--recover-administrator");
      site.token = old.token;
      assert.equal((await site.send("GET", "/v1/kv/doc")).status, 401);
      site.token = stdout.trim();
      await assertRestored(site, facts);
    },
  );
});

/** Sends the first request of a restore, like a command that is killed after it. */
async function beginOnly(site: Site, target: string): Promise<void> {
  const outline = new RecordWriter();
  for await (const { records } of (await readBackup(await openTarget(target))).batches()) {
    records
      .filter(({ type }) => type === "begin" || type === "end")
      .forEach((each) => outline.add(each));
  }
  const url = `${site.started.urls[0]}/v1/restores?run=killed&timeout=60s`;
  const answer = await fetch(url, {
    method: "POST",
    body: new Uint8Array(outline.take()),
    headers: { "content-type": "application/octet-stream" },
  });
  assert.equal(answer.status, 200, await answer.text());
}
