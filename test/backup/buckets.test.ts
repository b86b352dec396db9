// Backups in a bucket that costs money, is slow, or refuses single objects.
import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { describe, test, type TestContext } from "node:test";
import { setImmediate } from "node:timers/promises";
import { storeIn } from "../../server/control/backup/schedule/target-store.ts";
import { chainIn, readSignOfLife } from "../../storage/backup/archive/chains.ts";
import { BackupError } from "../../storage/backup/targets/backup-error.ts";
import { takeInventory } from "../../storage/backup/archive/inventory.ts";
import { decodeManifest, encodeManifest } from "../../storage/backup/files/manifest.ts";
import { intervalMs, type ModelCluster } from "../sim/archive/model-cluster.ts";
import { Site } from "../sim/archive/site.ts";
import { MemoryTarget } from "../sim/node/memory-target.ts";

const minuteMs = 60_000;
const chain = "changes-1ccccccccccc-1";

/** Returns a site whose cluster has stored some values of `a`, of which the last is 1. */
async function begin(settings: Partial<ModelCluster["settings"]> = {}) {
  const site = new Site();
  const cluster = site.found();
  Object.assign(cluster.settings, settings);
  cluster.put("a", "0");
  cluster.start();
  /** Stores some segments. The last one sets `a` to this value. */
  const work = async (value: string, segments = 3) => {
    for (let left = segments; left > 0; left--) {
      cluster.put("a", left === 1 ? value : `${left}`);
      await site.run(intervalMs);
    }
  };
  await work("1");
  const latest = async () => (await site.restore("latest")).content;
  const bases = () => site.target.paths().filter((path) => /^2026.*json$/.test(path));
  return { site, cluster, work, latest, bases };
}

/** Makes the target answer as Amazon does, for the files that are in `paths` at that time. */
function refuse(context: TestContext, method: "read" | "remove", name: string, paths: string[]) {
  const original = MemoryTarget.prototype[method] as (...words: unknown[]) => never;
  const refusing = function (this: MemoryTarget, file: string, ...rest: unknown[]) {
    const path = `${this.name}/${file}`.slice("/archive/".length);
    if (!paths.includes(path)) {
      return original.call(this, file, ...rest);
    }
    const cause = { name, $metadata: { httpStatusCode: 403 } };
    const error = new BackupError("target", `${path} is refused (${name})`, cause);
    return method === "read" ? assert.fail(error) : Promise.reject(error);
  };
  return context.mock.method(MemoryTarget.prototype, method, refusing as never).mock;
}

test("a list that takes longer than a caller waits goes to the next callers", async (context) => {
  context.mock.timers.enable({ apis: ["setTimeout", "Date"] });
  context.mock.method(performance, "now", () => Date.now());
  let delayMs = 3000;
  const slow = new MemoryTarget().behind(async (_kind, effect) => {
    await new Promise((resolve) => setTimeout(resolve, delayMs));
    return effect();
  });
  const store = storeIn(slow, null);
  const askAndWait = async (seconds: number) => {
    const answer = store.inventory().then(() => "list", String);
    for (let left = seconds; left > 0; left--) {
      context.mock.timers.tick(1000);
      await setImmediate();
    }
    return answer;
  };
  assert.match(await askAndWait(15), /is slow/);
  assert.deepEqual([await askAndWait(15), await askAndWait(15)], ["list", "list"]);
  delayMs = 1e9;
  assert.equal(await askAndWait(600), "list");
  assert.match(await askAndWait(15), /is slow/, "an old list does not hide an outage for ever");
});

test("an unreadable folder may have keys only if it has the name of a backup", async (context) => {
  context.mock.method(MemoryTarget.prototype, "read", () => {
    throw new BackupError("target", "permission denied");
  });
  const found = [];
  for (const name of ["lost+found", "20260303T104510Z-5bac58ad5c76-1"]) {
    const target = new MemoryTarget();
    await target.below(name).publish("manifest.json", Buffer.from("{}"));
    found.push(await storeIn(target, null).hasKeys());
  }
  assert.deepEqual(found, [false, true]);
});

test("a sign of life that fails slowly holds no segment back", async (context) => {
  const { site, cluster, work, latest } = await begin();
  const { replace } = MemoryTarget.prototype;
  const failing = async function (this: MemoryTarget, file: string, bytes: Uint8Array) {
    if (!file.includes("alive")) {
      return replace.call(this, file, bytes);
    }
    await site.time.pause(90_000);
    throw new BackupError("target", "status 500");
  };
  const { mock } = context.mock.method(MemoryTarget.prototype, "replace", failing);
  for (let round = 0; round < 60; round++) {
    await (round % 20 < 10 ? site.run(intervalMs) : work(`${round}`, 1));
    assert.ok(Number(cluster.status?.ageMs) < 2 * intervalMs, `round ${round}`);
  }
  await site.run(intervalMs);
  assert.equal(await latest(), "a=59");
  mock.restore();
  await site.run(12 * minuteMs);
  const before = site.target.paths();
  await site.run(minuteMs);
  assert.deepEqual(site.target.paths(), before, "signs take the place of segments again");
});

describe("An idle cluster", () => {
  test("sends at most 30,000 requests a day, and a sign of life in each interval", async () => {
    const { site, cluster } = await begin();
    let requests = 0;
    site.gate = async (_kind, effect) => (requests++, effect());
    for (let hour = 0; hour < 24; hour++) {
      await site.run(60 * minuteMs + 1000);
      const sign = await readSignOfLife(chainIn(site.target, chain) ?? assert.fail(), {});
      assert.ok(site.now - Number(sign?.untilMs) <= intervalMs);
      assert.equal(sign?.manifest.lineage?.interval_ms, intervalMs);
    }
    assert.ok(requests <= 30_000, `${requests} requests`);
    assert.equal(cluster.status?.hasPoint, true);
  });

  test("still notices damage, a clone, and its next write", async () => {
    const { site, cluster, work, latest, bases } = await begin();
    await site.run(30 * minuteMs);
    site.target.damage(site.target.paths().find((path) => /^2026.*data/.test(path)) ?? "");
    await site.run(30 * minuteMs);
    assert.equal(bases().length, 2);
    await work("2", 1);
    assert.equal(await latest(), "a=2");
    await site.run(30 * minuteMs);
    const clone = cluster.copy();
    clone.put("a", "clone");
    clone.start();
    await site.run(intervalMs + 2000);
    assert.match(cluster.events.join(), /older copy/);
  });
});

for (const name of ["InvalidObjectState", "AccessDenied"]) {
  describe(`If the bucket answers ${name}`, () => {
    test("for any one object, backups and restores go on", async (context) => {
      for (let [at, count] = [0, 1]; at < count; at++) {
        const { site, cluster, work, latest } = await begin();
        const paths = site.target.paths();
        count = paths.length;
        const refusal = refuse(context, "read", name, paths.slice(at, at + 1));
        await site.run(6 * intervalMs);
        await work("2");
        cluster.stop();
        cluster.start();
        await work("3", 6);
        assert.equal(await latest().catch(String), "a=3", paths[at]);
        assert.equal(cluster.status?.obstacle, null, paths[at]);
        refusal.restore();
      }
    });

    test("for all old objects, only the moments that need them fail", async (context) => {
      const { site, cluster, work, latest, bases } = await begin({ backupInterval: minuteMs });
      cluster.put("a", "lost");
      cluster.overflow();
      await work("2", 40);
      const [oldMs, kept] = [site.now - 2 * intervalMs, bases().slice(0, 1)];
      const old = site.target.paths().filter((path) => !/-2\/\.alive/.test(path));
      await work("3", 14);
      const refusal = refuse(context, "read", name, old);
      cluster.stop();
      cluster.start();
      await work("4", 14);
      assert.equal(await latest(), "a=4");
      assert.deepEqual([cluster.status?.obstacle, cluster.disk.ledger.failure], [null, null]);
      await assert.rejects(site.restore(oldMs), new RegExp(name));
      assert.match((await takeInventory(site.target)).continuous?.problems.join() ?? "", /refused/);
      refusal.restore();
      assert.deepEqual(bases().slice(0, 1), kept);
      assert.match((await site.restore(oldMs)).content, /^a=/);
    });

    test("for the data of the newest base, a restore uses an earlier one", async (context) => {
      const { site, cluster, work, latest } = await begin();
      await cluster.backUp("monday");
      await work("2");
      const data = site.target.paths().filter((path) => path.startsWith("monday/data"));
      refuse(context, "read", name, data);
      assert.equal(await latest(), "a=2");
    });

    test("for the newest segment, no restore takes an older state instead", async (context) => {
      const { site, cluster, latest } = await begin();
      cluster.stop();
      refuse(context, "read", name, site.target.paths().slice(-1));
      await assert.rejects(latest(), new RegExp(name));
    });
  });
}

describe("Retention deletes the rest", () => {
  const settings = { backupInterval: minuteMs, backupContinuousDays: 120 / 86_400 };

  for (const [method, name, pattern] of [
    ["remove", "AccessDenied", /000000002\/manifest/],
    ["remove", "AccessDenied", /000000002\/data/],
    ["read", "AccessDenied", /^2026.*json/],
    ["read", "InvalidObjectState", /00000000\d\//],
  ] as const) {
    test(`if it cannot ${method} ${pattern.source}`, async (context) => {
      const { site, cluster, work, latest, bases } = await begin(settings);
      const stuck = site.target.paths().filter((path) => pattern.test(path));
      refuse(context, method, name, stuck);
      await work("2", 60);
      const segments = site.target.paths().filter((path) => /^changes.*manifest/.test(path));
      assert.ok(segments.length < 30 && bases().length < 6, `${segments.length} segments`);
      assert.equal(await latest(), "a=2");
      const reason = cluster.disk.ledger.failure?.reason ?? "";
      assert.match(reason, method === "remove" ? /could not be deleted.*000000002/ : /^$/);
    });
  }
});

test("inspections read a large base in parts, and find its damage", async () => {
  const { site, cluster, work, bases } = await begin();
  const folder = site.target.below(bases()[0]?.split("/")[0] ?? "");
  const [stored = Buffer.of()] = await Array.fromAsync(folder.read("manifest.json"));
  const manifest = decodeManifest("", Buffer.from(stored));
  const content = Buffer.alloc(65 * 1024 * 1024, randomBytes(1001));
  const sha256 = createHash("sha256").update(content).digest("hex");
  const name = manifest.files[0]?.name ?? "";
  const files = [{ name, bytes: content.length, sha256 }];
  await folder.replace(name, content);
  await folder.replace("manifest.json", encodeManifest({ ...manifest, files }, null));
  let bytesMax = 0;
  site.gate = async (_kind, effect) => {
    const result = effect();
    bytesMax = Math.max(bytesMax, result instanceof Uint8Array ? result.length : 0);
    return result;
  };
  await work("2", 60);
  assert.deepEqual([bases().length, bytesMax], [1, 4 * 1024 * 1024]);
  folder.damage(name);
  await work("3", 110);
  assert.match(cluster.events.join(), /takes a new base.*checksum/);
});
