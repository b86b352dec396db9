import { spawn } from "node:child_process";
import { once } from "node:events";
import { appendFile, mkdtemp, open, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { monitorEventLoopDelay } from "node:perf_hooks";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";
import { usageOf } from "../../lib/process-usage.ts";
import { measureArchive, measureFolds } from "../continuous.ts";
import { prefixOfEachShard, SteadyClients } from "../steady-clients.ts";
import { type Store, withFlotilla } from "../store.ts";
import { ms } from "../table.ts";

/**
 * Fills three nodes with `flotilla import`, runs `backup` and `export` under load, and then
 * `restore` against a new cluster. `import` and `restore` run without load.
 *
 * Half of the requests are writes. `--rate` limits all requests per second. With `--rate 0`, each
 * client sends its next request as soon as it has an answer, and the load saturates the machine.
 *
 * The pause of a shard is the longest time in which a write waited and none was acknowledged. The
 * clients see no answers while this program stalls, so its longest stall stands next to the pause.
 */

const { values } = parseArgs({
  options: {
    keys: { type: "string", default: "1000000" },
    shards: { type: "string", default: "8" },
    clients: { type: "string", default: "64" },
    rate: { type: "string", default: "2000" },
    calm: { type: "string", default: "10" },
    only: { type: "string", default: "whole,archive,fold" },
    seconds: { type: "string", default: "30" },
    changes: { type: "string", default: "3600000" },
  },
});

const shards = Number(values.shards);
const keysOfEach = Math.floor(Number(values.keys) / shards);
const valueBytes = 256;
/** On a busy machine, a command should be slow, not fail. */
const patience = ["--timeout", "60s"];
const command = fileURLToPath(new URL("../../../client/cli/flotilla.mjs", import.meta.url));
const directory = await mkdtemp(join(tmpdir(), "flotilla-backup-"));
const [target, exported] = [join(directory, "backup"), join(directory, "keys.ndjson")];
/** Rows are computed at the end, because that would stall the clients. */
const rows: (() => string)[] = [];

const sizes = {
  directory,
  shards,
  seconds: Number(values.seconds),
  changes: Number(values.changes),
};
const parts = { whole: measureWhole, archive: measureArchive, fold: measureFolds };

try {
  for (const name of values.only.split(",")) {
    const [, part] = Object.entries(parts).find(([each]) => each === name) ?? [];
    if (part === undefined) {
      throw new Error(`--only takes some of ${Object.keys(parts).join()}`);
    }
    await part(sizes);
  }
} finally {
  await rm(directory, { recursive: true, force: true });
}

async function measureWhole(): Promise<void> {
  const [importMs, backupMs, exportMs] = await inCluster(save);
  const restoreMs = await inCluster((store) => step("restore", store, null, ["restore", target]));
  console.log(
    `\n${shards * keysOfEach} keys of ${valueBytes} B in ${shards} shards, ${values.clients} clients, --rate ${values.rate}. Memory is the largest in the first / second half of a step.\n`,
  );
  console.log(
    "| step | took | requests | failed | p99 | longest pause of a shard | longest stall of the clients | MiB of a node | MiB of the command |",
  );
  console.log(`${"| --- ".repeat(9)}|\n${rows.map((row) => row()).join("\n")}\n`);
  console.log(`backup is ${(exportMs / backupMs).toFixed(1)} times as fast as export`);
  console.log(`restore is ${(importMs / restoreMs).toFixed(1)} times as fast as import`);
}

function inCluster<T>(use: (store: Store) => Promise<T>): Promise<T> {
  return withFlotilla({ directory: join(directory, "cluster"), shards }, use);
}

/** Fills the cluster, and returns the durations of the import, the backup and the export. */
async function save(store: Store): Promise<readonly [number, number, number]> {
  const prefixes = await prefixOfEachShard(store.urls[0] ?? "", shards);
  await writeKeys(prefixes);
  const importMs = await step("import", store, null, ["import", exported]);
  const clients = new SteadyClients({
    clients: Number(values.clients),
    rate: Number(values.rate),
    prefixes,
    keysOfEach,
    valueBytes,
    urls: () => store.urls,
  });
  try {
    // The nodes warm up first.
    await delay(1000 * Number(values.calm));
    await step("load alone", store, clients, null);
    const backupMs = await step("backup", store, clients, ["backup", target]);
    await reportHolds(store);
    return [importMs, backupMs, await step("export", store, clients, ["export"])];
  } finally {
    await clients.stop();
    console.log(`lost writes: ${(await clients.lost()).length}`);
    clients.failures.slice(0, 20).forEach((failure) => console.log(failure));
  }
}

/** Writes all keys to a file, in the form and the order of an export. */
async function writeKeys(prefixes: readonly string[]): Promise<void> {
  const content = { value: "v".repeat(valueBytes), encoding: "utf8", content_type: "text/plain" };
  const numbers = Array.from({ length: keysOfEach }, (_, at) => String(at + 1)).sort();
  const linesAtOnce = 10_000;
  for (const prefix of prefixes.toSorted()) {
    for (let at = 0; at < numbers.length; at += linesAtOnce) {
      const lines = numbers
        .slice(at, at + linesAtOnce)
        .map((number) => `${JSON.stringify({ key: prefix + number, ...content })}\n`);
      await appendFile(exported, lines.join(""));
    }
  }
}

/** Runs the command, or waits if `args` is null. Adds a row, and returns the duration. */
async function step(
  name: string,
  store: Store,
  clients: SteadyClients | null,
  args: readonly string[] | null,
): Promise<number> {
  const output = name === "export" ? await open(exported, "w") : null;
  const failedBefore = clients?.failures.length ?? 0;
  const startMs = performance.now();
  const child =
    args &&
    spawn(process.execPath, [command, ...args, ...patience, "--endpoints", store.urls.join()], {
      stdio: ["ignore", output?.fd ?? "inherit", "inherit"],
    });
  const ended = child === null ? delay(1000 * Number(values.calm)) : once(child, "exit");
  // Starting a process blocks this one, which is no pause of the cluster.
  await delay(child === null ? 0 : 50);
  const observedMs = performance.now();
  const stalls = monitorEventLoopDelay({ resolution: 1 });
  stalls.enable();
  const [ofNodes, ofCommand]: [number[], number[]] = [[], []];
  const sampler = setInterval(() => {
    ofNodes.push(Math.max(...store.pids().map((pid) => usageOf(pid).ownMiB)));
    ofCommand.push(child?.pid === undefined || child.exitCode !== null ? 0 : commandMiB(child.pid));
  }, 100);
  await ended;
  const endMs = performance.now();
  clearInterval(sampler);
  stalls.disable();
  await output?.close();
  if (child !== null && child.exitCode !== 0) {
    throw new Error(`flotilla ${name} has failed`);
  }
  const failed = (clients?.failures.length ?? 0) - failedBefore;
  rows.push(() => {
    const period = clients?.between(observedMs, endMs);
    const load = period
      ? [period.requests, failed, ms(period.p99Ms), ms(period.blockedMaxMs), ms(stalls.max / 1e6)]
      : ["", "", "", "", ""];
    const memory = [halves(ofNodes), child === null ? "" : halves(ofCommand)];
    return `| ${[name, ms(endMs - startMs), ...load, ...memory].join(" | ")} |`;
  });
  return endMs - startMs;
}

function commandMiB(pid: number): number {
  try {
    return usageOf(pid).ownMiB;
  } catch {
    // The command has just ended.
    return 0;
  }
}

function halves(samples: readonly number[]): string {
  const middle = Math.ceil(samples.length / 2);
  const parts = [samples.slice(0, middle), samples.slice(middle)];
  return parts.map((part) => Math.max(0, ...part).toFixed(0)).join(" / ");
}

/** Prints for how long each node has held back writes, by its own measurement. */
async function reportHolds({ urls }: Store): Promise<void> {
  for (const url of urls) {
    const metrics = await (await fetch(`${url}/metrics`)).text();
    const value = (part: string): number =>
      Number(
        new RegExp(`^flotilla_backup_pause_seconds_${part}\\S* (\\S+)$`, "m").exec(metrics)?.[1] ??
          0,
      );
    const long = value("count") - value('bucket\\S*le="0.1"');
    console.log(
      `${url} held back writes ${value("count")} times, ${ms(1000 * value("sum"))} in all, ${long} times for more than 100 ms`,
    );
  }
}
