// Kept answers on their way from a real source, through its segments, to a standby.
import assert from "node:assert/strict";
import { test } from "node:test";
import type { ApiRequest } from "../../../client/connection/caller.ts";
import { ShardId } from "../../../cluster/types.ts";
import { placeOf } from "../../../server/base/api/restores.ts";
import type { Operation } from "../../../server/data/keyspace/operations.ts";
import { scanArchive } from "../../../storage/backup/archive/archive.ts";
import { foldPoint } from "../../../storage/backup/continuous/fold-point.ts";
import { findPoint } from "../../../storage/backup/continuous/points.ts";
import { isWhole } from "../../../storage/commands/restore-commands.ts";
import { withCall } from "../node/calls.ts";
import { on } from "../node/going-back.ts";
import { recordsIn } from "../node/memory-archive.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";
import { add, bytes, namesOn, write } from "../node/transaction-operations.ts";
import { continuous, startAt, stored, takeBase } from "../node/continuous.ts";
import { answer, StandbyCommand } from "./standby-command.ts";

const { signal } = new AbortController();
const keptMs = 10 * 60_000;
/** Minutes pass quickly with these. */
const slow = { tickMs: 1000, backupSegmentInterval: 4000 };

async function startSource(config = {}): Promise<ScriptedCluster> {
  const source = await startAt(1, () => ({ ...continuous, shards: 2, ...config }));
  await takeBase(source);
  return source;
}

/** Sends a write, or a transaction. Resolves to `applied` or `replayed`, or to an error's code. */
function send(cluster: ScriptedCluster, key: string, ...success: Operation[]): Promise<string> {
  const transaction = { type: "transaction", compares: [], success, failure: [], fence: null };
  const request = (success.length > 1 ? transaction : success[0]) as never;
  const fingerprint = success.map((it) => it.type).join();
  return on(cluster, "n1", (node) =>
    withCall(node, cluster.context("n1"), signal, (call) =>
      node.keyspace.execute(request, call, { key, fingerprint, client: "c" }),
    ).then(
      ({ value }) => (value.replayed ? "replayed" : "applied"),
      ({ code }) => String(code),
    ),
  );
}

/** Sends the writes of a batch, which share their kept answer in each shard. */
async function sendBatch(cluster: ScriptedCluster, key: string, names: string[]) {
  const results: string[] = [];
  for (const [at, name] of names.entries()) {
    results.push(await send(cluster, `${key}/${at}`, add(name, 1)));
  }
  return results;
}

const acknowledge = (cluster: ScriptedCluster, key: string, name: string) =>
  on(cluster, "n1", (node) =>
    withCall(node, cluster.context("n1"), signal, (call) =>
      node.keyspace.acknowledge(bytes(name), key, call),
    ),
  );

/** Returns the keys whose answers the newest point has. */
async function foldedAnswers({ target }: ScriptedCluster): Promise<string[]> {
  const point = await findPoint(await scanArchive(target), "latest", { isWhole: true });
  const records = await foldPoint(point, [], recordsIn);
  return records.flatMap((it) => (it.type === "answer" ? String(Buffer.from(it.resource)) : []));
}

async function startStandby(source: ScriptedCluster, config: object) {
  const cluster = await startAt(1, () => config);
  const { loop, node } = cluster.process("n1");
  const deliver = (request: ApiRequest) =>
    new Promise((resolve) =>
      loop.enter("io", () => resolve(answer(node, request, cluster.context("n1")))),
    );
  const world = { time: cluster.time, target: source.target, keys: [], send: deliver };
  let runs = 0;
  const promote = () => on(cluster, "n1", () => new StandbyCommand(world, "last").promote());
  const catchUp = async () => {
    await stored(source);
    const { chain, last } = await findPoint(await scanArchive(source.target), "latest", {
      isWhole: true,
    });
    const replicator = new StandbyCommand(world, String(++runs));
    void replicator.follow();
    await cluster.until(() => {
      const place = placeOf(node.restorer.mark);
      return (
        place !== null && isWhole(place) && place.chain === chain?.name && place.applied >= last
      );
    }, 60_000);
    replicator.kill();
  };
  await catchUp();
  return { cluster, catchUp, promote };
}

for (const shards of [1, 5]) {
  test(`a retry on a promoted standby with ${shards} shards is not applied again`, async () => {
    const source = await startSource();
    const [[a = "", b = ""], [c = ""]] = [1, 2].map((id) => namesOn(source, ShardId(id), 2)) as [
      string[],
      string[],
    ];
    const requests = [[add(a, 1)], [add(a, 1), add(b, 1)], [add(c, 1), add(a, 1)]];
    const sendAll = async (cluster: ScriptedCluster, round: string) => {
      const results: string[] = [];
      for (const [at, request] of requests.entries()) {
        results.push(await send(cluster, round + at, ...request));
      }
      return new Set([...results, ...(await sendBatch(cluster, round, [a, b, c]))]);
    };
    await sendAll(source, "before");
    await send(source, "received", add("other", 1));
    const standby = await startStandby(source, { shards });
    await acknowledge(source, "received", "other");
    assert.deepEqual(await sendAll(source, "after"), new Set(["applied"]));
    await stored(source);
    await standby.promote();
    assert.deepEqual(await sendAll(standby.cluster, "before"), new Set(["replayed"]));
    assert.deepEqual(await sendAll(standby.cluster, "after"), new Set(["replayed"]));
  });
}

test("a standby keeps refusals, and follows acknowledgements and keys that are used again", async () => {
  const source = await startSource();
  await send(source, "text", write("put", "text", "no number"));
  await send(source, "received", add("a", 1));
  await send(source, "reused", add("a", 1));
  const { cluster, catchUp, promote } = await startStandby(source, { shards: 3 });
  assert.equal(await send(source, "refused", add("text", 1)), "not_a_number");
  await catchUp();
  await acknowledge(source, "received", "a");
  await acknowledge(source, "reused", "a");
  await send(source, "reused", write("put", "a", "7"));
  await send(source, "number", write("put", "text", "1"));
  await stored(source);
  await promote();
  assert.equal(await send(cluster, "refused", add("text", 1)), "not_a_number");
  assert.equal(await send(cluster, "received", add("a", 1)), "applied");
  assert.equal(await send(cluster, "reused", write("put", "a", "7")), "replayed");
});

test("a difference takes back the answers that the source does not have", async () => {
  const source = await startSource();
  await send(source, "gone", add("a", 1));
  await send(source, "stays", add("b", 1));
  const { cluster, catchUp, promote } = await startStandby(source, { shards: 3 });
  await acknowledge(source, "gone", "a");
  source.target.paths().forEach((path) => source.target.lose(path));
  await source.until(() => source.node("n1").archiver.status()?.gaps === 1, 9000);
  await takeBase(source, "second");
  await catchUp();
  await promote();
  assert.equal(await send(cluster, "stays", add("b", 1)), "replayed");
  assert.equal(await send(cluster, "gone", add("a", 1)), "applied");
});

test("old answers leave a standby and a fold, also if the source has had a pause", async () => {
  const source = await startSource(slow);
  await send(source, "1", add("old", 1));
  const { cluster } = await startStandby(source, { shards: 1, tickMs: slow.tickMs });
  const kept = () => cluster.node("n1").replicas.machine(ShardId(1))?.keptAnswerBytes;
  await cluster.pass(keptMs);
  assert.notEqual(kept(), 0);
  await cluster.pass(keptMs / 5);
  assert.equal(kept(), 0);

  await source.pass(keptMs / 2);
  await send(source, "2", add("recent", 1));
  await source.pass(keptMs * 0.7);
  source.machine("n1").end("killed");
  await source.pass(keptMs);
  await source.machine("n1").start();
  await send(source, "3", add("new", 1));
  await stored(source);
  assert.deepEqual(await foldedAnswers(source), ["recent", "new"]);
});
