import { mkdtemp, rm } from "node:fs/promises";
import { loadavg, tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { messageOf } from "../../../cluster/errors.ts";
import { sizeOfFiles } from "../../../server/telemetry/directory-size.ts";
import { freePorts } from "../../lib/free-ports.ts";
import { outputBytesOf, usageOf } from "../../lib/process-usage.ts";
import { runProgram } from "../../lib/program.ts";
import { driverOf } from "../growth/drivers.ts";
import { type KeySet, loadKeys, type MixResult, runMix } from "../growth/loads.ts";
import { numberOf } from "../growth/numbers.ts";
import { type Procedure, procedures, restore, type Subject } from "../growth/procedures.ts";
import { createNamespace, type Store, withFlotilla } from "../store.ts";
import { median, ms, publish, sum, timeOf } from "../table.ts";

/** Times the procedures of an operator on a store with many keys, each beside a light load. */

const options = {
  keys: { type: "string", default: "1000000" },
  nodes: { type: "string", default: "3" },
  namespace: { type: "boolean", default: false },
  only: { type: "string" },
  out: { type: "string", default: "bench-results" },
} as const;

const valueBytes = 200;
const lightLoad = { rate: 100, seconds: 2 };
const otherKeys: KeySet = { prefix: "warm/", count: 1000, valueBytes };
const columns = ["", "time", "written", "p50", "slowest", "failed", "own memory", "disk"];
const mib = (bytes: number): string => `${Math.round(bytes / 2 ** 20).toLocaleString("en")} MiB`;

/** Starts an empty cluster for `use`, and removes it afterwards. */
async function withSubject(
  scratch: string,
  { nodes, keys, hasPorts }: { nodes: number; keys: KeySet; hasPorts: boolean },
  use: (subject: Subject) => Promise<void>,
): Promise<void> {
  const directory = join(scratch, "stores");
  const port = await freePorts(nodes);
  const settings = { directory, nodes, shards: 8, replicationFactor: Math.min(3, nodes) };
  const etcdBasePorts = hasPorts ? { default: port } : {};
  await withFlotilla({ ...settings, etcdBasePorts }, (native, cluster) => {
    const urls = native.urls.map((_, at) => `http://127.0.0.1:${port + at}`);
    const namespace: Store | null = hasPorts ? { ...native, dialect: "etcd", urls } : null;
    const folders = cluster.nodes.map(({ id }) => join(directory, "flotilla", id));
    return use({ cluster, native, namespace, keys, folders, backup: join(scratch, "backup") });
  }).finally(() => rm(directory, { recursive: true, force: true }));
}

/** Sends the light load until `work` has ended. The last of several nodes gets none of it. */
async function runBeside(store: Store, keys: KeySet, work: Promise<unknown>): Promise<MixResult[]> {
  const driver = driverOf({ ...store, urls: store.urls.slice(0, 2) });
  const ending = new AbortController();
  void work.finally(() => ending.abort()).catch(() => {});
  const mixes: MixResult[] = [];
  while (!ending.signal.aborted) {
    mixes.push(await runMix(driver, keys, lightLoad));
  }
  driver.close();
  return mixes;
}

/** Returns a row of the table. `beside` are the keys of the light load, if there is one. */
async function measure(
  subject: Subject,
  { name, run, stopsNode }: Procedure,
  beside: KeySet | null,
): Promise<readonly string[]> {
  const { native, namespace, folders } = subject;
  const written = (): number => sum(native.pids().map(outputBytesOf));
  let ownMiB = 0;
  const noteMemory = (): void => {
    try {
      ownMiB = Math.max(ownMiB, ...native.pids().map((pid) => usageOf(pid).ownMiB));
    } catch {
      // A node is down.
    }
  };
  const timer = setInterval(noteMemory, 500);
  const writtenBefore = written();
  const work = timeOf(() => run(subject));
  const mixes = beside === null ? [] : await runBeside(namespace ?? native, beside, work);
  const time = await work.then(
    (timeMs) => `${(timeMs / 1000).toFixed(1)} s`,
    (error: unknown) => {
      console.error(`${name}: ${messageOf(error)}`);
      process.exitCode = 1;
      return "failed";
    },
  );
  clearInterval(timer);
  noteMemory();
  const failure = mixes.find(({ failures }) => failures > 0)?.firstFailure;
  const slowestMs = Math.max(...mixes.flatMap(({ reads, puts }) => [reads.maxMs, puts.maxMs]));
  const row = [
    name,
    time,
    stopsNode === true ? "" : mib(written() - writtenBefore),
    beside === null ? "" : ms(median(mixes.map(({ puts }) => puts.p50Ms))),
    beside === null ? "" : slowestMs === Infinity ? "failed" : ms(slowestMs),
    beside === null ? "" : String(sum(mixes.map(({ failures }) => failures))),
    `${Math.round(ownMiB)} MiB`,
    mib(Math.max(...(await Promise.all(folders.map(sizeOfFiles))))),
  ];
  console.log([...row, ...(failure ? [`first failure: ${failure}`] : [])].join(" | "));
  return row;
}

async function load({ native, namespace }: Subject, keys: KeySet): Promise<void> {
  const driver = driverOf(namespace ?? native);
  await loadKeys(driver, keys).finally(() => driver.close());
}

await runProgram(async () => {
  const { values } = parseArgs({ options });
  const nodes = numberOf("nodes", values.nodes, 1, 50);
  const keys: KeySet = { prefix: "item/", count: numberOf("keys", values.keys), valueBytes };
  const names = [...procedures, restore].map(({ name }) => name);
  const chosen = values.only?.split(",") ?? names;
  if (!chosen.every((name) => names.includes(name))) {
    throw new Error(`--only takes some of ${names.join(",")}`);
  }
  if (chosen.includes("restore") && !chosen.includes("backup")) {
    throw new Error("restore needs backup: add it to --only");
  }
  const scratch = await mkdtemp(join(tmpdir(), "flotilla-procedures-"));
  console.log(`Load of this machine before the start: ${loadavg()[0]?.toFixed(1)}`);
  console.log(columns.join(" | "));
  const rows: (readonly string[])[] = [];
  try {
    await withSubject(scratch, { nodes, keys, hasPorts: values.namespace }, async (subject) => {
      if (values.namespace) {
        await createNamespace(subject.native, false);
      }
      await load(subject, otherKeys);
      rows.push(await measure(subject, { name: "load", run: () => load(subject, keys) }, null));
      for (const procedure of procedures) {
        if (chosen.includes(procedure.name) && procedure.appliesTo?.(subject) !== false) {
          const isDown = procedure.stopsNode === true && nodes < 3;
          const beside = procedure.deletesKeys === true ? otherKeys : keys;
          rows.push(await measure(subject, procedure, isDown ? null : beside));
        }
      }
    });
    if (chosen.includes("restore")) {
      await withSubject(scratch, { nodes, keys, hasPorts: false }, async (subject) => {
        rows.push(await measure(subject, restore, null));
      });
    }
  } finally {
    await rm(scratch, { recursive: true, force: true });
  }
  const place = values.namespace ? " in a namespace" : "";
  const title = `${keys.count.toLocaleString("en")} keys${place}, nodes: ${nodes}`;
  await publish({ name: "procedures", title, columns, rows, samples: rows, chart: [] }, values.out);
});
