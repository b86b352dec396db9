import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import type { Finding } from "../../cluster/health/verdict.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

test("a leader without memory for locks has a finding while another node's client is refused", async (context) => {
  const flags = ["--memory-budget=512MiB", "--key-bytes-max=4KiB", "--request-timeout-ms=60000"];
  const { cluster, urls } = await startCluster(context, { shards: 1, flags });
  let locks = 0;
  const lock = async (url: string): Promise<Response> => {
    const name = String(locks++).padEnd(4000, "-");
    const body = JSON.stringify({ owner: "a", ttl: "1h" });
    const answer = await fetch(`${url}/v1/locks/${name}`, { method: "POST", body });
    assert.match(await answer.text(), answer.ok ? /token/ : /deadlines/);
    return answer;
  };
  const findingAt = async (url: string): Promise<Finding | null> => {
    const { findings } = (await (await fetch(`${url}/v1/health`)).json()) as {
      findings: Finding[];
    };
    return findings.find(({ code }) => code === "limit_reached") ?? null;
  };
  const fill = async (url: string): Promise<void> => {
    while ((await lock(url)).ok) {}
  };
  await Promise.all(Array.from({ length: 30 }, (_, at) => fill(urls[at % 3] ?? "")));

  const written = await fetch(`${urls[0]}/v1/kv/plain`, { method: "PUT", body: "1" });
  assert.equal(written.status, 201);
  const leader = written.headers.get("flotilla-served-by");
  const [asked = "", other = ""] = urls.filter((_, at) => cluster.nodes[at]?.id !== leader);
  const finding = await eventually("the finding", limits.settleMs, async () => {
    assert.equal((await lock(asked)).status, 503);
    await delay(1000);
    return findingAt(other);
  });
  assert.match(finding.detail, new RegExp(`shard 1 on ${leader}: the memory for deadlines`));
  assert.match(finding.next, /--memory-budget/);
  const metrics = await (await fetch(`${asked}/metrics`)).text();
  assert.match(metrics, /^flotilla_limit_refusals_total\{limit="deadlines"\} [1-9]/m);
  assert.match(metrics, /^flotilla_health_findings\{code="limit_reached".*\} 1$/m);

  await eventually(
    "the end of the finding",
    limits.jobMs,
    async () => (await findingAt(other)) === null || null,
  );
});
