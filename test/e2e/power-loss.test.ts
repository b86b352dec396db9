import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { realpath } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { buildDiskShim } from "../storage/disk-shim.ts";
import { forgetUnsynced } from "../storage/unsynced.ts";
import { startCluster } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { temporaryDirectory } from "../support/temporary.ts";

/** Number of power failures. `POWER_RUNS=100` runs more. */
const runs = Number(process.env["POWER_RUNS"] ?? 2);
const writers = 8;

// A single node refuses to start if it finds damage, and no other node can hide a loss.
test(`a node whose power fails under load keeps every acknowledged write (seed ${seed})`, async (context) => {
  const random = new Prng(seed);
  const tools = await temporaryDirectory(context);
  const shim = buildDiskShim(context, tools);
  if (shim === null) {
    context.skip("no compiler, or not Linux; the simulation covers this, too");
    return;
  }
  const ledger = join(tools, "ledger");
  const { cluster, urls, directory } = await startCluster(context, {
    nodes: 1,
    shards: 2,
    replicationFactor: 1,
    // The log is cut often, so that a restart relies on the state.
    flags: ["--log-retained-entries=16"],
    env: { LD_PRELOAD: shim, SHIM_LEDGER: ledger },
  });
  const data = await realpath(join(directory, "n1"));
  const folders = ["log", "store", "payloads"].map((name) => join(data, name));
  const acknowledged = new Map<string, string>();
  let keys = 0;
  for (let run = 0; run < runs; run++) {
    const goal = acknowledged.size + random.range(80, 160);
    let killing: Promise<void> | null = null;
    const write = async (): Promise<void> => {
      while (killing === null) {
        const url = `${urls[0]}/v1/kv/key-${keys++}`;
        const body = random
          .bytes(random.range(1, random.chance(0.1) ? 30_000 : 3_000))
          .toString("base64");
        const answer = await fetch(url, { method: "PUT", body }).catch((error: unknown) => {
          assert.ok(killing !== null, String(error));
        });
        if (answer?.ok === true) {
          acknowledged.set(url, body);
        }
        killing ??= acknowledged.size >= goal ? cluster.kill("n1") : null;
      }
      await killing;
    };
    await Promise.all(Array.from({ length: writers }, write));
    for (const folder of folders.filter(existsSync)) {
      await forgetUnsynced(folder, ledger, random);
    }
    await cluster.restart("n1");
    await cluster.ready(limits.settleMs);
  }
  for (const [url, value] of acknowledged) {
    assert.equal(await (await fetch(url)).text(), value, url);
  }
});
