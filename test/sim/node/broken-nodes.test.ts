import assert from "node:assert/strict";
import { test } from "node:test";
import type { ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { pause } from "../../../server/base/runtime/timers.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { make } from "../../support/shard-harness.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";

const names = ["n1", "n2", "n3", "n4", "n5"] as const;
const frozenMs = 10_000;
/** Time in which the test sends requests. The shards have new leaders well before it ends. */
const busyMs = 4000;
const pauseMs = 500;
const linearizable = { type: "linearizable" } as const;

/** The result of one request: its duration, and its error or null. */
interface Answer {
  readonly what: string;
  readonly tookMs: number;
  readonly error: unknown;
}

/** Starts five nodes with 16 shards. Returns them with one key for each shard. */
async function fiveNodes(): Promise<{
  readonly cluster: ScriptedCluster;
  readonly keys: ReadonlyMap<ShardId, string>;
}> {
  const cluster = await ScriptedCluster.start(5, { shards: 16, replicationFactor: 3 });
  const { router } = cluster.node("n1");
  const keys = new Map<ShardId, string>();
  for (let at = 0; keys.size < router.table.shards.length; at += 1) {
    keys.set(router.shardOf(Buffer.from(`k${at}`)), `k${at}`);
  }
  return { cluster, keys };
}

function write(key: string, cluster: ScriptedCluster, name: string) {
  return ({ router }: ClusterNode): Promise<unknown> =>
    router.execute(Buffer.from(key), make.put(key, "v"), cluster.context(name), null);
}

function read(key: string, cluster: ScriptedCluster, name: string) {
  const bytes = Buffer.from(key);
  return ({ router }: ClusterNode): Promise<unknown> =>
    router.query(bytes, { type: "get", key: bytes }, linearizable, cluster.context(name));
}

/** Sends a request through a node without waiting for it. Its answer is added to `answers`. */
function send(
  cluster: ScriptedCluster,
  name: string,
  what: string,
  run: (node: ClusterNode) => Promise<unknown>,
  answers: Answer[],
): void {
  const { loop, node } = cluster.process(name);
  loop.enter("io", () => {
    const startedMs = cluster.time.now;
    const end = (error: unknown): void => {
      answers.push({
        what: `${what} through ${name}`,
        tookMs: cluster.time.now - startedMs,
        error,
      });
    };
    run(node).then(() => end(null), end);
  });
}

function slowest(answers: readonly Answer[]): Answer {
  return answers.reduce((a, b) => (b.tookMs > a.tookMs ? b : a));
}

test("while one node is paused, every request through another node succeeds within 2 s", async () => {
  const { cluster, keys } = await fiveNodes();
  for (const frozen of names) {
    const answers: Answer[] = [];
    let sent = 0;
    cluster.machine(frozen).pause();
    for (let passedMs = 0; passedMs < busyMs; passedMs += pauseMs) {
      const isRead = passedMs % (2 * pauseMs) === 0;
      for (const name of names.filter((other) => other !== frozen)) {
        for (const key of keys.values()) {
          const request = (isRead ? read : write)(key, cluster, name);
          send(cluster, name, `${isRead ? "a read" : "a write"} of ${key}`, request, answers);
          sent += 1;
        }
      }
      await cluster.pass(pauseMs);
    }
    await cluster.pass(frozenMs - busyMs);
    assert.equal(answers.length, sent, `${frozen} is frozen`);
    cluster.machine(frozen).resume();
    assert.deepEqual(
      answers.filter(({ error }) => error !== null),
      [],
      `${frozen} is frozen`,
    );
    const { what, tookMs } = slowest(answers);
    assert.ok(tookMs < 2000, `${frozen} is frozen: ${what} took ${tookMs} ms`);
    await cluster.pass(3000);
  }
});

test("requests to shards without a majority fail within a second and name the missing nodes", async () => {
  const { cluster, keys } = await fiveNodes();
  const dead = ["n1", "n2", "n3"];
  for (const name of dead) {
    cluster.machine(name).end("killed");
  }
  await cluster.pass(5000);
  const members = cluster.node("n4").router.table.members;
  for (const name of ["n4", "n5"]) {
    for (const [shard, key] of keys) {
      const answers: Answer[] = [];
      const missing = (members.get(shard) ?? []).filter((member) => dead.includes(member));
      for (const run of [write(key, cluster, name), read(key, cluster, name)]) {
        send(cluster, name, key, run, answers);
      }
      await cluster.until(() => answers.length === 2, 20_000);
      for (const { what, tookMs, error } of answers) {
        if (missing.length < 2) {
          assert.equal(error, null, what);
          continue;
        }
        assert.ok(error instanceof ServiceError, what);
        assert.equal(error.code, "no_leader");
        assert.deepEqual(error.options.extra, { missing_voters: [...missing].sort() });
        assert.ok(tookMs < 1000, `${what} took ${tookMs} ms`);
      }
    }
  }
});

/** Leaves one follower of a shard alive. `via` is a node without a replica of that shard. */
async function withLastVoter() {
  const { cluster, keys } = await fiveNodes();
  await cluster.pass(1000);
  const [shard, key] = [...keys][0] ?? assert.fail();
  const voters = cluster.node("n1").router.table.voters.get(shard) ?? [];
  const last = voters.find((id) => id !== cluster.node("n1").leaders.leader(shard)) ?? "";
  const via = names.find((name) => !voters.some((id) => id === name)) ?? "";
  voters.filter((id) => id !== last).forEach((id) => cluster.machine(id).end("killed"));
  await cluster.pass(5000);
  return { cluster, key, last, via };
}

test("a write to a shard without a majority is not done, however slow its last voter is", async () => {
  const { cluster, key, last, via } = await withLastVoter();
  cluster.machine(last).pause();
  const answers: Answer[] = [];
  send(cluster, via, key, write(key, cluster, via), answers);
  await cluster.until(() => answers.length > 0, 20_000);
  const error = answers[0]?.error;
  assert.equal(error instanceof ServiceError && error.code, "no_leader");
});

test("a stale read waits for the last voter of a shard", async () => {
  const { cluster, key, last, via } = await withLastVoter();
  const { localReads, env } = cluster.node(last);
  const serve = localReads.read.bind(localReads);
  localReads.read = (...given) => pause(env.timers, 600).then(() => serve(...given));
  const query = { type: "get", key: Buffer.from(key) } as const;
  const readStale = ({ router }: ClusterNode) =>
    router.query(query.key, query, { type: "stale" }, cluster.context(via));
  const answers: Answer[] = [];
  send(cluster, via, key, readStale, answers);
  await cluster.until(() => answers.length > 0, 20_000);
  assert.equal(answers[0]?.error, null);
});

test("idle shards of a paused node have new leaders within 2 s, and every node knows them", async () => {
  const { cluster, keys } = await fiveNodes();
  for (const frozen of names) {
    await cluster.pass(3000);
    cluster.machine(frozen).pause();
    const frozenAtMs = cluster.time.now;
    const others = names.filter((name) => name !== frozen);
    await cluster.until(
      () =>
        others.every((name) => {
          const { leaders } = cluster.node(name);
          return [...keys.keys()].every((shard) => leaders.leader(shard) !== frozen);
        }),
      10_000,
    );
    const tookMs = cluster.time.now - frozenAtMs;
    assert.ok(tookMs < 2000, `${frozen} is frozen: new leaders took ${tookMs} ms`);
    cluster.machine(frozen).resume();
  }
});
