import { spawn } from "node:child_process";
import { once } from "node:events";
import { rmSync } from "node:fs";
import { mkdtemp, open } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";
import { runProgram } from "../../lib/program.ts";
import { type GrownCluster, withGrownClusters } from "../grown-cluster.ts";
import { alternate, type Load, measure, printRatios, settle } from "../measure.ts";
import { preload } from "../preload.ts";
import { type Store, withFlotilla } from "../store.ts";

/**
 * Compares reads sent to any of nine nodes, or export and import, with those of another checkout,
 * in alternating rounds.
 */

const { values } = parseArgs({
  options: {
    release: { type: "string" },
    only: { type: "string", default: "reads,transfer" },
    rounds: { type: "string", default: "5" },
    seconds: { type: "string", default: "3" },
    warmup: { type: "string", default: "15" },
    keys: { type: "string" },
  },
});
if (values.release === undefined) {
  throw new Error("--release must name another checkout, whose dependencies are installed");
}
const checkout = resolve(values.release);
const ownCheckout = fileURLToPath(new URL("../../..", import.meta.url));
const directory = await mkdtemp(join(tmpdir(), "flotilla-everyday-"));
process.once("exit", () => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }));
const rows = { prefix: "key", valueBytes: 256 };

/** Prints the median ratio of the rates of two sides. */
async function compare<T>(
  what: string,
  sides: readonly [T, T],
  rateOf: (side: T) => Promise<number>,
): Promise<void> {
  const ratios = await alternate(Number(values.rounds), sides, (side) => {
    process.stdout.write(side === sides[0] ? "this  " : "other ");
    return rateOf(side);
  });
  printRatios(what, ratios, checkout);
}

async function compareReads(sides: readonly [GrownCluster, GrownCluster]): Promise<void> {
  const keys = Number(values.keys ?? 1000);
  const seconds = Number(values.seconds);
  const load: Load = { ...rows, workload: "read", connections: 63, seconds, directory, keys };
  for (const cluster of sides) {
    await cluster.spreadLeaders();
    await preload(cluster.store, { ...rows, from: 1, to: keys });
    await measure(cluster.store, { ...load, seconds: Number(values.warmup) });
  }
  await compare("reads to any node", sides, async (cluster) => {
    await cluster.leadersInPlace();
    const before = await cluster.sentFrames();
    const { requestsPerSecond } = await measure(cluster.store, load);
    const frames = (await cluster.sentFrames()) - before;
    console.log(`      ${(frames / (requestsPerSecond * seconds)).toFixed(2)} frames per read`);
    return requestsPerSecond;
  });
}

async function compareTransfers(own: Store, other: Store): Promise<void> {
  const keys = Number(values.keys ?? 40_000);
  const file = join(directory, "export.jsonl");
  for (const store of [own, other]) {
    await preload(store, { ...rows, from: 1, to: keys });
  }
  for (const words of [["export"], ["import", file]]) {
    const [name = ""] = words;
    await compare(name, [own, other], async (store) => {
      await settle([own, other], 2);
      const main = join(store === own ? ownCheckout : checkout, "client", "cli", "flotilla.mjs");
      const output = await open(name === "export" ? file : `${file}.out`, "w");
      const startedMs = performance.now();
      const args = [main, ...words, "--endpoints", store.urls.join()];
      const child = spawn(process.execPath, args, { stdio: ["ignore", output.fd, "ignore"] });
      await once(child, "exit").finally(() => output.close());
      if (child.exitCode !== 0) {
        throw new Error(`${args.join(" ")} has failed`);
      }
      const seconds = (performance.now() - startedMs) / 1000;
      console.log(`${name} of ${keys} keys: ${seconds.toFixed(2)} s`);
      return keys / seconds;
    });
  }
}

/** Calls `use` with three machines of three processes each. */
function withNine(
  name: string,
  code: string | undefined,
  use: (it: GrownCluster) => Promise<void>,
) {
  const useAll = (clusters: readonly GrownCluster[]) => Promise.all(clusters.map(use));
  return withGrownClusters(join(directory, name), [3], useAll, code).then(() => {});
}

await runProgram(async () => {
  const parts = values.only.split(",");
  if (parts.includes("reads")) {
    await withNine("own", undefined, (own) =>
      withNine("other", checkout, (other) => compareReads([own, other])),
    );
  }
  if (parts.includes("transfer")) {
    await withFlotilla({ directory: join(directory, "own"), shards: 8 }, (own) =>
      withFlotilla({ directory: join(directory, "other"), shards: 8, checkout }, (other) =>
        compareTransfers(own, other),
      ),
    );
  }
});
