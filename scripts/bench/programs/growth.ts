import { rmSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { loadavg, tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { versionOf } from "../../lib/ecosystem.ts";
import { runProgram } from "../../lib/program.ts";
import { churnSecondsMin } from "../growth/churn.ts";
import { numberOf } from "../growth/numbers.ts";
import { lineOf, reportOf } from "../growth/report.ts";
import { type Entrant, type Figures, type Plan, runTrial } from "../growth/trial.ts";
import { publish } from "../table.ts";

/** Measures how the costs of Flotilla and etcd change with the number of keys. */

const options = {
  keys: { type: "string", default: "30000,300000,3000000" },
  nodes: { type: "string", default: "3" },
  "no-etcd": { type: "boolean", default: false },
  "no-expiring": { type: "boolean", default: false },
  churn: { type: "string", default: "120" },
  release: { type: "string" },
  rate: { type: "string", default: "1000" },
  seconds: { type: "string", default: "60" },
  warmup: { type: "string", default: "120" },
  "value-bytes": { type: "string", default: "200" },
  shards: { type: "string", default: "8" },
  "budget-mib": { type: "string" },
  out: { type: "string", default: "bench-results" },
} as const;

type Values = ReturnType<typeof parseArgs<{ options: typeof options }>>["values"];

function planOf(values: Values, directory: string): Plan {
  const budget = values["budget-mib"];
  return {
    nodes: numberOf("nodes", values.nodes, 1, 50),
    shards: numberOf("shards", values.shards),
    valueBytes: numberOf("value-bytes", values["value-bytes"], 1, 2 ** 20),
    rate: numberOf("rate", values.rate, 5),
    seconds: numberOf("seconds", values.seconds),
    warmupSeconds: numberOf("warmup", values.warmup, 0),
    churnSeconds: values.churn === "0" ? 0 : numberOf("churn", values.churn, churnSecondsMin),
    budgetMiB: budget === undefined ? null : numberOf("budget-mib", budget),
    directory,
  };
}

function entrantsOf(values: Values): readonly Entrant[] {
  const entrants: Entrant[] = [{ name: "Flotilla", dialect: "flotilla" }];
  if (!values["no-expiring"]) {
    entrants.push({ name: "Flotilla with ttl", dialect: "flotilla", expires: true });
  }
  if (values.release !== undefined) {
    entrants.push({ name: "release", dialect: "flotilla", checkout: resolve(values.release) });
  }
  if (!values["no-etcd"]) {
    const version = versionOf("etcd");
    if (version === null) {
      throw new Error("etcd is missing: run scripts/install-ecosystem.sh etcd, or add --no-etcd");
    }
    entrants.push({ name: `etcd ${version}`, dialect: "etcd" });
  }
  return entrants;
}

await runProgram(async () => {
  const { values } = parseArgs({ options });
  const sizes = values.keys.split(",").map((text) => numberOf("keys", text));
  const entrants = entrantsOf(values);
  const scratch = await mkdtemp(join(tmpdir(), "flotilla-growth-"));
  process.once("exit", () => rmSync(scratch, { recursive: true, force: true, maxRetries: 5 }));
  const plan = planOf(values, join(scratch, "stores"));
  console.log(`Load of this machine before the start: ${loadavg()[0]?.toFixed(1)}`);
  const all: Figures[] = [];
  try {
    for (const keys of sizes) {
      for (const entrant of entrants) {
        console.log(`${entrant.name}, ${keys.toLocaleString("en")} keys`);
        const figures = await runTrial(entrant, keys, plan);
        console.log(`  ${lineOf(figures)}`);
        all.push(figures);
        await rm(plan.directory, { recursive: true, force: true });
      }
    }
  } finally {
    // A store that fails at a large size must not cost the figures of the smaller ones.
    if (all.length > 0) {
      await publish(reportOf(all, plan), values.out);
    }
  }
});
