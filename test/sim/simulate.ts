import { parseArgs } from "node:util";
import { tableOf } from "./engine/coverage.ts";
import { sweep } from "./sweep.ts";
import { isWorldName, worldOf, type SeedResult, type WorldName } from "./worlds.ts";

const usage = `npm run simulate -- all|node|recovery|transactions|large|resharding|expiry|namespaces|archive|histories|copies|commands|core [options]

  all             whole nodes, with a random subset of all workloads, operations and faults
  node            keys, locks and queues under all faults of processes, links and disks
  recovery        lost majorities
  transactions    transactions over shards
  large           large values
  resharding      shards that are added and removed
  expiry          crowds of keys that are due together, under wrong wall clocks and upgrades
  namespaces      the stores of etcd clients
  archive         continuous backup, and lists of one moment
  histories       what commands restore from a target of several clusters, copies and wrong clocks
  copies          nodes that start from copies of their data directories
  commands        unusual combinations of all commands on six names; 2,000 requests for each seed
  core            only the Raft core

  --seeds 1-300      a range of seeds
  --seeds 300        as many new seeds                  (500)
  --seed 17          one seed; the same seed is the same run
  --trace            with --seed: prints every event
  --first-failure    stops at the first seed that fails
  --workers N        processes                          (as many as there are cores)
  --coverage         prints for each pair of features how many seeds had both active at once
  --odd              node: one replica goes wrong, and the others must find it

A seed that fails is printed with its last events. The exit code is 1 then.
test/sim/README.md is the manual.`;

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    seeds: { type: "string", default: "500" },
    seed: { type: "string" },
    trace: { type: "boolean", default: false },
    "first-failure": { type: "boolean", default: false },
    workers: { type: "string" },
    coverage: { type: "boolean", default: false },
    odd: { type: "boolean", default: false },
    help: { type: "boolean", default: false },
  },
});
const [name] = positionals;
if (values.help || !isWorldName(name)) {
  console.log(usage);
  process.exitCode = values.help ? 0 : 2;
} else if (values.seed === undefined) {
  await runMany(name);
} else {
  await runOne(name, numberOf(values.seed));
}

async function runOne(name: WorldName, seed: number): Promise<void> {
  const world = await worldOf(name);
  const onLine = values.trace ? (line: string) => console.log(line) : undefined;
  const result = await world.runSeed(seed, values.odd, onLine);
  print(values.trace ? { ...result, tail: [] } : result);
  console.log(world.summarise([result]).join("\n"));
}

async function runMany(name: WorldName): Promise<void> {
  const [first, last] = rangeOf(values.seeds);
  const startedMs = performance.now();
  const seconds = (): string => ((performance.now() - startedMs) / 1000).toFixed(1);
  let count = 0;
  const results = await sweep(name, {
    first,
    last,
    workers: values.workers === undefined ? undefined : numberOf(values.workers),
    isOdd: values.odd,
    stopsAtFailure: values["first-failure"],
    onResult: (result) => {
      print(result);
      count += 1;
      if (count % 500 === 0) {
        console.log(`${count} seeds, ${seconds()} s`);
      }
    },
  });
  const failed = results.filter(({ failure }) => failure !== null).map(({ seed }) => seed);
  console.log(`seeds ${first}-${last}: ${count} runs in ${seconds()} s, ${failed.length} failed`);
  console.log((await worldOf(name)).summarise(results).join("\n"));
  if (values.coverage) {
    console.log(tableOf(results.map(({ pairs = [] }) => pairs)).join("\n"));
  }
  if (failed.length > 0) {
    console.log(`failed seeds: ${failed.sort((a, b) => a - b).join(" ")}`);
  }
}

/**
 * Parses a range such as `1-300`. If the text is a single number, returns a range of that many
 * seeds from a random start.
 */
function rangeOf(text: string): readonly [first: number, last: number] {
  const [first = "", last] = text.split("-");
  if (last !== undefined) {
    return [numberOf(first), numberOf(last)];
  }
  const start = 1_000_000 + Math.floor(Math.random() * 1e9);
  return [start, start + numberOf(first) - 1];
}

function numberOf(text: string): number {
  if (!/^\d+$/.test(text)) {
    throw new Error(`not a whole number: ${text}`);
  }
  return Number(text);
}

function print({ seed, failure, tail }: SeedResult): void {
  if (failure !== null) {
    process.exitCode = 1;
    console.log([...tail, `seed ${seed} FAILED: ${failure}`, ""].join("\n"));
  }
}
