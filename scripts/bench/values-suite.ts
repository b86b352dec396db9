import { join } from "node:path";
import { sizeOfFiles } from "../../server/telemetry/observation.ts";
import { writtenBytesOf } from "../lib/process-usage.ts";
import { hasEtcd } from "./etcd-cluster.ts";
import { compileGrpcLoad } from "./grpc-load.ts";
import { type Load, measure, type Sample, settle } from "./measure.ts";
import type { BenchOptions } from "./options.ts";
import { type Store, withEtcd, withFlotilla, withNamespace } from "./store.ts";
import { median, rate, type Report, sum } from "./table.ts";

const names = ["native", "namespace", "etcd"] as const;
type Name = (typeof names)[number];

/** One round of one store. Disk figures are averages of the three nodes. */
interface ValueSample extends Sample {
  readonly store: Name;
  /** Bytes sent to the disk for each byte of a value. */
  readonly diskPerByte: number;
  /** Size of the data directory, for each byte of the values of this and all earlier sizes. */
  readonly spacePerByte: number;
}

/** Size from which a measurement is long, so that it includes the collection of old values. */
const collectedBytesMin = 4096;
/** Size of the values among which the writes of one size choose. */
const sizeBytes = 128 * 2 ** 20;

/** Writes values of each size to native keys, to a namespace and to etcd, in alternating rounds. */
export async function values(options: BenchOptions): Promise<Report> {
  compileGrpcLoad(options.directory);
  const at = (name: Name) => ({ directory: join(options.directory, name), shards: options.shards });
  const samples = await withFlotilla(at("native"), (native) =>
    withNamespace(at("namespace"), (namespace) =>
      options.withEtcd && hasEtcd()
        ? withEtcd(at("etcd"), (etcd) => sweep([native, namespace, etcd], options))
        : sweep([native, namespace], options),
    ),
  );
  return reportOf(samples);
}

function loadOf(valueBytes: number, options: BenchOptions): Load {
  const isLong = valueBytes >= collectedBytesMin;
  return {
    workload: "write",
    connections: valueBytes < 65_536 ? 63 : 15,
    seconds: isLong ? Math.ceil(options.valueSeconds / options.rounds) : options.seconds,
    prefix: `value-${valueBytes}-`,
    keys: Math.min(options.keys, Math.ceil(sizeBytes / valueBytes)),
    valueBytes,
    isBinary: true,
    directory: options.directory,
  };
}

async function sweep(stores: readonly Store[], options: BenchOptions): Promise<ValueSample[]> {
  const contestants = stores.map((store, at) => ({
    store,
    name: names[at] ?? "etcd",
    dataBytes: 0,
  }));
  for (const { store, name } of options.warmupSeconds > 0 ? contestants : []) {
    console.log(`${name}: warming up`);
    // Only JavaScript has to be compiled.
    const seconds = name === "etcd" ? 2 : options.warmupSeconds;
    await measure(store, { ...loadOf(256, options), keys: 1000, seconds });
  }
  const samples: ValueSample[] = [];
  for (const size of options.sizes) {
    const load = loadOf(size, options);
    const runs = contestants.map((each) => ({ each, earlierBytes: each.dataBytes, writes: 0 }));
    for (let round = 0; round < options.rounds; round += 1) {
      for (const run of round % 2 === 0 ? runs : runs.toReversed()) {
        const { store, name } = run.each;
        await settle(stores, load.seconds / 4);
        console.log(`${name}, ${labelOf(size)}:`);
        const written = (): number => sum(store.pids().map(writtenBytesOf));
        const writtenBefore = written();
        const sample = await measure(store, load);
        run.writes += sample.requests;
        // So many different keys are expected among that many random ones.
        const keys = load.keys * (1 - Math.exp(-run.writes / load.keys));
        const copyBytes = size * store.urls.length;
        const diskPerByte = (written() - writtenBefore) / (sample.requests * copyBytes);
        run.each.dataBytes = run.earlierBytes + keys * copyBytes;
        const spacePerByte =
          (await sizeOfFiles(join(options.directory, name))) / run.each.dataBytes;
        samples.push({ ...sample, store: name, diskPerByte, spacePerByte });
      }
    }
  }
  return samples;
}

function labelOf(bytes: number): string {
  return bytes % 1024 === 0 ? `${bytes / 1024} KiB` : `${bytes} B`;
}

function reportOf(samples: readonly ValueSample[]): Report {
  const sizes = [...Map.groupBy(samples, ({ valueBytes }) => valueBytes)].map(([size, group]) => {
    const ofStores = names.map((name) => group.filter(({ store }) => store === name));
    const rates = ofStores.map((rounds) => median(rounds.map((it) => it.requestsPerSecond)));
    return { label: labelOf(size), ofStores, rates };
  });
  const text = (figure: number | undefined, digits: number): string =>
    figure === undefined || Number.isNaN(figure) ? "-" : figure.toFixed(digits);
  const errors = sum(samples.map((sample) => sample.errors));
  return {
    name: "values",
    title: "Writes by the size of a value: native keys / a namespace / etcd, three nodes, medians",
    columns: ["value", ...names, "ratios to etcd", "bytes to disk per byte", "space per byte"],
    rows: sizes.map(({ label, ofStores, rates }) => [
      label,
      ...rates.map((each) => (Number.isNaN(each) ? "-" : rate(each))),
      rates
        .slice(0, 2)
        .map((each) => text(each / (rates[2] ?? NaN), 2))
        .join(" / "),
      ofStores.map((rounds) => text(median(rounds.map((it) => it.diskPerByte)), 1)).join(" / "),
      ofStores.map((rounds) => text(rounds.at(-1)?.spacePerByte, 1)).join(" / "),
    ]),
    samples,
    chart: sizes.map(({ label, rates }) => ({
      label,
      bars: names
        .map((name, at) => ({ name, value: rates[at] ?? NaN }))
        .filter(({ value }) => !Number.isNaN(value)),
    })),
    failure: errors > 0 ? `${errors} requests have failed, so the rows compare nothing` : undefined,
  };
}
