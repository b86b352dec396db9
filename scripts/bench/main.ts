import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { loadavg, tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";
import type { BenchOptions } from "./options.ts";
import { suites } from "./suites.ts";
import { publish, type Report } from "./table.ts";
import { hasWrk, isWorkload, type Workload } from "./wrk.ts";
import { endChild } from "../lib/end-child.ts";
import { runProgram } from "../lib/program.ts";

const names = Object.keys(suites);
const suiteLines = Object.entries(suites).map(
  ([name, { about }]) => `  ${name.padEnd(12)} ${about}`,
);
const usage = `npm run bench -- [--suite NAME] [options]

Suites (the default is compare):
${suiteLines.join("\n")}

Options of the suites from compare to floor:
  --seconds N        length of each measurement             (8)
  --rounds N         repetitions of each measurement        (2)
  --warmup N         seconds of load before measurements    (15)
  --connections L    for example 1,16,64,256                (1,16,64,256)
  --workloads L      write,read,mixed                       (write,read,mixed)
  --shards N         shards of the Flotilla cluster         (8)
  --keys N           keys, all written before the load      (100000)
  --value-bytes N    size of a value                        (256)
  --no-etcd          measure only Flotilla
  --out DIR          where results are written              (bench-results)

These suites need wrk (Debian package wrk). They also measure etcd if it is on the PATH (Debian
package etcd-server). wrk uses etcd's JSON gateway, which reaches about half the rate of gRPC.`;

const options = {
  seconds: { type: "string", default: "8" },
  rounds: { type: "string", default: "2" },
  warmup: { type: "string", default: "15" },
  connections: { type: "string", default: "1,16,64,256" },
  workloads: { type: "string", default: "write,read,mixed" },
  shards: { type: "string", default: "8" },
  keys: { type: "string", default: "100000" },
  "value-bytes": { type: "string", default: "256" },
  "no-etcd": { type: "boolean", default: false },
  out: { type: "string", default: "bench-results" },
} as const;

async function main(): Promise<void> {
  const { name, help, rest } = command();
  const suite = suites[name];
  if (help) {
    console.log(usage);
  } else if (suite === undefined) {
    throw new Error(`there is no suite ${name}; suites: ${names.join(", ")}`);
  } else if ("program" in suite) {
    await runChild(suite.program, rest);
  } else {
    await runSuite(suite.run, rest);
  }
}

/** Reads the name of the suite from the command line. `rest` has the arguments after the name. */
function command(): { readonly name: string; readonly help: boolean; readonly rest: string[] } {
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
  return { name: String(values.suite), help: values.help === true, rest };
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
  run: (options: BenchOptions) => Promise<Report>,
  args: string[],
): Promise<void> {
  const { values } = parseArgs({ args, options });
  if (!hasWrk()) {
    throw new Error(
      "wrk is not on the PATH: install it (Debian: apt-get install wrk) and try again",
    );
  }
  const [load = 0] = loadavg();
  console.log(`Load of this machine before the start: ${load.toFixed(1)}`);
  const directory = await mkdtemp(join(tmpdir(), "flotilla-bench-"));
  try {
    await publish(await run(optionsOf(values, directory)), values.out);
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
}

type Values = ReturnType<typeof parseArgs<{ options: typeof options }>>["values"];

function optionsOf(values: Values, directory: string): BenchOptions {
  return {
    seconds: number(values.seconds),
    rounds: number(values.rounds),
    warmupSeconds: number(values.warmup),
    connections: values.connections.split(",").map(number),
    workloads: values.workloads.split(",").map(workload),
    shards: number(values.shards),
    keys: number(values.keys),
    valueBytes: number(values["value-bytes"]),
    withEtcd: !values["no-etcd"],
    directory,
  };
}

function number(text: string): number {
  if (!/^\d+$/.test(text)) {
    throw new Error(`not a whole number: ${text}`);
  }
  return Number(text);
}

function workload(text: string): Workload {
  if (!isWorkload(text)) {
    throw new Error(`not a workload: ${text}`);
  }
  return text;
}

await runProgram(main);
