import assert from "node:assert/strict";
import { rename, rm } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { startShell } from "../client/input/shell.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";

const patienceMs = 120_000;
const keyCount = 60;
const fill = `seq ${keyCount} | sed 's/.*/{"key":"k&","value":"v"}/' | flotilla import - --timeout 50s`;

type Run = Awaited<ReturnType<typeof startShell>>["run"];

/** Repeats `flotilla status` until its output matches, and returns the result. */
function statusWith(run: Run, pattern: RegExp) {
  return eventually(`status matches ${pattern}`, patienceMs, async () => {
    const result = await run("flotilla status");
    assert.match(result.stdout, pattern);
    return result;
  });
}

/**
 * Runs a command that repeats its request until the time is up. A short time keeps the test quick,
 * and a machine that gives no answer in that time gets more.
 */
async function answered(run: Run, command: string, seconds = 2): ReturnType<Run> {
  const result = await run(`${command} --timeout ${seconds}s`);
  const isTooSlow = result.stderr.includes("has not answered in time") && seconds < 30;
  return isTooSlow ? answered(run, command, seconds * 4) : result;
}

function listAll(url: string): Promise<unknown> {
  return eventually(`${url} lists all keys`, patienceMs, async () => {
    const response = await fetch(`${url}/v1/kv`);
    return response.ok ? response.text() : null;
  });
}

function logged(lines: readonly string[], pattern: RegExp): Promise<string> {
  return eventually(`a log line matches ${pattern}`, patienceMs, () =>
    Promise.resolve(lines.find((line) => pattern.test(line)) ?? null),
  );
}

test("after a start without its mount at factor 1, the messages lead back to all data", async (context) => {
  const options = { nodes: 3, shards: 3, replicationFactor: 1 };
  const { cluster, urls, directory, lines } = await startCluster(context, options);
  const { run } = await startShell(context, urls[0] ?? "");
  assert.equal((await run(fill)).code, 0);
  const healthy = await statusWith(run, /All nodes and shards work/);
  assert.match(healthy.stdout, /No redundancy: only one copy of shards/);
  assert.equal(healthy.code, 0);

  const [mountPoint, disk] = [join(directory, "n3"), join(directory, "disk")];
  await cluster.stop("n3");
  await rename(mountPoint, disk);
  await cluster.restart("n3");
  const advice = /^n3 .*does not admit this empty.*stop n3, check --data and the mount/;
  await logged(lines, advice);
  // The command reads the table and the findings one after the other.
  const broken = await statusWith(run, /data of a majority is gone[^]*^n3 +no data/m);
  assert.match(broken.stdout, /without its mount, start it with its own directory/);
  assert.equal(broken.code, 5);
  const salvage = await answered(run, "flotilla export --stale > rest.ndjson");
  assert.equal(salvage.code, 5);
  const [, saved] =
    /no replica of shard \d can be read\n.* it has (\d+) keys/.exec(salvage.stderr) ?? [];
  assert.ok(Number(saved) > 0 && Number(saved) < keyCount, salvage.stderr);
  const refused = await run("wc -l < rest.ndjson; flotilla import rest.ndjson");
  assert.equal(refused.stdout.split("\n")[0], saved);
  assert.match(refused.stderr, /the export is incomplete/);

  await cluster.stop("n3");
  await rm(mountPoint, { recursive: true });
  await rename(disk, mountPoint);
  await cluster.restart("n3");
  await statusWith(run, /All nodes and shards work/);
  assert.equal(
    (await run("flotilla export --timeout 50s | wc -l")).stdout.trim(),
    String(keyCount),
  );
});

test("after two of five disks are wiped, all messages name the recovery", async (context) => {
  const { cluster, urls, directory, lines } = await startCluster(context, { nodes: 5, shards: 4 });
  const { run } = await startShell(context, urls[0] ?? "");
  assert.equal((await run(fill)).code, 0);
  // Each node reads from its own replicas, which then have all writes.
  await Promise.all(urls.map((url) => listAll(url)));
  const shards = JSON.parse((await run("flotilla shards -o json --timeout 50s")).stdout) as {
    voters: string[];
  }[];
  const wiped =
    shards
      .at(-1)
      ?.voters.filter((id) => id !== "n1")
      .slice(0, 2) ?? [];
  await Promise.all(wiped.map((id) => cluster.kill(id)));
  const away = await statusWith(run, /until a majority of their nodes is back/);
  assert.doesNotMatch(away.stdout, /is gone/);

  for (const id of wiped) {
    await rm(join(directory, id), { recursive: true });
    await cluster.restart(id);
  }
  await eventually("status names both nodes and the remedy", patienceMs, async () => {
    const { stdout } = await run("flotilla status");
    assert.match(stdout, /data of a majority is gone.*\n.*`flotilla recover plan`/);
    assert.match(stdout, new RegExp(`is gone from ${wiped.sort().join(", ")}`));
    assert.doesNotMatch(stdout, /is back|not reachable/);
    return stdout;
  });
  await logged(lines, /^n1 .*data of a majority is gone.*flotilla recover plan/);
  const listing = await answered(run, "flotilla export");
  assert.match(listing.stderr, /data of a majority is gone.*`flotilla recover plan`/);
  const salvage = await run("flotilla export --stale --timeout 50s | wc -l");
  assert.deepEqual([salvage.code, salvage.stdout.trim()], [0, String(keyCount)]);
});
