import { readFile } from "node:fs/promises";
import { Flotilla } from "../../client/index.ts";
import { type LoadOptions, type LoadResult, valuesFile, writeShareOf } from "./load.ts";
import { quantile } from "./table.ts";

/** The calls that both client libraries have. */
interface Library {
  readonly put: (key: string, value: Buffer) => Promise<unknown>;
  /** Resolves to null if the key does not exist. */
  readonly get: (key: string) => Promise<unknown>;
  readonly close: () => Promise<void> | void;
}

/**
 * Loads a store through its client library with default settings: Flotilla's own, or the npm
 * package etcd3. One client in this process serves all callers.
 */
export async function runClientLoad(options: LoadOptions): Promise<LoadResult> {
  const values = await readFile(await valuesFile(options.directory, options.isBinary ?? false));
  const library = await libraryOf(options);
  try {
    // A new client first has to find the nodes and to open its connections.
    await callFor(library, { ...options, seconds: 0.3 }, values);
    return await callFor(library, options, values);
  } finally {
    await library.close();
  }
}

async function libraryOf({ dialect, urls }: LoadOptions): Promise<Library> {
  if (dialect === "flotilla") {
    const client = new Flotilla({ endpoints: [...urls] });
    return {
      put: (key, value) => client.put(key, value),
      get: (key) => client.get(key),
      close: () => client.close(),
    };
  }
  const { Etcd3 } = await import("etcd3");
  const client = new Etcd3({ hosts: [...urls] });
  return {
    put: (key, value) => client.put(key).value(value).exec(),
    get: (key) => client.get(key).buffer(),
    close: () => client.close(),
  };
}

async function callFor(
  library: Library,
  options: LoadOptions,
  values: Buffer,
): Promise<LoadResult> {
  const { connections, seconds, prefix, keys, valueBytes } = options;
  const writeShare = writeShareOf(options.workload);
  const call = async (): Promise<void> => {
    const key = `${prefix}${1 + Math.floor(Math.random() * keys)}`;
    if (Math.random() < writeShare) {
      const from = Math.floor(Math.random() * (values.length - valueBytes));
      await library.put(key, values.subarray(from, from + valueBytes));
    } else if ((await library.get(key)) === null) {
      throw new Error(`${key} is missing`);
    }
  };
  const latenciesMs: number[] = [];
  let errors = 0;
  const cpuBefore = process.cpuUsage();
  const startedMs = performance.now();
  const caller = async (): Promise<void> => {
    while (performance.now() - startedMs < seconds * 1000) {
      const sentMs = performance.now();
      try {
        await call();
      } catch (error) {
        errors += 1;
        if (errors === 1) {
          console.error(`a call has failed: ${String(error)}`);
        }
      }
      latenciesMs.push(performance.now() - sentMs);
    }
  };
  await Promise.all(Array.from({ length: connections }, caller));
  const elapsedSeconds = (performance.now() - startedMs) / 1000;
  const { user, system } = process.cpuUsage(cpuBefore);
  latenciesMs.sort((a, b) => a - b);
  return {
    requestsPerSecond: (latenciesMs.length - errors) / elapsedSeconds,
    p50Ms: quantile(latenciesMs, 0.5),
    p99Ms: quantile(latenciesMs, 0.99),
    maxMs: quantile(latenciesMs, 1),
    requests: latenciesMs.length,
    errors,
    refused: 0,
    broken: 0,
    generatorCores: (user + system) / 1e6 / elapsedSeconds,
  };
}
