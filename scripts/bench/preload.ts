import { setTimeout as delay } from "node:timers/promises";
import { consulOperationsMax } from "./consul-cluster.ts";
import { randomText } from "./load.ts";
import type { Store } from "./store.ts";

/**
 * Settings of `preload`. It writes the keys `prefix` + `from` to `prefix` + `to`, which the load
 * then uses.
 */
export interface PreloadOptions {
  readonly prefix: string;
  readonly from: number;
  readonly to: number;
  readonly valueBytes: number;
}

/** Maximum number of operations in one request. etcd and Flotilla accept at most 128. */
const operationsMax = 128;

/**
 * Maximum size of all values in one request. etcd accepts requests of up to 1.5 MiB, in which
 * values are encoded as base64.
 */
const bytesMax = 768 * 1024;

const attemptsMax = 20;

/** Writes every key once, so that later reads find a value. Rejects if a write fails repeatedly. */
export async function preload(store: Store, options: PreloadOptions): Promise<void> {
  const { prefix, from, to, valueBytes } = options;
  const most = store.dialect === "consul" ? consulOperationsMax : operationsMax;
  const step = Math.max(1, Math.min(most, Math.floor(bytesMax / valueBytes)));
  let next = from;
  const writer = async (url: string): Promise<void> => {
    while (next <= to) {
      const first = next;
      next += step;
      const length = Math.min(step, to - first + 1);
      await write(
        store,
        url,
        Array.from({ length }, (_, at) => `${prefix}${first + at}`),
        valueBytes,
      );
    }
  };
  await Promise.all([...store.urls, ...store.urls].map(writer));
}

async function write(
  store: Store,
  url: string,
  keys: readonly string[],
  valueBytes: number,
): Promise<void> {
  const { path, body } = request(store, keys, valueBytes);
  let answer = "";
  for (let attempt = 0; attempt < attemptsMax; attempt += 1) {
    const response = await fetch(`${url}${path}`, {
      method: store.dialect === "consul" ? "PUT" : "POST",
      headers: { "content-type": "application/json" },
      body,
    });
    answer = await response.text();
    if (response.ok && isComplete(store, answer)) {
      return;
    }
    await delay(100 * (attempt + 1));
  }
  throw new Error(`the store did not take its keys: ${answer.slice(0, 300)}`);
}

function request(
  { dialect }: Store,
  keys: readonly string[],
  valueBytes: number,
): { readonly path: string; readonly body: string } {
  const values = randomText(keys.length * valueBytes);
  const valueOf = (at: number): string => values.slice(at * valueBytes, (at + 1) * valueBytes);
  if (dialect === "flotilla") {
    const operations = keys.map((key, at) => ({ op: "put", key, value: valueOf(at) }));
    return { path: "/v1/batch", body: JSON.stringify({ operations }) };
  }
  if (dialect === "consul") {
    const sets = keys.map((key, at) => ({
      KV: { Verb: "set", Key: key, Value: btoa(valueOf(at)) },
    }));
    return { path: "/v1/txn", body: JSON.stringify(sets) };
  }
  const success = keys.map((key, at) => ({
    requestPut: { key: btoa(key), value: btoa(valueOf(at)) },
  }));
  return { path: "/v3/kv/txn", body: JSON.stringify({ success }) };
}

/**
 * Returns whether all operations of a request have succeeded. In a Flotilla batch, each operation
 * has its own status.
 */
function isComplete({ dialect }: Store, answer: string): boolean {
  if (dialect !== "flotilla") {
    return true;
  }
  const { results } = JSON.parse(answer) as { results: readonly { status: number }[] };
  return results.every(({ status }) => status < 300);
}
