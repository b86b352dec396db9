// A promotion closes its source only if that was away, whatever copies and clocks have done.
import assert from "node:assert/strict";
import { test } from "node:test";
import { chainName } from "../../../storage/backup/archive/chains.ts";
import { writePromotion } from "../../../storage/backup/archive/promotion-record.ts";
import { intervalMs, type ModelCluster } from "./model-cluster.ts";
import { Site } from "./site.ts";

const hourMs = 3_600_000;

/** Runs a cluster for some rounds, with one change or with none. */
async function runFor(site: Site, cluster: ModelCluster, isIdle = false): Promise<void> {
  cluster.start();
  await site.run(intervalMs);
  if (!isIdle) {
    cluster.put("k", String(site.now));
  }
  await site.run(4 * intervalMs);
  cluster.stop();
}

/** Returns the place of a standby that has the last segment of a cluster. */
function standbyOf(site: Site, { disk, skews }: ModelCluster) {
  const { chain = 0, number = 0 } = disk.ledger.segments?.pending.at(-1) ?? {};
  const pointMs = site.now + skews.holder;
  return { chain: chainName(disk.id, chain), applied: number, revision: 0, pointMs };
}

async function promote(site: Site, standby: ReturnType<typeof standbyOf>, lateMs = 0) {
  const facts = { id: "run", successor_id: "b", late_ms: lateMs, closing: 0, ...standby };
  await writePromotion(site.target, facts, { key: null, signal: new AbortController().signal });
}

for (const isDrill of [true, false]) {
  for (const isLate of [false, true]) {
    const kind = `${isDrill ? "drill closes nothing" : "failover closes"}${isLate ? " with a late record" : ""}`;
    test(`a ${kind}, whichever branches the source, its standby and its copy have`, async () => {
      for (const [own, ofStandby] of [
        [1, 1],
        [1, 2],
        [2, 1],
        [2, 2],
      ]) {
        const scene = `the source has branch ${own}, and the standby ${ofStandby}`;
        const site = new Site();
        const first = site.found();
        await runFor(site, first);
        const second = first.copy();
        await runFor(site, first);
        await runFor(site, second);
        assert.equal(second.disk.ledger.segments?.pending.at(-1)?.branch, 2);
        const source = own === 1 ? first : second;
        const followed = ofStandby === 1 ? first : second;
        const other = source === first ? second : first;
        const standby = standbyOf(site, followed);
        await runFor(site, source);
        const copies = [source.copy(), ...(followed === source ? [other] : [])];
        if (isDrill) {
          source.start();
        }
        await site.run(5 * intervalMs);
        await (isLate && site.run(5 * intervalMs));
        await promote(site, standby, isLate ? 5 * intervalMs : 0);
        await site.run(5 * intervalMs);
        assert.equal(source.takesWrites, isDrill, scene);
        source.stop();
        await site.run(10 * intervalMs);
        for (const cluster of [source, ...copies]) {
          cluster.start();
          await site.run(2000);
          assert.equal(cluster.takesWrites, isDrill, `${scene}: ${cluster.events.join("\n")}`);
          cluster.stop();
        }
      }
    });
  }
}

test("a clock that an idle source sets back before or after a drill closes nothing", async () => {
  for (const isLate of [false, true]) {
    const site = new Site();
    const source = site.found();
    await runFor(site, source);
    const copy = source.copy();
    source.skew(hourMs);
    source.start();
    await site.run(intervalMs);
    await (!isLate && promote(site, standbyOf(site, source)));
    await site.run(4 * intervalMs);
    source.stop();
    source.skew(-hourMs);
    await runFor(site, source, true);
    const cluster = isLate ? source : copy;
    cluster.start();
    await site.run(5 * intervalMs);
    await (isLate && promote(site, standbyOf(site, source), 1));
    await site.run(2 * intervalMs);
    assert.ok(cluster.takesWrites, cluster.events.join("\n"));
    assert.equal(cluster.status?.promotedStandbyId, "b");
  }
});
