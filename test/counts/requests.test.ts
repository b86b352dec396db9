// A loss of a tenth hides in the noise of a benchmark. These counts show it in its own commit.
import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { test, type TestContext } from "node:test";
import { measure, type Work } from "./meter.ts";

const { startServer } = await import("../server/support.ts");
const { withCall } = await import("../sim/node/calls.ts");
const { ScriptedCluster } = await import("../sim/node/scripted-cluster.ts");
const { SimulatedDatabase } = await import("../sim/node/simulated-database.ts");
const { bytes, make } = await import("../support/shard-harness.ts");

const file = new URL("expected.json", import.meta.url);
const expected: Record<string, Record<string, number>> = JSON.parse(readFileSync(file, "utf8"));
const value = "x".repeat(256);
const skip = !process.version.startsWith("v26.") && "the counts are those of Node 26";

/**
 * Compares the counts for each request with the expected ones. Each is the lowest of three rounds,
 * because V8 sometimes enlarges a table of its own. `others` returns further running totals.
 */
async function check(
  context: TestContext,
  name: string,
  requests: number,
  sendAll: () => Promise<void>,
  others: () => Record<string, number>,
): Promise<void> {
  const found: Record<string, number> = {};
  let work: Work | undefined;
  await sendAll();
  for (let round = 0; round < 3; round++) {
    const before = others();
    work = await measure(sendAll);
    const totals = { calls: sumOf(work.calls), bytes: sumOf(work.bytes), promises: work.promises };
    for (const [what, total] of Object.entries({ ...totals, ...others() })) {
      const count = Number(((total - (before[what] ?? 0)) / requests).toPrecision(3));
      found[what] = Math.min(count, found[what] ?? Infinity);
    }
  }
  if (process.env["UPDATE"] === "1") {
    expected[name] = found;
    writeFileSync(file, `${JSON.stringify(expected, null, 2)}\n`);
  }
  const changed = Object.entries(found).flatMap(([what, count]) => {
    const before = expected[name]?.[what] ?? NaN;
    // Only the bytes are sampled.
    const tolerance = what === "bytes" ? 0.06 : 0.03;
    return Math.abs(count - before) <= tolerance * before ? [] : `${what}: ${before} -> ${count}`;
  });
  for (const what of changed.length > 0 ? (["calls", "bytes"] as const) : []) {
    for (const [path, total] of [...(work?.[what] ?? [])]
      .sort((a, b) => b[1] - a[1])
      .slice(0, 15)) {
      context.diagnostic(`${Math.round(total / requests)} ${what} in ${path}`);
    }
  }
  assert.deepEqual(changed, [], `${name}: ${changed.join(", ")}. If intended, run with UPDATE=1.`);
}

function sumOf(counts: Work["calls"]): number {
  return [...counts.values()].reduce((sum, count) => sum + count, 0);
}

test("a put and a get cost three nodes as much as before", { skip }, async (context) => {
  const cluster = await ScriptedCluster.start(3, { shards: 8 });
  await cluster.pass(10_000);
  const { signal } = new AbortController();
  const batches = context.mock.method(SimulatedDatabase.prototype, "batch");
  for (const type of ["put", "get"] as const) {
    const requests = type === "put" ? 60 : 180;
    const sendAll = async (): Promise<void> => {
      for (let at = 0; at < requests; at++) {
        const name = `n${1 + (at % 3)}`;
        const key = `key${at % 60}`;
        const send = (node: Parameters<typeof withCall>[0]) =>
          withCall<unknown>(node, cluster.context(name), signal, (call) =>
            type === "put"
              ? node.keyspace.execute(make.put(key, value), call)
              : node.keyspace.query({ type, key: bytes(key) }, { type: "linearizable" }, call),
          );
        await cluster.run(name, send, 1000);
      }
      // Followers apply their entries later.
      await cluster.pass(type === "put" ? 200 : 0);
    };
    await check(context, `${type} in a cluster`, requests, sendAll, () => ({
      frames: cluster.frames,
      diskWrites: batches.mock.callCount(),
    }));
    await cluster.pass(5000);
  }
});

test("a put and a get cost the HTTP port as much as before", { skip }, async (context) => {
  // Requests take other paths when time passes, and a busy machine must not decide that.
  const nowMs = performance.now();
  performance.now = () => nowMs;
  const server = await startServer();
  const socket = connect((await server.listen()).port, "127.0.0.1");
  context.after(() => {
    socket.destroy();
    return server.close();
  });
  const requests = 180;
  for (const method of ["PUT", "GET"]) {
    const body = method === "PUT" ? `Content-Length: ${value.length}\r\n\r\n${value}` : "\r\n";
    const sendAll = async (): Promise<void> => {
      for (let at = 0; at < requests; at++) {
        socket.write(`${method} /v1/kv/key${at} HTTP/1.1\r\nHost: 127.0.0.1\r\n${body}`);
        const [answer] = await once(socket, "data");
        assert.equal(answer.toString("latin1", 0, 11), "HTTP/1.1 20");
      }
    };
    await check(context, `${method.toLowerCase()} over HTTP`, requests, sendAll, systemCalls);
  }
});

/** Returns the reads and writes of the main thread, if the system counts them. */
function systemCalls(): Record<string, number> {
  const path = "/proc/thread-self/io";
  const counts = existsSync(path) && /syscr: (\d+)\nsyscw: (\d+)/.exec(readFileSync(path, "utf8"));
  const total = counts ? Number(counts[1]) + Number(counts[2]) : 0;
  return total > 0 ? { readsAndWrites: total } : {};
}
