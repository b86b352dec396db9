// Says what may import what. tidy.ts checks it.

/**
 * Imports that are allowed between the parts of the program. Each key is a part, and its value
 * lists the parts that it may import. A file belongs to the longest key that its path begins with.
 * Tests may import everything.
 */
export const arrows: Readonly<Record<string, readonly string[]>> = {
  "cluster/types.ts": ["cluster/assert.ts"],
  "cluster/assert.ts": [],
  "cluster/in-flight.ts": [],
  "cluster/feature-level.ts": [],
  "cluster/jumps.ts": ["cluster/feature-level.ts"],
  "cluster/diagnosis/": [],
  "cluster/daemon/": [],
  "cluster/documents/": [],
  "cluster/raft/": ["cluster/types.ts", "cluster/assert.ts"],
  "cluster/sharding/": ["cluster/types.ts", "cluster/assert.ts", "cluster/feature-level.ts"],
  "cluster/health/": [
    "cluster/types.ts",
    "cluster/feature-level.ts",
    "cluster/sharding/",
    "cluster/documents/",
  ],
  "cluster/multiraft/": [
    "cluster/types.ts",
    "cluster/assert.ts",
    "cluster/in-flight.ts",
    "cluster/feature-level.ts",
    "cluster/raft/",
  ],
  "cluster/transport/": [
    "cluster/types.ts",
    "cluster/assert.ts",
    "cluster/feature-level.ts",
    "cluster/raft/",
    "cluster/multiraft/",
    "cluster/diagnosis/",
    "proto/",
  ],
  "storage/": [
    "cluster/jumps.ts",
    "cluster/types.ts",
    "cluster/assert.ts",
    "cluster/feature-level.ts",
    "cluster/raft/",
    "cluster/sharding/",
    "cluster/multiraft/",
    "cluster/diagnosis/",
    "cluster/documents/",
  ],
  "server/": ["cluster/", "storage/"],
  // The client finds the shard of a key itself, with the same code as the server.
  "client/": [
    "cluster/types.ts",
    "cluster/assert.ts",
    "cluster/feature-level.ts",
    "cluster/sharding/",
    "cluster/diagnosis/connection.ts",
    "cluster/documents/",
    "cluster/health/cluster-body.ts",
    "cluster/health/verdict.ts",
  ],
  // Only the command reads and writes backups. The client library has no dependencies.
  "client/cli/": [
    "client/",
    "cluster/types.ts",
    "cluster/jumps.ts",
    "cluster/feature-level.ts",
    "cluster/sharding/",
    "cluster/diagnosis/",
    "cluster/daemon/",
    "cluster/documents/",
    "cluster/health/",
    "storage/backup/",
  ],
  "scripts/": ["client/", "cluster/", "proto/", "server/", "storage/"],
  "deploy/helm/flotilla/guard/": [],
  "deploy/helm/flotilla/follower/": ["deploy/helm/flotilla/guard/api.ts"],
  "test/": [""],
};

/**
 * The layers inside `storage/` and `server/`, innermost first. Each row lists the folders of one
 * layer. A file may import files from its own folder and from earlier rows, but not from other
 * folders in its row.
 */
export const layers: Readonly<
  Record<string, readonly (readonly [folders: string, why: string])[]>
> = {
  storage: [
    ["disk", "an ordered map of bytes, its keys and checksums; knows nothing of Raft"],
    ["codec", "fields of records and messages"],
    ["payloads", "large parts of records in files, behind the interface of that map"],
    ["access", "users and roles as data"],
    ["commands log", "what clients ask for, as bytes; the Raft logs, which carry it unread"],
    ["directory snapshot", "opens what log writes; sends one shard's part of it"],
    ["upkeep", "verifies and compacts the files of an open directory"],
    ["state", "rows of one shard, which a snapshot can replace"],
    ["meta transactions retries large feed", "tables of the meta shard, and those beside the keys"],
    ["arcs", "the keys that a shard owns, and their move to another shard"],
    ["machine", "what commands do to the state"],
    ["namespace", "the state machine of a namespace, which shares nothing with machine"],
    ["backup", "the state of all shards as records, and the files that hold them"],
    ["backup/continuous", "folds a backup and the segments after it into the backup of a moment"],
  ],
  server: [
    ["launcher", "loads the program, and so imports nothing of it"],
    [
      "base/runtime base/api base/tracing",
      "timers and log; what a node can do for a client; spans",
    ],
    ["base/access", "what each client may do"],
    ["base/config", "settings, for everything that has a limit"],
    ["base/login", "verifies JWTs; loaded only with an issuer"],
    ["base/budget", "the bytes that clients make a node hold"],
    ["routing", "brings one operation to the right replica"],
    ["data/watch", "reads the shards that it merges through routing"],
    ["data/locks data/queues", "waits for locks and for keys of queues on behalf of clients"],
    ["data/keyspace", "the only entrance for every protocol: limits, rights, typed operations"],
    ["data/transactions", "runs the transactions that the keyspace cannot give to one shard"],
    ["data/large", "stores values in chunks, and removes the chunks that nobody needs"],
    ["data/terraform", "keeps the states of Terraform in keys, with their locks and versions"],
    ["data/namespaces", "runs the requests to namespaces, and their locks and elections"],
    ["telemetry", "looks at all of the above; nothing above looks back"],
    ["telemetry/findings", "collects the evidence for findings from all nodes"],
    ["control/backup", "reads all shards as they are at one moment"],
    ["control/backup/schedule", "takes backups at an interval, and knows the last one"],
    ["control/backup/continuous", "stores the changes of all shards every few seconds"],
    ["control/recovery/census", "asks which nodes have a complete replica of a shard"],
    ["control/jobs/arcs", "moves the keys of some arcs from one shard to another"],
    ["control/jobs/replicas", "the steps in which replicas move"],
    ["control/jobs/shards", "the steps in which shards come and go"],
    ["control/jobs/namespaces", "the steps in which namespaces come and go"],
    ["control/jobs", "accepts jobs and carries them out"],
    ["control/restore", "stores the records of a backup"],
    ["control/recovery", "revives shards that have lost their majority"],
    ["node/replicas", "the replicas of this node, which follow the cluster map"],
    ["node/membership", "founds or joins a cluster, and checks that the node still belongs to it"],
    ["node", "joins the above to a node that lacks only its ports"],
    ["node/process", "what only a node on a real disk needs: its start, and the upkeep of files"],
    ["protocols/shared", "what all ports need to identify their clients and to share the time"],
    ["protocols/http/deprecated", "names of earlier releases to the current ones and back"],
    ["protocols/http/forms", "text of requests to values and back"],
    ["protocols/http/kit", "what every route needs"],
    ["protocols/etcd/pieces", "encodes answers with long lists piece by piece"],
    ["protocols/etcd", "the protocol of etcd, on ports of its own"],
    ["protocols/etcd/services", "probes, locks and elections on those ports"],
    [
      "access kv locks ttl-groups batch watch restore node dashboard".replace(
        /\S+/g,
        "protocols/http/$&",
      ),
      "one resource each",
    ],
    ["protocols/http/namespaces", "creates and deletes namespaces"],
    ["protocols/http/queues", "the routes of queues, which store a new job like http/kv"],
    ["protocols/http/combined", "several requests of http/kv in one"],
    ["protocols/http/terraform", "the routes of Terraform, which read and upload like http/kv"],
    [
      "protocols/http",
      "the app with all routes: the outermost layer, so that nothing depends on HTTP",
    ],
    [".", "the process, which joins everything"],
  ],
};

/** The only places where shipped code may import each package. Every dependency needs an entry. */
export const dependencyPlaces: Readonly<Record<string, string>> = {
  commander: "client/cli/main.ts",
  "cli-table3": "client/cli/output.ts",
  "csv-parse": "client/cli/transfer/csv.ts",
  "@clack/prompts": "client/cli/",
  "@bomb.sh/tab": "client/cli/main.ts",
  "@aws-sdk/client-s3": "storage/backup/s3-",
  level: "storage/",
  "classic-level": "storage/",
  "@node-rs/crc32": "storage/disk/checksum.ts",
  "@grpc/grpc-js": "cluster/transport/",
  "@grpc/proto-loader": "cluster/transport/",
  protobufjs: "cluster/transport/ or server/protocols/etcd/",
  fastify: "server/protocols/http/",
  "@fastify/": "server/protocols/http/",
  // The browser loads these two packages from the node.
  "lit-html": "server/protocols/http/dashboard/page/",
  uplot: "server/protocols/http/dashboard/page/",
  "@peculiar/x509": "scripts/lib/authority.ts",
  "reflect-metadata": "scripts/lib/authority.ts",
  "prom-client": "server/telemetry/metrics.ts",
  jose: "server/base/login/",
  pino: "server/base/runtime/log.ts",
  "@opentelemetry/": "server/base/tracing/otlp-exporter.ts",
};
