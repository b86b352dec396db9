import { randomInt } from "node:crypto";
import { randomText } from "../load.ts";
import { type KeyClient, pageKeys } from "./clients.ts";

/** The keys of one round. */
export interface KeySet {
  readonly prefix: string;
  readonly count: number;
}

/** One line of the table. */
export interface Row {
  readonly label: string;
  /** Whether the row changes the keys, so that it cannot be repeated. */
  readonly writes?: true;
  /** Resolves to the number of keys or pages that were done, or to null if the store cannot. */
  readonly run: (client: KeyClient, keys: KeySet) => Promise<number | null>;
}

/** Size of a value. */
export const valueBytes = 100;
const loaders = 6;
const pageReaders = 8;
const pagesOfReader = 50;

/** All rows by their names, in the order in which a round runs them. */
export const rows = {
  load: { label: "load in batches", writes: true, run: load },
  keys: onAllKeys("list keys", "keys"),
  values: onAllKeys("list keys and values", "values"),
  count: onAllKeys("count", "count"),
  // Flotilla's client cannot ask for a page of a given size, so this row does not use it.
  pages: {
    label: `pages of ${pageKeys}, ${pageReaders} clients (Flotilla by node:http, etcd by etcd3)`,
    run: readPages,
  },
  watch: onAllKeys("first state of a watch", "watch"),
  export: onAllKeys("flotilla export", "export"),
  backup: onAllKeys("flotilla backup", "backup"),
  delete: { ...onAllKeys("delete by prefix", "delete"), writes: true },
} as const satisfies Record<string, Row>;

function onAllKeys(
  label: string,
  call: "keys" | "values" | "count" | "watch" | "export" | "backup" | "delete",
): Row {
  const run: Row["run"] = async (client, { prefix, count }) => {
    const work = client[call];
    if (work === undefined) {
      return null;
    }
    const done = (await work(prefix)) ?? count;
    if (done !== count) {
      throw new Error(`${label}: ${done} keys instead of ${count}`);
    }
    return done;
  };
  return { label, run };
}

/** Multiplying by an odd number scatters the keys, and keeps them distinct. */
function keyAt(prefix: string, at: number): string {
  return prefix + (Math.imul(at, 0x9e3779b1) >>> 0).toString(16).padStart(8, "0");
}

async function load(client: KeyClient, { prefix, count }: KeySet): Promise<number> {
  let next = 0;
  const loader = async (): Promise<void> => {
    while (next < count) {
      const first = next;
      const length = Math.min(client.batchKeys, count - first);
      next += length;
      const text = randomText(length * valueBytes);
      const pairs = Array.from({ length }, (_, at) => {
        const value = text.slice(at * valueBytes, (at + 1) * valueBytes);
        return [keyAt(prefix, first + at), value] as const;
      });
      await client.putMany(pairs);
    }
  };
  await Promise.all(Array.from({ length: loaders }, loader));
  return count;
}

/** Each page is the beginning of one of 256 parts of the keys. */
async function readPages({ page }: KeyClient, { prefix }: KeySet): Promise<number | null> {
  if (page === undefined) {
    return null;
  }
  const reader = async (): Promise<void> => {
    for (let done = 0; done < pagesOfReader; done++) {
      const found = await page(prefix + randomInt(256).toString(16).padStart(2, "0"));
      if (found !== pageKeys) {
        throw new Error(`a page has ${found} keys instead of ${pageKeys}`);
      }
    }
  };
  await Promise.all(Array.from({ length: pageReaders }, reader));
  return pageReaders * pagesOfReader;
}
