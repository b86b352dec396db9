import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { usageOf } from "../lib/process-usage.ts";
import { writeArchive } from "./folding.ts";
import { type Load, measure } from "./measure.ts";
import { type Store, withFlotilla } from "./store.ts";
import { median, ms, rate } from "./table.ts";
import { runWrk } from "./wrk.ts";

/** The sizes of the measurements of continuous backup. */
export interface ContinuousOptions {
  readonly directory: string;
  readonly shards: number;
  /** Length of one round. It should span several segments. */
  readonly seconds: number;
  /** Number of changes in the larger of two folds. */
  readonly changes: number;
}

const command = fileURLToPath(new URL("../../client/cli/flotilla.mjs", import.meta.url));
const rounds = 3;

/** Measures the cost of the archive for writes, and a standby that follows it. */
export async function measureArchive(options: ContinuousOptions): Promise<void> {
  const { directory, shards, seconds } = options;
  const target = join(directory, "archive");
  const flags = [`--backup-target=${target}`, "--backup-continuous"];
  const load: Load = {
    ...{ directory, seconds, workload: "write", connections: 63 },
    ...{ prefix: "bench-", keys: 10_000, valueBytes: 256 },
  };
  await withFlotilla({ directory: join(directory, "source"), shards, flags }, async (source) => {
    const pairs = await withFlotilla(
      { directory: join(directory, "plain"), shards },
      async (plain) => {
        const found: (readonly [number, number])[] = [];
        const writes = async (store: Store) => (await measure(store, load)).requestsPerSecond;
        while (found.length <= rounds) {
          found.push([await writes(plain), await writes(source)]);
        }
        // The first round warms up.
        return found.slice(1);
      },
    );
    const share = median(pairs.map(([without, archived]) => archived / without));
    const full = median(pairs.map(([, archived]) => archived));
    console.log(`with the archive: ${rate(full)}, ${(100 * share).toFixed(0)} % of the plain rate`);
    await withFlotilla({ directory: join(directory, "standby"), shards }, (standby) =>
      measureStandby(source, standby, target, load, full / 2),
    );
  });
}

async function measureStandby(
  source: Store,
  standby: Store,
  target: string,
  load: Load,
  perSecond: number,
): Promise<void> {
  const replicator = start(standby, "restore", target, "--follow", "--output=json");
  const points: number[] = [];
  replicator.stdout.on("data", (lines: Buffer) => {
    for (const [, at = ""] of String(lines).matchAll(/"point_at":"(.*?)"/g)) {
      points.push(Date.parse(at));
    }
  });
  await once(replicator.stdout, "data");
  const startMs = Date.now();
  let lagMs = 0;
  const sampler = setInterval(() => {
    lagMs = Math.max(lagMs, Date.now() - Math.max(startMs, points.at(-1) ?? 0));
  }, 100);
  // wrk has no limit of its rate, so it writes in bursts, with pauses that keep the average.
  const burst = { ...load, seconds: 2, dialect: source.dialect, urls: source.urls };
  let written = 0;
  while (Date.now() < startMs + 6000 * load.seconds) {
    written += (await runWrk(burst)).requestsPerSecond * burst.seconds;
    await delay(Math.max(0, startMs + (1000 * written) / perSecond - Date.now()));
  }
  const writes = (1000 * written) / (Date.now() - startMs);
  clearInterval(sampler);
  replicator.kill();
  const { tookMs } = await run(standby, "promote", "--close-source");
  console.log(
    `standby at ${rate(writes)} writes: lag up to ${ms(lagMs)}, promoted in ${ms(tookMs)}`,
  );
}

/** Folds a tenth of the changes, and all of them, in a dry run that compares a few keys. */
export async function measureFolds({ directory, changes }: ContinuousOptions): Promise<void> {
  const target = join(directory, "changes");
  await withFlotilla({ directory: join(directory, "one"), nodes: 1, shards: 1 }, async (store) => {
    for (const count of [changes / 10, changes]) {
      await writeArchive(target, count);
      const words = ["restore", target, "--at=latest", "--prefix=key/777", "--dry-run"];
      const { tookMs, mib } = await run(store, ...words);
      console.log(`folding ${count} changes: ${ms(tookMs)}, ${mib.toFixed(0)} MiB`);
    }
  });
}

function start({ urls }: Store, ...words: readonly string[]) {
  const args = [command, ...words, "--timeout=60s", `--endpoints=${urls.join()}`];
  return spawn(process.execPath, args, { stdio: ["ignore", "pipe", "inherit"] });
}

async function run(store: Store, ...words: readonly string[]) {
  const [child, startMs] = [start(store, ...words), performance.now()];
  child.stdout.resume();
  let mib = 0;
  // Until this process has seen the end of its child, the child has its entry in /proc.
  const sampler = setInterval(() => (mib = Math.max(mib, usageOf(child.pid ?? 0).rssMiB)), 100);
  await once(child, "exit").finally(() => clearInterval(sampler));
  if (child.exitCode !== 0) {
    throw new Error(`flotilla ${words.join(" ")} has failed`);
  }
  return { tookMs: performance.now() - startMs, mib };
}
