import { execFile, execFileSync } from "node:child_process";
import { existsSync } from "node:fs";
import { join, resolve } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { sizeOfFiles } from "../../server/telemetry/directory-size.ts";
import { readBytesOf, writtenBytesOf } from "../lib/process-usage.ts";
import { hasEtcd } from "./etcd-cluster.ts";
import { compileGrpcLoad } from "./grpc-load.ts";
import { cpuSecondsOf, type Load, measure, type Sample, settle } from "./measure.ts";
import type { BenchOptions } from "./options.ts";
import { preload } from "./preload.ts";
import { type Store, withEtcd, withFlotilla, withNamespace } from "./store.ts";
import { median, ms, rate, type Report, sum } from "./table.ts";

const storeNames = ["native", "namespace", "etcd"];
const partNames = ["rates", "warm", "cold", "delete"];

/** A running store, with the directory of all its nodes. */
interface Contestant extends Store {
  readonly name: string;
  readonly directory: string;
}

/** One round or long run of one store. Disk figures are averages of the three nodes. */
interface ValueSample extends Sample {
  readonly part: string;
  readonly store: string;
  /** Processor time of all three nodes for one write. */
  readonly cpuMs: number;
  /** Processor time that the other stores have used meanwhile, in seconds per second. */
  readonly otherCores: number;
  /** Bytes sent to the disk, and read from it, for each written byte of a value. */
  readonly diskPerByte: number;
  readonly readPerByte: number;
  /** Peak size in the second half of the run, for each live byte: all files, and payload files. */
  readonly spacePerByte: number;
  readonly payloadsPerByte: number;
}

/** The time until deleted values have returned their space. Null if that took too long. */
interface DeleteSample {
  readonly store: string;
  readonly valueBytes: number;
  readonly seconds: number | null;
}

/** Size from which there are long runs, which include the collection of old values. */
const collectedBytesMin = 4096;
/** Interval in which a run looks at the size of the files, and a cold run drops their pages. */
const lookMs = 2000;
const returnSecondsMax = 300;

/** Overwrites values of each size in native keys, in a namespace and in etcd. */
export async function values(options: BenchOptions): Promise<Report> {
  const { parts, stores, release, directory } = options;
  const unknown = [
    ...parts.filter((part) => !partNames.includes(part)),
    ...stores.filter((store) => !storeNames.includes(store)),
  ];
  if (unknown.length > 0) {
    throw new Error(`there is no part or store ${unknown.join(", ")}: see --help`);
  }
  compileGrpcLoad(directory);
  if (parts.includes("cold")) {
    const source = fileURLToPath(new URL("drop-pages.c", import.meta.url));
    execFileSync("cc", ["-O2", "-Wall", "-o", join(directory, "drop-pages"), source]);
  }
  const names = [
    ...(release === undefined ? [] : ["release"]),
    ...stores.filter((name) => name !== "etcd" || (options.withEtcd && hasEtcd())),
  ];
  return withStores(names, [], options);
}

/** Starts the stores with these names, and measures them together with the running ones. */
function withStores(
  [name, ...rest]: readonly string[],
  running: readonly Contestant[],
  options: BenchOptions,
): Promise<Report> {
  if (name === undefined) {
    return sweep(running, options);
  }
  const directory = join(options.directory, name);
  const checkout = name === "release" ? resolve(options.release ?? "") : undefined;
  const settings = { directory, shards: options.shards, checkout };
  const start = name === "etcd" ? withEtcd : name === "namespace" ? withNamespace : withFlotilla;
  return start(settings, (store: Store) =>
    withStores(rest, [...running, { ...store, name, directory }], options),
  );
}

function loadOf(valueBytes: number, options: BenchOptions): Load {
  return {
    workload: "write",
    connections: valueBytes < 65_536 ? 63 : 15,
    seconds: options.seconds,
    prefix: `value-${valueBytes}-`,
    keys: Math.min(options.keys, Math.ceil((options.dataMib * 2 ** 20) / valueBytes)),
    valueBytes,
    isBinary: true,
    directory: options.directory,
  };
}

async function sweep(stores: readonly Contestant[], options: BenchOptions): Promise<Report> {
  const { parts, sizes, warmupSeconds } = options;
  for (const store of warmupSeconds > 0 ? stores : []) {
    console.log(`${store.name}: warming up`);
    // Only JavaScript has to be compiled.
    const seconds = store.name === "etcd" ? 2 : warmupSeconds;
    await measure(store, { ...loadOf(256, options), prefix: "warm-up-", keys: 1000, seconds });
  }
  const samples: ValueSample[] = [];
  const deletes: DeleteSample[] = [];
  for (const [at, size] of sizes.entries()) {
    const load = loadOf(size, options);
    const isCollected = size >= collectedBytesMin;
    console.log(`${labelOf(size)}: writing ${load.keys} keys`);
    await Promise.all(stores.map((store) => preload(store, { ...load, from: 1, to: load.keys })));
    const runs = [
      ...Array.from({ length: options.rounds }, () => "rates"),
      ...(isCollected ? ["warm", "cold"] : []),
    ].filter((part) => parts.includes(part));
    for (const [round, part] of runs.entries()) {
      const seconds = part === "rates" ? load.seconds : options.valueSeconds;
      for (const store of round % 2 === 0 ? stores : stores.toReversed()) {
        await settle(stores, seconds / 4);
        console.log(`${store.name}, ${labelOf(size)}, ${part}:`);
        samples.push(await run(part, store, stores, { ...load, seconds }));
      }
    }
    if (at < sizes.length - 1) {
      // The values of this size would count as space of the next one.
      await Promise.all(stores.map((store) => deletePrefix(store, load.prefix)));
    } else if (isCollected && parts.includes("delete")) {
      // etcd returns space only when it is defragmented.
      const own = stores.filter(({ name }) => name !== "etcd");
      deletes.push(...(await Promise.all(own.map((store) => awaitSpace(store, load)))));
    }
  }
  const order = stores.map(({ name }) => name);
  return reportOf(
    samples.toSorted((a, b) => order.indexOf(a.store) - order.indexOf(b.store)),
    deletes,
  );
}

async function run(
  part: string,
  store: Contestant,
  stores: readonly Contestant[],
  load: Load,
): Promise<ValueSample> {
  const others = stores.filter((other) => other !== store);
  const dropPages = async (): Promise<void> => {
    if (part === "cold") {
      const args = [store.directory, ...store.pids().map(String)];
      await promisify(execFile)(join(load.directory, "drop-pages"), args);
    }
  };
  const counters = () => ({
    ms: performance.now(),
    cpu: cpuSecondsOf([store]),
    otherCpu: cpuSecondsOf(others),
    written: sum(store.pids().map(writtenBytesOf)),
    read: sum(store.pids().map(readBytesOf)),
  });
  await dropPages();
  const before = counters();
  const peak = { all: 0, payloads: 0 };
  const look = async (): Promise<void> => {
    const runMs = load.seconds * 1000;
    for (let atMs = Math.min(lookMs, runMs); atMs <= runMs; atMs += lookMs) {
      await delay(Math.max(0, before.ms + atMs - performance.now()));
      await dropPages();
      if (atMs >= runMs / 2) {
        peak.all = Math.max(peak.all, await sizeOfFiles(store.directory));
        peak.payloads = Math.max(peak.payloads, await payloadBytesOf(store));
      }
    }
  };
  const [sample] = await Promise.all([measure(store, load), look()]);
  const after = counters();
  const copyBytes = load.valueBytes * store.urls.length;
  return {
    ...sample,
    part,
    store: store.name,
    cpuMs: (1000 * (after.cpu - before.cpu)) / sample.requests,
    otherCores: (1000 * (after.otherCpu - before.otherCpu)) / (after.ms - before.ms),
    diskPerByte: (after.written - before.written) / (sample.requests * copyBytes),
    readPerByte: (after.read - before.read) / (sample.requests * copyBytes),
    spacePerByte: peak.all / (load.keys * copyBytes),
    payloadsPerByte: peak.payloads / (load.keys * copyBytes),
  };
}

async function payloadBytesOf({ name, directory, urls }: Contestant): Promise<number> {
  const folders = urls.map((_, at) => join(directory, "flotilla", `n${at + 1}`, "payloads"));
  return name === "etcd" ? NaN : sum(await Promise.all(folders.map(sizeOfFolder)));
}

/** A node creates the folder with its first payload. */
function sizeOfFolder(folder: string): Promise<number> {
  return existsSync(folder) ? sizeOfFiles(folder) : Promise.resolve(0);
}

/** Deletes keys that are scattered over all files, and waits for nine tenths of their space. */
async function awaitSpace(store: Contestant, load: Load): Promise<DeleteSample> {
  const { prefix, keys, valueBytes } = load;
  const digits = ["1", "3", "5", "7", "9"];
  const firstDigits = Array.from({ length: keys }, (_, at) => String(at + 1).charAt(0));
  const deleted = firstDigits.filter((digit) => digits.includes(digit)).length;
  // The collector leaves files with less than a tenth of garbage.
  const bytesMax = ((keys - deleted) / 0.9 + deleted / 10) * valueBytes * store.urls.length;
  const startedMs = performance.now();
  for (const digit of digits) {
    await deletePrefix(store, prefix + digit);
  }
  for (;;) {
    const isDone = (await payloadBytesOf(store)) <= bytesMax;
    const seconds = (performance.now() - startedMs) / 1000;
    if (isDone || seconds > returnSecondsMax) {
      return { store: store.name, valueBytes, seconds: isDone ? seconds : null };
    }
    await delay(lookMs);
  }
}

/** Deletes all keys with a prefix of ASCII characters. */
async function deletePrefix({ dialect, urls: [url] }: Store, prefix: string): Promise<void> {
  const end = prefix.slice(0, -1) + String.fromCharCode(prefix.charCodeAt(prefix.length - 1) + 1);
  const ask = async (path: string, body?: object): Promise<Page> => {
    const headers = { "content-type": "application/json" };
    const how = body
      ? { method: "POST", headers, body: JSON.stringify(body) }
      : { method: "DELETE" };
    const response = await fetch(`${url}${path}`, how);
    const answer = await response.text();
    if (!response.ok) {
      throw new Error(`the store did not delete its keys: ${answer.slice(0, 300)}`);
    }
    return JSON.parse(answer) as Page;
  };
  const range = { key: btoa(prefix), range_end: btoa(end) };
  for (let page: Page = { more: true }; page.more === true;) {
    if (dialect === "flotilla") {
      page = await ask(`/v1/kv?prefix=${prefix}`);
    } else {
      // A namespace limits the keys of one deletion.
      page = await ask("/v3/kv/range", { ...range, keys_only: true, limit: 5000 });
      const last = page.more === true ? page.kvs?.at(-1)?.key : undefined;
      await ask("/v3/kv/deleterange", { ...range, range_end: last ?? range.range_end });
    }
  }
}

interface Page {
  readonly more?: boolean;
  readonly kvs?: readonly { readonly key: string }[];
}

function labelOf(bytes: number): string {
  return bytes % 1024 === 0 ? `${bytes / 1024} KiB` : `${bytes} B`;
}

function reportOf(samples: readonly ValueSample[], deletes: readonly DeleteSample[]): Report {
  const groups = [...Map.groupBy(samples, (it) => `${labelOf(it.valueBytes)}, ${it.part}`)].map(
    ([label, group]) => ({ label, stores: [...Map.groupBy(group, ({ store }) => store)] }),
  );
  const rateOf = (rounds: readonly Sample[] = []): number =>
    median(rounds.map((it) => it.requestsPerSecond));
  const text = (figure: number): string => (Number.isNaN(figure) ? "-" : figure.toFixed(2));
  const figures = {
    "bytes to disk per byte": "diskPerByte",
    "bytes from disk per byte": "readPerByte",
    "space per byte": "spacePerByte",
    "in payload files": "payloadsPerByte",
    "cores of other stores": "otherCores",
  } as const;
  const columns = ["value", "store", "writes", "to etcd", "processor time per write"];
  const rows = groups.flatMap(({ label, stores }) =>
    stores.map(([store, rounds]) => [
      label,
      store,
      rate(rateOf(rounds)),
      text(rateOf(rounds) / rateOf(new Map(stores).get("etcd"))),
      ms(median(rounds.map((it) => it.cpuMs))),
      ...Object.values(figures).map((figure) => text(median(rounds.map((it) => it[figure])))),
    ]),
  );
  const deleteRows = deletes.map(({ store, valueBytes, seconds }) => [
    `${labelOf(valueBytes)}, delete`,
    store,
    seconds === null ? `not done in ${returnSecondsMax} s` : `space after ${Math.ceil(seconds)} s`,
  ]);
  const errors = sum(samples.map((sample) => sample.errors));
  return {
    name: "values",
    title: "Overwrites by the size of a value, three nodes, medians",
    columns: [...columns, ...Object.keys(figures)],
    rows: [...rows, ...deleteRows],
    samples: [...samples, ...deletes],
    chart: groups.map(({ label, stores }) => ({
      label,
      bars: stores.map(([name, rounds]) => ({ name, value: rateOf(rounds) })),
    })),
    failure: errors > 0 ? `${errors} requests have failed, so the rows compare nothing` : undefined,
  };
}
