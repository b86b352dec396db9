import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";
import { isHeavy } from "../../cluster/multiraft/replica/turn-limits.ts";
import { ServiceError } from "../../server/base/api/errors.ts";
import type { CommandRequest } from "../../server/data/keyspace/operations.ts";
import { weightOf } from "../../server/routing/routed-write.ts";
import { mayGrow } from "../../storage/commands/command-table.ts";
import type { Command } from "../../storage/commands/commands.ts";
import { noEstimate } from "../../storage/machine/stored-bytes.ts";
import { make } from "../support/shard-harness.ts";
import { startServer } from "./support.ts";

async function start(context: TestContext) {
  const server = await startServer({ valueBytesMax: 10_000 });
  context.after(() => server.close());
  /** The number of writes in each command. */
  const sent: number[] = [];
  const shard = { refusalOf: (_command: Command): ServiceError | null => null };
  server.service.intercept = (_context, command) => {
    sent.push(command.type === "batch" ? command.writes.length : 1);
    const refusal = shard.refusalOf(command as Command);
    return refusal === null ? undefined : Promise.reject(refusal);
  };
  /** Returns the type of each result, or the code of its error. Write n has the key `keys[n]`. */
  const run = (requests: readonly CommandRequest[], keys: readonly string[] = []) => {
    const writes = requests.map((request, at) => ({
      request,
      idempotency: keys[at] === undefined ? null : { key: keys[at], fingerprint: "f", client: "c" },
    }));
    const coalescer = server.keyspace.coalescer();
    const results = writes.map(({ request, idempotency }) =>
      coalescer.execute(request, server.call(), idempotency).then(
        ({ value }) => value.result.type + (value.replayed ? " again" : ""),
        (error: ServiceError) => error.code,
      ),
    );
    coalescer.send();
    return Promise.all(results);
  };
  return { server, sent, shard, run };
}

describe("independent writes", () => {
  test("become one command for each shard", async (context) => {
    const { server, sent, run } = await start(context);
    const puts = Array.from({ length: 100 }, (_, at) => make.put(`k${at}`, "v"));
    assert.deepEqual(new Set(await run(puts)), new Set(["put"]));
    assert.equal(sent.length, new Set(puts.map(({ key }) => server.service.shardOf(key))).size);
  });

  test("succeed and fail by themselves", async (context) => {
    const { sent, run } = await start(context);
    const results = await run([
      make.put("{t}a", "text"),
      make.put("{t}a", "2", { condition: { type: "absent" } }),
      make.put("{t}b", "x".repeat(10_001)),
      make.increment("{t}a", 1n),
      make.touch("{t}none", 1000),
      make.delete("{t}a"),
    ]);
    const refusals = ["precondition_failed", "value_too_large", "not_a_number", "not_found"];
    assert.deepEqual(results, ["put", ...refusals, "delete"]);
    assert.deepEqual(sent, [5]);
  });

  test("keep their order around a large write, and form commands of limited size", async (context) => {
    const { sent, run } = await start(context);
    const put = (bytes: number) => make.put("a", "x".repeat(bytes));
    await run([put(1), put(1), put(8000), ...Array.from({ length: 130 }, () => put(1))]);
    await run(Array.from({ length: 40 }, () => put(4095)));
    assert.deepEqual(sent, [2, 1, 128, 2, 32, 8]);
  });

  test("are sent one by one after a refusal, so deletions pass a full disk", async (context) => {
    const { shard, run } = await start(context);
    shard.refusalOf = (command) => (mayGrow(command) ? new ServiceError("disk_full", "") : null);
    assert.deepEqual(await run([make.put("a", ""), make.delete("a")]), ["disk_full", "delete"]);
  });

  test("are not sent again if their command may have been applied", async (context) => {
    const { sent, shard, run } = await start(context);
    shard.refusalOf = () => new ServiceError("outcome_unknown", "");
    const results = await run([make.put("a", ""), make.delete("a")]);
    assert.deepEqual([results, sent], [["outcome_unknown", "outcome_unknown"], [2]]);
  });
});

test("a leader takes a batch as a light command, unless it changes large values", () => {
  const weight = (count: number, storedBytes: number) => {
    const write = { command: make.delete("a"), idempotency: null };
    const batch = { type: "batch", writes: Array.from({ length: count }, () => write) } as const;
    return weightOf(batch, 1000, { ...noEstimate, storedBytes });
  };
  assert.deepEqual(
    [weight(2, 0), weight(100, 200_000), weight(2, 200_000), weight(100, 300_000)],
    [1000, 16 * 1024, null, null],
  );
});

test("a small load of a restore counts as heavy, so that the large ones do not pause for it", () => {
  const load = { type: "restore_load" } as Parameters<typeof weightOf>[0];
  assert.ok(isHeavy(weightOf(load, 100, noEstimate) ?? 0));
});
