import { rmSync } from "node:fs";
import { mkdtemp } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { versionOf } from "../../lib/ecosystem.ts";
import { runProgram } from "../../lib/program.ts";
import { type Connect, etcdClients, flotillaClients } from "../crowds/clients.ts";
import { type CrowdRow, type CrowdSample, measureCrowd, rows } from "../crowds/rows.ts";
import { settle } from "../measure.ts";
import { npmStart, withStarted } from "../started.ts";
import { type Store, withEtcd } from "../store.ts";
import { median, publish, type Report, sum } from "../table.ts";

/**
 * Lets more and more tasks want the same keys or the same lock, in three nodes of each store. The
 * stores take turns, and each is driven by its own client for Node.js.
 */

const { values } = parseArgs({
  options: {
    tasks: { type: "string", default: "10,100,1000" },
    clients: { type: "string", default: "10" },
    seconds: { type: "string", default: "8" },
    rounds: { type: "string", default: "3" },
    warmup: { type: "string", default: "5" },
    rows: { type: "string", default: Object.keys(rows).join() },
    "no-etcd": { type: "boolean", default: false },
    release: { type: "string" },
    out: { type: "string", default: "bench-results" },
  },
});

/** A running store. */
interface Side {
  readonly name: string;
  readonly store: Store;
  readonly connect: Connect;
}

/** Starts a store, and stops it after `use`. */
type Starter = (use: (side: Side) => Promise<void>) => Promise<void>;

interface Plan {
  readonly chosen: readonly CrowdRow[];
  readonly sizes: readonly number[];
  readonly clients: number;
  readonly seconds: number;
  readonly rounds: number;
  /** For each row and store. */
  readonly warmupSeconds: number;
}

interface Measured extends CrowdSample {
  readonly side: string;
  readonly row: string;
  readonly tasks: number;
}

const ownName = "Flotilla";
const settleSeconds = 15;
const directory = await mkdtemp(join(tmpdir(), "flotilla-crowds-"));
process.once("exit", () => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }));

function numberOf(option: string, text: string): number {
  if (!/^[1-9]\d*$/.test(text)) {
    throw new Error(`--${option} takes positive whole numbers`);
  }
  return Number(text);
}

function rowOf(name: string): CrowdRow {
  const row = rows[name];
  if (row === undefined) {
    throw new Error(`--rows takes some of ${Object.keys(rows).join()}`);
  }
  return row;
}

function flotillaIn(name: string, checkout: string): Starter {
  return (use) =>
    withStarted(npmStart(checkout), directory, async (store) =>
      use({ name, store, connect: await flotillaClients(store.urls, checkout) }),
    );
}

function etcd(): Starter {
  const version = versionOf("etcd");
  if (version === null) {
    throw new Error("etcd is missing: run scripts/install-ecosystem.sh etcd, or pass --no-etcd");
  }
  return (use) =>
    withEtcd({ directory }, async (store) =>
      use({ name: `etcd ${version}`, store, connect: await etcdClients(store.urls) }),
    );
}

/** Starts one store after the other, and calls `use` while all of them run. */
function withSides(
  [start, ...rest]: readonly Starter[],
  sides: readonly Side[],
  use: (sides: readonly Side[]) => Promise<void>,
): Promise<void> {
  return start === undefined ? use(sides) : start((side) => withSides(rest, [...sides, side], use));
}

async function measure(sides: readonly Side[], plan: Plan): Promise<readonly Measured[]> {
  const { chosen, sizes, clients, seconds } = plan;
  const stores = sides.map(({ store }) => store);
  const samples: Measured[] = [];
  for (const row of chosen) {
    for (const { connect } of sides) {
      await measureCrowd(connect, row, { tasks: clients, clients, seconds: plan.warmupSeconds });
    }
    for (let round = 0; round < plan.rounds; round++) {
      const order = round % 2 === 0 ? sides : sides.toReversed();
      for (const tasks of sizes) {
        for (const { name, connect } of order) {
          await settle(stores, settleSeconds);
          const sample = await measureCrowd(connect, row, { tasks, clients, seconds });
          const errors = Object.entries(sample.errors).map(([kind, count]) => `${count} ${kind}`);
          const found = [`${figureOf(sample.rate)} /s`, ...errors].join(", ");
          console.log(`${row.label}, ${tasks} tasks, ${name}: ${found}`);
          samples.push({ ...sample, side: name, row: row.label, tasks });
        }
      }
    }
  }
  return samples;
}

function reportOf(sides: readonly Side[], plan: Plan, samples: readonly Measured[]): Report {
  const { chosen, sizes, rounds } = plan;
  const names = sides.map(({ name }) => name);
  const barsOf = (row: string, tasks: number) =>
    names.map((name) => {
      const own = samples.filter((it) => it.side === name && it.row === row && it.tasks === tasks);
      return { name, value: median(own.map(({ rate }) => rate)) };
    });
  const cellOf = (row: string, tasks: number): string =>
    barsOf(row, tasks)
      .map(({ value }) => figureOf(value))
      .join(" / ");
  const unknown = sum(samples.filter(({ side }) => side === ownName).map((it) => it.unknown));
  return {
    name: "crowds",
    title: `Crowds, ${names.join(" / ")}, three nodes, median of ${rounds}`,
    columns: ["per second", ...sizes.map((tasks) => `${tasks.toLocaleString("en")} tasks`)],
    rows: chosen.map(({ label }) => [label, ...sizes.map((tasks) => cellOf(label, tasks))]),
    samples,
    chart: chosen.flatMap(({ label }) =>
      sizes.map((tasks) => ({ label: `${label}, ${tasks}`, bars: barsOf(label, tasks) })),
    ),
    failure: unknown > 0 ? `${unknown} calls of ${ownName} had an unknown outcome` : undefined,
  };
}

function figureOf(rate: number): string {
  return rate.toFixed(rate < 10 ? 1 : 0);
}

await runProgram(async () => {
  const plan: Plan = {
    chosen: values.rows.split(",").map(rowOf),
    sizes: values.tasks.split(",").map((tasks) => numberOf("tasks", tasks)),
    clients: numberOf("clients", values.clients),
    seconds: numberOf("seconds", values.seconds),
    rounds: numberOf("rounds", values.rounds),
    warmupSeconds: numberOf("warmup", values.warmup),
  };
  const starters = [
    flotillaIn(ownName, resolve(import.meta.dirname, "../../..")),
    ...(values.release === undefined ? [] : [flotillaIn("release", resolve(values.release))]),
    ...(values["no-etcd"] ? [] : [etcd()]),
  ];
  await withSides(starters, [], async (sides) => {
    const report = reportOf(sides, plan, await measure(sides, plan));
    await publish(report, values.out);
    if (report.failure !== undefined) {
      throw new Error(report.failure);
    }
  });
});
