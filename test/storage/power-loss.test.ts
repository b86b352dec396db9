import assert from "node:assert/strict";
import { realpath, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { judge, liveAndDie } from "./crash-run.ts";
import type { CrashOrder } from "./crash-worker.ts";
import { buildDiskShim } from "./disk-shim.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { forgetUnsynced } from "./unsynced.ts";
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
      hasPayloads: run % 3 > 0,
    };
    const death = await liveAndDie(order, { LD_PRELOAD: shim, SHIM_LEDGER: ledger });
    for (const folder of ["store", "log", "payloads"]) {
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

test("such a power failure finds a missing sync of the payload files", async (context) => {
  const parent = await realpath(await temporaryDirectory(context));
  const ledger = join(parent, "ledger");
  const order: CrashOrder = {
    path: join(parent, "data"),
    seed: 1,
    turns: 150,
    point: "append:after",
    hit: 8,
    writeBufferBytes: 64 * 1024,
    hasPayloads: true,
  };
  const death = await liveAndDie(order);
  // An empty ledger says that no payload file was ever synced.
  await writeFile(ledger, "");
  await forgetUnsynced(join(order.path, "payloads"), ledger, new Prng(1));
  await assert.rejects(judge(order, death.acknowledged), /damaged|neither the state/);
});
