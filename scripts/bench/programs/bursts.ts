import { randomBytes, randomInt } from "node:crypto";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { parseArgs } from "node:util";
import { usageOf } from "../../lib/process-usage.ts";
import { type Store, withFlotilla } from "../store.ts";

/**
 * Measures the resident memory that nodes keep between bursts of writes and reads. glibc's
 * allocator holds on to most of its highest use, and bursts reach that within minutes.
 */

const { values } = parseArgs({
  options: {
    rounds: { type: "string", default: "30" },
    glibc: { type: "boolean", default: false },
  },
});
const clients = 64;
const keys = 200;
const burstMs = 3000;
/** Longer than jemalloc keeps free memory. */
const pauseMs = 9000;
/** glibc maps larger buffers one by one, and returns them at once. */
const noise = randomBytes(250 * 1024);

async function burst({ urls }: Store): Promise<void> {
  const endMs = performance.now() + burstMs;
  const client = async (): Promise<void> => {
    while (performance.now() < endMs) {
      const url = `${urls[randomInt(urls.length)]}/v1/kv/k${randomInt(keys)}`;
      const body = noise.subarray(randomInt(noise.length));
      await (await fetch(url, { method: "PUT", body })).arrayBuffer();
      await (await fetch(url)).arrayBuffer();
    }
  };
  await Promise.all(Array.from({ length: clients }, client));
}

async function measure(store: Store): Promise<void> {
  console.log("bursts\tMiB of each node, without mapped files");
  for (let bursts = 1; bursts <= Number(values.rounds); bursts++) {
    await burst(store);
    await delay(pauseMs);
    const sizes = store.pids().map((pid) => usageOf(pid).ownMiB.toFixed(0));
    console.log([bursts, ...sizes].join("\t"));
  }
}

if (values.glibc) {
  // The nodes inherit this, instead of loading jemalloc.
  process.env["LD_PRELOAD"] = "";
}
const directory = await mkdtemp(join(tmpdir(), "flotilla-bursts-"));
try {
  await withFlotilla({ directory, shards: 3, flags: ["--memory-budget=512MiB"] }, measure);
} finally {
  await rm(directory, { recursive: true, force: true });
}
