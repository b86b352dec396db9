import { randomBytes, randomInt } from "node:crypto";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { assert } from "../../../cluster/assert.ts";
import { NodeId, ShardId } from "../../../cluster/types.ts";
import { planFiles } from "../../../server/base/budget/open-files.ts";
import { planMemory } from "../../../server/base/config/memory-plan.ts";
import { DataDirectory } from "../../../storage/directory/data-directory.ts";
import { Generation, prefixRange, stateKey, statePrefix } from "../../../storage/disk/keys.ts";
import type { LevelDatabase } from "../../../storage/disk/level-database.ts";
import { runProgram } from "../../lib/program.ts";

/**
 * Measures verified reads of random rows in more and more of a large store, with the caches that a
 * node has. The machine needs enough memory to cache the files.
 */

const { values } = parseArgs({
  options: {
    gigabytes: { type: "string", default: "1,3,6" },
    "row-bytes": { type: "string", default: "128" },
    "budget-mib": { type: "string", default: "1024" },
    /** Keeps the store there, and uses it again. */
    data: { type: "string" },
  },
});
const rowBytes = Number(values["row-bytes"]);
const prefix = statePrefix(ShardId(1), Generation(1));
const rowsPerBatch = 5000;
const readsPerRun = 50_000;

/** Keys have 24 bytes, and ascend with their numbers, so that filling needs no compaction. */
function keyOf(row: number): Uint8Array {
  const tail = (Math.imul(row, 2_654_435_761) >>> 0).toString(16).padStart(8, "0");
  return stateKey(prefix, 1, Buffer.from(`users/${String(row).padStart(9, "0")}/${tail}`));
}

/** Adds rows until the first of them fill `bytes` of the disk. Returns their number. */
async function grow(state: LevelDatabase, from: number, bytes: number): Promise<number> {
  const { gte } = prefixRange(prefix);
  let rows = from;
  for (; (await state.sizeOf({ gte, lt: keyOf(rows) })) < bytes; rows += rowsPerBatch) {
    if (state.getSync(keyOf(rows)) === undefined) {
      const batch = state.batch();
      const content = randomBytes(rowsPerBatch * rowBytes);
      for (let at = 0; at < rowsPerBatch; at++) {
        batch.put(keyOf(rows + at), content.subarray(at * rowBytes, (at + 1) * rowBytes));
      }
      await batch.write(false);
    }
  }
  return rows;
}

/** Returns the microseconds of a read. */
function read(state: LevelDatabase, rows: number): number {
  const keys = Array.from({ length: readsPerRun }, () => keyOf(randomInt(rows)));
  const startedMs = performance.now();
  for (const key of keys) {
    assert(state.getSync(key) !== undefined, "every row exists");
  }
  return (1000 * (performance.now() - startedMs)) / readsPerRun;
}

async function measure(path: string): Promise<void> {
  const plan = planMemory(Number(values["budget-mib"]) * 1024 * 1024);
  const directory = await DataDirectory.open({
    path,
    nodeId: NodeId("n1"),
    clusterId: null,
    cacheBytes: plan.blockCacheBytes,
    openFilesMax: Math.min(plan.openTablesMax, planFiles().tablesMax),
    verifierBytes: plan.verifierBytes,
  });
  const { state } = directory.levels;
  console.log("| GB | rows | µs per read | MiB of the verifier |\n| --- | --- | --- | --- |");
  let rows = 0;
  for (const size of values.gigabytes.split(",").map(Number)) {
    rows = await grow(state, rows, size * 1e9);
    // The first run fills the caches.
    read(state, rows);
    const micros = Math.round(read(state, rows));
    const copied = Math.round(directory.verifier.copyBytes / 2 ** 20);
    console.log(`| ${size} | ${rows} | ${micros} | ${copied} |`);
  }
  await directory.close();
}

await runProgram(async () => {
  const scratch = await mkdtemp(join(tmpdir(), "flotilla-large-store-"));
  try {
    await measure(values.data ?? join(scratch, "data"));
  } finally {
    await rm(scratch, { recursive: true, force: true });
  }
});
