import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { type Load, measure, settle, warmUp } from "../measure.ts";
import { preload } from "../preload.ts";
import { npmStart, withStarted } from "../started.ts";
import type { Store } from "../store.ts";
import { median } from "../table.ts";

/** Compares plain writes and reads with those of another checkout, in alternating rounds. */

const { values } = parseArgs({
  options: {
    release: { type: "string" },
    rounds: { type: "string", default: "9" },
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

async function compare(own: Store, other: Store): Promise<void> {
  for (const store of [own, other]) {
    await preload(store, { ...load, from: 1, to: load.keys });
  }
  // In turns, so that neither store has been idle for longer when the rounds begin.
  for (const store of [own, other, other, own]) {
    await warmUp(store, load, Number(values.warmup) / 2);
  }
  const rateOf = async (store: Store, workload: Load["workload"]): Promise<number> => {
    await settle([own, other], 5);
    return (await measure(store, { ...load, workload })).requestsPerSecond;
  };
  for (const workload of ["write", "read"] as const) {
    const ratios: number[] = [];
    for (let round = 0; round < Number(values.rounds); round++) {
      const rates = new Map<Store, number>();
      for (const store of round % 2 === 0 ? [own, other] : [other, own]) {
        rates.set(store, await rateOf(store, workload));
      }
      ratios.push((rates.get(own) ?? NaN) / (rates.get(other) ?? NaN));
    }
    const [middle, low, high] = [median(ratios), Math.min(...ratios), Math.max(...ratios)];
    const spread = `${low.toFixed(2)} to ${high.toFixed(2)}`;
    console.log(`${workload}s: ${middle.toFixed(2)} (${spread}) times the rate of ${checkout}`);
  }
}

await withStarted(npmStart(resolve(import.meta.dirname, "../../..")), directory, (own) =>
  withStarted(npmStart(checkout), directory, (other) => compare(own, other)),
).finally(() => rm(directory, { recursive: true, force: true }));
