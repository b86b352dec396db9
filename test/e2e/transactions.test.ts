// Runs alone, because its clients use all processors.
import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { transactionShardsMax } from "../../server/data/transactions/plan.ts";
import { type Answer, Client, documentOf, pathOf, type Request } from "../support/client.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { readEvents } from "../support/sse.ts";
import { bodyOf, reading, transact, valuesOf } from "../support/transactions.ts";

const firstToken = "the-token-of-the-first-administrator";

/** A client that sends a token with each request. */
class User extends Client {
  readonly authorization: string;

  constructor(urls: readonly string[], token: string) {
    super(urls);
    this.authorization = `Bearer ${token}`;
  }

  override send(node: number, path: string, request: Request = {}): Promise<Answer> {
    const headers = { authorization: this.authorization, ...request.headers };
    return super.send(node, path, { ...request, headers });
  }

  /** Resolves to the JSON of an answer. Rejects if the request fails. */
  async must(method: string, path: string, json?: object) {
    const answer = await this.send(0, path, { method, ...(json && { json }) });
    assert.ok(answer.status < 300, `${method} ${path}: ${answer.text}`);
    return documentOf(answer);
  }

  /** Creates a user with these roles. */
  async add(name: string, roles: readonly string[]): Promise<User> {
    await this.must("PUT", `/v1/users/${name}`, { roles });
    const { token } = await this.must("POST", `/v1/users/${name}/tokens`, {});
    return new User(this.urls, String(token));
  }

  async values(keys: readonly string[], node = 1) {
    return valuesOf(bodyOf(await transact(this, node, reading(keys))));
  }
}

/** An administrator, and a tag for each shard, such as `{7}`. */
interface Scene {
  readonly root: User;
  readonly tags: readonly string[];
  /** Returns three keys that end with `name`, on three shards. */
  readonly spread: (name: string) => readonly [string, string, string];
}

test("transactions over several shards work through each of three processes", async (context) => {
  const scene = await start(context);
  const run = (name: string, check: (scene: Scene) => Promise<void>) =>
    context.test(name, () => check(scene));
  await run("a transaction that only reads adds nothing to any log", readsOnly);
  await run("every node reads the other shards right after the answer", readsAfterAnswer);
  await run("a fence may name a lock in another shard", fences);
  await run("a transaction finishes a job and writes its result", finishesJob);
  await run("events have the revision and the id of their transaction", events);
  await run("an Idempotency-Key replays the answer through every node", replays);
  await run("the replay of a large answer lacks only the records", replaysLargeAnswer);
  await run("each key needs its permission, in comparisons and both branches", permissions);
  await run("keys expire, alone and with their TTL group", expires);
  await run("the values of an answer have at most 4 MiB over all shards", largeAnswers);
  await run("a transaction has at most 64 shards", manyShards);
});

async function start(context: TestContext): Promise<Scene> {
  const flags: string[] = [];
  const shards = transactionShardsMax + 1;
  const prepare = async (directory: string): Promise<void> => {
    await writeFile(join(directory, "token"), firstToken);
    flags.push(`--bootstrap-token-file=${join(directory, "token")}`);
  };
  const { urls } = await startCluster(context, { shards, flags, prepare });
  const root = await new User(urls, firstToken).add("root", ["admin"]);
  const byShard = new Map<unknown, string>();
  for (let number = 0; byShard.size < shards; number += 1) {
    byShard.set((await root.must("GET", `/v1/cluster/ring/${number}`))["shard"], `{${number}}`);
  }
  const tags = [...byShard.values()];
  const spread = (name: string) =>
    [`${tags[0]}${name}`, `${tags[1]}${name}`, `${tags[2]}${name}`] as const;
  return { root, tags, spread };
}

function puts(keys: readonly string[], value: string, more: object = {}): readonly object[] {
  return keys.map((key) => ({ op: "put", key, value, ...more }));
}

function assertRefused(answer: Answer, status: number, code: string): void {
  const { code: actual, applied } = documentOf(answer);
  assert.deepEqual([answer.status, actual, applied], [status, code, "no"], answer.text);
}

function fenceOf(lock: string, token: unknown): Readonly<Record<string, string>> {
  return { "flotilla-fence": `${encodeURIComponent(lock)}=${String(token)}` };
}

async function readsOnly({ root, spread }: Scene): Promise<void> {
  const keys = spread("read");
  for (const key of keys) {
    assert.equal((await root.put(0, key, "1")).status, 201);
  }
  const { shards } = bodyOf(await transact(root, 0, reading(keys)));
  const highest = async (name: string): Promise<readonly number[]> => {
    const scrapes = await Promise.all(root.urls.map((_, node) => root.send(node, "/metrics")));
    return shards.map((shard) => {
      const sample = new RegExp(`^flotilla_raft_${name}{shard="${shard}"} (\\d+)`, "m");
      return Math.max(...scrapes.map(({ text }) => Number(sample.exec(text)?.[1])));
    });
  };
  // Each new leader adds one entry. After a read, those of the terms so far are committed.
  const termsBefore = await highest("term");
  await root.values(keys);
  const before = await highest("commit_index");
  assert.ok(before.length === 3 && before.every((index) => index > 0));
  for (const node of root.urls.keys()) {
    assert.deepEqual(await root.values(keys, node), ["1", "1", "1"]);
    assert.deepEqual(await root.values(keys.slice(0, 1), node), ["1"]);
  }
  const [after, termsAfter] = [await highest("commit_index"), await highest("term")];
  for (const [at, shard] of shards.entries()) {
    const entries = Number(after[at]) - Number(before[at]);
    const elections = Number(termsAfter[at]) - Number(termsBefore[at]);
    assert.ok(entries <= elections, `shard ${shard}: ${entries} entries in ${elections} new terms`);
  }
  assert.equal(bodyOf(await transact(root, 0, reading(keys))).transaction_id, undefined);
}

async function readsAfterAnswer({ root, spread }: Scene): Promise<void> {
  const keys = spread("after");
  const [, second, third] = keys;
  for (let round = 0; round < 18; round += 1) {
    const value = String(round);
    const { revision, shards } = bodyOf(
      await transact(root, round, { success: puts(keys, value) }),
    );
    const pairs = shards.map((shard) => `${shard.toString(36)}-${BigInt(revision).toString(36)}`);
    const session = { "flotilla-session": pairs.join(".") };
    const node = Math.floor(round / 3);
    const [plain, inSession, list, values] = await Promise.all([
      root.get(node, second),
      root.get(node, third, "?consistency=session", session),
      root.send(node, `/v1/kv?prefix=${encodeURIComponent(third)}`),
      root.values(keys, node),
    ]);
    for (const { text, headers } of [plain, inSession]) {
      assert.deepEqual([text, headers.get("flotilla-revision")], [value, revision]);
    }
    assert.partialDeepStrictEqual(documentOf(list), { items: [{ value, revision }] });
    assert.deepEqual(values, [value, value, value]);
  }
}

async function fences({ root, spread }: Scene): Promise<void> {
  const [lock, ...keys] = spread("fenced");
  const path = `/v1/locks/${encodeURIComponent(lock)}`;
  const { token } = await root.must("POST", path, { owner: "me", ttl: "1h" });
  const headers = fenceOf(lock, token);
  const both = (value: string) => transact(root, 1, { success: puts(keys, value) }, { headers });
  const one = (body: string) => root.send(2, pathOf(keys[0]), { method: "PUT", headers, body });
  const { shards, results } = bodyOf(await both("a"));
  assert.deepEqual([shards.length, results.length], [3, 2]);
  assert.partialDeepStrictEqual(documentOf(await one("b")), { created: false, version: "2" });

  await root.must("DELETE", `${path}?owner=me&token=${String(token)}`);
  assertRefused(await both("late"), 412, "lock_lost");
  assertRefused(await one("late"), 412, "lock_lost");
  assert.deepEqual(await root.values(keys), ["b", "a"]);
}

async function finishesJob({ root, spread }: Scene): Promise<void> {
  const [queue, result] = spread("jobs/");
  const job = `${queue}1`;
  await root.put(0, job, "work");
  const take = async () =>
    (await root.must("POST", `/v1/queues/${encodeURIComponent(queue)}?ttl=1h&owner=w&wait=30s`))[
      "token"
    ];
  const success = [
    { op: "increment", key: result },
    { op: "delete", key: job },
  ];
  const finish = (token: unknown) =>
    transact(root, 2, { success }, { headers: fenceOf(job, token) });
  const lost = await take();
  await root.must("DELETE", `/v1/locks/${encodeURIComponent(job)}?owner=w&token=${String(lost)}`);
  const held = await take();
  assertRefused(await finish(lost), 412, "lock_lost");
  assert.deepEqual(await root.values([job, result]), ["work", null]);
  assert.equal(bodyOf(await finish(held)).shards.length, 2);
  assert.deepEqual(await root.values([job, result]), [null, "1"]);
}

async function events({ root, spread }: Scene): Promise<void> {
  const keys = spread("").map((tag) => `watched/${tag}`);
  const [first = "", second = "", third = ""] = keys;
  const stop = new AbortController();
  const url = `${root.urls[2]}/v1/watch?prefix=watched/&initial=true`;
  const stream = readEvents(url, { authorization: root.authorization }, stop.signal);
  const next = async (count: number): Promise<readonly unknown[]> => {
    const changes: unknown[][] = [];
    while (changes.length < count) {
      const { value } = await stream.next();
      assert.ok(value !== undefined, "the watch has ended");
      if (value.event === "put" || value.event === "delete") {
        const {
          key,
          revision,
          transaction_id: id,
        } = JSON.parse(value.data) as Record<string, unknown>;
        changes.push([key, value.event, revision, id]);
      }
    }
    return changes.sort();
  };
  try {
    // Earlier changes would arrive as a part of the initial state, which names no transaction.
    for (let name = ""; name !== "synced";) {
      name = (await stream.next()).value?.event ?? assert.fail("the watch has ended");
    }
    const { revision: alone } = documentOf(await root.put(0, third, "old"));
    assert.deepEqual(await next(1), [[third, "put", alone, undefined]]);
    const success = [...puts([first, second], "new"), { op: "delete", key: third }];
    const { revision, transaction_id: id } = bodyOf(await transact(root, 1, { success }));
    assert.equal(typeof id, "string");
    const expected = keys.map((key) => [key, key === third ? "delete" : "put", revision, id]);
    assert.deepEqual(await next(3), expected.sort());
  } finally {
    stop.abort();
  }
}

async function replays({ root, spread }: Scene): Promise<void> {
  const keys = spread("once");
  const headers = { "idempotency-key": "once" };
  const send = (node: number, by: string) => {
    const success = keys.map((key) => ({ op: "increment", key, by }));
    return transact(root, node, { success }, { headers });
  };
  const atOnce = await Promise.all([0, 1, 2].map((node) => send(node, "1")));
  const answers = [...atOnce, await send(0, "1"), await send(1, "1"), await send(2, "1")];
  const [first, ...others] = answers.map(bodyOf);
  others.forEach((each) => assert.deepEqual(each, first));
  // The first answer counts as replayed, too, if a node has had to repeat its request.
  assert.ok(answers.filter((each) => !each.headers.has("flotilla-replayed")).length <= 1);
  assertRefused(await send(1, "2"), 422, "idempotency_mismatch");
  assert.deepEqual(await root.values(keys), ["1", "1", "1"]);
}

async function replaysLargeAnswer({ root, spread }: Scene): Promise<void> {
  // The large value is on the home shard, and then on another one.
  for (const at of [0, 1]) {
    const [home, other, count] = spread(`kept${at}`);
    const values = at === 0 ? ["x".repeat(40_000), "y"] : ["x", "y".repeat(40_000)];
    await root.put(0, home, values[0] ?? "");
    await root.put(0, other, values[1] ?? "");
    const gets = [home, other].map((key) => ({ op: "get", key }));
    const success = [...gets, { op: "increment", key: count }];
    const headers = { "idempotency-key": `large-${at}` };
    const first = bodyOf(await transact(root, 0, { success }, { headers }));
    assert.deepEqual(valuesOf(first).slice(0, 2), values);
    const results = [...gets.map((get) => ({ ...get, record_omitted: true })), first.results[2]];
    for (const node of [1, 2]) {
      const again = await transact(root, node, { success }, { headers });
      assert.equal(again.headers.get("flotilla-replayed"), "true");
      assert.deepEqual(bodyOf(again), { ...first, results });
    }
    const longer = { success: [...success, ...gets] };
    assertRefused(await transact(root, 1, longer, { headers }), 422, "idempotency_mismatch");
    assert.deepEqual(await root.values([count]), ["1"]);
  }
}

async function permissions({ root, spread }: Scene): Promise<void> {
  const [own, readable, foreign] = spread("rights");
  const grants = [
    { prefix: own, permissions: ["read", "write"] },
    { prefix: readable, permissions: ["read"] },
  ];
  await root.must("PUT", "/v1/roles/ann", { grants });
  const ann = await root.add("ann", ["ann"]);
  const success = puts([own], "1");
  const forbidden = [
    { success: puts([own, readable], "1") },
    { success, failure: [{ op: "delete", key: readable }] },
    { success: [...success, { op: "get", key: foreign }] },
    { success, compare: [{ key: foreign, target: "exists", value: false }] },
    reading([own, foreign]),
    reading([foreign]),
  ];
  for (const [node, json] of forbidden.entries()) {
    assertRefused(await transact(ann, node, json), 403, "forbidden");
  }
  assert.deepEqual(await ann.values([own, readable]), [null, null]);
  const compare = [{ key: readable, target: "exists", value: false }];
  assert.ok(bodyOf(await transact(ann, 2, { compare, success })).succeeded);
  assert.deepEqual(await ann.values([own, readable]), ["1", null]);
}

async function expires({ root, spread }: Scene): Promise<void> {
  const brief = spread("brief");
  bodyOf(await transact(root, 0, { success: puts(brief, "1", { ttl: "1s" }) }));

  const [lasting, member, apart] = spread("member");
  const [, group] = spread("group");
  const ttl = `group:${group}`;
  const joining = (key: string) =>
    transact(root, 1, {
      success: [...puts([lasting], key, { ttl: "1h" }), ...puts([key], "1", { ttl })],
    });
  assertRefused(await joining(member), 404, "no_ttl_group");
  assert.deepEqual(await root.values([lasting, member]), [null, null]);
  const path = `/v1/ttl-groups/${encodeURIComponent(group)}`;
  await root.must("PUT", `${path}?ttl=1h`);
  bodyOf(await joining(member));
  assertRefused(await joining(apart), 422, "cross_shard");
  assert.deepEqual(await root.values([lasting, member, apart]), [member, "1", null]);
  await root.must("DELETE", path);
  assert.deepEqual(await root.values([lasting, member]), [member, null]);

  await eventually("the keys have expired on all shards", limits.stepMs, async () => {
    return (await root.values(brief)).every((value) => value === null) || null;
  });
}

async function largeAnswers({ root, tags, spread }: Scene): Promise<void> {
  const value = "x".repeat(1_000_000);
  const keys = tags.slice(0, 5).map((tag) => `${tag}large`);
  for (const key of keys) {
    assert.equal((await root.put(0, key, value)).status, 201);
  }
  const [count] = spread("large-count");
  const counting = (read: readonly string[]) => ({
    success: [...read.map((key) => ({ op: "get", key })), { op: "increment", key: count }],
  });
  for (const transaction of [reading, counting]) {
    assertRefused(await transact(root, 1, transaction(keys)), 413, "value_too_large");
    const values = valuesOf(bodyOf(await transact(root, 2, transaction(keys.slice(1)))));
    assert.equal(values.filter((each) => each === value).length, 4);
  }
  assert.deepEqual(await root.values([count]), ["1"]);
}

async function manyShards({ root, tags }: Scene): Promise<void> {
  const keys = tags.map((tag) => `${tag}wide`);
  const allowed = keys.slice(1);
  assertRefused(await transact(root, 0, { success: puts(keys, "1") }), 422, "cross_shard");
  assertRefused(await transact(root, 0, reading(keys)), 422, "cross_shard");
  assert.deepEqual(new Set(await root.values(allowed)), new Set([null]));
  const { shards } = bodyOf(await transact(root, 2, { success: puts(allowed, "2") }));
  assert.equal(new Set(shards).size, 64);
  assert.deepEqual(new Set(await root.values(allowed)), new Set(["2"]));
}
