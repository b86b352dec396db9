// The plans of a standby whose source goes on from an earlier state.
import assert from "node:assert/strict";
import { test } from "node:test";
import { StandbySource } from "../../client/cli/standby/source.ts";
import { intervalMs, type ModelCluster } from "../sim/archive/model-cluster.ts";
import { Site } from "../sim/archive/site.ts";

const chain = "changes-1ccccccccccc-1";

/** Returns a standby with the key `kept`, its source, and a copy from before that key. */
async function begin() {
  const site = new Site();
  const cluster = site.found();
  cluster.put("a", "1");
  cluster.start();
  await site.run(3 * intervalMs);
  const [copy, early] = [cluster.copy(), new Set(site.target.paths())];
  Array.from({ length: 20 }, () => cluster.put("kept", "1"));
  await site.run(2 * intervalMs);
  const source = (given?: string, discard?: string) =>
    new StandbySource(site.target, "", [], given, discard);
  const place = await source().positionOf((await site.restore("latest")).point);
  const standby = { ...place, point_at: new Date(site.now).toJSON() } as never;
  return { site, cluster, copy, early, source, standby, state: `${chain}/${place.applied}` };
}

type Scene = Awaited<ReturnType<typeof begin>>;

function putBack({ cluster, copy }: Scene): ModelCluster {
  cluster.stop();
  return copy.start();
}

const faults: Record<string, (scene: Scene) => unknown> = {
  "an old copy replaces its source": putBack,
  "its source is recovered": ({ cluster }) => (cluster.disk.era += 1),
  "its chain expires beside an old copy": async (scene) => {
    putBack(scene);
    await scene.site.run(6 * intervalMs);
    scene.site.target.lose(chain);
  },
  "an old copy finds no chain": (scene) => {
    scene.site.target.lose(chain);
    putBack(scene);
  },
  "a busy old copy finds no chain": (scene) => {
    scene.site.target.lose(chain);
    Array.from({ length: 50 }, () => scene.copy.put("a", "2"));
    putBack(scene);
  },
  "a busy old copy finds only the beginning of the chain": (scene) => {
    const { site, copy, early } = scene;
    const late = site.target.paths().filter((it) => !early.has(it) || it.includes("alive"));
    late.forEach((path) => site.target.lose(path.split("/").slice(0, 2).join("/")));
    Array.from({ length: 50 }, () => copy.put("a", "2"));
    putBack(scene).overflow();
  },
};

for (const [name, fault] of Object.entries(faults)) {
  test(`if ${name}, a standby keeps its state until --discard names it`, async () => {
    const scene = await begin();
    const { site, cluster, copy, source, standby, state } = scene;
    await fault(scene);
    await site.run(8 * intervalMs);
    for (const choice of [[], ["1c"], [undefined, `${chain}/1`]]) {
      assert.equal((await source(...choice).plan(standby)).type, "diverged");
      await assert.rejects(source(...choice).planPromotion(standby, false), /--discard/);
      assert.equal((await source(...choice).planPromotion(standby, true)).type, "blocked");
    }
    const chosen = source(undefined, state);
    for (const plan of [await chosen.plan(standby), await chosen.planPromotion(standby, false)]) {
      assert.ok(plan.type === "gap");
      const { content } = copy.isRunning ? copy : cluster;
      assert.equal((await site.fold(plan.point)).content, content);
    }
  });
}

test("the name of a branch chooses it, also after the standby's chain has expired", async () => {
  const scene = await begin();
  const { site, source, standby } = scene;
  putBack(scene);
  await site.run(8 * intervalMs);
  assert.equal((await source("1ccccccccccc-1").planPromotion(standby, false)).type, "current");
  assert.equal((await source("1ccccccccccc-2").plan(standby)).type, "gap");
  site.target.lose(chain);
  assert.equal((await source("1ccccccccccc-2").plan(standby)).type, "gap");
});

test("a standby crosses the gap of a restarted source that finds no chain", async () => {
  const { site, cluster, source, standby } = await begin();
  cluster.stop();
  site.target.lose(chain);
  cluster.start();
  await site.run(8 * intervalMs);
  assert.equal((await source().plan(standby)).type, "gap");
});

test("a standby crosses a gap by itself, also after its chain has expired", async () => {
  const { site, cluster, source, standby } = await begin();
  cluster.put("b", "1");
  cluster.overflow();
  await site.run(8 * intervalMs);
  assert.equal((await source().plan(standby)).type, "gap");
  site.target.lose(chain);
  assert.equal((await source().plan(standby)).type, "gap");
});

test("a standby that shares the target waits for its source, and does not follow itself", async () => {
  const site = new Site();
  site.found().start();
  await site.run(3 * intervalMs);
  const source = new StandbySource(site.target, "", []);
  const own = (await source.newest()).clusterId;
  await assert.rejects(source.newest(own), /only backups of this cluster itself/);
});

test("a former source loads no state that its successor had before the promotion", async () => {
  const { site, cluster, source } = await begin();
  const final = { revision: String(cluster.disk.revision + 1) };
  const closing = { standby_id: cluster.disk.id, final } as never;
  cluster.restore("b=2", cluster.disk.revision);
  const loaded = new Set<string>();
  for (let step = 0; step < 40; step++) {
    await site.run(intervalMs / 10);
    const point = await source()
      .newestAfter(closing)
      .catch(() => null);
    loaded.add(point === null ? "nothing yet" : (await site.fold(point)).content);
  }
  assert.deepEqual([...loaded], ["nothing yet", "a=1 b=2 kept=1"]);
});
