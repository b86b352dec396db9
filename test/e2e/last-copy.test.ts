import assert from "node:assert/strict";
import { rename, rm } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import type { Finding } from "../../cluster/health/verdict.ts";
import { startShell } from "../client/input/shell.ts";
import { getJson } from "../support/cluster-view.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

const keyCount = 60;
const patient = `--timeout ${limits.settleMs}ms`;
/** For commands that cannot succeed, and repeat their request until the time is up. */
const brief = "--timeout 5s";
const fill = `seq ${keyCount} | sed 's/.*/{"key":"k&","value":"v"}/' | flotilla import - ${patient}`;

/** Waits until the findings of a node, without mere risks, are in the state that `what` names. */
function diagnosed(url: string, what: string, isIt: (findings: readonly Finding[]) => boolean) {
  return eventually(what, limits.settleMs, async () => {
    const { findings } = await getJson<{ findings: Finding[] }>(`${url}/v1/health`);
    return isIt(findings.filter(({ severity }) => severity !== "risk")) || null;
  });
}

function has(findings: readonly Finding[], code: string): boolean {
  return findings.some((finding) => finding.code === code);
}

function listAll(url: string): Promise<unknown> {
  return eventually(`${url} lists all keys`, limits.settleMs, async () => {
    const response = await fetch(`${url}/v1/kv`);
    return response.ok ? response.text() : null;
  });
}

function logged(lines: readonly string[], pattern: RegExp): Promise<string> {
  return eventually(`a log line matches ${pattern}`, limits.settleMs, () =>
    Promise.resolve(lines.find((line) => pattern.test(line)) ?? null),
  );
}

test("after a start without its mount at factor 1, the messages lead back to all data", async (context) => {
  const options = { nodes: 3, shards: 3, replicationFactor: 1 };
  const { cluster, urls, directory, lines } = await startCluster(context, options);
  const [url = ""] = urls;
  const { run } = await startShell(context, url);
  assert.equal((await run(fill)).code, 0);
  await diagnosed(url, "a healthy cluster", (findings) => findings.length === 0);
  const healthy = await run("flotilla status");
  assert.match(healthy.stdout, /All nodes and shards work/);
  assert.match(healthy.stdout, /No redundancy: only one copy of shards/);
  assert.equal(healthy.code, 0);

  const [mountPoint, disk] = [join(directory, "n3"), join(directory, "disk")];
  await cluster.stop("n3");
  await rename(mountPoint, disk);
  await cluster.restart("n3");
  const advice = /^n3 .*does not admit this empty.*stop n3, check --data and the mount/;
  await logged(lines, advice);
  await diagnosed(url, "lost data", (findings) => has(findings, "data_lost"));
  const broken = await run("flotilla status");
  assert.match(broken.stdout, /data of a majority is gone[^]*^n3 +no data/m);
  assert.match(broken.stdout, /without its mount, start it with its own directory/);
  assert.equal(broken.code, 5);
  const salvage = await run(`flotilla export --stale ${brief} > rest.ndjson`);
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
  await diagnosed(url, "a healthy cluster", (findings) => findings.length === 0);
  assert.match((await run("flotilla status")).stdout, /All nodes and shards work/);
  assert.equal((await run(`flotilla export ${patient} | wc -l`)).stdout.trim(), String(keyCount));
});

test("after two of five disks are wiped, all messages name the recovery", async (context) => {
  const { cluster, urls, directory, lines } = await startCluster(context, { nodes: 5, shards: 4 });
  const [url = ""] = urls;
  const { run } = await startShell(context, url);
  assert.equal((await run(fill)).code, 0);
  // Each node reads from its own replicas, which then have all writes.
  await Promise.all(urls.map(listAll));
  const shards = JSON.parse((await run(`flotilla shards -o json ${patient}`)).stdout) as {
    voters: string[];
  }[];
  const wiped =
    shards
      .at(-1)
      ?.voters.filter((id) => id !== "n1")
      .slice(0, 2) ?? [];
  await Promise.all(wiped.map((id) => cluster.kill(id)));
  await diagnosed(url, "a lost majority", (findings) => has(findings, "majority_lost"));
  const away = await run("flotilla status");
  assert.match(away.stdout, /until a majority of their nodes is back/);
  assert.doesNotMatch(away.stdout, /is gone/);

  for (const id of wiped) {
    await rm(join(directory, id), { recursive: true });
    await cluster.restart(id);
  }
  await diagnosed(url, "both nodes are connected, without data", (findings) => {
    const isAway = has(findings, "node_unreachable") || has(findings, "majority_lost");
    return has(findings, "data_lost") && !isAway;
  });
  const { stdout } = await run("flotilla status");
  assert.match(stdout, /data of a majority is gone.*\n.*`flotilla recover plan`/);
  assert.match(stdout, new RegExp(`is gone from ${wiped.sort().join(", ")}`));
  assert.doesNotMatch(stdout, /is back|not reachable/);
  await logged(lines, /^n1 .*data of a majority is gone.*flotilla recover plan/);
  const listing = await run(`flotilla export ${brief}`);
  assert.match(listing.stderr, /data of a majority is gone.*`flotilla recover plan`/);
  const salvage = await run(`flotilla export --stale ${patient} | wc -l`);
  assert.deepEqual([salvage.code, salvage.stdout.trim()], [0, String(keyCount)]);
});
