import { mkdtemp, rm } from "node:fs/promises";
import { loadavg, tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { parseArgs } from "node:util";
import { versionOf } from "../../lib/ecosystem.ts";
import { runProgram } from "../../lib/program.ts";
import { LeanEtcdClient } from "../etcd-client.ts";
import { driverOf } from "../growth/drivers.ts";
import { type KeySet, loadKeys, type MixResult, runMix } from "../growth/loads.ts";
import { numberOf } from "../growth/numbers.ts";
import { settle } from "../measure.ts";
import { type Store, withEtcd, withFlotilla } from "../store.ts";
import { median, ms, publish, sum } from "../table.ts";

/** Measures latencies at fixed rates, and failover, in the same way for Flotilla and etcd. */

const options = {
  rate: { type: "string", default: "500,2000,4000" },
  seconds: { type: "string", default: "10" },
  rounds: { type: "string", default: "5" },
  warmup: { type: "string", default: "120" },
  out: { type: "string", default: "bench-results" },
} as const;

const keys: KeySet = { prefix: "item/", count: 20_000, valueBytes: 256 };
const probeKey = "failover";
const probeIntervalMs = 10;
const outageMsMax = 30_000;
const readyMsMax = 60_000;
/** Time in which a cluster comes to rest after a node is back. */
const restMs = 3000;

/** A running store, whose nodes are named by their positions. */
interface Side {
  readonly store: Store;
  /** Resolves to the node that leads `probeKey`. */
  readonly leader: () => Promise<number>;
  readonly kill: (at: number) => Promise<void>;
  readonly restart: (at: number) => Promise<void>;
}

type Fault = "killed" | "frozen";

async function jsonAt<T>(url: string, how?: RequestInit): Promise<T> {
  return (await (await fetch(url, how)).json()) as T;
}

/** Starts both clusters for `use`. */
function withSides(directory: string, use: (sides: readonly Side[]) => Promise<void>) {
  return withFlotilla({ directory, shards: 8 }, (own, cluster) =>
    withEtcd({ directory }, (other, etcd) => {
      type Status = { readonly header: { readonly member_id: string }; readonly leader: string };
      const statusOf = (url: string) =>
        jsonAt<Status>(`${url}/v3/maintenance/status`, { method: "POST", body: "{}" });
      const flotilla: Side = {
        store: own,
        leader: async () => {
          const ring = await jsonAt<{ leader: string }>(
            `${own.urls[0]}/v1/cluster/ring/${probeKey}`,
          );
          return cluster.nodes.findIndex(({ id }) => id === ring.leader);
        },
        kill: (at) => cluster.kill(`n${at + 1}`),
        restart: (at) => cluster.restart(`n${at + 1}`).then(() => cluster.ready(readyMsMax)),
      };
      const reference: Side = {
        store: other,
        leader: async () =>
          (await Promise.all(other.urls.map(statusOf))).findIndex(
            ({ header, leader }) => header.member_id === leader,
          ),
        kill: (at) => etcd.killNode(at),
        restart: (at) => etcd.restartNode(at, readyMsMax),
      };
      return use([flotilla, reference]);
    }),
  );
}

/** Resolves to the time from a fault of the leader until a survivor acknowledges a later write. */
async function outageMsOf({ store, leader, kill, restart }: Side, fault: Fault): Promise<number> {
  const victim = await leader();
  const pid = store.pids()[victim];
  if (pid === undefined) {
    throw new Error(`${store.dialect} has no leader`);
  }
  const driver = driverOf({ ...store, urls: store.urls.filter((_, at) => at !== victim) });
  // Each survivor has a connection before the fault.
  await Promise.all([driver.put(probeKey, "v"), driver.put(probeKey, "v")]);
  const startMs = performance.now();
  const killing = fault === "killed" ? kill(victim) : null;
  if (fault === "frozen") {
    process.kill(pid, "SIGSTOP");
  }
  let endMs = Infinity;
  const succeed = (): void => void (endMs = Math.min(endMs, performance.now()));
  while (endMs === Infinity && performance.now() - startMs < outageMsMax) {
    await delay(probeIntervalMs);
    driver.put(probeKey, "v").then(succeed, () => {});
  }
  driver.close();
  await (killing ?? kill(victim));
  await restart(victim);
  await delay(restMs);
  return endMs - startMs;
}

/** Resolves to the results of each side. The sides change their order with each round. */
async function inRounds<T>(
  sides: readonly Side[],
  rounds: number,
  run: (side: Side) => Promise<T>,
) {
  const results = new Map<Side, T[]>(sides.map((side) => [side, []]));
  for (let round = 0; round < rounds; round++) {
    for (const side of round % 2 === 0 ? sides : sides.toReversed()) {
      await settle(
        sides.map(({ store }) => store),
        10,
      );
      results.get(side)?.push(await run(side));
    }
  }
  return [...results.values()];
}

async function mixOn({ store }: Side, rate: number, seconds: number): Promise<MixResult> {
  const driver = driverOf(store, LeanEtcdClient);
  return runMix(driver, keys, { rate, seconds }).finally(() => driver.close());
}

function spreadOf(timesMs: readonly number[]): string {
  return `${ms(median(timesMs))} (${ms(Math.min(...timesMs))} to ${ms(Math.max(...timesMs))})`;
}

/** Returns the rows of one rate, from the rounds of each side. */
function rowsOf(rate: number, mixes: readonly (readonly MixResult[])[]): readonly string[][] {
  const latencies = (["reads", "puts"] as const).flatMap((kind) =>
    (["p50", "p99"] as const).map((share) => [
      `${rate} /s: ${kind}, ${share}`,
      ...mixes.map((all) => spreadOf(all.map((mix) => mix[kind][`${share}Ms`]))),
    ]),
  );
  const failures = mixes.map((all) => `${sum(all.map((mix) => mix.failures))}`);
  return [...latencies, [`${rate} /s: failed requests`, ...failures]];
}

await runProgram(async () => {
  const { values } = parseArgs({ options });
  const rates = values.rate.split(",").map((text) => numberOf("rate", text, 5));
  const seconds = numberOf("seconds", values.seconds);
  const rounds = numberOf("rounds", values.rounds);
  const warmupSeconds = numberOf("warmup", values.warmup);
  const version = versionOf("etcd");
  if (version === null) {
    throw new Error("etcd is missing: run scripts/install-ecosystem.sh etcd");
  }
  const scratch = await mkdtemp(join(tmpdir(), "flotilla-latency-"));
  console.log(`Load of this machine before the start: ${loadavg()[0]?.toFixed(1)}`);
  const rows: (readonly string[])[] = [];
  await withSides(scratch, async (sides) => {
    for (const side of sides) {
      const driver = driverOf(side.store);
      await loadKeys(driver, keys).finally(() => driver.close());
      // etcd compiles nothing while it runs.
      await mixOn(
        side,
        median(rates),
        Math.min(warmupSeconds, side.store.dialect === "etcd" ? 10 : Infinity),
      );
    }
    for (const rate of rates) {
      rows.push(
        ...rowsOf(rate, await inRounds(sides, rounds, (side) => mixOn(side, rate, seconds))),
      );
    }
    for (const fault of ["killed", "frozen"] as const) {
      const outages = await inRounds(sides, rounds, (side) => outageMsOf(side, fault));
      rows.push([`failover, leader ${fault}`, ...outages.map(spreadOf)]);
    }
  }).finally(() => rm(scratch, { recursive: true, force: true }));
  const title = "Latency at fixed rates, and failover";
  const columns = ["", "Flotilla", `etcd ${version}`];
  await publish({ name: "latency", title, columns, rows, samples: rows, chart: [] }, values.out);
});
