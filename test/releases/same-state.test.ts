// At feature level 6, replicas of this version and of release 0.5.0 must reach the same state.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Revision } from "../../cluster/types.ts";
import { encodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import type { Command } from "../../storage/commands/commands.ts";
import { encodeEntryPayload } from "../../storage/commands/entry-payload.ts";
import { newJob } from "../../storage/commands/job-state.ts";
import { decodeOutcome } from "../../storage/commands/outcome-codec.ts";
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
