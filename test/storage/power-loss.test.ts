import assert from "node:assert/strict";
import { readdir, readFile, realpath, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { judge, liveAndDie } from "./crash-run.ts";
import type { CrashOrder } from "./crash-worker.ts";
import { buildDiskShim } from "./disk-shim.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { turnLabels } from "./workload.ts";

/** Number of power failures of a real LevelDB. `POWER_RUNS=100` runs more. */
const runs = Number(process.env["POWER_RUNS"] ?? 12);

test(`a real store whose unsynced bytes vanish keeps every acknowledged turn (seed ${seed})`, async (context) => {
  const random = new Prng(seed);
  const parent = await realpath(await temporaryDirectory(context));
  const shim = buildDiskShim(context, parent);
  if (shim === null) {
    context.skip("no compiler, or not Linux; the simulated disk covers this elsewhere");
    return;
  }
  let acknowledged = 0;
  let forgotten = 0;
  for (let run = 0; run < runs; run++) {
    const ledger = join(parent, "ledger");
    const order: CrashOrder = {
      path: join(parent, "data"),
      seed: random.range(0, 2 ** 31),
      turns: 150,
      point: `${turnLabels[random.range(1, turnLabels.length)]}:${random.chance(0.5) ? "during" : "after"}`,
      hit: random.range(3, 12),
      writeBufferBytes: 64 * 1024,
    };
    const death = await liveAndDie(order, { LD_PRELOAD: shim, SHIM_LEDGER: ledger });
    for (const folder of ["store", "log"]) {
      forgotten += await forgetUnsynced(join(order.path, folder), ledger, random);
    }
    await judge(order, death.acknowledged);
    acknowledged += death.acknowledged;
    await rm(order.path, { recursive: true });
    await rm(ledger);
  }
  context.diagnostic(
    `${acknowledged} acknowledged turns over ${runs} failures: 0 lost, ${forgotten} bytes forgotten`,
  );
  assert.ok(acknowledged >= runs * 10);
});

/** The state of a file at its last sync. */
interface Synced {
  readonly size: number;
  /** How far LevelDB had written. A log has zeros from there to its end. */
  readonly position: number;
}

const pageBytes = 4096;

/**
 * Changes the files of a store as a power failure would. Truncates them to the length that they had
 * at their last sync, or to a random length between this length and the current one. In logs, pages
 * that were overwritten since the sync can get their zeros back, in any order. Returns the number
 * of lost bytes that are not zeros.
 */
async function forgetUnsynced(store: string, ledger: string, random: Prng): Promise<number> {
  const synced = new Map<string, Synced>();
  for (const line of (await readFile(ledger, "utf8")).split("\n")) {
    const [size, position, ...path] = line.split(" ");
    synced.set(path.join(" "), { size: Number(size), position: Number(position) });
  }
  let forgotten = 0;
  for (const name of await readdir(store)) {
    // LevelDB writes all other files under a temporary name, syncs and renames them, so they are
    // never incomplete.
    if (!/\.(log|ldb)$|^MANIFEST/.test(name)) {
      continue;
    }
    const path = join(store, name);
    const bytes = await readFile(path);
    const { size, position } = synced.get(path) ?? { size: 0, position: 0 };
    const losesAll = random.chance(0.5);
    const kept = bytes.subarray(0, losesAll ? size : random.range(size, bytes.length + 1));
    forgotten += dataBytesOf(bytes);
    for (let page = 0; name.endsWith(".log") && page < size; page += pageBytes) {
      if (losesAll || random.chance(0.5)) {
        kept.subarray(Math.max(page, position), page + pageBytes).fill(0);
      }
    }
    forgotten -= dataBytesOf(kept);
    await writeFile(path, kept);
  }
  return forgotten;
}

function dataBytesOf(bytes: Buffer): number {
  return bytes.reduce((count, byte) => count + (byte === 0 ? 0 : 1), 0);
}
