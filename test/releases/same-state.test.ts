// At feature level 6, replicas of this version and of release 0.5.0 must reach the same state.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Ring } from "../../cluster/sharding/ring.ts";
import { Revision } from "../../cluster/types.ts";
import { RestoreBatches } from "../../server/control/restore/batches.ts";
import type { SizeLimits } from "../../server/data/keyspace/limits.ts";
import type { RoutingTable } from "../../server/routing/retry-loop.ts";
import { encodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import { featureOf } from "../../storage/commands/command-table.ts";
import type { Command, CommandResult } from "../../storage/commands/commands.ts";
import { encodeEntryPayload } from "../../storage/commands/entry-payload.ts";
import { newJob, type QueueJobState } from "../../storage/commands/job-state.ts";
import { decodeOutcome, encodeOutcome } from "../../storage/commands/outcome-codec.ts";
import { found } from "../support/maps.ts";
import { bytes, make, plain, ShardHarness } from "../support/shard-harness.ts";

const key = bytes("q/1");

/** Applies a command at level 6, in a cluster with continuous backup. */
function apply(harness: ShardHarness, command: Command) {
  const stamp = { atMs: 1_800_000_000_000, archived: 0, keepMs: 60_000, bytesMax: 1_000_000 };
  const encoded = encodeCommandEnvelope({ ...plain(command), level: 6 });
  const [applied] = harness.applyEntry(encodeEntryPayload(Revision(0), [encoded], stamp));
  assert.ok(applied !== undefined);
  return decodeOutcome(applied.encode()).result;
}

/** Returns a shard with a job whose holder has given it a delay, and has taken that back. */
async function withEmptyState(): Promise<ShardHarness> {
  const harness = await ShardHarness.create();
  apply(harness, make.put("q/1", "job"));
  const taken = apply(harness, { type: "take", key, owner: "w", ttlMs: 5000 });
  assert.ok(taken.type === "taken");
  const fence = { lock: key, token: taken.token };
  apply(harness, make.put("q/1", "job", { fence, job: { ...newJob, delayMs: 1000 } }));
  apply(harness, make.put("q/1", "job", { fence }));
  return harness;
}

// The digests in this file are those of release 0.5.0 after the same entries.

test("the feed has the empty state of a job, as in release 0.5.0", async () => {
  assert.equal((await withEmptyState()).machine.digest, "f1f24a711e3ea398");
});

test("a restore replaces a key that differs only in an empty state, as in release 0.5.0", async () => {
  const harness = await withEmptyState();
  const content = { value: bytes("job"), contentType: "text/plain" };
  const keys = [{ key, ...content, version: 1, time: null, group: null }];
  const terms = { attempt: null, overwrites: true, groups: [], answers: [] };
  const result = apply(harness, { type: "restore_load", ...terms, keys });
  assert.partialDeepStrictEqual(result, { written: 1 });
  assert.equal(harness.machine.digest, "beef113e16df2694");
});

test("a put with a delay of 0 waits for level 7, because release 0.5.0 would store its state", () => {
  assert.equal(featureOf(make.put("q/1", "job", { job: newJob })), "job_starts");
  assert.equal(featureOf(make.put("q/1", "job", { job: { ...newJob, delayMs: 1 } })), "job_states");
});

test("a restore stores no answer that release 0.5.0 could not replay, until level 7", () => {
  const revision = Revision(1);
  const ring = new Ring(found({ shardCount: 1 }));
  const load = (result: CommandResult, featureLevel: number): number => {
    const outcome = encodeOutcome({ result, revision, replayed: false, isAbridged: false });
    const names = { name: new Uint8Array(16), resource: key, client: "", fingerprint: "" };
    const records = [{ type: "answer", ...names, outcome } as const];
    const table = { featureLevel, ring } as RoutingTable;
    return new RestoreBatches(records, table, {} as SizeLimits, 1, () => true).byShard.size;
  };
  const resultsWith = (job: QueueJobState): CommandResult[] => {
    const facts = { createRevision: revision, modRevision: revision, version: 1, ttlMs: null };
    const record = { ...facts, value: bytes("job"), contentType: "", job };
    const put = { type: "put", created: false, version: 2, previous: record } as const;
    const deletion = { type: "delete", deleted: true, previous: record } as const;
    const get = { type: "get", record } as const;
    return [
      { ...put, revision, ttlMs: null },
      { ...deletion, revision },
      { type: "taken", token: revision, ttlMs: 1000, record },
      { type: "failed", job, createRevision: revision },
      ...[put, deletion, get].map((each): CommandResult => ({
        type: "transaction",
        succeeded: true,
        revision,
        results: [each],
      })),
    ];
  };
  const newer: CommandResult[] = [
    { type: "expires_first" },
    { type: "no_dead_letter" },
    { type: "take_apart", isLast: false },
    ...resultsWith({ ...newJob, isSuspect: true }),
    ...resultsWith({ ...newJob, delayMs: 1, atMs: 1 }),
  ];
  for (const result of newer) {
    assert.throws(() => load(result, 6), { code: "upgrade_pending" }, result.type);
    assert.equal(load(result, 7), 1);
  }
  for (const result of resultsWith({ ...newJob, attempts: 1 })) {
    assert.equal(load(result, 6), 1);
  }
});
