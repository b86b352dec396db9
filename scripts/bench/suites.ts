import { compare, single } from "./compare.ts";
import { idle, memory } from "./cost-suites.ts";
import { etcdProtocol } from "./etcd-suite.ts";
import type { BenchOptions } from "./options.ts";
import { keys, scale, scaleIdle, shards } from "./scaling-suites.ts";
import type { Report } from "./table.ts";
import { transactions } from "./transaction-suite.ts";
import { values } from "./values-suite.ts";

/** A suite of `npm run bench`. `about` is its line in the help text. */
export type Suite =
  /** A function that loads a cluster. It uses the common options. */
  | { readonly about: string; readonly run: (options: BenchOptions) => Promise<Report> }
  /** A program in `programs/`, which has its own options. */
  | { readonly about: string; readonly program: string };

/** All suites, by their names on the command line. */
export const suites: Readonly<Record<string, Suite>> = {
  compare: { about: "Flotilla compared with etcd and Consul under the same load", run: compare },
  single: {
    about: "Flotilla compared with etcd and Consul, each with one node on one processor",
    run: single,
  },
  etcd: { about: "a namespace compared with etcd, both over gRPC", run: etcdProtocol },
  shards: { about: "writes and reads with 1, 8 and 64 shards", run: shards },
  values: { about: "writes of 256 B to 64 KiB: native keys, a namespace and etcd", run: values },
  scale: { about: "three machines with 1, 2 and 3 limited processes; needs root", run: scale },
  "scale-idle": { about: "processor time of an idle node among 3 and among 24", run: scaleIdle },
  keys: { about: "writes and reads with more and more keys", run: keys },
  transactions: { about: "transactions over two shards beside single writes", run: transactions },
  idle: { about: "processor time and memory without load", run: idle },
  memory: { about: "memory under load", run: memory },
  failover: {
    about: "outage of each shard when its leader dies [--kills N --pause --tls]",
    program: "failover.ts",
  },
  release: {
    about: "plain writes and reads beside another checkout --release DIR [--rounds N --keys N]",
    program: "release.ts",
  },
  everyday: {
    about: "nine nodes, export and import beside --release DIR [--only reads,transfer --rounds N]",
    program: "everyday.ts",
  },
  "catch-up": {
    about: "a follower returns during large writes [--down-seconds N --share N --rate N]",
    program: "catch-up.ts",
  },
  elastic: {
    about: "requests while nodes join, leave and die [--clients N --keys N --rate N --only LIST]",
    program: "elastic.ts",
  },
  reshard: {
    about: "requests while shards come and go, and the factor changes [--keys N --only LIST]",
    program: "reshard.ts",
  },
  readers: {
    about: "requests without a reader, with one, and while it is frozen [--seconds N --clients N]",
    program: "readers.ts",
  },
  backup: {
    about:
      "backups, exports and continuous backup [--only whole,archive,fold --keys N --seconds N]",
    program: "backup.ts",
  },
  large: {
    about: "large values [--rate-mib N --rounds N --long-mib N --only LIST --release DIR]",
    program: "large.ts",
  },
  bursts: {
    about: "memory that nodes keep between bursts of requests [--rounds N --glibc]",
    program: "bursts.ts",
  },
  tail: { about: "causes of slow writes [--connections N --slow-ms N]", program: "tail.ts" },
  watch: {
    about: "idle watchers, and one write that all of them receive [--watchers N --shared]",
    program: "watch.ts",
  },
  "many-keys": {
    about:
      "loads, lists, counts and deletions [--keys N --rounds N --rows LIST --stores LIST --release DIR --light-seconds N]",
    program: "many-keys.ts",
  },
  crowds: {
    about:
      "tasks that want the same keys or lock [--tasks LIST --rows LIST --seconds N --rounds N --no-etcd --release DIR]",
    program: "crowds.ts",
  },
  queues: {
    about:
      "delays, and jobs beside BullMQ; needs redis-server [--delayed N --jobs N --nodes N --release DIR]",
    program: "queues.ts",
  },
  ring: { about: "hash, ring lookup, placement", program: "ring.ts" },
  transport: { about: "frames between two nodes, and their codec", program: "transport.ts" },
  storage: {
    about: "log, reads and snapshots compared with plain LevelDB [--keys N]",
    program: "storage.ts",
  },
  http: { about: "the HTTP layer compared with plain Fastify [--seconds N]", program: "http.ts" },
  teams: {
    about: "a user above its limit, JWTs, and invalid ones [--rounds N --seconds N --limit N]",
    program: "teams.ts",
  },
  tenants: {
    about: "rights of many tenants beside 50, and du [--tenants N --keys N --only rights,sizes]",
    program: "tenants.ts",
  },
  latency: {
    about:
      "latencies at fixed rates, and failover, beside etcd [--rate LIST --rounds N --seconds N]",
    program: "latency.ts",
  },
  growth: {
    about:
      "millions of keys, also expiring ones, beside etcd [--keys LIST --nodes N --churn SECONDS]",
    program: "growth.ts",
  },
  procedures: {
    about: "backup, restore, refill and resharding of many keys [--keys N --nodes N --namespace]",
    program: "procedures.ts",
  },
  disk: { about: "disk space for each key", program: "disk.ts" },
  start: {
    about: "start, memory and first writes [--release DIR --rounds N --only clone,package,etcd]",
    program: "start.ts",
  },
  scrape: { about: "one scrape of the metrics", program: "scrape.ts" },
};
