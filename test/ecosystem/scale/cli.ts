import { mkdtempSync, rmSync } from "node:fs";
import { freemem, tmpdir } from "node:os";
import { delimiter, dirname, join } from "node:path";
import { parseArgs } from "node:util";
import { cpuSecondsOf } from "../../../scripts/bench/measure.ts";
import { type Store, withEtcd, withNamespace } from "../../../scripts/bench/store.ts";
import { median } from "../../../scripts/bench/table.ts";
import { usageOf } from "../../../scripts/lib/process-usage.ts";
import { runProgram } from "../../../scripts/lib/program.ts";
import { pathOf, Programs, whyMissing } from "../support/programs.ts";
import { ControlPlane } from "./control-plane.ts";

const usage = `npm run test:kubernetes -- scale [options]

Fills a control plane of Kubernetes and restarts kube-apiserver, first on Flotilla and then on etcd.

--objects N        number of Secrets                      (20000)
--object-bytes N   size of each                           (50000)
--restarts N       restarts, of which the median counts   (1)`;

const { values } = parseArgs({
  options: {
    objects: { type: "string", default: "20000" },
    "object-bytes": { type: "string", default: "50000" },
    restarts: { type: "string", default: "1" },
    help: { type: "boolean", default: false },
  },
});

/** The default of `--memory-budget`. */
const budgetMiB = 1024;
const ratioMax = 2;
const freeBytesMin = 2 ** 30;

interface Result {
  readonly storeSeconds: number;
  readonly readySeconds: number;
  /** Processor time of all three nodes since their start. */
  readonly cpuSeconds: number;
  /** The peak of each node, without and with mapped files. */
  readonly peaks: readonly { readonly ownMiB: number; readonly rssMiB: number }[];
}

function numberOf(option: "objects" | "object-bytes" | "restarts"): number {
  if (!/^[1-9]\d*$/.test(values[option])) {
    throw new Error(`--${option} needs a positive whole number`);
  }
  return Number(values[option]);
}

/** Follows the memory of the nodes until `stop`. Ends the program before the machine runs out. */
function followMemory(store: Store) {
  const peaks = store.pids().map((pid) => ({ pid, ownMiB: 0, rssMiB: 0 }));
  const timer = setInterval(() => {
    for (const peak of peaks) {
      const { ownMiB, rssMiB } = usageOf(peak.pid);
      peak.ownMiB = Math.max(peak.ownMiB, ownMiB);
      peak.rssMiB = Math.max(peak.rssMiB, rssMiB);
    }
    if (freemem() < freeBytesMin) {
      console.error("the machine has less than 1 GiB of memory left: use fewer --objects");
      process.exit(1);
    }
  }, 100);
  return { peaks, stop: () => clearInterval(timer) };
}

async function measure(name: string, store: Store): Promise<Result> {
  const [objects, bytes] = [numberOf("objects"), numberOf("object-bytes")];
  let cleanUp = () => Promise.resolve();
  const programs = await Programs.open({ after: (run) => (cleanUp = run) });
  const onExit = () => {
    programs.kill();
    rmSync(programs.directory, { recursive: true, force: true, maxRetries: 5 });
  };
  process.prependOnceListener("exit", onExit);
  const { peaks, stop } = followMemory(store);
  try {
    const endpoints = store.urls.map((url) => new URL(url).host);
    const plane = await ControlPlane.start(programs, endpoints);
    await plane.check(0);
    const begunMs = performance.now();
    await plane.store(objects, bytes);
    const storeSeconds = (performance.now() - begunMs) / 1000;
    console.log(`${name}: stored in ${storeSeconds.toFixed(1)} s`);
    const restarts: number[] = [];
    while (restarts.length < numberOf("restarts")) {
      await plane.check(objects);
      restarts.push(await plane.restart());
      console.log(`${name}: ready after ${restarts.at(-1)?.toFixed(1)} s`);
    }
    await plane.check(objects);
    return {
      storeSeconds,
      readySeconds: median(restarts),
      cpuSeconds: cpuSecondsOf([store]),
      peaks,
    };
  } finally {
    stop();
    await cleanUp();
    process.off("exit", onExit);
  }
}

/** Prints the table. Throws if Flotilla has missed a goal. */
function report(flotilla: Result, etcd: Result): void {
  const row = (label: string, cell: (result: Result) => string) =>
    console.log(`| ${label} | ${cell(flotilla)} | ${cell(etcd)} |`);
  const peaksOf = (field: "ownMiB" | "rssMiB") => (result: Result) =>
    `${result.peaks.map((peak) => peak[field].toFixed(0)).join(", ")} MiB`;
  console.log(
    `\n| ${values.objects} Secrets of ${values["object-bytes"]} bytes | Flotilla | etcd |`,
  );
  console.log("| --- | --- | --- |");
  row("time to store them", ({ storeSeconds }) => `${storeSeconds.toFixed(1)} s`);
  row("ready after a restart", ({ readySeconds }) => `${readySeconds.toFixed(1)} s`);
  row("processor time of the nodes, in all", ({ cpuSeconds }) => `${cpuSeconds.toFixed(1)} s`);
  row(`peak memory of each node (budget: ${budgetMiB} MiB)`, peaksOf("ownMiB"));
  row("the same with mapped files", peaksOf("rssMiB"));
  const ratio = flotilla.readySeconds / etcd.readySeconds;
  console.log(`\nA restart takes ${ratio.toFixed(2)} times as long as on etcd.`);
  if (flotilla.peaks.some(({ ownMiB }) => ownMiB > budgetMiB)) {
    throw new Error("a node has exceeded its memory budget");
  }
  if (ratio > ratioMax) {
    throw new Error(`the goal is at most ${ratioMax}`);
  }
}

await runProgram(async () => {
  if (values.help) {
    return console.log(usage);
  }
  (["objects", "object-bytes", "restarts"] as const).forEach(numberOf);
  const missing = whyMissing("kubernetes-server", "kube-apiserver") || whyMissing("etcd");
  if (missing) {
    throw new Error(missing);
  }
  process.env["PATH"] = `${dirname(pathOf("etcd"))}${delimiter}${process.env["PATH"]}`;
  const directory = mkdtempSync(join(tmpdir(), "flotilla-kubernetes-"));
  process.once("exit", () => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }));
  const options = { directory, keepsHistory: true };
  const flotilla = await withNamespace(options, (store) => measure("Flotilla", store));
  report(flotilla, await withEtcd(options, (store) => measure("etcd", store)));
});
