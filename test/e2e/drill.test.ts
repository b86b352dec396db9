// Real nodes and commands: `promote --drill` leaves the target of its source as it is.
import assert from "node:assert/strict";
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { startCluster } from "../support/cluster.ts";
import { contextsIn, flotillaWith, launchFlotilla } from "../support/command.ts";
import { until } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const intervalMs = 300;

async function startNode(context: TestContext, flags: string[]) {
  const options = { nodes: 1, shards: 1, replicationFactor: 1, flags };
  const { cluster, urls } = await startCluster(context, options);
  const url = urls[0] ?? "";
  const get = async (path: string) => (await fetch(url + path)).json();
  const put = async () => (await fetch(`${url}/v1/kv/k`, { method: "PUT", body: "1" })).ok;
  return { cluster, url, get, put };
}

test("a drill stores nothing in the target, and its source stays open after a crash", async (context) => {
  const folder = await temporaryDirectory(context);
  const target = join(folder, "backups");
  const flags = [`--backup-target=${target}`, "--backup-continuous"];
  flags.push(`--backup-segment-interval=${intervalMs}ms`);
  const source = await startNode(context, flags);
  const drill = await startNode(context, [...flags, "--await-restore"]);
  assert.ok(await source.put());
  await until("a point", async () =>
    Boolean((await source.get("/v1/backups")).continuous.point_at),
  );
  const words = ["restore", target, "--follow", `--endpoints=${drill.url}`];
  const follower = launchFlotilla(context, words, { env: contextsIn(folder) });
  await follower.says("The standby has the state");

  // The source is away during the promotion, so a record would certainly close it.
  await source.cluster.kill("n1");
  const before = await readdir(target, { recursive: true });
  const promoted = await flotillaWith(folder)("promote", "--drill", `--endpoints=${drill.url}`);
  assert.equal(promoted.code, 0, promoted.stderr);
  assert.doesNotMatch(promoted.stderr, /Warning/);
  assert.ok(await drill.put());
  await delay(5 * intervalMs);
  await drill.cluster.kill("n1");
  await drill.cluster.restart("n1");
  await drill.cluster.ready(limits.settleMs);
  await delay(5 * intervalMs);
  assert.deepEqual(await readdir(target, { recursive: true }), before);
  assert.match(JSON.stringify(await drill.get("/v1/backups")), /is a drill/);

  await source.cluster.restart("n1");
  await source.cluster.ready(limits.settleMs);
  assert.ok(await source.put());
});
