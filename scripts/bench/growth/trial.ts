import { join } from "node:path";
import { sizeOfFiles } from "../../../server/telemetry/directory-size.ts";
import { outputBytesOf, usageOf, writtenBytesOf } from "../../lib/process-usage.ts";
import { quotaBytes } from "../etcd-cluster.ts";
import { cpuSecondsOf, settle } from "../measure.ts";
import { type Store, withEtcd, withFlotilla } from "../store.ts";
import { sum, timeOf } from "../table.ts";
import { type ChurnResult, runChurn } from "./churn.ts";
import { type Driver, driverOf, flotillaDriver, type Send } from "./drivers.ts";
import { keyBytes, type KeySet, loadKeys, type MixResult, runMix } from "./loads.ts";

/** Settings that are the same for all stores and sizes. */
export interface Plan {
  readonly nodes: number;
  readonly shards: number;
  readonly valueBytes: number;
  /** Requests per second in the mix, and its length. */
  readonly rate: number;
  readonly seconds: number;
  readonly warmupSeconds: number;
  /** Length of the churn of expiring keys, or 0. */
  readonly churnSeconds: number;
  /** The memory budget of a node of Flotilla, or null for its default. */
  readonly budgetMiB: number | null;
  /** Directory for the data of the stores. */
  readonly directory: string;
}

/** A store to measure. For Flotilla, `checkout` names other code than this one. */
export interface Entrant {
  readonly name: string;
  readonly dialect: "flotilla" | "etcd";
  readonly checkout?: string;
  /** Whether every key gets a time to live, and every tenth one a delayed job beside it. */
  readonly expires?: boolean;
}

/** The duration of a phase, and the resources that all nodes together have used in it. */
export interface Cost {
  readonly seconds: number;
  readonly cpuSeconds: number;
  /** Bytes in calls that write to files and sockets. */
  readonly writtenBytes: number;
  /** Bytes of the pages that these calls have made dirty. */
  readonly pageBytes: number;
  /** Processor time of this program, which sends the requests. */
  readonly generatorSeconds: number;
}

/** The measurements of one store at one size. Memory and disk are those of the largest node. */
export interface Figures {
  readonly store: string;
  readonly keys: number;
  /** Number of nodes that store each key. */
  readonly copies: number;
  readonly load: Cost & { readonly repeatedBatches: number };
  readonly mix: Cost & MixResult;
  readonly peakOwnMiB: number;
  readonly peakRssMiB: number;
  readonly peakDiskBytes: number;
  readonly diskBytes: number;
  readonly readySeconds: number;
  /** The time from then on until a lock of 3 s from before the kill is free. */
  readonly lockSeconds?: number;
  readonly churn?: Cost & ChurnResult;
}

/** A running store. */
interface Subject {
  readonly store: Store;
  readonly copies: number;
  /** The data directory of each node. */
  readonly folders: readonly string[];
  readonly killLast: () => Promise<void>;
  /** Starts the killed node, and resolves when it is ready. */
  readonly startLast: () => Promise<void>;
}

const readyMsMax = 600_000;
const warmUpKeys = 1000;
const warmUpLoads = 30;
/** etcd compiles nothing while it runs. */
const etcdWarmUpSecondsMax = 10;

/** Starts a new cluster, warms it up, and measures it with this number of keys. */
export function runTrial(entrant: Entrant, count: number, plan: Plan): Promise<Figures> {
  const times = entrant.expires === true ? { ttl: "24h" } : undefined;
  const keys: KeySet = { prefix: "item/", count, valueBytes: plan.valueBytes, times };
  const use = async (subject: Subject): Promise<Figures> => {
    const driver = driverOf(subject.store);
    try {
      await warmUp(subject.store, driver, { ...keys, prefix: "warm/", count: warmUpKeys }, plan);
      return { store: entrant.name, keys: count, ...(await measure(subject, driver, keys, plan)) };
    } finally {
      driver.close();
    }
  };
  return entrant.dialect === "etcd" ? onEtcd(keys, plan, use) : onFlotilla(entrant, plan, use);
}

function onFlotilla(
  { checkout }: Entrant,
  { directory, nodes, shards, budgetMiB }: Plan,
  use: (subject: Subject) => Promise<Figures>,
): Promise<Figures> {
  const flags = budgetMiB === null ? [] : [`--memory-budget=${budgetMiB}MiB`];
  const replicationFactor = Math.min(3, nodes);
  const last = `n${nodes}`;
  const options = { directory, nodes, shards, replicationFactor, flags, checkout };
  return withFlotilla(options, (store, cluster) =>
    use({
      store,
      copies: replicationFactor,
      folders: cluster.nodes.map(({ id }) => join(directory, "flotilla", id)),
      killLast: () => cluster.kill(last),
      startLast: async () => {
        await cluster.restart(last);
        await cluster.ready(readyMsMax, [last]);
      },
    }),
  );
}

function onEtcd(
  { count, valueBytes }: KeySet,
  { directory, nodes }: Plan,
  use: (subject: Subject) => Promise<Figures>,
): Promise<Figures> {
  const quota = Math.max(quotaBytes, 8 * count * (keyBytes + valueBytes));
  return withEtcd({ directory, nodes, quota }, (store, etcd) =>
    use({
      store,
      copies: nodes,
      folders: store.urls.map((_, at) => etcd.folderOf(at)),
      killLast: () => etcd.killNode(nodes - 1),
      startLast: () => etcd.restartNode(nodes - 1, readyMsMax),
    }),
  );
}

/** Runs both loads on a few other keys, until the nodes have compiled their code. */
async function warmUp(store: Store, driver: Driver, keys: KeySet, plan: Plan): Promise<void> {
  const { rate, warmupSeconds } = plan;
  if (warmupSeconds === 0) {
    return;
  }
  for (let round = 0; round < warmUpLoads; round++) {
    await loadKeys(driver, keys);
  }
  const secondsMax = store.dialect === "etcd" ? etcdWarmUpSecondsMax : Infinity;
  await runMix(driver, keys, { rate, seconds: Math.min(secondsMax, warmupSeconds) });
  await settle([store], 10);
}

async function measure(
  { store, copies, folders, killLast, startLast }: Subject,
  driver: Driver,
  keys: KeySet,
  plan: Plan,
): Promise<Omit<Figures, "store" | "keys">> {
  const peaks = { peakOwnMiB: 0, peakRssMiB: 0, peakDiskBytes: 0 };
  const noteMemory = (): void => {
    try {
      for (const { ownMiB, rssMiB } of store.pids().map(usageOf)) {
        peaks.peakOwnMiB = Math.max(peaks.peakOwnMiB, ownMiB);
        peaks.peakRssMiB = Math.max(peaks.peakRssMiB, rssMiB);
      }
    } catch {
      // A node has ended, which fails the trial at the end of this phase.
    }
  };
  const noteDisk = async (): Promise<number> => {
    const bytes = Math.max(...(await Promise.all(folders.map(sizeOfFiles))));
    peaks.peakDiskBytes = Math.max(peaks.peakDiskBytes, bytes);
    return bytes;
  };
  const memoryTimer = setInterval(noteMemory, 1000).unref();
  // Looking at thousands of files would delay the requests of the mix.
  const diskTimer = setInterval(() => void noteDisk(), 3000).unref();
  const load = await withCost(store, async () => ({
    repeatedBatches: await loadKeys(driver, keys),
  }));
  if (keys.times !== undefined) {
    const count = Math.ceil(keys.count / 10);
    await loadKeys(driver, { ...keys, prefix: "jobs/", count, times: { delay: "24h" } });
  }
  clearInterval(diskTimer);
  const mix = await withCost(store, () => runMix(driver, keys, plan));
  clearInterval(memoryTimer);
  noteMemory();
  const diskBytes = await noteDisk();
  const figures = { copies, load, mix, ...peaks, diskBytes };
  const restart = async (): Promise<number> => {
    await killLast();
    return (await timeOf(startLast)) / 1000;
  };
  if (keys.times === undefined) {
    return { ...figures, readySeconds: await restart() };
  }
  const { send, close } = flotillaDriver(store.urls);
  const look = async () => ({
    ownMiB: Math.max(...store.pids().map((pid) => usageOf(pid).ownMiB)),
    diskBytes: await noteDisk(),
  });
  try {
    await acquire(send, "dead");
    const readySeconds = await restart();
    const lockSeconds = (await timeOf(() => acquire(send, "next"))) / 1000;
    const churn =
      plan.churnSeconds > 0 &&
      (await withCost(store, () => runChurn(send, plan.churnSeconds, look)));
    return { ...figures, readySeconds, lockSeconds, ...(churn && { churn }) };
  } finally {
    close();
  }
}

/** Takes a lock of 3 s. The first attempt may meet a connection to the killed node. */
async function acquire(send: Send, owner: string): Promise<void> {
  const ask = () => send("POST", "/v1/locks/leader?wait=60s", JSON.stringify({ owner, ttl: "3s" }));
  await ask().catch(ask);
}

async function withCost<T>(store: Store, run: () => Promise<T>): Promise<T & Cost> {
  const look = (): Cost => ({
    seconds: performance.now() / 1000,
    cpuSeconds: cpuSecondsOf([store]),
    writtenBytes: sum(store.pids().map(outputBytesOf)),
    pageBytes: sum(store.pids().map(writtenBytesOf)),
    generatorSeconds: usageOf(process.pid).cpuSeconds,
  });
  const before = look();
  const result = await run();
  const after = look();
  return {
    ...result,
    seconds: after.seconds - before.seconds,
    cpuSeconds: after.cpuSeconds - before.cpuSeconds,
    writtenBytes: after.writtenBytes - before.writtenBytes,
    pageBytes: after.pageBytes - before.pageBytes,
    generatorSeconds: after.generatorSeconds - before.generatorSeconds,
  };
}
