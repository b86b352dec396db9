import assert from "node:assert/strict";
import { createServer } from "node:http";
import { test, type TestContext } from "node:test";
import { shardNames } from "../../cluster/health/format.ts";
import { ShardId } from "../../cluster/types.ts";
import { shardNames as serverShardNames } from "../../server/control/recovery/census/last-copy.ts";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { commandSource } from "../support/command.ts";
import { run } from "../support/run.ts";
import { listen } from "../support/sockets.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const voters = ["n1", "n2", "n3"];

/** Starts a stand-in for n1 that describes a cluster, and returns a runner of commands. */
async function start(
  context: TestContext,
  level: number,
  nodes: object[],
  learners: string[][] = [],
) {
  const server = createServer((request, response) => {
    const cluster = {
      ...{ cluster_id: "c", node_id: "n1", epoch: "1", feature_level: level },
      nodes: nodes.map((node, at) => ({
        ...{ node_id: `n${at + 1}`, http_address: address, state: "active", is_connected: true },
        ...{ zone: "", role: "voter", feature_level: newestFeatureLevel, ...node },
      })),
      shards: [0, 1].map((shard) => ({
        shard,
        leader: "n1",
        voters,
        learners: learners[shard] ?? [],
        empty_voters: [],
        local: null,
        ...(shard === 1 && { namespace: "app" }),
      })),
    };
    const document = {
      "/v1/cluster": cluster,
      "/v1/shards/1/transfer?to=n3": {},
      "/v1/nodes": { nodes: [] },
      "/v1/jobs": { jobs: [] },
      "/v1/backups": { schedule: null, last_backup: null, running: null, last_failure: null },
    }[request.url ?? ""];
    response.writeHead(document === undefined ? 404 : 200);
    response.end(JSON.stringify(document ?? { code: "no_such_route", detail: "no such route" }));
  });
  const address: string = await listen(context, server);
  const cwd = await temporaryDirectory(context);
  return async (...args: string[]) => {
    const all = [commandSource, ...args, "--endpoints", address, "--timeout", "1m"];
    const { code, stdout, stderr } = await run(process.execPath, all, { cwd, env: { HOME: cwd } });
    return `${stdout}${stderr}exit ${code}`;
  };
}

test("status names the nodes as unexamined if none gives a verdict", async (context) => {
  const run = await start(context, newestFeatureLevel, [{}, {}, {}]);
  assert.match(await run("status"), /n1 is connected.*\[node_unexamined\]/s);
});

test("transfer takes the name of a namespace, and --quota names its units", async (context) => {
  const run = await start(context, newestFeatureLevel, [{}, {}, {}]);
  const [known, unknown, quota] = await Promise.all([
    run("transfer", "app", "n3"),
    run("transfer", "ap", "n3"),
    run("namespace", "create", "x", "--quota", "1GB"),
  ]);
  assert.match(known, /n3 will lead shard 1\nexit 0$/);
  assert.match(unknown, /ap is neither .*`flotilla shards` lists both\nexit 1$/);
  assert.match(quota, /B, KiB, MiB, GiB, TiB.*not 1GB.*exit 2$/s);
});

test("status tells drained nodes from draining ones, also when they are stopped", async (context) => {
  const state = "draining";
  const nodes = [{}, {}, {}, { state }, { state }, { state, is_connected: false }];
  const run = await start(context, newestFeatureLevel, nodes, [["n4", "n5", "n6"], ["n5"]]);
  const output = await run("status");
  assert.match(output, /n6 is drained and not reachable.*n4 is drained and may be stopped/s);
  assert.match(output, /^n4\s+drained\s+\S+\s+0\s+0\s.*^n5\s+draining\s.*^n6\s+down, drained\s/ms);
  assert.match(output, /exit 1$/);
  assert.doesNotMatch(await run("status", "-o", "json"), /"state": ?"drained"/);
  assert.match(await run("doctor"), /n6 is drained.*n4 is drained.*n5 takes no new replicas/s);
});

test("a list of shards does not shorten its last shard to a count", () => {
  const ids = (count: number) => Array.from({ length: count }, (_, id) => ShardId(id));
  const clientShardNames = (all: ShardId[]) => shardNames(all.map((id) => ({ id })));
  for (const names of [clientShardNames, serverShardNames]) {
    assert.match(names(ids(9)), /7, 8$/);
    assert.match(names(ids(10)), /7 and 2 more$/);
  }
});
