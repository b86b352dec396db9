// Restores from a target with wrong clocks, copies, other clusters and damage.
import assert from "node:assert/strict";
import { mkdir, readdir, symlink, writeFile } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { describe, mock, test, type TestContext } from "node:test";
import { awaitPoint } from "../../client/cli/restore/point.ts";
import { StandbySource } from "../../client/cli/standby/source.ts";
import { Switchover } from "../../client/cli/standby/switchover.ts";
import { findAncestry } from "../../server/control/backup/continuous/ancestry.ts";
import { chooseHistory, scanArchive } from "../../storage/backup/archive/archive.ts";
import {
  chainIn,
  chainName,
  listChains,
  segmentTarget,
} from "../../storage/backup/archive/chains.ts";
import { expireSegments } from "../../storage/backup/continuous/expiry.ts";
import { type ChainPosition, nextStep } from "../../storage/backup/continuous/next-step.ts";
import { BackupError } from "../../storage/backup/targets/backup-error.ts";
import { openTarget } from "../../storage/backup/targets/open-target.ts";
import { type ClockSpan, spansAfter } from "../../storage/backup/files/lineage.ts";
import { decodeManifest, encodeManifest } from "../../storage/backup/files/manifest.ts";
import { takeInventory } from "../../storage/backup/archive/inventory.ts";
import { intervalMs, type ModelCluster } from "../sim/archive/model-cluster.ts";
import { Site } from "../sim/archive/site.ts";
import { MemoryTarget } from "../sim/node/memory-target.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const hourMs = 3_600_000;
const chain = "changes-1ccccccccccc-1";

/** Returns a site whose cluster has stored `a=1`. */
async function begin(prepare = (_cluster: ModelCluster, _site: Site): unknown => null) {
  const site = new Site();
  const cluster = site.found();
  prepare(cluster, site);
  cluster.put("a", "0");
  cluster.start();
  await site.run(intervalMs);
  /** Writes a key, and waits until it is stored. Returns a moment that has it. */
  const store = async (into: ModelCluster, name: string, value = "1") => {
    into.put(name, value);
    await site.run(2 * intervalMs);
    return site.now - intervalMs;
  };
  const content = async (...words: Parameters<Site["restore"]>) =>
    (await site.restore(...words)).content;
  const dataOf = (pattern: RegExp) =>
    site.target.paths().findLast((path) => pattern.test(path) && /data-/.test(path)) ?? "";
  return { site, cluster, store, content, dataOf, firstMs: await store(cluster, "a") };
}

/** Makes the target look as if a cluster of level 4 had written it, which knew no lineages. */
async function asOfLevel4({ target }: Site): Promise<void> {
  for (const path of target.paths()) {
    if (path.includes("alive")) {
      target.lose(path);
    } else if (path.endsWith("/manifest.json")) {
      const folder = path
        .split("/")
        .slice(0, -1)
        .reduce((above, name) => above.below(name), target);
      const content = Buffer.concat(await Array.fromAsync(folder.read("manifest.json")));
      const { lineage: _lineage, ...manifest } = decodeManifest(path, content);
      await folder.replace("manifest.json", encodeManifest(manifest, null));
    }
  }
}

describe("A wrong clock", () => {
  for (const skewMs of [hourMs, -hourMs]) {
    test(`that was off by ${skewMs} ms changes no later moment`, async () => {
      const { site, cluster, store, content, firstMs } = await begin();
      cluster.skew(skewMs);
      cluster.put("b", "1");
      await site.run(2000);
      cluster.skew(0);
      const atMs = await store(cluster, "c");
      await store(cluster, "a", "mistake");
      assert.equal(await content(atMs, cluster), "a=1 b=1 c=1");
      assert.equal(await content(firstMs, cluster), "a=1");
    });
  }

  test("that has shown a time twice makes it uncertain, and the candidates restore", async () => {
    const { site, cluster, store, content, firstMs } = await begin();
    cluster.skew(-3 * intervalMs);
    await store(cluster, "b");
    await store(cluster, "c");
    const { message } = await site.restore(firstMs, cluster).then(() => assert.fail(), Object);
    const ends = [...String(message).matchAll(/--at (\S+)/g)].map(([, segment = ""]) => segment);
    const states = await Promise.all(ends.map((segment) => content({ segment }, cluster)));
    assert.deepEqual(states, ["a=1", "a=1 b=1"]);
  });

  test("of a leader makes only the moments of that segment uncertain", async () => {
    const { site, cluster, store, content } = await begin();
    await site.run(1000);
    const atMs = site.now;
    await site.run(1000);
    cluster.skews.leader = -hourMs;
    const laterMs = await store(cluster, "a", "mistake");
    await assert.rejects(site.restore(atMs, cluster), /wrong clock/);
    assert.equal(await content(laterMs, cluster), "a=mistake");
  });

  test("in segments of level 4 is refused", async () => {
    const { site, cluster, store } = await begin();
    cluster.skew(hourMs);
    await store(cluster, "b");
    cluster.skew(0);
    const atMs = await store(cluster, "c");
    await store(cluster, "d");
    await store(cluster, "e");
    await asOfLevel4(site);
    await assert.rejects(site.restore(atMs, cluster), /more than once/);
  });

  for (const level of [4, 5]) {
    test(`that gave a base a future date hides no later key at level ${level}`, async () => {
      const { site, cluster, store, content } = await begin();
      cluster.skew(48 * hourMs);
      await site.run(2000);
      await cluster.backUp("future");
      cluster.skew(0);
      await store(cluster, "b");
      if (level === 4) {
        await asOfLevel4(site);
      }
      assert.equal(await content("latest"), "a=1 b=1");
    });
  }

  test("among backups without a chain leaves the newest one open", async () => {
    const site = new Site();
    const cluster = site.found();
    cluster.skew(48 * hourMs);
    await cluster.backUp("future");
    cluster.skew(0);
    cluster.put("a", "1");
    await cluster.backUp("later");
    await assert.rejects(site.restore("latest"), /disagree.*\n.*later.*\n.*future/);
  });

  test("lets no key expire early", async () => {
    const { site, cluster } = await begin();
    cluster.skews.leader = -hourMs;
    cluster.put("session", "1", hourMs / 2);
    await site.run(intervalMs);
    cluster.skew(48 * hourMs);
    await site.run(intervalMs);
    const { records } = await site.restore("latest");
    assert.ok(Number(records.find(({ ttlMs }) => ttlMs)?.remainingMs) > hourMs / 3);
  });

  test("makes retention delete nothing, but time that has passed does", async () => {
    const settings = { backupInterval: 30_000, backupContinuousDays: 200 / 86_400 };
    const { site, cluster, store, content, firstMs } = await begin((it) =>
      Object.assign(it.settings, settings),
    );
    cluster.skew(30 * 24 * hourMs);
    for (let round = 0; round < 6; round++) {
      await store(cluster, "a", `${round}`);
    }
    assert.equal(await content(firstMs, cluster), "a=1");
    await site.run(300_000);
    await assert.rejects(site.restore(firstMs, cluster), /before the oldest/);
    assert.equal(await content(site.now + cluster.skews.holder - 195_000, cluster), "a=5");
  });
});

describe("A copy of the directories", () => {
  for (const writes of [1, 50]) {
    test(`that makes ${writes} writes stores them, and says so`, async () => {
      const { site, cluster, store, content } = await begin();
      const copy = cluster.copy();
      await store(cluster, "old");
      const oldMs = await store(cluster, "old", "2");
      await store(cluster, "old", "3");
      cluster.stop();
      // Many writes take its revision beyond that of the chain.
      Array.from({ length: writes }, () => copy.put("new", "1"));
      copy.start();
      await site.run(5 * intervalMs);
      assert.match(copy.events.join(), /older copy/);
      assert.equal(await content("latest"), "a=1 new=1");
      assert.equal(await content(oldMs), "a=1 old=2");
    });
  }

  test("undoes to its own past, and to that of the other branch only if it is named", async () => {
    const { site, cluster, store, content, firstMs } = await begin();
    const copy = cluster.copy();
    const oldMs = await store(cluster, "old");
    cluster.stop();
    await store(copy.start(), "new");
    assert.equal(await content(firstMs, copy), "a=1");
    await assert.rejects(site.restore(oldMs, copy), /other histories/);
    assert.equal(await content(oldMs, copy, "1ccccccccccc-1"), "a=1 old=1");
  });

  test("takes no backup before the target shows its branch", async () => {
    const { site, cluster, store, content } = await begin((it) => {
      it.settings.backupInterval = 8000;
    });
    const clone = cluster.copy();
    await store(cluster, "original");
    Array.from({ length: 50 }, () => clone.put("clone", "1"));
    const { gate } = site;
    site.gate = (kind, effect) =>
      kind === "write" && isSegmentDue() ? new Promise(() => {}) : gate(kind, effect);
    let held = 0;
    const isSegmentDue = () => clone.status?.branch === 2 && held++ === 0;
    cluster.stop();
    clone.start();
    await site.run(2 * intervalMs);
    assert.ok(held > 0);
    assert.equal(await content("latest", cluster.start()), "a=1 original=1");
  });

  test("that overtakes its original makes it branch at once, also soon after a gap", async () => {
    const { site, cluster, store } = await begin();
    cluster.put("lost", "1");
    cluster.overflow();
    await store(cluster, "after the gap");
    const clone = cluster.copy();
    clone.put("clone", "1");
    clone.start();
    for (let second = 0; !/older copy/.test(cluster.events.join()); second++) {
      assert.ok(second < 30, "the original notices nothing");
      await site.run(1000);
    }
    await site.run(2000);
    assert.notEqual(cluster.status?.branch, clone.status?.branch);
  });

  test("that runs beside its original takes no base, follower or backup of it", async () => {
    const { site, cluster, store, content } = await begin((it) => {
      it.settings.backupInterval = 30_000;
    });
    const clone = cluster.copy();
    await store(cluster, "original");
    clone.start();
    for (let round = 0; round < 5; round++) {
      cluster.put("original", `${round}`);
      await store(clone, "clone", `${round}`);
    }
    assert.equal(await content("latest", cluster), "a=1 original=4");
    assert.equal(await content("latest", clone), "a=1 clone=4");
    await assert.rejects(site.restore("latest"), /-1 .*\n.*--cluster 1c+-2 /);
    const { chains } = await scanArchive(site.target);
    const position = { chain, applied: chains[0]?.head?.number ?? 0 };
    assert.equal((await nextStep(site.target, position, { keys: [] })).type, "current");
    const standby = { ...position, applying: position.applied } as never;
    const sourceOf = (given?: string) => new StandbySource(site.target, "", [], given);
    await assert.rejects(sourceOf().planPromotion(standby, false), /-1 .*\n.*--cluster 1c+-2 /);
    assert.equal((await sourceOf("1ccccccccccc-1").planPromotion(standby, false)).type, "current");
    assert.equal((await sourceOf("1c").plan(standby)).type, "current");
    const plan = await sourceOf("1ccccccccccc-2").plan(standby);
    assert.equal(plan.type === "gap" && plan.point.history, "1ccccccccccc-2");
    assert.ok(chains.every(({ stretches }) => (stretches[0]?.bases.length ?? 0) >= 2));
    cluster.stop();
    await site.run(5 * intervalMs);
    assert.notEqual((await nextStep(site.target, position, { keys: [] })).type, "gap");
  });
});

describe("Among several clusters,", () => {
  test("`latest` passes over an empty one, and lists those with data", async () => {
    const { site, cluster, store, content } = await begin();
    cluster.stop();
    const stopgap = site.found().start();
    await site.run(5 * intervalMs);
    assert.equal(await content("latest"), "a=1");
    await store(stopgap, "stray");
    await assert.rejects(site.restore("latest"), /--cluster 1c.* 2026.*keys.*\n.*--cluster 2c/);
    assert.equal(await content("latest", null, "1"), "a=1");
  });

  for (const isLost of [true, false]) {
    test(`a restored one succeeds its source if that has ended: ${isLost}`, async () => {
      const { site, cluster, store, content, firstMs } = await begin();
      const { point } = await site.restore("latest");
      // The times of the source would suggest that it has ended.
      cluster.skew(-hourMs);
      void (isLost && cluster.stop());
      const heir = site.found();
      heir.restore("a=1", point.revision);
      await site.run(intervalMs);
      await store(heir.start(), "b");
      await site.run(3 * intervalMs);
      if (isLost) {
        assert.deepEqual([await content("latest"), await content(firstMs)], ["a=1 b=1", "a=1"]);
      } else {
        await assert.rejects(site.restore("latest"), /several histories/);
      }
    });
  }

  test("a quiet one restores its own recent moment at once, and stores no segment", async () => {
    const { site, cluster, store, content } = await begin();
    const segments = () => site.target.paths().filter((path) => path.startsWith(chain));
    const before = segments();
    const staging = site.found().start();
    const atMs = await store(staging, "a", "staging");
    await store(staging, "busy");
    assert.equal(await content(atMs, cluster), "a=1");
    assert.deepEqual(segments(), before);
    await assert.rejects(site.restore(atMs, site.found()), /only of others/);
  });
});

describe("With damage in the target,", () => {
  test("a base that is damaged or has no key is passed over", async () => {
    const { site, cluster, store, content, dataOf } = await begin(
      (it, at) => (it.key = at.addKey()),
    );
    await cluster.backUp("monday", null);
    await store(cluster, "b");
    assert.equal(await content("latest"), "a=1 b=1");
    await cluster.backUp("tuesday");
    const atMs = await store(cluster, "c");
    site.target.damage(dataOf(/tuesday/));
    assert.equal(await content(atMs), "a=1 b=1 c=1");
    cluster.stop();
    cluster.put("d", "1");
    await cluster.backUp("wednesday");
    assert.equal(await content("latest"), "a=1 b=1 c=1 d=1");
    site.target.damage(dataOf(/wednesday/));
    assert.equal(await content("latest"), "a=1 b=1 c=1");
    const find = (at: string) => awaitPoint(site.target, at, { isWhole: true }, site.keys);
    await assert.rejects(find("latest"), /passed over[^]*--at changes-/);
  });

  for (const hasSign of [true, false]) {
    test(`a damaged last segment ${hasSign ? "with" : "without"} a sign of life is not left out of latest`, async () => {
      const { site, cluster, store } = await begin();
      await store(cluster, "b");
      await store(cluster, "c");
      cluster.stop();
      site.target.damage(site.target.paths().at(-1) ?? "");
      void (hasSign || site.target.lose(`${chain}/.alive.json`));
      const find = (at: string) => awaitPoint(site.target, at, { isWhole: true }, []);
      const [, named = ""] = /--at (\S+)/.exec(await find("latest").then(String, String)) ?? [];
      assert.equal((await site.fold(await find(named))).content, "a=1 b=1");
    });
  }

  const harms = {
    "a lost segment": (site: Site) => site.target.lose(`${chain}/000000003`),
    "a changed segment": (site: Site, path: string) => site.target.damage(path),
    "a changed base": (site: Site, _: string, base: string) => site.target.damage(base),
  };
  for (const [name, harm] of Object.entries(harms)) {
    test(`${name} starts a new base, and health names no point until then`, async () => {
      const { site, cluster, store, content, dataOf } = await begin();
      await store(cluster, "b");
      await store(cluster, "c");
      harm(site, dataOf(/000000003/), dataOf(/^2026/));
      for (let left = 70; left > 0 && cluster.status?.hasPoint; left--) {
        await site.run(500);
      }
      assert.match(cluster.status?.obstacle ?? "", /a base is being taken, because/);
      await store(cluster, "d");
      assert.equal(cluster.status?.hasPoint, true);
      assert.equal(await content("latest"), "a=1 b=1 c=1 d=1");
      const { continuous } = await takeInventory(site.target);
      assert.equal(continuous?.problems.length, name.includes("segment") ? 1 : 0);
    });
  }
});

test("a chain of level 4 goes on after the upgrade, without a gap", async () => {
  const { site, cluster, store, content, firstMs } = await begin();
  await store(cluster, "a");
  cluster.stop();
  await asOfLevel4(site);
  cluster.disk.ledger = { ...cluster.disk.ledger, segments: undefined };
  cluster.start();
  await site.run(5 * intervalMs);
  const atMs = await store(cluster, "b");
  assert.deepEqual([await content(firstMs), await content(atMs)], ["a=1", "a=1 b=1"]);
  const { backups, continuous } = await takeInventory(site.target);
  assert.deepEqual([backups.length, continuous?.periods.length, cluster.status?.gaps], [1, 1, 0]);
});

test("a follower finds no gap in a backup or a segment that arrives while it looks", async () => {
  const { site, cluster, store } = await begin();
  const applied = (await site.restore("latest")).point.last;
  let lists = 0;
  const slow = site.target.behind(async (kind, effect) => {
    if (kind === "list" && lists++ === 0) {
      cluster.put("b", "1");
      await cluster.backUp("new");
      await store(cluster, "c");
    }
    return effect();
  });
  const step = await nextStep(slow, { chain, applied }, { keys: [], isThorough: true });
  assert.equal(step.type, "segments");
});

test("a follower is led to the newest point that damage has left", async () => {
  const { site, cluster, store } = await begin();
  const applied = (await site.restore("latest")).point.last;
  cluster.put("b", "1");
  cluster.overflow();
  await store(cluster, "c");
  await store(cluster, "d");
  cluster.stop();
  const { chain: next, last } = (await site.restore("latest")).point;
  const contentAfter = async (position: ChainPosition, numbers: readonly number[]) => {
    const damaged = numbers.map((number) => ({ chain: next?.name ?? "", number }));
    const step = await nextStep(site.target, position, { keys: [], damaged, isThorough: true });
    return step.type === "gap" ? (await site.fold(step.point)).content : step.type;
  };
  assert.equal(await contentAfter({ chain, applied }, []), "a=1 b=1 c=1 d=1");
  assert.equal(await contentAfter({ chain, applied }, [last]), "a=1 b=1 c=1");
  const all = Array.from({ length: last }, (_, at) => at + 1);
  assert.equal(await contentAfter({ chain: next?.name ?? "", applied: 0 }, all), "a=1 b=1 c=1");
});

test("a chain begins above the backups of an abandoned past", async () => {
  const site = new Site();
  const cluster = site.found();
  const copy = cluster.copy();
  Array.from({ length: 100 }, () => cluster.put("old", "1"));
  await cluster.backUp("abandoned");
  copy.start().put("new", "1");
  await site.run(3 * intervalMs);
  assert.equal((await site.restore("latest")).content, "new=1");
});

test("`latest` names a backup above all branches, and does not pass over it", async () => {
  const { site, cluster, store } = await begin();
  const copy = cluster.copy();
  await store(cluster, "old");
  cluster.stop();
  copy.start();
  await site.run(6 * intervalMs);
  copy.stop();
  copy.put("late", "1");
  await copy.backUp("late");
  await assert.rejects(site.restore("latest"), /another branch.*\n.*late.*\n.*--at changes/);
});

test("a cluster that goes on with backups alone has no successor", async () => {
  const { site, cluster } = await begin();
  cluster.stop();
  const staging = site.found();
  staging.restore("a=1", cluster.disk.revision);
  staging.start();
  await site.run(6 * intervalMs);
  await cluster.backUp("alive");
  await assert.rejects(site.restore("latest"), /several histories/);
});

for (const kind of ["older keys", "only newer keys", "an older restore"]) {
  test(`a cluster with ${kind} succeeds no other when an outage raises its revisions`, async () => {
    const { site, cluster } = await begin();
    const staging = site.found();
    if (kind === "an older restore") {
      staging.restore("s=0", 0);
      cluster.disk.revision = staging.disk.revision + 1;
      cluster.put("b", "1");
    } else {
      staging.put("s", "0");
    }
    await (kind === "older keys" && staging.backUp("monday"));
    await site.run(2 * intervalMs);
    cluster.stop();
    await site.run(6 * intervalMs);
    staging.disk.revision = 1000 * Date.UTC(2027, 0);
    await staging.backUp("tuesday");
    await assert.rejects(site.restore("latest"), /several histories/);
  });
}

test("retention keeps the replacement of a damaged base, and each unread one", async () => {
  const { site, cluster, store, dataOf } = await begin();
  for (const name of ["second", "third"]) {
    await cluster.backUp(name);
    await store(cluster, name);
  }
  site.target.damage(dataOf(/^2026/));
  const terms = { clusterId: cluster.disk.id, branch: 1, keepMs: hourMs, intervalMs };
  const work = { signal: new AbortController().signal, onProgress() {} };
  const archive = await scanArchive(site.target);
  assert.deepEqual((await expireSegments(archive, terms, work)).needed.slice(1), ["second"]);
  const problem = new BackupError("target", "access denied");
  const backups = archive.backups.map((backup) => ({ ...backup, problem }));
  const { needed } = await expireSegments({ ...archive, backups }, terms, work);
  assert.ok(backups.every(({ name }) => needed.includes(name)));
});

test("a promotion needs no --cluster beside a cluster that only shares the target", async () => {
  const { site, store } = await begin();
  const staging = site.found();
  staging.put("s", "0");
  staging.start();
  await store(staging, "s");
  const { chains, histories } = await scanArchive(site.target);
  assert.equal(histories.length, 2);
  const applied = chains.find((it) => it.chain.name === chain)?.head?.number ?? assert.fail();
  const standby = { chain, applied, applying: applied } as never;
  const plan = await new StandbySource(site.target, "", []).planPromotion(standby, false);
  assert.equal(plan.type, "current");
});

test("no history is chosen while a backup that may belong to it cannot be read", async () => {
  const { site, cluster } = await begin();
  const archive = await scanArchive(site.target);
  const problem = new BackupError("target", "access denied");
  const [own] = archive.backups;
  const choose = (unread: object, given?: string) => {
    const backups = [...archive.backups, { ...own, ...unread, problem }];
    return chooseHistory({ ...archive, backups }, { given, isWhole: true }).clusterId;
  };
  const { id } = cluster.disk;
  const unknown = { name: "theirs", manifest: null };
  const newer = { name: "20260304T000000Z-1ccccccccccc-99" };
  assert.throws(() => choose(newer), /access denied.*may be needed/s);
  assert.throws(() => choose(newer, id), /access denied/);
  assert.throws(() => choose(unknown), /access denied.*--cluster/s);
  assert.equal(choose(unknown, id), id);
});

describe("Beside a neighbour", () => {
  /** Makes the target refuse to read the files whose paths have a text. */
  function refuse(context: TestContext, text: string): void {
    const { read } = MemoryTarget.prototype;
    const refusing = function (this: MemoryTarget, file: string) {
      return this.name.includes(text)
        ? assert.fail(new BackupError("target", `${this.name}: access denied`))
        : read.call(this, file);
    };
    context.mock.method(MemoryTarget.prototype, "read", refusing);
  }
  const troubles: Record<string, (context: TestContext, site: Site) => void> = {
    "whose chain is refused": (context) => refuse(context, "changes-2c"),
    "whose files are all refused": (context) => refuse(context, "-2ccc"),
    "whose manifests are damaged": (_, { target }) =>
      target
        .paths()
        .filter((path) => /-2ccc.*json$/.test(path))
        .forEach((path) => target.damage(path)),
  };
  for (const [name, trouble] of Object.entries(troubles)) {
    test(`${name}, a history restores if it is named or the own one`, async (context) => {
      const { site, cluster, store } = await begin();
      const neighbour = site.found().start();
      await store(neighbour, "theirs");
      neighbour.stop();
      trouble(context, site);
      const { id } = cluster.disk;
      const find = (at: string, choice: object) =>
        awaitPoint(site.target, at, { isWhole: true, ...choice }, []);
      const { last } = await find("latest", { given: "1" });
      assert.equal((await find("latest", { ownId: id, isWhole: false })).clusterId, id);
      assert.equal((await find(`${chain}/${last}`, {})).clusterId, id);
      await assert.rejects(find("latest", {}), /-2ccc.*add --cluster/s);
      const standby = { chain, applied: last, applying: last } as never;
      const promote = (given?: string) =>
        new StandbySource(site.target, "", [], given).planPromotion(standby, false);
      assert.equal((await promote("1")).type, "current");
      await assert.rejects(promote(), /-2ccc.*add --cluster/s);
      const { continuous } = await takeInventory(site.target);
      assert.ok(continuous?.periods.some((it) => it.cluster_id === id));
      assert.match(continuous?.problems.join() ?? "", /changes-2c/);
    });
  }

  test("whose chain is refused, a restored cluster begins its own", async (context) => {
    const { site, cluster, store, content } = await begin();
    cluster.stop();
    refuse(context, chain);
    const heir = site.found();
    heir.restore("a=1", cluster.disk.revision);
    await store(heir.start(), "b");
    assert.equal(heir.status?.hasPoint, true);
    assert.equal(await content("latest", heir), "a=1 b=1");
    await assert.rejects(site.restore("latest", cluster), /access denied/);
  });
});

describe("Empty folders of expired segments", () => {
  /** Returns a chain of 200 segments, in which the folders that pass a test are empty. */
  async function emptied(isEmpty: (number: number) => boolean) {
    const { site, cluster } = await begin();
    for (let round = 0; round < 200; round++) {
      cluster.put("a", `${round}`);
      await site.run(intervalMs);
    }
    cluster.stop();
    for (const path of site.target.paths().filter((it) => it.startsWith(chain))) {
      void (isEmpty(Number(path.split("/")[1])) && site.target.lose(path));
    }
    const counted = { requests: 0 };
    const target = site.target.behind(async (_kind, effect) => {
      counted.requests++;
      return effect();
    });
    return { target, counted, id: cluster.disk.id };
  }

  test("cost few requests, and are no problem", async () => {
    const { target, counted } = await emptied((number) => number <= 180);
    const [survey] = (await scanArchive(target)).chains;
    assert.deepEqual([survey?.stretches[0]?.first, survey?.problems.size], [181, 0]);
    assert.ok(counted.requests < 50, `${counted.requests} requests`);
  });

  test("hide no segments before a hole", async () => {
    const { target } = await emptied((number) => number <= 20 || (number > 90 && number < 120));
    assert.equal((await scanArchive(target)).chains[0]?.stretches[0]?.first, 21);
  });

  test("of a whole chain cost few requests, also in retention", async () => {
    const { target, counted, id } = await emptied(() => true);
    const last = segmentTarget(chainIn(target, chain) ?? assert.fail(), 203);
    await last.replace("data-0123456789abcdef-000001", Buffer.of(1));
    const terms = { clusterId: id, branch: 1, keepMs: -1, intervalMs };
    const work = { signal: new AbortController().signal, onProgress() {} };
    await expireSegments(await scanArchive(target), terms, work);
    assert.equal(await last.list(), null, "an interrupted deletion is completed");
    assert.ok(counted.requests < 120, `${counted.requests} requests`);
  });
});

test("retention leaves the segments behind a link, and removes the link of an expired chain", async (context) => {
  const site = new Site();
  const cluster = site.found().start();
  await site.run(3 * intervalMs);
  const folder = await temporaryDirectory(context);
  const [moved, target] = [join(folder, "moved"), await openTarget(join(folder, "target"))];
  for (const path of site.target.paths()) {
    const [name = "", ...rest] = path.split("/");
    const file = join(name.startsWith("changes-") ? moved : join(target.name, name), ...rest);
    await mkdir(dirname(file), { recursive: true });
    await writeFile(
      file,
      rest
        .slice(0, -1)
        .reduce((it, each) => it.below(each), site.target.below(name))
        .read(basename(path)),
    );
  }
  await symlink(moved, join(target.name, chainName(cluster.disk.id, 1)));
  const before = await readdir(moved, { recursive: true });
  const terms = { clusterId: cluster.disk.id, branch: 1, keepMs: -1, intervalMs };
  const work = { signal: new AbortController().signal, onProgress() {} };
  await expireSegments(await scanArchive(target), terms, work);
  assert.deepEqual(await readdir(moved, { recursive: true }), before);
  assert.deepEqual(await listChains(target), []);
});

test("a target that cannot replace the sign of life gets segments instead", async () => {
  const { site, cluster, content } = await begin();
  const { replace } = MemoryTarget.prototype;
  const refusing = mock.method(
    MemoryTarget.prototype,
    "replace",
    function (this: MemoryTarget, file: string, bytes: Uint8Array) {
      return file.includes("alive")
        ? Promise.reject(new BackupError("target", "locked"))
        : replace.call(this, file, bytes);
    },
  );
  await site.run(6 * intervalMs).finally(() => refusing.mock.restore());
  assert.ok(Number(cluster.status?.ageMs) <= intervalMs);
  assert.equal(await content(site.now - 2 * intervalMs, cluster), "a=1");
});

test("times that contradict the revisions of a long segment are refused", async () => {
  const { site, cluster } = await begin();
  cluster.stop();
  const atMs = site.now + hourMs / 3;
  await site.run(hourMs);
  cluster.put("a", "later");
  cluster.skews.leader = -0.9 * hourMs;
  cluster.put("b", "1");
  cluster.start();
  await site.run(intervalMs);
  await assert.rejects(site.restore(atMs, cluster), /wrong clock/);
});

test("many restarts cost the times of expired moments, not of recent ones", () => {
  let spans: readonly ClockSpan[] = [];
  for (let segment = 1; segment <= 100; segment++) {
    const look = { segment, atMs: 200 * segment * hourMs, intervalMs, keepMs: 168 * hourMs };
    const elapsedMs = (150 - segment) * hourMs;
    spans = spansAfter(spans, { ...look, elapsedMs: null });
    spans = spansAfter(spans, { ...look, atMs: look.atMs + elapsedMs, elapsedMs });
  }
  assert.deepEqual(
    spans.slice(-3).map(({ first }) => first),
    [98, 99, 100],
  );
});

test("a segment of a dead holder that arrives between two requests is no gap", async () => {
  const claimAt = (number: number) => ({ chain: 1, branch: 1, number, stamp: `s${number}` });
  const manifestOf = (number: number) => ({ revision: number, lineage: claimAt(number) });
  for (const requestsBefore of [0, 1, 2]) {
    let requests = 0;
    const newest = (): number => (requests++ < requestsBefore ? 8 : 9);
    const store = {
      ends: async (number = newest()) => [{ ...claimAt(number), manifest: manifestOf(number) }],
      manifestAt: async ({ number }) => (number <= newest() ? manifestOf(number) : null),
    };
    const claims = { stored: claimAt(8), pending: [claimAt(9)] };
    const { ancestor, end, isOvertaken } = await findAncestry(store, claims, undefined);
    assert.deepEqual([end?.number, isOvertaken], [ancestor?.number, false]);
  }
});

test("a standby does not open at a segment that a clone has added after the final one", async () => {
  const chain = "changes-a-1";
  const final = { chain, segment: 4, stamp: "own", revision: "9" };
  const closing = { phase: "closed", number: 1, standby_id: "b", final };
  const found = { chain, applied: 5, applying: 5, stamp: "clone", needs_records: true };
  const source = { id: "a", read: async () => closing, change: async () => closing };
  const standby = {
    id: "b",
    read: async () => ({ standby: found, promotedAt: null }),
    promote: (confirm: (standby: object) => Promise<unknown>) => confirm(found),
  };
  const steps = new Switchover({ source, standby, note() {} } as never);
  await assert.rejects(steps.run(), /changes-a-1\/5, which is not the last segment/);
});
