import { spawn } from "node:child_process";
import { once } from "node:events";
import { rmSync } from "node:fs";
import { mkdtemp } from "node:fs/promises";
import { loadavg, tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";
import { rowNames } from "./compare.ts";
import { lineNames } from "./etcd-suite.ts";
import { isWorkload, type Workload } from "./load.ts";
import type { BenchOptions } from "./options.ts";
import { suites } from "./suites.ts";
import { publish, type Report } from "./table.ts";
import { values as valuesSuite } from "./values-suite.ts";
import { hasWrk } from "./wrk.ts";
import { endChild } from "../lib/end-child.ts";
import { runProgram } from "../lib/program.ts";

const names = Object.keys(suites);
const suiteLines = Object.entries(suites).map(
  ([name, { about }]) => `  ${name.padEnd(12)} ${about}`,
);
const usage = `npm run bench -- [--suite NAME] [options]

Suites (by default, compare and then values):
${suiteLines.join("\n")}

Options of the suites from compare to memory:
  --seconds N        length of each measurement             (8)
  --rounds N         repetitions of each measurement        (3)
  --warmup N         seconds of load before measurements    (40)
  --connections L    for example 1,16,64,256                (1,16,64,256)
  --workloads L      write,read,mixed                       (write,read,mixed)
  --shards N         shards of the Flotilla cluster         (8)
  --keys N           keys, all written before the load      (100000)
  --value-bytes N    size of a value                        (256)
  --no-etcd          measure only Flotilla
  --out DIR          where results are written              (bench-results)

Options of compare and single. With --connections or --workloads, these suites measure every
combination of the two lists instead of their usual rows.
  --rows L           ${rowNames.join(",")}      (all but large)
  --large-seconds N  length of a measurement of 64 KiB      (60)
  --large-rounds N   repetitions of that measurement        (as --rounds)
  --no-gateway       do not measure etcd's JSON gateway
  --no-consul        do not measure Consul

Options of values. The part rates has alternating rounds of --seconds. From 4 KiB on, warm and cold
are one long run for each store, and delete waits for the space of values of the last size.
  --parts L          rates,warm,cold (needs root),delete    (rates,warm)
  --stores L         native,namespace,etcd                  (all)
  --release DIR      another checkout, to measure it too
  --data-mib N       limit for the values of one size       (128)
  --sizes L          sizes in bytes                         (256,1024,4096,12288,65536)
  --value-seconds N  length of a long run                   (120)

Options of etcd. The line rates measures writes and reads per second. The others measure the
processor time of all three nodes for one operation, with one round as the warm-up. For a quick
look at one line: --suite etcd --lines renew --no-etcd --rounds 1
  --lines L          ${lineNames.join(",")}
  --percent N        share of the watches, leases and keys  (100)
  --limit-seconds N  time after which a step is "not done"  (60)

Options of scale and scale-idle. The warm-up of scale is for each process of a machine.
  --processes L      processes on each of three machines    (1,2,3; scale-idle: 1,8)
  --targets L        where requests go                      (leaders,any)
  --core-percent N   limit of a node, in percent of a core  (12)

These suites, except etcd, need wrk. They also measure etcd and Consul if these are installed. For
etcd they first compile a load generator. On Debian:
  apt-get install wrk gcc libc6-dev libnghttp2-dev
  scripts/install-ecosystem.sh etcd consul

Options of growth, which needs only etcd. It also takes --no-etcd, --shards, --release and --out.
  --keys L           numbers of keys                        (30000,300000,3000000)
  --nodes N          nodes of each store                    (3)
  --value-bytes N    size of a value                        (200)
  --rate N           requests per second in the mix         (1000)
  --seconds N        length of the mix                      (60)
  --warmup N         seconds of the mix before the load     (120)
  --budget-mib N     memory budget of a node of Flotilla    (its default)`;

const options = {
  seconds: { type: "string", default: "8" },
  rounds: { type: "string", default: "3" },
  warmup: { type: "string", default: "40" },
  connections: { type: "string" },
  workloads: { type: "string" },
  shards: { type: "string", default: "8" },
  keys: { type: "string", default: "100000" },
  "value-bytes": { type: "string", default: "256" },
  "no-etcd": { type: "boolean", default: false },
  "no-gateway": { type: "boolean", default: false },
  "no-consul": { type: "boolean", default: false },
  rows: { type: "string" },
  "large-seconds": { type: "string", default: "60" },
  "large-rounds": { type: "string" },
  sizes: { type: "string", default: "256,1024,4096,12288,65536" },
  "value-seconds": { type: "string", default: "120" },
  parts: { type: "string", default: "rates,warm" },
  stores: { type: "string", default: "native,namespace,etcd" },
  release: { type: "string" },
  "data-mib": { type: "string", default: "128" },
  processes: { type: "string" },
  targets: { type: "string", default: "leaders,any" },
  "core-percent": { type: "string", default: "12" },
  lines: { type: "string" },
  percent: { type: "string", default: "100" },
  "limit-seconds": { type: "string", default: "60" },
  out: { type: "string", default: "bench-results" },
} as const;

async function main(): Promise<void> {
  const { name, isDefault, help, rest } = command();
  const suite = suites[name];
  if (help) {
    console.log(usage);
  } else if (suite === undefined) {
    throw new Error(`there is no suite ${name}; suites: ${names.join(", ")}`);
  } else if ("program" in suite) {
    await runChild(suite.program, rest);
  } else {
    await runSuite(name, suite.run, rest);
    if (isDefault) {
      await runSuite("values", valuesSuite, rest);
    }
  }
}

/** Reads the name of the suite from the command line. `rest` has the arguments after the name. */
function command(): { name: string; isDefault: boolean; help: boolean; rest: string[] } {
  const { values, tokens } = parseArgs({
    strict: false,
    tokens: true,
    options: { suite: { type: "string", default: "compare" }, help: { type: "boolean" } },
  });
  const rest = process.argv.slice(2);
  const named = tokens.find((token) => token.kind === "option" && token.name === "suite");
  if (named?.kind === "option") {
    rest.splice(named.index, named.inlineValue === true ? 1 : 2);
  }
  const isDefault =
    named === undefined && !["rows", "connections", "workloads"].some((it) => it in values);
  return { name: String(values.suite), isDefault, help: values.help === true, rest };
}

/** Runs a program in its own process, so that the programs do not share a heap. */
async function runChild(program: string, rest: readonly string[]): Promise<void> {
  const path = fileURLToPath(new URL(`programs/${program}`, import.meta.url));
  const child = spawn(process.execPath, ["--expose-gc", path, ...rest], { stdio: "inherit" });
  process.once("exit", () => void endChild(child, "SIGTERM"));
  await once(child, "exit");
  process.exitCode = child.exitCode ?? 1;
}

async function runSuite(
  name: string,
  run: (options: BenchOptions) => Promise<Report>,
  args: string[],
): Promise<void> {
  const { values } = parseArgs({ args, options });
  if (name !== "etcd" && !hasWrk()) {
    throw new Error(
      "wrk is not on the PATH: install it (Debian: apt-get install wrk) and try again",
    );
  }
  const [load = 0] = loadavg();
  console.log(`Load of this machine before the start: ${load.toFixed(1)}`);
  const directory = await mkdtemp(join(tmpdir(), "flotilla-bench-"));
  // This also runs after Ctrl-C, when the listeners of the clusters have killed their nodes.
  process.once("exit", () => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }));
  const report = await run(optionsOf(name, values, directory));
  await publish(report, values.out);
  if (report.failure !== undefined) {
    throw new Error(report.failure);
  }
}

type Values = ReturnType<typeof parseArgs<{ options: typeof options }>>["values"];

function optionsOf(suite: string, values: Values, directory: string): BenchOptions {
  return {
    seconds: number(values.seconds),
    rounds: number(values.rounds),
    warmupSeconds: values.warmup === "0" ? 0 : number(values.warmup),
    connections: (values.connections ?? "1,16,64,256").split(",").map(number),
    workloads: (values.workloads ?? "write,read,mixed").split(",").map(workload),
    shards: number(values.shards),
    keys: number(values.keys),
    valueBytes: number(values["value-bytes"]),
    withEtcd: !values["no-etcd"],
    withGateway: !values["no-gateway"],
    withConsul: !values["no-consul"] && !values["no-etcd"],
    rows: rowsOf(values),
    largeSeconds: number(values["large-seconds"]),
    largeRounds: number(values["large-rounds"] ?? values.rounds),
    sizes: values.sizes.split(",").map(number),
    valueSeconds: number(values["value-seconds"]),
    parts: values.parts.split(","),
    stores: values.stores.split(","),
    release: values.release,
    dataMib: number(values["data-mib"]),
    processes: (values.processes ?? (suite === "scale" ? "1,2,3" : "1,8")).split(",").map(number),
    targets: values.targets.split(",").map(target),
    corePercent: number(values["core-percent"]),
    lines: values.lines?.split(",") ?? lineNames,
    percent: number(values.percent),
    limitSeconds: number(values["limit-seconds"]),
    out: values.out,
    directory,
  };
}

function rowsOf(values: Values): readonly string[] | null {
  if (values.connections !== undefined || values.workloads !== undefined) {
    if (values.rows !== undefined) {
      throw new Error("--rows cannot be used with --connections or --workloads");
    }
    return null;
  }
  const rows = values.rows?.split(",") ?? rowNames.filter((row) => row !== "large");
  const unknown = rows.find((row) => !rowNames.includes(row));
  if (unknown !== undefined) {
    throw new Error(`there is no row ${unknown}; rows: ${rowNames.join(", ")}`);
  }
  return rows;
}

function number(text: string): number {
  if (!/^[1-9]\d*$/.test(text)) {
    throw new Error(`not a positive whole number: ${text}`);
  }
  return Number(text);
}

function workload(text: string): Workload {
  if (!isWorkload(text)) {
    throw new Error(`not a workload: ${text}`);
  }
  return text;
}

function target(text: string): "leaders" | "any" {
  if (text !== "leaders" && text !== "any") {
    throw new Error(`not a target: ${text}; targets: leaders, any`);
  }
  return text;
}

await runProgram(main);
