import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { firstFeatureLevel, newestFeatureLevel } from "../../cluster/feature-level.ts";
import { decodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import type { CommandEnvelope } from "../../storage/commands/commands.ts";
import { make, plain, ShardHarness } from "../support/shard-harness.ts";

/** Returns the command in the form that the previous release sends. */
function old(envelope: CommandEnvelope): CommandEnvelope {
  return { ...envelope, level: firstFeatureLevel };
}

const put = plain(make.put("k", "v"));

describe("A shard", () => {
  it("writes and answers the same as the previous release at level 1", async () => {
    // The previous release recorded this file from random commands. Each line has the digest of the
    // state after a log entry, a hash of the results, and the entry. The line `new shard` starts
    // again with an empty state.
    const file = join(import.meta.dirname, "level-1-entries.txt");
    const lines = readFileSync(file, "utf8").trimEnd().split("\n");
    const limits = {
      retryWindowsMax: 3,
      windowAnswersMax: 5,
      windowBytesMax: 300,
      answerBytesMax: 60,
      idempotencyKeysMax: 3,
      idempotencyEntriesMax: 12,
    };
    let harness = await ShardHarness.create({ limits });
    for (const [at, line] of lines.entries()) {
      if (line === "new shard") {
        harness = await ShardHarness.create({ limits });
        continue;
      }
      const [digest, answers, payload = ""] = line.split(" ");
      const hash = createHash("sha256");
      for (const result of harness.applyEntry(Buffer.from(payload, "base64"))) {
        const answer = result.encode();
        hash.update(`${answer.length}:`).update(answer);
      }
      const where = `line ${at + 1} of ${file}`;
      assert.equal(hash.digest("hex").slice(0, 8), answers, `other answers at ${where}`);
      assert.equal(harness.machine.digest, digest, `another state after ${where}`);
    }
  });

  it("rises with the first command of a higher level and never falls", async () => {
    const harness = await ShardHarness.create();
    harness.apply([old(put)]);
    assert.equal(harness.machine.featureLevel, firstFeatureLevel);
    harness.apply([put, old(put)]);
    assert.equal(harness.machine.featureLevel, newestFeatureLevel);
    harness.apply([old(put)]);
    assert.equal(harness.machine.featureLevel, newestFeatureLevel);
  });

  it("does not rise because its node knows of a higher level, only at an entry", async () => {
    const harness = await ShardHarness.create();
    harness.clusterLevel = newestFeatureLevel;
    harness.apply([old(put)]);
    assert.equal(harness.machine.featureLevel, firstFeatureLevel);
  });

  it("keeps its level over restarts, and includes it in snapshots", async () => {
    const harness = await ShardHarness.create();
    harness.apply([put]);
    await harness.persist();
    await harness.restart();
    assert.equal(harness.machine.featureLevel, newestFeatureLevel);
    const other = await ShardHarness.create();
    await harness.sendSnapshot(other);
    assert.equal(other.machine.featureLevel, newestFeatureLevel);
    assert.equal(other.machine.digest, harness.machine.digest);
  });

  it("applies the entries before the rise at the old level again after a crash", async () => {
    const harness = await ShardHarness.create();
    harness.apply([old(put)]);
    await harness.persist();
    harness.apply([put]);
    await harness.persist({ logOnly: true });
    const { digest } = harness.machine;
    await harness.restart();
    assert.equal(harness.machine.featureLevel, newestFeatureLevel);
    assert.equal(harness.machine.digest, digest);
  });

  it("follows the cluster's level although no client writes to it", async () => {
    const harness = await ShardHarness.create();
    assert.deepEqual(await harness.runDue(), []);
    harness.clusterLevel = newestFeatureLevel;
    const [due, ...more] = harness.machine.dueCommands(10);
    assert.ok(due !== undefined && more.length === 0);
    assert.equal(decodeCommandEnvelope(due).level, newestFeatureLevel);
    // `dueCommands` does not return the command again while the command is in flight.
    assert.deepEqual(harness.machine.dueCommands(10), []);
    harness.applyDue([due]);
    assert.equal(harness.machine.featureLevel, newestFeatureLevel);
    harness.nowMs += 60_000;
    assert.deepEqual(harness.machine.dueCommands(10), []);
  });

  it("proposes to raise the level again if the first proposal was lost", async () => {
    const harness = await ShardHarness.create();
    harness.clusterLevel = newestFeatureLevel;
    assert.equal(harness.machine.dueCommands(10).length, 1);
    harness.nowMs += 60_000;
    assert.equal(harness.machine.dueCommands(10).length, 1);
  });
});
