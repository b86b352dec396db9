import assert from "node:assert/strict";
import { test } from "node:test";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { LevelDatabase } from "../../storage/disk/level-database.ts";
import { temporaryLevel } from "../support/temporary.ts";

const MiB = 1024 * 1024;

test("closed iterators do not keep their rows while only young objects are collected", async (t) => {
  setFlagsFromString("--expose-gc");
  const collect = runInNewContext("gc") as (options: { type: "minor" }) => void;
  const database = await temporaryLevel(t, LevelDatabase.open);
  const batch = database.batch();
  batch.put(Uint8Array.of(1), Buffer.alloc(MiB, "v"));
  await batch.write(false);
  const beforeBytes = process.memoryUsage.rss();
  for (let scans = 0; scans < 1000; scans++) {
    const iterator = database.iterate({ gte: Uint8Array.of(1), lt: Uint8Array.of(2) });
    assert.equal((await iterator.next(1)).length, 1);
    await iterator.close();
    // On a node, small requests cause such collections.
    collect({ type: "minor" });
    const grownMiB = (process.memoryUsage.rss() - beforeBytes) / MiB;
    assert.ok(grownMiB < 500, `${grownMiB.toFixed(0)} MiB more after ${scans} scans`);
  }
});
