import { spawn } from "node:child_process";
import { once } from "node:events";
import { text } from "node:stream/consumers";
import { commandOf, versionOf } from "../lib/ecosystem.ts";
import { hasEtcd } from "./etcd-cluster.ts";
import { costColumns, costRow, type LineCosts, measureLine } from "./etcd-costs.ts";
import { lines } from "./etcd-lines.ts";
import { compileGrpcLoad } from "./grpc-load.ts";
import { type Load, measure, type Sample, settle, warmUp } from "./measure.ts";
import type { BenchOptions } from "./options.ts";
import { preload } from "./preload.ts";
import { type Store, withEtcd, withNamespace } from "./store.ts";
import { median, ms, publish, rate, type Report, sum } from "./table.ts";

/** Measurements of the two servers in the same round. */
interface Round {
  readonly flotilla: Sample;
  readonly etcd: Sample;
}

/** The names that `--lines` accepts. */
export const lineNames: readonly string[] = ["rates", ...Object.keys(lines)];

/** Compares a namespace with a real etcd: first the rates, then the processor time of each line. */
export async function etcdProtocol(options: BenchOptions): Promise<Report> {
  const unknown = options.lines.find((name) => !lineNames.includes(name));
  if (unknown !== undefined) {
    throw new Error(`there is no line ${unknown}; lines: ${lineNames.join(", ")}`);
  }
  const hasRates = options.lines.includes("rates");
  if (hasRates && !options.withEtcd) {
    throw new Error("the line rates needs etcd: choose other lines with --lines");
  }
  if (options.withEtcd && !hasEtcd()) {
    throw new Error("this suite needs etcd and etcdctl (scripts/install-ecosystem.sh etcd)");
  }
  const ofRates = hasRates ? await rates(options) : null;
  const measured: LineCosts[] = [];
  for (const line of options.lines.flatMap((name) => lines[name] ?? [])) {
    measured.push(await measureLine(line, options));
  }
  if (ofRates !== null && measured.length === 0) {
    return ofRates;
  }
  if (ofRates !== null) {
    await publish(ofRates, options.out);
  }
  return costReport(measured, options, ofRates?.failure);
}

function costReport(
  measured: readonly LineCosts[],
  options: BenchOptions,
  failure?: string,
): Report {
  const failed = measured.find(({ costs }) => costs.some((cost) => cost.failure !== null));
  return {
    name: "etcd-costs",
    title: `A namespace${options.withEtcd ? ` / etcd ${versionOf("etcd")}` : ""}, three nodes, medians`,
    columns: costColumns,
    rows: measured.map(costRow),
    samples: measured,
    chart: measured.map(({ label, costs }) => {
      const done = costs.filter((cost) => cost.failure === null);
      const most = Math.max(...done.map(({ fullMs }) => median(fullMs)));
      const bars = done.map(({ server, fullMs }) => ({
        name: server,
        value: median(fullMs) / most,
        text: ms(median(fullMs)),
      }));
      return { label, bars };
    }),
    failure: failed === undefined ? failure : `a server has not completed "${failed.label}"`,
  };
}

/**
 * Drives a namespace and a real etcd with the same gRPC load, in alternating rounds. Before that,
 * runs `etcdctl check perf` against the namespace.
 */
async function rates(options: BenchOptions): Promise<Report> {
  const { directory } = options;
  compileGrpcLoad(directory);
  return withNamespace({ directory }, async (namespace) => {
    const failure = await checkPerf(namespace.urls);
    const rounds = await withEtcd({ directory }, (etcd) => measureAll(namespace, etcd, options));
    return reportOf(rounds, options, failure);
  });
}

/** Runs etcd's own check, and prints its verdicts. Returns the failure, if there is one. */
async function checkPerf(urls: readonly string[]): Promise<string | undefined> {
  console.log("Flotilla: etcdctl check perf --load=s, for a minute");
  const child = spawn(
    commandOf("etcd", "etcdctl"),
    [`--endpoints=${urls.join(",")}`, "check", "perf", "--load=s"],
    {
      env: { PATH: process.env["PATH"] },
      stdio: ["ignore", "pipe", "inherit"],
    },
  );
  process.once("exit", () => child.kill("SIGKILL"));
  const [output] = await Promise.all([text(child.stdout), once(child, "exit")]);
  console.log(output.match(/(PASS|FAIL).*/g)?.join("\n") ?? output);
  return child.exitCode === 0 ? undefined : "etcdctl check perf has failed";
}

async function measureAll(flotilla: Store, etcd: Store, options: BenchOptions): Promise<Round[]> {
  const base = { workload: "write", connections: 63, prefix: "bench-", isBinary: true } as const;
  const load: Load = { ...options, ...base };
  for (const store of [flotilla, etcd]) {
    await preload(store, { ...load, from: 1, to: options.keys });
    await warmUp(store, load, options.warmupSeconds);
  }
  const rounds: Round[] = [];
  for (const workload of ["write", "read"] as const) {
    const of = async (store: Store): Promise<Sample> => {
      await settle([flotilla, etcd], load.seconds / 4);
      console.log(store === etcd ? "etcd:" : "Flotilla:");
      return measure(store, { ...load, workload });
    };
    for (let round = 0; round < options.rounds; round += 1) {
      rounds.push(
        round % 2 === 0
          ? { flotilla: await of(flotilla), etcd: await of(etcd) }
          : { etcd: await of(etcd), flotilla: await of(flotilla) },
      );
    }
  }
  return rounds;
}

function reportOf(rounds: readonly Round[], options: BenchOptions, failure?: string): Report {
  const version = versionOf("etcd");
  const groups = [...Map.groupBy(rounds, ({ etcd }) => `${etcd.workload}, 63 in flight`)];
  const medians = (group: readonly Round[], field: "requestsPerSecond" | "p50Ms" | "p99Ms") =>
    [
      median(group.map(({ flotilla }) => flotilla[field])),
      median(group.map(({ etcd }) => etcd[field])),
    ] as const;
  const errors = sum(rounds.map(({ flotilla, etcd }) => flotilla.errors + etcd.errors));
  return {
    name: "etcd",
    title: `A namespace / etcd ${version}, both over gRPC, three nodes, ${options.keys} keys, medians`,
    columns: ["workload", "Flotilla", "etcd", "ratio", "p50", "p99"],
    rows: groups.map(([label, group]) => {
      const [ours, theirs] = medians(group, "requestsPerSecond");
      const latencies = [medians(group, "p50Ms"), medians(group, "p99Ms")];
      const pairs = latencies.map((pair) => pair.map(ms).join(" / "));
      return [label, rate(ours), rate(theirs), (ours / theirs).toFixed(2), ...pairs];
    }),
    samples: rounds,
    chart: groups.map(([label, group]) => {
      const [ours, theirs] = medians(group, "requestsPerSecond");
      const bars = [
        { name: "Flotilla", value: ours },
        { name: "etcd", value: theirs },
      ];
      return { label, bars };
    }),
    failure: errors > 0 ? `${errors} requests have failed, so the rows compare nothing` : failure,
  };
}
