import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, it } from "node:test";
import { openWithReader } from "../support/temporary.ts";
import { make, ShardHarness } from "../support/shard-harness.ts";
import { recomputeDigest } from "../support/rows.ts";

const directory = await mkdtemp(join(tmpdir(), "flotilla-snapshots-"));
after(() => rm(directory, { recursive: true, force: true }));

it("A snapshot that begins while a turn is being written contains exactly the state at one applied index", async () => {
  const database = await openWithReader(join(directory, "db"));
  const source = await ShardHarness.create({}, database);
  const target = await ShardHarness.create();
  for (let round = 0; round < 300; round++) {
    source.run(make.increment("n", 1n), make.put(`k${round % 50}`, String(round)));
    const before = source.machine.appliedIndex - 2;
    const written = source.stageOnly();
    // From here on, another thread may write the turn at any moment, even between two reads of the
    // snapshot reader.
    const spinEnd = performance.now() + (round % 30) * 0.005;
    while (performance.now() < spinEnd) {
      // Block the event loop while LevelDB's thread continues.
    }
    await source.sendSnapshot(target);
    await written;
    const { appliedIndex } = target.machine;
    assert.ok(appliedIndex === before || appliedIndex === before + 2);
    assert.equal(await recomputeDigest(target.machine), target.machine.digest, `round ${round}`);
  }
  await database.close();
});
