import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId, ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { WatchPositions } from "../../../server/base/api/service.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import { bytes, make } from "../../support/shard-harness.ts";
import { withCall } from "./calls.ts";
import { leaderOf, moveMs, start } from "./moving.ts";
import { r1, withReader } from "./readers.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import { singleItems } from "../../support/watch-items.ts";

const shard = ShardId(1);
const key = bytes("a");
/** Time in which a watch must deliver or fail. */
const noticeMs = 7000;

interface Seen {
  values: string[];
  isLive: boolean;
  error: string | null;
  after: WatchPositions | null;
}

/** Runs a call of a client on a node, and records its error. */
function follow(cluster: ScriptedCluster, name: string, seen: Seen, run: (call: Call) => unknown) {
  const { loop, node } = cluster.process(name);
  loop.enter("io", () => {
    withCall(node, cluster.context(name), new AbortController().signal, async (call) =>
      run(call),
    ).catch((error) => (seen.error = error instanceof ServiceError ? error.code : String(error)));
  });
  return seen;
}

function watch(
  cluster: ScriptedCluster,
  name: string,
  after: Seen["after"] = null,
  initial = false,
  room: () => Promise<void> | null = () => null,
) {
  const seen: Seen = { values: [], isLive: false, error: null, after };
  const { signal } = new AbortController();
  const onLive = (): void => void (seen.isLive = true);
  const request = { selectors: [], after, initial, wantPrevious: false, signal, onLive, room };
  return follow(cluster, name, seen, async (call) => {
    for await (const item of singleItems(await cluster.node(name).keyspace.watch(request, call))) {
      assert.notEqual(item.type, "reset");
      seen.after = item.positions;
      if (item.type === "change") {
        seen.values.push(Buffer.from(item.event.record?.value ?? []).toString());
      }
    }
  });
}

/** Begins a watch on each node, and lets the groups become idle. */
async function watchOn(cluster: ScriptedCluster, names: readonly string[]): Promise<Seen[]> {
  const all = names.map((name) => watch(cluster, name));
  await cluster.until(() => all.every(({ isLive }) => isLive), moveMs);
  await cluster.pass(3000);
  return all;
}

function put(cluster: ScriptedCluster, name: string, value: string): Promise<unknown> {
  const context = cluster.context(name);
  const command = make.put("a", value);
  return cluster.run(name, ({ router }) => router.execute(key, command, context, null), moveMs);
}

function separate(cluster: ScriptedCluster, some: readonly string[], others: readonly string[]) {
  some.forEach((one) => others.forEach((to) => cluster.network.wall(NodeId(one), NodeId(to))));
}

function rolesOf(cluster: ScriptedCluster) {
  const names = cluster.machines.map(({ id }) => id);
  const leader = leaderOf(cluster, shard) ?? assert.fail();
  const voters = cluster.node(leader).router.table.voters.get(shard) ?? [];
  const followers = voters.filter((id) => id !== leader);
  return { names, leader, followers, others: names.filter((id) => !voters.includes(id)) };
}

async function allFail(cluster: ScriptedCluster, all: readonly Seen[]): Promise<void> {
  await cluster.pass(noticeMs);
  assert.deepEqual(
    all.map(({ error }) => error),
    all.map(() => "no_leader"),
  );
}

async function allHave(
  cluster: ScriptedCluster,
  all: readonly Seen[],
  value: string,
  ms = noticeMs,
) {
  await cluster.pass(ms);
  assert.deepEqual(
    all.map(({ values, error }) => error ?? values.at(-1)),
    all.map(() => value),
  );
}

test("watches fail on every kind of node while one shard has no majority, and resume", async () => {
  const { cluster } = await withReader(5, { shards: 4, replaceAfterMs: 600_000 });
  const { names, followers } = rolesOf(cluster);
  const rest = names.filter((id) => !followers.includes(id));
  const all = await watchOn(cluster, rest);
  separate(cluster, followers, rest);
  await allFail(cluster, all);

  const later = rest.flatMap((name, at) => [
    watch(cluster, name, all[at]?.after),
    watch(cluster, name),
    watch(cluster, name, null, true),
  ]);
  // A new watch does not wait for a shard that is known to be lost, unless a reader has a copy.
  await cluster.pass(2000);
  const waiting = rest.filter((_, at) => later.slice(3 * at, 3 * at + 3).some((it) => !it.error));
  assert.deepEqual(waiting, [r1]);
  await allFail(cluster, later);
  assert.ok(later.every(({ isLive }) => !isLive));

  cluster.network.pullDown();
  await cluster.pass(3000);
  await put(cluster, "n1", "back");
  const resumed = rest.map((name, at) => watch(cluster, name, all[at]?.after));
  await allHave(cluster, resumed, "back", 1000);
  assert.ok(resumed.every(({ isLive }) => isLive));
});

test("a leader and its last follower fail their watches, and the others deliver", async () => {
  const cluster = await start(5, { shards: 1, replicationFactor: 5, replaceAfterMs: 600_000 });
  const { leader, followers } = rolesOf(cluster);
  const few = [leader, ...followers.slice(0, 1)];
  const many = followers.slice(1);
  const cutOff = await watchOn(cluster, few);
  const served = await watchOn(cluster, many);
  separate(cluster, few, many);
  await allFail(cluster, cutOff);
  await put(cluster, many[0] ?? "", "new");
  await allHave(cluster, served, "new", 500);
});

test("a long poll fails on a reader that is cut off", async () => {
  const { cluster } = await withReader(1, { replicationFactor: 1 });
  const { signal } = new AbortController();
  const request = { key, consistency: { type: "stale" }, isAwaited: () => false, signal } as const;
  const seen = follow(
    cluster,
    r1,
    { values: [], isLive: false, error: null, after: null },
    (call) => cluster.node(r1).keyspace.waitFor(request, call),
  );
  await cluster.pass(1000);
  cluster.machine("n1").pause();
  await allFail(cluster, [seen]);
});

for (const broken of ["both ways", "from the leader", "to the leader"]) {
  test(`watches deliver through another node if a link is broken ${broken}`, async () => {
    const { cluster } = await withReader(4, { shards: 1, replaceAfterMs: 600_000 });
    const { names, leader, followers, others } = rolesOf(cluster);
    const all = await watchOn(cluster, names);
    for (const name of [...followers.slice(0, 1), ...others]) {
      if (broken !== "to the leader") {
        cluster.network.cut(leader, name);
      }
      if (broken !== "from the leader") {
        cluster.network.cut(name, leader);
      }
    }
    for (const value of ["1", "2", "3"]) {
      await put(cluster, followers[1] ?? "", value);
      await allHave(cluster, all, value, 4000);
    }
  });
}

for (const kind of ["follower", "node without a replica", "reader"]) {
  test(`a watch fails in time on a ${kind} that can only receive`, async () => {
    const { cluster } = await withReader(4, { shards: 1, replaceAfterMs: 600_000 });
    const { names, leader, followers, others } = rolesOf(cluster);
    const [name = assert.fail()] =
      kind === "follower" ? followers : others.filter((id) => (id === r1) === (kind === "reader"));
    const all = await watchOn(cluster, [name]);
    await put(cluster, leader, "old");
    names.forEach((to) => to === name || cluster.network.cut(name, to));
    all.push(watch(cluster, name));
    await put(cluster, leader, "1");
    await cluster.pass(100);
    await put(cluster, leader, "2");
    await cluster.pass(noticeMs);
    for (const { error, values } of all) {
      assert.match(error ?? values.at(-1) ?? "nothing", /^(no_leader|2)$/);
    }
  });
}

test("a watch delivers soon after the answer to its poll was lost", async () => {
  const cluster = await start(4, { shards: 1, replaceAfterMs: 600_000 });
  const { names, leader, others } = rolesOf(cluster);
  const [name = assert.fail()] = others;
  const all = await watchOn(cluster, [name]);
  names.forEach((from) => from === name || cluster.network.cut(from, name));
  await put(cluster, leader, "new");
  await cluster.pass(60);
  names.forEach((from) => cluster.network.mend(from, name));
  await allHave(cluster, all, "new", 1500);
});

test("an idle cluster and a failover fail no watch", async () => {
  const { cluster } = await withReader(4, { shards: 2, replaceAfterMs: 600_000 });
  const { names, leader, followers } = rolesOf(cluster);
  const all = await watchOn(
    cluster,
    names.filter((id) => id !== leader),
  );
  await cluster.pass(25_000);
  cluster.machine(leader).pause();
  await put(cluster, followers[0] ?? "", "new");
  await allHave(cluster, all, "new");
});

test("a watch whose client has no room reads nothing, and later misses nothing", async () => {
  const cluster = await start(4, { shards: 1 });
  const { names, leader } = rolesOf(cluster);
  const gate = Promise.withResolvers<void>();
  let room: Promise<void> | null = gate.promise;
  const all = names.map((name) => watch(cluster, name, null, false, () => room));
  await cluster.until(() => all.every(({ after }) => after !== null), moveMs);
  for (const value of ["1", "2"]) {
    await put(cluster, leader, value);
  }
  await cluster.pass(noticeMs);
  assert.deepEqual(new Set(all.map(({ values, error }) => error ?? values.join())), new Set([""]));
  room = null;
  gate.resolve();
  await allHave(cluster, all, "2");
  assert.deepEqual(new Set(all.map(({ values }) => values.join())), new Set(["1,2"]));
});

test("each node brings a change to its stream, or says that it cannot", async () => {
  const cluster = await start(4, { shards: 1 });
  const got: number[] = [];
  const change = ({ sequence }: { sequence: number }) => void got.push(sequence);
  cluster.node("n1").keyspace.relay.add({ id: "n1/s", user: "ann", change });
  const deliver = (name: string, sequence: number, stream = "n1/s", user = "ann") => {
    const orders = [{ id: 1, query: "key=a", readBytes: 0, ends: false }];
    const sent = { stream, user, sequence, orders };
    const codeOf = (error: ServiceError) => error.code;
    return cluster.run(name, ({ keyspace }) => keyspace.relay.deliver(sent).catch(codeOf), moveMs);
  };
  for (const [at, name] of rolesOf(cluster).names.entries()) {
    assert.equal(await deliver(name, at), undefined);
    assert.equal(await deliver(name, at, "n1/s", "bob"), "no_such_stream");
    for (const stream of ["n1/other", "n2/s", "n9/s", "no node", ""]) {
      assert.equal(await deliver(name, at, stream), "no_such_stream");
    }
  }
  separate(cluster, ["n1"], ["n2"]);
  assert.equal(await deliver("n2", 9), "no_such_stream");
  assert.deepEqual(got, [0, 1, 2, 3]);
});
