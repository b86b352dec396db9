import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, open, rm } from "node:fs/promises";
import { Agent, request } from "node:http";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { pathToFileURL } from "node:url";
import type * as library from "../../../client/index.ts";
import { consulOperationsMax } from "../consul-cluster.ts";
import type { Dialect } from "../load.ts";

/** A running store. For Flotilla, `checkout` has the client and the command that are used. */
export interface Target {
  readonly dialect: Dialect;
  readonly urls: readonly string[];
  readonly checkout: string;
  /** Directory for the files of exports and backups. */
  readonly directory: string;
}

/** Work on the keys with a prefix. Resolves to their number, or to null if a store does not say. */
type OnPrefix = (prefix: string) => Promise<number | null>;

/** The calls of the suite, as the users of one store make them. Not every store has all. */
export interface KeyClient {
  readonly get: (key: string) => Promise<unknown>;
  readonly put: (key: string, value: string) => Promise<unknown>;
  /** Number of keys in one call of `putMany`. */
  readonly batchKeys: number;
  readonly putMany: (pairs: readonly (readonly [string, string])[]) => Promise<void>;
  readonly keys: OnPrefix;
  readonly values: OnPrefix;
  readonly count: OnPrefix;
  /** Reads the first `pageKeys` keys with their values. */
  readonly page?: OnPrefix;
  readonly watch?: OnPrefix;
  readonly export?: OnPrefix;
  readonly backup?: OnPrefix;
  readonly delete: OnPrefix;
  readonly close: () => Promise<void> | void;
}

/** Number of keys on a short page. */
export const pageKeys = 20;
const etcdPageKeys = 10_000;

/** Connects to all nodes of a store. */
export async function connect(target: Target): Promise<KeyClient> {
  if (target.dialect === "consul") {
    return consulClient(target);
  }
  return target.dialect === "flotilla" ? flotillaClient(target) : etcdClient(target);
}

async function flotillaClient(target: Target): Promise<KeyClient> {
  const module = pathToFileURL(join(target.checkout, "client", "index.ts")).href;
  const { Flotilla } = (await import(module)) as typeof library;
  const client = new Flotilla({ endpoints: [...target.urls], timeout: "60s" });
  const http = new JsonClient(target.urls);
  const list = async (options: library.ListOptions): Promise<number> => {
    let count = 0;
    for await (const _ of client.list(options)) {
      count += 1;
    }
    return count;
  };
  return {
    get: (key) => client.get(key),
    put: (key, value) => client.put(key, value),
    batchKeys: 100,
    putMany: async (pairs) => {
      const results = await client.batch(pairs.map(([key, value]) => ({ op: "put", key, value })));
      const failure = results.find((result) => result instanceof Error);
      if (failure !== undefined) {
        throw failure;
      }
    },
    keys: (prefix) => list({ prefix, keysOnly: true }),
    values: (prefix) => list({ prefix }),
    count: (prefix) => client.count({ prefix }),
    page: async (prefix) => {
      const path = `/v1/kv?limit=${pageKeys}&prefix=${prefix}`;
      return (await http.send<{ items: unknown[] }>("GET", path)).items.length;
    },
    watch: async (prefix) => {
      let count = 0;
      for await (const { type } of client.watch({ prefix, initial: true })) {
        if (type !== "put") {
          break;
        }
        count += 1;
      }
      return count;
    },
    export: (prefix) => runCommand(target, () => ["export", prefix]),
    backup: () => runCommand(target, (folder) => ["backup", join(folder, "backup")]),
    delete: (prefix) => client.deletePrefix(prefix),
    close: () => {
      http.close();
      return client.close();
    },
  };
}

/** Runs `flotilla` with its output in a file of a new folder. */
async function runCommand(target: Target, wordsOf: (folder: string) => string[]): Promise<null> {
  const folder = await mkdtemp(join(target.directory, "command-"));
  const main = join(target.checkout, "client", "cli", "flotilla.mjs");
  const args = [main, ...wordsOf(folder), "--timeout", "60s", "--endpoints", target.urls.join()];
  const output = await open(join(folder, "output"), "w");
  const child = spawn(process.execPath, args, { stdio: ["ignore", output.fd, "ignore"] });
  await once(child, "exit").finally(() => output.close());
  await rm(folder, { recursive: true });
  if (child.exitCode !== 0) {
    throw new Error(`${args.join(" ")} has failed`);
  }
  return null;
}

async function etcdClient({ urls }: Target): Promise<KeyClient> {
  const { Etcd3, Range } = await import("etcd3");
  const grpcOptions = { "grpc.max_receive_message_length": 2 ** 28 };
  const client = new Etcd3({ hosts: [...urls], grpcOptions });
  const list = async (prefix: string, keysOnly: boolean): Promise<number> => {
    const { start, end } = Range.prefix(prefix);
    const range = { range_end: end, limit: etcdPageKeys, keys_only: keysOnly };
    let count = 0;
    for (let key = start; ;) {
      const { kvs, more } = await client.kv.range({ ...range, key });
      const last = kvs.at(-1);
      count += kvs.length;
      if (!more || last === undefined) {
        return count;
      }
      key = Buffer.concat([last.key, Buffer.alloc(1)]);
    }
  };
  return {
    get: (key) => client.get(key).buffer(),
    put: (key, value) => client.put(key).value(value).exec(),
    batchKeys: 100,
    putMany: async (pairs) => {
      const success = pairs.map(([key, value]) => ({
        request_put: { key: Buffer.from(key), value: Buffer.from(value) },
      }));
      await client.kv.txn({ success });
    },
    keys: (prefix) => list(prefix, true),
    values: (prefix) => list(prefix, false),
    count: (prefix) => client.getAll().prefix(prefix).count(),
    page: async (prefix) =>
      (await client.getAll().prefix(prefix).limit(pageKeys).exec()).kvs.length,
    delete: async (prefix) => Number((await client.delete().prefix(prefix)).deleted),
    close: () => client.close(),
  };
}

/** Consul has neither pages nor counts, so its users list all keys in one answer. */
function consulClient({ urls }: Target): KeyClient {
  const http = new JsonClient(urls);
  const keys: OnPrefix = async (prefix) =>
    (await http.send<string[]>("GET", `/v1/kv/${prefix}?consistent&keys`)).length;
  return {
    get: (key) => http.send("GET", `/v1/kv/${key}?consistent`),
    put: (key, value) => http.send("PUT", `/v1/kv/${key}`, value),
    batchKeys: consulOperationsMax,
    putMany: async (pairs) => {
      const sets = pairs.map(([key, value]) => ({
        KV: { Verb: "set", Key: key, Value: btoa(value) },
      }));
      await http.send("PUT", "/v1/txn", JSON.stringify(sets));
    },
    keys,
    values: async (prefix) => {
      const path = `/v1/kv/${prefix}?consistent&recurse`;
      const items = await http.send<{ Value: string }[]>("GET", path);
      return items.map((item) => Buffer.from(item.Value, "base64")).length;
    },
    count: keys,
    delete: (prefix) => http.send("DELETE", `/v1/kv/${prefix}?recurse`).then(() => null),
    close: () => http.close(),
  };
}

/** Sends requests to the nodes in turn, over connections that stay open. */
class JsonClient {
  readonly #agent = new Agent({ keepAlive: true, timeout: 2000 });
  readonly #urls: readonly string[];
  #sent = 0;

  constructor(urls: readonly string[]) {
    this.#urls = urls;
  }

  send<Answer>(method: string, path: string, body?: string): Promise<Answer> {
    const url = `${this.#urls[this.#sent++ % this.#urls.length]}${path}`;
    return new Promise((resolve, reject) => {
      const sent = request(url, { method, agent: this.#agent }, (response) => {
        if (response.statusCode === 200) {
          resolve(json(response) as Promise<Answer>);
        } else {
          response.resume();
          reject(new Error(`${method} ${url} has the status ${response.statusCode}`));
        }
      });
      sent.on("error", reject).end(body);
    });
  }

  close(): void {
    this.#agent.destroy();
  }
}
