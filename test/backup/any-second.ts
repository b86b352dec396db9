// The long proof of continuous backup, outside CI: `node --test test/backup/any-second.ts`.
import assert from "node:assert/strict";
import { randomInt } from "node:crypto";
import { test, type TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Etcd3 } from "etcd3";
import { Flotilla } from "../../client/index.ts";
import { freePorts, startCluster } from "../support/cluster.ts";
import { flotillaWith } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { accounts, startBucket, target, totalOf, transfer } from "./drill.ts";
import { withoutSeaweed } from "./seaweed.ts";

const loadMs = 1000 * Number(process.env["FLOTILLA_DRILL_SECONDS"] ?? 300);
const fileBytes = 2 ** 21;

/** A write of a key that is written only once. `ackedMs` is Infinity without an answer. */
interface Write {
  readonly key: string;
  readonly beganMs: number;
  readonly ackedMs: number;
}

/** Runs clients and faults, and then kills all nodes. Returns the writes, and the times. */
async function live(context: TestContext, env: Record<string, string>) {
  const [port, flags] = [await freePorts(3), [`--backup-target=${target}`, "--backup-continuous"]];
  const options = { shards: 3, flags, env, etcdBasePorts: { shop: port } };
  const { cluster, urls } = await startCluster(context, options);
  await using client = new Flotilla({ endpoints: urls, timeout: limits.stepMs });
  const etcd = new Etcd3({ hosts: [0, 1, 2].map((at) => `127.0.0.1:${port + at}`) });
  await client.namespaces.create("shop");
  await Promise.all(accounts.map((key) => client.put(key, "100")));
  await eventually(
    "a point",
    limits.settleMs,
    async () => (await client.backupStatus()).continuous?.pointAt ?? null,
  );
  const [fromMs, writes] = [Date.now(), new Array<Write>()];
  const repeat = async (
    name: string,
    pauseMs: number,
    write: (key: string) => PromiseLike<unknown>,
  ) => {
    for (let at = 0; Date.now() < fromMs + loadMs; at++, await delay(pauseMs)) {
      const [key, beganMs] = [`${name}/${at}`, Date.now()];
      writes.push({ key, beganMs, ackedMs: await write(key).then(Date.now, () => Infinity) });
    }
  };
  let untilMs = 0;
  const kill = async () => {
    for (let round = 0; Date.now() < fromMs + loadMs - 30_000; round++) {
      await delay(20_000);
      await cluster.kill(`n${1 + (round % 3)}`);
      await delay(2000);
      await cluster.restart(`n${1 + (round % 3)}`);
      // A second kill before that would end the majority, and with it the segments.
      await cluster.ready(limits.settleMs);
      const { continuous } = await client.backupStatus();
      context.diagnostic(`the newest point after a restart: ${JSON.stringify(continuous)}`);
      await (round === 1 && client.cluster.addShards(1));
    }
    // The clients are still writing.
    await delay(Math.max(0, fromMs + loadMs - 1000 - Date.now()));
    untilMs = Date.now();
    await Promise.all(cluster.nodes.map(({ id }) => cluster.kill(id)));
  };
  const totals = new Set<number>();
  await Promise.all([
    ...["a", "b"].map((name) => repeat(`receipt/${name}`, 100, (key) => transfer(client, key))),
    repeat("file", 10_000, (key) => client.put(key, Buffer.alloc(fileBytes, key))),
    repeat("shop", 200, (key) => etcd.put(key).value("").exec()),
    repeat("audit", 500, async (key) => totals.add(await totalOf(client)) && client.put(key, "")),
    kill(),
  ]);
  etcd.close();
  assert.deepEqual([...totals], [100 * accounts.length]);
  return { writes, fromMs, untilMs };
}

test("any second can be restored from S3", { skip: withoutSeaweed }, async (context) => {
  const folder = await temporaryDirectory(context);
  const env = await startBucket(context, folder);
  const { writes, fromMs, untilMs } = await live(context, env);
  context.diagnostic(`${writes.filter((it) => it.ackedMs < Infinity).length} acknowledged writes`);
  const moments = Array.from({ length: 10 }, () => randomInt(fromMs + 1000, untilMs - 20_000));
  for (const atMs of [...moments.map((ms) => ms - (ms % 1000)), null]) {
    const at = atMs === null ? "latest" : new Date(atMs).toISOString();
    await context.test(at, async (inner) => {
      const port = await freePorts(1);
      const shape = { nodes: 1, shards: 2, replicationFactor: 1, etcdBasePorts: { shop: port } };
      const { urls } = await startCluster(inner, shape);
      const words = ["restore", target, `--at=${at}`, `--endpoints=${urls.join()}`];
      const { code, stderr } = await flotillaWith(folder, env)(...words);
      assert.equal(code, 0, stderr);
      await using client = new Flotilla({ endpoints: urls });
      const etcd = new Etcd3({ hosts: `127.0.0.1:${port}` });
      inner.after(() => etcd.close());
      const native = await Array.fromAsync(client.list({ keysOnly: true }), ({ key }) => key);
      const found = new Set([...native, ...(await etcd.getAll().keys())]);
      assert.equal(await totalOf(client), 100 * accounts.length);
      const lostMs = Math.min(...writes.filter((it) => !found.has(it.key)).map((it) => it.ackedMs));
      const ageMs = (atMs ?? untilMs) - lostMs;
      inner.diagnostic(`the oldest missing write is ${ageMs} ms older`);
      assert.ok(ageMs <= (atMs === null ? 20_000 : 2000));
      const early = writes.filter(
        (it) => found.has(it.key) && it.beganMs > (atMs ?? untilMs) + 2000,
      );
      assert.deepEqual(early, []);
      for (const key of native.filter((each) => each.startsWith("file/"))) {
        const file = await (await fetch(`${urls.join()}/v1/kv/${key}`)).arrayBuffer();
        assert.ok(Buffer.alloc(fileBytes, key).equals(Buffer.from(file)), key);
      }
    });
  }
});
