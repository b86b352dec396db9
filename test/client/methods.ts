/** A call of each method of the client, for the rules that hold for all of them. */
import { Readable } from "node:stream";
import type { Flotilla } from "../../client/index.ts";

/** Calls a method with names that begin with `p`. The key `${p}k` and the job `${p}q/1` exist. */
export type Call = (client: Flotilla, p: string, options?: never) => unknown;

const put = (p: string) => ({ op: "put", key: `${p}new`, value: "v" }) as const;
const large = Buffer.alloc(1_100_000, "x");

/** The methods that change something. After a space, a name says how the call differs. */
export const changes: Readonly<Record<string, Call>> = {
  put: (it, p, options) => it.put(`${p}k`, "v", options),
  "put of a large value": (it, p, options) => it.put(`${p}k`, large, options),
  "put of a stream": (it, p, options) => it.put(`${p}k`, Readable.from([large, large]), options),
  putJson: (it, p, options) => it.putJson(`${p}k`, "v", options),
  cas: (it, p, options) => it.cas(`${p}new`, null, "v", options),
  update: (it, p, options) => it.update(`${p}k`, async () => (await it.count(), "v"), options),
  updateJson: (it, p, options) => it.updateJson(`${p}k`, () => "v", options),
  delete: (it, p, options) => it.delete(`${p}k`, options),
  deletePrefix: (it, p, options) => it.deletePrefix(`${p}q/`, options),
  increment: (it, p, options) => it.increment(`${p}k`, options),
  append: (it, p, options) => it.append(`${p}k`, "v", options),
  touch: (it, p, options) => it.touch(`${p}k`, "1h", options),
  transaction: (it, p, options) =>
    it.transaction(async (tx) => tx.put(`${p}new`, (await tx.get(`${p}k`))?.text()), options),
  txn: (it, p, options) => it.txn({ success: [put(p)] }, options),
  batch: (it, p, options) => it.batch([put(p)], options),
  enqueue: (it, p, options) => it.enqueue(`${p}q/`, "v", options),
  "enqueue with an idempotency key": (it, p, options) =>
    it.enqueue(`${p}q/`, "v", options ?? { idempotencyKey: crypto.randomUUID() }),
  requeue: (it, p, options) => it.requeue(`${p}q/`, `${p}other/`, options),
  announce: (it, p) => it.announce(`${p}new`, "v", "1h"),
  announceAll: (it, p) =>
    it.announceAll(`${p}group`, "1h", async (ttl) => void (await it.put(`${p}new`, "v", { ttl }))),
  applyRecovery: (it, _, options) => it.applyRecovery("0123456789ab", options),
  "cluster.addShards": (it, _, options) => it.cluster.addShards(1, options),
  "cluster.removeShard": (it, _, options) => it.cluster.removeShard(1, options),
  "cluster.setReplicationFactor": (it, _, options) => it.cluster.setReplicationFactor(3, options),
  "cluster.setLeaderZones": (it, _, options) => it.cluster.setLeaderZones(["a"], options),
  "cluster.cancelJob": (it, _, options) => it.cluster.cancelJob(1, options),
  "namespaces.create": (it, _, options) => it.namespaces.create("shop", options),
  "namespaces.delete": (it, _, options) => it.namespaces.delete("shop", options),
  "terraform.restore": (it, _, options) => it.terraform.restore("site", "1", options),
};

const once = { wait: 0 } as never;
const idle = async () => {};

/** The methods that read, or that wait for something. */
export const others: Readonly<Record<string, Call>> = {
  get: (it, p, options) => it.get(`${p}k`, options),
  getJson: (it, p, options) => it.getJson(`${p}k`, options),
  download: (it, p, options) => it.download(`${p}k`, options),
  list: (it, _, options) => it.list(options).next(),
  count: (it, _, options) => it.count(options),
  sizes: (it, _, options) => it.sizes(options),
  watch: (it, _, options) => it.watch(options).next(),
  mirror: (it, _, options) => it.mirror(options),
  lock: (it, p, options) => it.lock(`${p}l`, options ?? once),
  elect: (it, p, options) => it.elect(`${p}l`, options ?? once, idle),
  holder: (it, p, options) => it.holder(`${p}l`, options),
  take: (it, p, options) => it.take(`${p}q/`, options ?? once),
  work: (it, p, options) => it.work(`${p}q/`, options ?? once, idle),
  queue: (it, p, options) => it.queue(`${p}q/`, options),
  jobs: (it, p, options) => it.jobs(`${p}q/`, options).next(),
  backup: (it, _, options) => Array.fromAsync(it.backup(options)),
  backupStatus: (it, _, options) => it.backupStatus(options),
  storedBackups: (it, _, options) => it.storedBackups(options),
  compact: (it, _, options) => it.compact(options),
  planRecovery: (it, _, options) => it.planRecovery(options),
  "cluster.replicationFactor": (it, _, options) => it.cluster.replicationFactor(options),
  "cluster.leaderZones": (it, _, options) => it.cluster.leaderZones(options),
  "cluster.health": (it, _, options) => it.cluster.health(options),
  "cluster.usage": (it, _, options) => it.cluster.usage(options),
  "cluster.canStop": (it, _, options) => it.cluster.canStop(options ?? { nodes: ["n1"] }),
  "cluster.jobs": (it, _, options) => it.cluster.jobs(options),
  "cluster.waitForJob": (it, _, options) => it.cluster.waitForJob(1, options),
  "namespaces.list": (it, _, options) => it.namespaces.list(options),
  "terraform.versions": (it, _, options) => it.terraform.versions("site", options),
};

/** Returns the name of the method that a row of the tables calls. */
export const methodOf = (name: string): string => name.replace(/ .*/, "");

/** Returns the names of the public methods of an object, with those that it inherits. */
export function methodsOf(object: object): string[] {
  const inherited = Object.getPrototypeOf(object) as object | null;
  const own = Object.entries(Object.getOwnPropertyDescriptors(object))
    .filter(([name, { value }]) => name !== "constructor" && typeof value === "function")
    .map(([name]) => name);
  return inherited === null ? [] : [...new Set([...own, ...methodsOf(inherited)])];
}

/** Returns the rows whose methods a view has, too. */
export function ofView(client: Flotilla, table: typeof changes): [string, Call][] {
  return Object.entries(table).filter(([name]) => methodOf(name) in client.within("v/"));
}
