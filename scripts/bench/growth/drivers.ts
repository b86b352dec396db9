import { Agent, request } from "node:http";
import { text } from "node:stream/consumers";
import { EtcdClient, type LeanEtcdClient } from "../etcd-client.ts";
import type { Store } from "../store.ts";

/** A key and its value. */
export type Pair = readonly [key: string, value: string];

/** The time to live or the delay of a put. Only Flotilla takes them. */
export type Times = Readonly<Partial<Record<"ttl" | "delay", string>>>;

/** Sends an HTTP request to the next node, and resolves to the body of its answer. */
export type Send = (method: string, path: string, body?: string) => Promise<string>;

/** Sends requests to the nodes in turn. A call rejects if it fails, and never retries. */
export interface Driver {
  /** Resolves to the size of the value, or to 0 if there is none. The read is linearizable. */
  readonly get: (key: string) => Promise<number>;
  readonly put: (key: string, value: string, times?: Times) => Promise<unknown>;
  readonly putMany: (pairs: readonly Pair[], times?: Times) => Promise<unknown>;
  readonly close: () => void;
}

/** Returns a driver that uses HTTP/1.1 for Flotilla, and gRPC for etcd. */
export function driverOf(
  { dialect, urls }: Store,
  Client: typeof EtcdClient | typeof LeanEtcdClient = EtcdClient,
): Driver {
  return dialect === "etcd" ? etcdDriver(urls.map((url) => new Client(url))) : flotillaDriver(urls);
}

/** Returns the driver for Flotilla. */
export function flotillaDriver(urls: readonly string[]): Driver & { readonly send: Send } {
  // Idle connections are closed here first, so that no request meets one that a node is closing.
  const agent = new Agent({ keepAlive: true, timeout: 2000, maxSockets: 1000 });
  let sent = 0;
  const send: Send = (method, path, body) =>
    new Promise((resolve, reject) => {
      const url = `${urls[sent++ % urls.length]}${path}`;
      const headers = method === "POST" ? { "content-type": "application/json" } : {};
      const outgoing = request(url, { method, agent, headers }, (response) => {
        const status = response.statusCode ?? 0;
        text(response).then(
          (answer) => (status < 300 ? resolve(answer) : reject(new Error(`${status} ${answer}`))),
          reject,
        );
      });
      outgoing.on("error", reject).end(body);
    });
  return {
    send,
    get: async (key) => (await send("GET", `/v1/kv/${key}`)).length,
    put: (key, value, times) =>
      send("PUT", `/v1/kv/${key}${times ? `?${new URLSearchParams(times)}` : ""}`, value),
    putMany: async (pairs, times) => {
      const operations = pairs.map(([key, value]) => ({ op: "put", key, value, ...times }));
      const answer = await send("POST", "/v1/batch", JSON.stringify({ operations }));
      const { results } = JSON.parse(answer) as { results: readonly { status: number }[] };
      const failure = results.find(({ status }) => status >= 300);
      if (failure !== undefined) {
        throw new Error(JSON.stringify(failure));
      }
    },
    close: () => agent.destroy(),
  };
}

function etcdDriver(clients: readonly Pick<EtcdClient, "call" | "close">[]): Driver {
  let sent = 0;
  const call: EtcdClient["call"] = (name, message) =>
    clients[sent++ % clients.length]?.call(name, message) ?? Promise.reject(new Error("no node"));
  const putOf = ([key, value]: Pair): object => ({
    key: Buffer.from(key),
    value: Buffer.from(value),
  });
  return {
    get: async (key) =>
      (await call("KV/Range", { key: Buffer.from(key) })).kvs[0]?.value.length ?? 0,
    put: (key, value) => call("KV/Put", putOf([key, value])),
    putMany: (pairs) =>
      call("KV/Txn", { success: pairs.map((pair) => ({ request_put: putOf(pair) })) }),
    close: () => clients.forEach((client) => client.close()),
  };
}
