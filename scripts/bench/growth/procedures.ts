import { spawn } from "node:child_process";
import { once } from "node:events";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import type { LocalCluster } from "../../lib/local-cluster.ts";
import { EtcdClient } from "../etcd-client.ts";
import type { Store } from "../store.ts";
import type { KeySet } from "./loads.ts";

/** A running cluster that has, or will get, these keys. */
export interface Subject {
  readonly cluster: LocalCluster;
  /** The HTTP ports. */
  readonly native: Store;
  /** The ports of the namespace with the keys, or null if they are native keys. */
  readonly namespace: Store | null;
  readonly keys: KeySet;
  /** The data directory of each node. */
  readonly folders: readonly string[];
  readonly backup: string;
}

/** A task of an operator. It rejects unless its result is right. */
export interface Procedure {
  readonly name: string;
  /** Whether it takes the last node away. */
  readonly stopsNode?: boolean;
  /** Whether it removes keys, which the light load then must not expect. */
  readonly deletesKeys?: boolean;
  readonly appliesTo?: (subject: Subject) => boolean;
  readonly run: (subject: Subject) => Promise<unknown>;
}

const command = join(import.meta.dirname, "..", "..", "..", "client", "cli", "flotilla.mjs");
const readyMsMax = 3_600_000;
/** The prefix of a sixteenth of the keys, and the first key above it. */
const deleted = { prefix: "item/0", end: "item/1" };
const pageKeys = 1000;

/** The procedures on a cluster with keys, in the order in which they run. */
export const procedures: readonly Procedure[] = [
  { name: "restart", stopsNode: true, run: (subject) => restartLast(subject, false) },
  { name: "backup", run: (subject) => flotilla(subject, ["backup", subject.backup]) },
  { name: "export", run: checkCount },
  {
    name: "refill",
    stopsNode: true,
    appliesTo: ({ folders }) => folders.length > 2,
    run: (subject) => restartLast(subject, true),
  },
  {
    name: "shards-add",
    appliesTo: ({ namespace }) => namespace === null,
    run: (subject) => flotilla(subject, ["shards", "add", "1"]),
  },
  { name: "delete", deletesKeys: true, run: deleteSixteenth },
];

/** Restores the backup into an empty cluster, which serves no client meanwhile. */
export const restore: Procedure = {
  name: "restore",
  run: (subject) => flotilla(subject, ["restore", subject.backup]),
};

/** Runs the command against the first node. Resolves to the number of lines that it has printed. */
async function flotilla({ native }: Subject, args: readonly string[]): Promise<number> {
  const child = spawn(process.execPath, [command, `--endpoints=${native.urls[0]}`, ...args], {
    stdio: ["ignore", "pipe", "pipe"],
  });
  let lines = 0;
  child.stdout.on("data", (bytes: Buffer) => {
    for (let at = bytes.indexOf("\n"); at !== -1; at = bytes.indexOf("\n", at + 1)) {
      lines += 1;
    }
  });
  const [errors] = await Promise.all([text(child.stderr), once(child, "close")]);
  if (child.exitCode !== 0) {
    throw new Error(`flotilla ${args.join(" ")} failed: ${errors.slice(-1000)}`);
  }
  return lines;
}

async function restartLast(subject: Subject, isEmptied: boolean): Promise<void> {
  const { cluster, folders } = subject;
  const id = `n${folders.length}`;
  await cluster.kill(id);
  for (const folder of isEmptied ? folders.slice(-1) : []) {
    await rm(folder, { recursive: true });
  }
  await cluster.restart(id);
  await cluster.ready(readyMsMax, [id]);
  if (isEmptied) {
    await flotilla(subject, ["status", "--wait=healthy", "--timeout=1h"]);
  }
}

/** Reads all keys with their values: by `flotilla export`, or in pages as a client of etcd does. */
async function checkCount(subject: Subject): Promise<void> {
  const { namespace, keys } = subject;
  const count = await (namespace === null
    ? flotilla(subject, ["export", keys.prefix])
    : withClient(namespace, readPages));
  if (count !== keys.count) {
    throw new Error(`the export has ${count} of ${keys.count} keys`);
  }
}

async function readPages(client: EtcdClient): Promise<number> {
  const range_end = Buffer.from("item0");
  let key = Buffer.from("item/");
  for (let count = 0; ;) {
    const { kvs } = await client.call("KV/Range", { key, range_end, limit: pageKeys });
    const last = kvs.at(-1);
    if (last === undefined) {
      return count;
    }
    count += kvs.length;
    key = Buffer.concat([last.key, Buffer.of(0)]);
  }
}

async function deleteSixteenth(subject: Subject): Promise<void> {
  const range = { key: Buffer.from(deleted.prefix), range_end: Buffer.from(deleted.end) };
  await (subject.namespace === null
    ? flotilla(subject, ["del", `--prefix=${deleted.prefix}`, "--yes"])
    : withClient(subject.namespace, (client) => client.call("KV/DeleteRange", range)));
}

async function withClient<T>({ urls }: Store, use: (client: EtcdClient) => Promise<T>): Promise<T> {
  const client = new EtcdClient(urls[0] ?? "");
  return use(client).finally(() => client.close());
}
