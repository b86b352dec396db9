// Real nodes and commands: a source finds the record of a promotion in an encrypted target.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { startCluster } from "../support/cluster.ts";
import { contextsIn, flotillaWith, launchFlotilla } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { root } from "../tiers.ts";

test("a promotion closes its source, running or not, and that becomes the standby", async (context) => {
  const folder = await mkdtemp(join(tmpdir(), "flotilla-promotion-"));
  const target = join(folder, "backups");
  const keyFile = join(folder, "key");
  await writeFile(keyFile, randomBytes(32).toString("hex"));
  const key = `--key-file=${keyFile}`;
  const flags = [
    `--backup-target=${target}`,
    `--backup-key-file=${keyFile}`,
    "--backup-continuous",
    "--backup-segment-interval=1s",
  ];
  const start = async () => {
    const { cluster, urls } = await startCluster(context, {
      nodes: 1,
      shards: 1,
      replicationFactor: 1,
      flags,
    });
    const url = urls[0] ?? "";
    const get = async (path: string) => (await fetch(url + path)).json();
    const put = async () => (await fetch(`${url}/v1/kv/k`, { method: "PUT", body: "1" })).ok;
    const id: string = (await get("/v1/cluster")).cluster_id;
    return { cluster, url, get, put, id };
  };
  const [source, first, next] = await Promise.all([start(), start(), start()]);
  context.after(() => rm(folder, { recursive: true, force: true }));
  type Side = typeof source;
  const flotilla = async (expected: number, side: Side, ...words: string[]) => {
    const { code, stdout, stderr } = await flotillaWith(folder)(
      ...words,
      `--endpoints=${side.url}`,
    );
    assert.equal(code, expected, `${words.join(" ")}\n${stdout}${stderr}`);
    return stdout + stderr;
  };
  const follow = async (side: Side, of: Side, ...options: string[]) => {
    const since = new Date().toJSON();
    await eventually("a point", limits.jobMs, async () => {
      const { continuous } = await of.get("/v1/backups");
      return continuous.point_at > since || null;
    });
    const words = ["restore", target, "--follow", key, `--cluster=${of.id}`, ...options];
    const place = { cwd: root, env: contextsIn(folder) };
    const follower = launchFlotilla(context, [...words, `--endpoints=${side.url}`], place);
    await follower.says("The standby has the state");
    follower.kill();
  };
  assert.ok(await source.put());

  await follow(first, source);
  assert.match(await flotilla(1, first, "promote", key), /still runs.*--drill.*--close-source/);
  assert.deepEqual([await source.put(), await first.put()], [true, false]);
  await flotilla(0, first, "promote", key, "--close-source");
  await eventually("the closing", limits.jobMs, async () => !(await source.put()) || null);
  await first.cluster.kill("n1");
  await flotilla(0, source, "switchover", "--overrule");
  assert.ok(await source.put());

  await follow(next, source);
  await source.cluster.kill("n1");
  await flotilla(0, next, "promote", key, `--cluster=${source.id}`);
  await source.cluster.restart("n1");
  await source.cluster.ready(limits.settleMs);
  assert.equal(await source.put(), false);
  assert.match(JSON.stringify(await source.get("/v1/health")), /writes_closed.*--overrule/);
  assert.match(await flotilla(1, source, "switchover", `--to=${next.url}`, key), /may lack/);

  await follow(source, next, "--after-promotion");
  await flotilla(0, next, "switchover", `--to=${source.url}`, key);
  await source.cluster.kill("n1");
  await source.cluster.restart("n1");
  await source.cluster.ready(limits.settleMs);
  assert.deepEqual([await source.put(), await next.put()], [true, false]);
});
