import assert from "node:assert/strict";
import { test } from "node:test";
import { startCluster } from "../support/cluster.ts";

interface Slow {
  readonly request_id: string;
  readonly duration_ms: number;
  readonly stages_ms: Readonly<Record<string, number>>;
}

test("the list of slow requests", async (context) => {
  const flags = ["--slow-request-ms=1"];
  const options = { nodes: 1, shards: 2, replicationFactor: 1, flags };
  const { urls } = await startCluster(context, options);
  const send = async (id: string, method: string, path: string, body?: string, accept = "*/*") => {
    const type = body?.startsWith("{") ? { "content-type": "application/json" } : {};
    const headers = { "x-request-id": id, accept, ...type };
    const answer = await fetch(`${urls[0]}${path}`, { method, headers, body: body ?? null });
    return { status: answer.status, text: await answer.text() };
  };
  const listed = async (): Promise<readonly Slow[]> =>
    JSON.parse((await send("list", "GET", "/v1/debug/slow")).text).requests;

  await context.test("has no stage that is longer than its request", async () => {
    await Promise.all(Array.from({ length: 50 }, (_, at) => send("put", "PUT", `/v1/kv/a/${at}`)));
    await send("deletion", "DELETE", "/v1/kv?prefix=a/");
    const deletion = (await listed()).find(({ request_id: id }) => id === "deletion");
    assert.ok(deletion?.stages_ms["raft"] !== undefined);
    for (const [stage, ms] of Object.entries(deletion.stages_ms)) {
      assert.ok(ms <= deletion.duration_ms, `${stage}: ${ms} of ${deletion.duration_ms} ms`);
    }
  });

  await context.test("has no stream, no wait and no transfer", async () => {
    await send("holder", "POST", "/v1/locks/l", '{"owner":"a","ttl":"1m"}');
    const requests: readonly (readonly [number, string, string, string?, string?])[] = [
      [200, "GET", "/v1/events?timeout=50ms"],
      [200, "GET", "/v1/watch?prefix=a&timeout=50ms"],
      [404, "GET", "/v1/kv/missing?wait=50ms"],
      [423, "POST", "/v1/locks/l?wait=500ms", '{"owner":"b","ttl":"1m"}'],
      [201, "PUT", "/v1/kv/large", "x".repeat(3 << 20)],
      [200, "GET", "/v1/kv/large"],
      [200, "GET", "/v1/kv?prefix=a", "", "application/x-ndjson"],
      [200, "POST", "/v1/backups"],
    ];
    const statuses: number[] = [];
    for (const [at, [, method, path, body, accept]] of requests.entries()) {
      statuses.push((await send(`lasting-${at}`, method, path, body || undefined, accept)).status);
    }
    const lasting = (await listed()).filter(({ request_id: id }) => id.startsWith("lasting"));
    assert.deepEqual(
      { statuses, lasting },
      { statuses: requests.map(([status]) => status), lasting: [] },
    );
  });

  await context.test("leaves out the same requests as the metric of latency", async () => {
    const counted = async (metric: string): Promise<number> => {
      const { text } = await send("scrape", "GET", "/metrics");
      const series = new RegExp(`^flotilla_${metric}_count\\{method="POST".* (\\d+)$`, "gm");
      return [...text.matchAll(series)].reduce((sum, [, count]) => sum + Number(count), 0);
    };
    // Of the lock's holder, its waiter and the backup, only the holder has not waited.
    assert.equal(await counted("http_request_duration_seconds"), 3);
    assert.equal(await counted("http_latency_seconds"), 1);
  });
});
