import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { alternate, type Load, measure, printRatios, settle, warmUp } from "../measure.ts";
import { preload } from "../preload.ts";
import { npmStart, withStarted } from "../started.ts";
import type { Store } from "../store.ts";

/**
 * Compares plain writes and reads with those of another checkout, in alternating rounds. The order
 * of the starts can change a rate by a tenth, so all rounds run once in each order.
 */

const { values } = parseArgs({
  options: {
    release: { type: "string" },
    rounds: { type: "string", default: "6" },
    seconds: { type: "string", default: "3" },
    warmup: { type: "string", default: "30" },
    keys: { type: "string", default: "100000" },
  },
});
if (values.release === undefined) {
  throw new Error("--release must name another checkout, whose dependencies are installed");
}
const checkout = resolve(values.release);
const directory = await mkdtemp(join(tmpdir(), "flotilla-release-"));
const load: Load = {
  ...{ workload: "write", connections: 63, seconds: Number(values.seconds), directory },
  ...{ prefix: "key", keys: Number(values.keys), valueBytes: 256 },
};

const workloads = ["write", "read"] as const;
const ratios = { write: [] as number[], read: [] as number[] };

/** Adds the ratios of the own store to the other one. `first` has started first. */
async function compare(first: Store, second: Store, isOwnFirst: boolean): Promise<void> {
  for (const store of [first, second]) {
    await preload(store, { ...load, from: 1, to: load.keys });
  }
  for (const store of [first, second, second, first]) {
    await warmUp(store, load, Number(values.warmup) / 2);
  }
  for (const workload of workloads) {
    const found = await alternate(Number(values.rounds), [first, second], async (store) => {
      await settle([first, second], 5);
      return (await measure(store, { ...load, workload })).requestsPerSecond;
    });
    ratios[workload].push(...found.map((ratio) => (isOwnFirst ? ratio : 1 / ratio)));
  }
}

const own = resolve(import.meta.dirname, "../../..");
try {
  for (const isOwnFirst of [true, false]) {
    await withStarted(npmStart(isOwnFirst ? own : checkout), directory, (first) =>
      withStarted(npmStart(isOwnFirst ? checkout : own), directory, (second) =>
        compare(first, second, isOwnFirst),
      ),
    );
  }
} finally {
  await rm(directory, { recursive: true, force: true });
}
for (const workload of workloads) {
  printRatios(`${workload}s`, ratios[workload], checkout);
}
