// The last moments of a namespace that is deleted while continuous backup runs.
import assert from "node:assert/strict";
import { test } from "node:test";
import { scanArchive } from "../../../storage/backup/archive/archive.ts";
import { foldPoint } from "../../../storage/backup/continuous/fold-point.ts";
import { findPoint } from "../../../storage/backup/continuous/points.ts";
import { BackupError } from "../../../storage/backup/targets/backup-error.ts";
import { continuous, startAt, stored, takeBase } from "../node/continuous.ts";
import { on } from "../node/going-back.ts";
import { recordsIn } from "../node/memory-archive.ts";
import { namespacesIn, putOf } from "../parts/namespaces.ts";

async function begin(nodes: number) {
  const config = { ...continuous, shards: 1, backupSegmentInterval: 3000 };
  const cluster = await startAt(nodes, () => config);
  await takeBase(cluster);
  const put = (name: string, key: string) =>
    on(cluster, "n1", async ({ reconfigurations, namespaces }, context) => {
      await reconfigurations.namespaces.put(name);
      const call = { step: () => context, context: () => context, timeoutMs: 5000 } as never;
      await (await namespaces.open(name, call)).run(putOf(key), call);
    });
  const moment = async (): Promise<number> => {
    await cluster.pass(10);
    return Math.floor(cluster.node("n1").env.wallClock()) - 5;
  };
  /** Resolves to the reason why the target may lack changes, or to null. */
  const remove = async (name: string, node = "n1"): Promise<string | null> => {
    const reasons: string[] = [];
    const terms = { onUnarchived: (reason: string) => reasons.push(reason) };
    assert.ok(
      await on(cluster, node, (it) =>
        it.reconfigurations.namespaces.delete(name, undefined, terms),
      ),
    );
    return reasons[0] ?? null;
  };
  const restore = async (atMs: number, needed?: string[]) => {
    const point = await findPoint(await scanArchive(cluster.target), atMs, { isWhole: true });
    const found = namespacesIn(await foldPoint({ ...point, needed }, [], recordsIn));
    return Object.fromEntries([...found].map(([name, keys]) => [name, keys.length]));
  };
  return { cluster, put, moment, remove, restore };
}

test("a deletion through any node lets the target have the last writes", async () => {
  const { cluster, put, moment, remove, restore } = await begin(3);
  for (const node of ["n1", "n2", "n3"]) {
    await put("shop", "a");
    await put("shop", "b");
    const atMs = await moment();
    assert.equal(await remove("shop", node), null);
    await cluster.pass(300);
    const afterMs = await moment();
    await stored(cluster);
    assert.deepEqual([await restore(atMs), await restore(afterMs)], [{ shop: 2 }, {}]);
  }
});

test("without the target, a deletion says so, and a restore that needs it refuses", async (t) => {
  const { cluster, put, moment, remove, restore } = await begin(1);
  const whileAway = async (name: string): Promise<number> => {
    const away = () => Promise.reject(new BackupError("target", "the target is away"));
    const { mock } = t.mock.method(cluster.target, "list", away);
    await put(name, "late");
    await put("other", name);
    const atMs = await moment();
    assert.match(String(await remove(name)), /the target is away/);
    mock.restore();
    await stored(cluster);
    return atMs;
  };
  await put("shop", "a");
  await stored(cluster);
  const atMs = await whileAway("shop");
  await assert.rejects(restore(atMs), /namespace shop was deleted near[^]*--at changes-/);
  await assert.rejects(restore(atMs, ["shop"]), /namespace shop was deleted near/);
  assert.equal((await restore(atMs, ["other"]))["other"], 1);
  // No segment lists this one.
  await assert.rejects(restore(await whileAway("brief")), /a namespace was deleted near/);
});
