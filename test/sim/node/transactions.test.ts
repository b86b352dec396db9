import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { Revision } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { CommandRequest, Operation } from "../../../server/data/keyspace/operations.ts";
import type { Compare } from "../../../storage/commands/commands.ts";
import { fuzzParameters } from "../../support/seed.ts";
import { withCall } from "./calls.ts";
import { moveMs, start } from "./moving.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";

const bytes = (text: string) => Buffer.from(text);

async function begin(count: number, shards: number): Promise<ScriptedCluster> {
  const cluster = await start(count, { shards, replicationFactor: count });
  const isReady = () => cluster.nodes.every((it) => it.router.featureLevel === newestFeatureLevel);
  await cluster.until(isReady, moveMs);
  return cluster;
}

/** Resolves to the result of a request, or to the code of its error. */
function send(cluster: ScriptedCluster, name: string, request: CommandRequest) {
  const node = cluster.node(name);
  return withCall(node, cluster.context(name), new AbortController().signal, (call) =>
    node.keyspace.execute(request, call),
  ).then(
    ({ value }) => value.result,
    (error: unknown) => (error instanceof ServiceError ? error.code : Promise.reject(error)),
  );
}

const ask = (cluster: ScriptedCluster, name: string, request: CommandRequest) =>
  cluster.run(name, () => send(cluster, name, request), moveMs);

const plain = { condition: null, fence: null, ttlMs: null, contentType: "", wantPrevious: false };
const transaction = (success: readonly Operation[]) =>
  ({ type: "transaction", compares: [], success, failure: [], fence: null }) as const;
const increment = (key: string, by: bigint) =>
  ({ ...plain, type: "increment", key: bytes(key), by }) as const;

const key = fc.constantFrom(..."abcdef").map(bytes);
const value = fc.constantFrom("1", "7", "-3", "x").map(bytes);
const write = {
  key,
  value,
  by: fc.constantFrom(1n, -2n),
  contentType: fc.constantFrom("", "text/html"),
  wantPrevious: fc.boolean(),
  fence: fc.constant(null),
  ttlMs: fc.constantFrom(null, "keep" as const, 1e9, { initialMs: 2e9 }),
  condition: fc.option(fc.constantFrom({ type: "absent" as const }, { type: "present" as const }), {
    freq: 2,
  }),
};
const rarelyGuarded = fc
  .tuple(fc.record(write), fc.nat(3))
  .map(([each, luck]) => (luck === 0 ? each : { ...each, condition: null }));
const operation: fc.Arbitrary<Operation> = fc
  .tuple(
    fc.constantFrom("get", "get", "put", "put", "delete", "increment", "append"),
    rarelyGuarded,
  )
  .map(([type, fields]) => (type === "get" ? { type, key: fields.key } : { ...fields, type }));
const operator = fc.constantFrom("equal", "not_equal", "less", "greater", "at_most", "at_least");
const compare: fc.Arbitrary<Compare> = fc.oneof(
  fc.record({ key, operator, target: fc.constant("value"), operand: value }),
  fc.record({ key, operator, target: fc.constant("number"), operand: write.by }),
  fc.record({ key, operator, target: fc.constantFrom("version", "exists"), operand: fc.nat(1) }),
);
const operations = fc.array(operation, { minLength: 1, maxLength: 6 });
const anyTransaction = fc.record({
  compares: fc.array(compare, { maxLength: 3 }),
  success: operations,
  failure: operations,
  fence: fc.constantFrom(null, null, null, "held", "lost"),
});

/** Replaces each revision by whether it is that of the transaction. */
function comparable(result: Awaited<ReturnType<typeof send>>): string {
  const changes =
    typeof result !== "string" &&
    result.type === "transaction" &&
    result.results.some((each) => (each.type === "delete" ? each.deleted : each.type !== "get"));
  return JSON.stringify(result, (name, each: unknown) =>
    /revision$|^(dueMs|delay|expiresInMs)$/i.test(name)
      ? name !== "deadlineRevision" && changes && each === result.revision
        ? true
        : undefined
      : each,
  );
}

test("a transaction over four shards answers as it does on one shard", async () => {
  const clusters = [await begin(1, 1), await begin(3, 4)];
  const lock = bytes("lock");
  const acquire = { lock, owner: "o", value: bytes(""), ttlMs: 1e9, token: null, served: null };
  const tokens: number[] = [];
  for (const cluster of clusters) {
    const held = await ask(cluster, "n1", { type: "lock_acquire", ...acquire, wait: false });
    tokens.push(typeof held !== "string" && held.type === "lock_held" ? held.token : assert.fail());
  }
  let turn = 0;
  const property = fc.property(anyTransaction, async ({ fence, ...parts }) => {
    const answers: unknown[] = [];
    for (const [at, cluster] of clusters.entries()) {
      const token = Revision((tokens[at] ?? 0) + Number(fence === "lost"));
      const request = { type: "transaction", ...parts, fence: fence && { lock, token } } as const;
      const through = `n${1 + (turn++ % cluster.machines.length)}`;
      answers.push(JSON.parse(comparable(await ask(cluster, through, request))));
    }
    assert.deepEqual(answers[1], answers[0]);
  });
  await fc.assert(property, fuzzParameters(400));
});

test("64 clients on 10 keys all progress, and every read sees the same total", async () => {
  const cluster = await begin(3, 8);
  const names = Array.from({ length: 10 }, (_, at) => `account${at}`);
  const readAll = transaction(names.map((name) => ({ type: "get", key: bytes(name) })));
  let running = 64;
  const failures: unknown[] = [];
  const client = async (number: number, node: string) => {
    for (let round = 0; round < 10; round++) {
      const [from, to] = [(number + round) % 10, (number * 7 + round * 3 + 1) % 10];
      const transfer = transaction([
        increment(`account${from}`, -5n),
        increment(`account${to}`, 5n),
      ]);
      const result = await send(cluster, node, number % 16 === 0 ? readAll : transfer);
      assert.ok(
        typeof result !== "string" && result.type === "transaction",
        JSON.stringify(result),
      );
      const seen = result.results.map((each) => (each.type === "get" ? each.record?.value : null));
      const total = seen.reduce((sum, each) => sum + Number(Buffer.from(each ?? [])), 0);
      assert.equal(total, 0);
    }
  };
  for (let number = 0; number < 64; number++) {
    const node = `n${1 + (number % 3)}`;
    const run = () => client(number, node).catch((error: unknown) => failures.push(error));
    cluster.process(node).loop.enter("io", () => void run().then(() => (running -= 1)));
  }
  await cluster.until(() => running === 0, 60_000);
  assert.deepEqual(failures, []);
  await cluster.pass(1000);
  for (const node of cluster.nodes) {
    for (const shard of node.router.table.shards) {
      const { parts, decisions } = node.replicas.machine(shard)?.ledger ?? assert.fail();
      assert.deepEqual([parts.size, decisions.size], [0, 0]);
    }
  }
});
