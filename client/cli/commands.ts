import { backupCommands, historyCommands } from "./backup-commands.ts";
import type { Input } from "./base/input.ts";
import { namespaceCommands, ownCopy, shardCommands } from "./cluster-commands.ts";
import type { Connection } from "./connect/settings.ts";

/** One command, as `--help` shows it. */
export interface CommandDescription {
  /** Name and arguments: `<required>`, `[optional]`, `[any...]`. A name can have two words. */
  readonly usage: string;
  readonly summary: string;
  /** Flags of this command with their descriptions, without the common flags. */
  readonly options?: Readonly<Record<string, string>>;
  /** The values that `-o` may have, if the command does not have all formats. */
  readonly formats?: readonly string[];
  /** Shell commands that a test executes, one after another on one cluster. */
  readonly examples: readonly string[];
  /** Loads the module of the command, and returns the function that runs the command. */
  readonly load: () => Promise<(input: Input, connection: Connection) => Promise<void>>;
}

/** A command that needs no cluster, or connects by itself. */
export interface LocalCommandDescription extends Omit<CommandDescription, "load"> {
  readonly loadLocal: () => Promise<(input: Input) => Promise<void>>;
}

/** A program that replaces the process of the command. */
export interface Program {
  readonly summary: string;
  /** Its main file in a clone. */
  readonly path: string;
  /** Whether it takes the settings of a node from `FLOTILLA_*` variables. */
  readonly readsSettings?: boolean;
}

/** Other programs of this package, which `flotilla` can start. They have their own options. */
export const programs: Readonly<Record<string, Program>> = {
  start: {
    summary: "run a node; `flotilla start --help` lists all settings",
    path: "server/main.mjs",
    readsSettings: true,
  },
  dev: {
    summary: "run a cluster of three nodes on this machine",
    path: "scripts/start.mjs",
    readsSettings: true,
  },
  temporary: {
    summary: "run a node for tests, and delete it afterwards",
    path: "scripts/temporary.ts",
  },
  certs: {
    summary: "create TLS certificates for the nodes of a cluster",
    path: "scripts/certs.ts",
  },
};

const ttlOption = { "--ttl <duration>": "delete the key after this time, such as 30s or 1h" };
const emptyOption = { "--refuse-empty": "also refuse an empty file, not only an empty pipe" };
const countOption = { "--count <n>": "stop after this number of lines" };
const largeOption = { "--omit-large": "in JSON, show only size and digest of a large value" };
const boundOptions = {
  "--start <key>": "leave out the keys below this one",
  "--end <key>": "leave out this key and those above it",
};
const rangeOptions = {
  ...boundOptions,
  "--stale": "accept an older list, which the nearest node can return at once",
  "--max-staleness <time>": "like --stale, but accept no list that is older than this",
  "--snapshot": "show all keys as of one moment, so never half a transaction",
};
const graceOption = {
  "--grace <duration>": "time that the command has to end after a signal, before SIGKILL (10s)",
};
const lockOptions = {
  "--ttl <duration>": "time after which others get the lock if this machine fails (10s)",
  "--wait <duration>": "give up after this time; 0s tries once",
  "--value <text>": "text that other clients see while this one holds the lock",
  ...graceOption,
};

const keyCommands: readonly (CommandDescription | LocalCommandDescription)[] = [
  {
    usage: "put <key> [value]",
    summary: "store a value: text, @file, or the standard input",
    options: { ...ttlOption, "--type <type>": "content type", ...emptyOption },
    examples: [
      "flotilla put greeting hello",
      "flotilla put session/42 Ada --ttl 30m",
      "date | flotilla put now",
    ],
    load: async () => (await import("./keys/keys.ts")).put,
  },
  {
    usage: "get <key>",
    summary: "print a value",
    options: {
      "--wait <duration>": "wait this long for a key that does not exist yet, at most 1m",
      "--stale": "accept an older value, which the nearest node can return at once",
      "--max-staleness <time>": "like --stale, but accept no value that is older than this",
      "--key64": "the key is given in base64url, for one that is not UTF-8",
      ...largeOption,
    },
    examples: ["flotilla get greeting", "flotilla get greeting -o json"],
    loadLocal: async () => (await import("./keys/get.ts")).get,
  },
  {
    usage: "ls [prefix]",
    summary: "list keys",
    options: {
      "--limit <n>": "list at most this number of keys",
      "--reverse": "begin with the last key",
      "--count": "print only the number of keys",
      "--delimiter <text>": "show the keys of a folder, which ends with this text, as one line",
      ...rangeOptions,
      ...largeOption,
    },
    examples: [
      "flotilla ls --delimiter /",
      "flotilla ls session/ -o table",
      "flotilla ls log/ --reverse --limit 10",
    ],
    load: async () => (await import("./keys/keys.ts")).ls,
  },
  {
    usage: "du [prefix]",
    summary: "show the largest folders, with the size of their keys and values",
    options: {
      "--limit <n>": "show at most this number of folders (100)",
      "--delimiter <text>": "the text that ends the name of a folder (/)",
      ...rangeOptions,
    },
    examples: ["flotilla du", "flotilla du tenants/ --limit 10"],
    load: async () => (await import("./keys/keys.ts")).du,
  },
  {
    usage: "incr <key> [by]",
    summary: "add to a number and print the sum",
    options: ttlOption,
    examples: ["flotilla incr visits", "flotilla incr visits 10"],
    load: async () => (await import("./keys/keys.ts")).incr,
  },
  {
    usage: "touch <key> <ttl>",
    summary: "give a key a new time to live, such as 30m, or none",
    options: { "--get": "also print the value" },
    examples: ["flotilla touch session/42 1h", "flotilla touch session/42 30m --get"],
    load: async () => (await import("./keys/keys.ts")).touch,
  },
  {
    usage: "cas <key> <revision> [value]",
    summary: "store a value if the key has this revision, or if it does not exist (revision none)",
    options: emptyOption,
    examples: ["flotilla cas leader none n1"],
    load: async () => (await import("./keys/keys.ts")).cas,
  },
  {
    usage: "txn [file]",
    formats: ["json", "raw"],
    summary: "run a transaction in JSON, which compares and writes several keys atomically",
    examples: [
      `echo '{"compare": [{"key": "{u1}name", "exists": false}], "success": [{"op": "put", "key": "{u1}name", "value": "Ada"}]}' | flotilla txn`,
      `echo '{"compare": [{"key": "stock", "is": ">=", "number": 0}], "success": [{"op": "increment", "key": "stock"}, {"op": "increment", "key": "deliveries"}]}' | flotilla txn`,
    ],
    load: async () => (await import("./keys/txn.ts")).txn,
  },
  {
    usage: "watch [prefix]",
    summary: "print changes as they happen",
    options: { "--initial": "print the existing entries first", ...countOption, ...largeOption },
    examples: ["flotilla watch session/ --initial --count 1"],
    load: async () => (await import("./keys/watch.ts")).watch,
  },
  {
    usage: "export [prefix]",
    formats: ["json", "raw"],
    summary: "print the keys and values of one moment, one JSON document per line",
    options: {
      "--stale": "include shards that have lost their majority; values may be older",
      "--snapshot": "read a prefix from a backup, which outlasts any writes; needs admin",
      "--live": "take each key as it is when it is read, so possibly half a transaction",
      "--native-only": "export all native keys, although namespaces have keys, too",
    },
    examples: [
      "flotilla export session/ > sessions.ndjson",
      "flotilla export --stale > rest.ndjson",
    ],
    load: async () => (await import("./transfer/export.ts")).dump,
  },
  {
    usage: "import [file]",
    summary:
      "store the keys of an export, of a running etcd, or of a file from Consul, JSON, .env or CSV",
    options: {
      "--format <format>":
        "ndjson, etcd, consul, cloudflare, json, env or csv; recognised if not given",
      "--prefix <text>": "put this text before every key",
      "--on-conflict <action>":
        "for keys that exist: overwrite (the default for files), skip or fail",
      "--dry-run": "check the file and count its keys, but store nothing",
      "--skip <n>": "leave out the first n keys, to continue an import that has failed",
      "--partial":
        "accept a file that was cut off, or lacks keys or all values; or an etcd that changes",
      "--drop-leases": "store the leased keys of an etcd file, which then never expire",
      "--drop-fields": "leave out unknown fields and columns, flags and metadata",
      "--from-etcd <address>": "copy the etcd that runs at this address, instead of a file",
      "--namespace <name>": "copy etcd into this new or empty namespace, with revisions and leases",
      "--etcd-ca <file>": "the authority that has signed the certificate of etcd",
      "--etcd-cert <file>": "the client certificate for etcd",
      "--etcd-key <file>": "the private key of that certificate",
      "--etcd-user <name>": "the user of etcd",
      "--etcd-password <text>": "its password, or @file; the default is ETCDCTL_PASSWORD",
    },
    examples: [
      "flotilla import sessions.ndjson",
      "flotilla import sessions.ndjson --on-conflict skip --dry-run",
      "echo DB=postgres | flotilla import --format env --prefix settings/",
    ],
    load: async () => (await import("./transfer/import.ts")).load,
  },
  {
    usage: "del [keys...]",
    summary: "delete keys; in a script, --prefix deletes without asking",
    options: {
      "--prefix <text>": "delete all keys that begin with this text",
      ...boundOptions,
      "--key64": "the keys are given in base64url, for those that are not UTF-8",
      "--yes": "do not ask; without a terminal, the command never asks",
      "--dry-run": "only list the keys that would be deleted",
    },
    examples: [
      "flotilla del greeting now",
      "flotilla del --prefix session/ --dry-run",
      "flotilla del --prefix log/ --end log/2026-01-01 --yes",
      "flotilla del --prefix session/ --yes",
    ],
    load: async () => (await import("./keys/keys.ts")).del,
  },
  {
    usage: "terraform versions <state>",
    summary: "list the last 20 versions of a state",
    examples: ["flotilla terraform versions team-a/network"],
    load: async () => (await import("./terraform/versions.ts")).list,
  },
  {
    usage: "terraform restore <state> <version>",
    summary: "bring back a version of a state; the replaced one stays as a version",
    options: { "--lock-id <id>": "the ID of the state's lock, if you hold it" },
    examples: ["flotilla terraform restore team-a/network 1"],
    load: async () => (await import("./terraform/versions.ts")).restore,
  },
];

const coordinationCommands: readonly CommandDescription[] = [
  {
    usage: "lock <name> [command...]",
    formats: ["table", "raw"],
    summary: "run a command while this machine holds a lock",
    options: lockOptions,
    examples: [
      "flotilla lock nightly -- echo the backup runs here",
      "flotilla lock nightly --wait 5s -- sh -c 'echo fencing token: $FLOTILLA_LOCK_TOKEN'",
    ],
    load: async () => (await import("./locks/locks.ts")).lock,
  },
  {
    usage: "elect <name> [command...]",
    formats: ["table", "raw"],
    summary: "run a command on one machine at a time; another one takes over if it fails",
    options: lockOptions,
    examples: ["flotilla elect scheduler -- echo this machine leads"],
    load: async () => (await import("./locks/locks.ts")).elect,
  },
  {
    usage: "locks [prefix]",
    summary: "list the locks that are held, and by whom",
    examples: ["flotilla locks"],
    load: async () => (await import("./locks/locks.ts")).locks,
  },
  {
    usage: "enqueue <prefix> [value]",
    summary: "add a job to a queue, which is all keys with a prefix",
    options: {
      "--delay <duration>": "let no worker start the job before this time has passed",
      "--at <time>": "or before this time of day, such as 09:00 or 2027-03-01T09:00:00Z",
      "--idempotency-key <key>": "add no second job if the command is repeated within 10 minutes",
      ...emptyOption,
    },
    examples: [
      "flotilla enqueue '{mail}jobs/' 'resize cat.png'",
      "flotilla enqueue mail/ 'remind ada' --delay 2h",
      "flotilla enqueue mail/ 'greet bob'",
    ],
    load: async () => (await import("./queues/queues.ts")).enqueue,
  },
  {
    usage: "work <prefix> <command...>",
    formats: ["table", "raw"],
    summary: "run a command for each job of a queue, with the job as its standard input",
    options: {
      "--ttl <duration>": "time after which another machine gets the job if this one fails (10s)",
      "--attempts <n>": "after this number of failures, move a job to the prefix of --failed",
      "--backoff <duration>": "retry a failed job after this time, which doubles with each failure",
      "--failed <prefix>": "the prefix for dead letters: jobs whose last attempt has failed",
      "--concurrency <n>": "run up to this number of commands at the same time (1)",
      "--job-timeout <duration>": "end a command after this time; its job has then failed",
      "--count <n>": "stop after this number of jobs are done or dead letters",
      "--until-empty": "stop when no job is waiting or running",
      "--yes": "has no effect",
      ...graceOption,
    },
    examples: [
      "flotilla work '{mail}jobs/' --count 1 -- cat",
      "flotilla work mail/ --attempts 2 --backoff 100ms --failed mail-failed/ --count 1 -- false",
    ],
    load: async () => (await import("./queues/work.ts")).work,
  },
  {
    usage: "queue <prefix>",
    summary: "count the jobs of a queue that are waiting, delayed and taken",
    options: {
      "--jobs": "list the jobs with their attempts and last errors",
      "--limit <n>": "list at most this number of jobs (1000 in a table)",
    },
    examples: ["flotilla queue mail/", "flotilla queue mail-failed/ --jobs"],
    load: async () => (await import("./queues/queues.ts")).queue,
  },
  {
    usage: "requeue <from> <to>",
    summary: "move jobs, such as dead letters, to a queue, with fresh attempts",
    options: { "--job <key>": "move only the job with this key" },
    examples: [
      "flotilla requeue mail-failed/ mail/ --job mail-failed/17",
      "flotilla requeue mail-failed/ mail/",
    ],
    load: async () => (await import("./queues/queues.ts")).requeue,
  },
];

const clusterCommands: readonly CommandDescription[] = [
  {
    usage: "status",
    summary: "show what is wrong or risky, and the state of each node",
    options: { "--wait <state>": "first wait until the cluster is `healthy`, or --timeout (10m)" },
    examples: ["flotilla status", "flotilla status --wait healthy --timeout 10m"],
    load: async () => (await import("./health/status.ts")).status,
  },
  {
    usage: "shards",
    summary: "list all shards with their replicas; `shards add` and `remove` change them",
    examples: ["flotilla shards"],
    load: async () => (await import("./health/status.ts")).shards,
  },
  {
    usage: "locate <key>",
    summary: "show the shard and the nodes of a key",
    examples: ["flotilla locate '{u1}name'"],
    load: async () => (await import("./health/status.ts")).locate,
  },
  {
    usage: "top",
    summary: "show the load of nodes and shards, updated continuously",
    options: { "--interval <duration>": "time between two updates (2s)", ...countOption },
    examples: ["flotilla top --interval 1s --count 1"],
    load: async () => (await import("./health/top.ts")).top,
  },
  {
    usage: "usage",
    summary: "show the operations and bytes of each user",
    examples: ["flotilla usage"],
    load: async () => (await import("./health/usage.ts")).usage,
  },
  {
    usage: "hot-keys",
    summary: "show the keys that get the most requests",
    examples: ["flotilla hot-keys"],
    load: async () => (await import("./health/status.ts")).hotKeys,
  },
  {
    usage: "events",
    summary: "print what happens on all nodes, such as lost nodes and new leaders",
    options: countOption,
    examples: ["flotilla events --count 1"],
    load: async () => (await import("./health/events.ts")).events,
  },
  {
    usage: "bench",
    summary: "measure writes and reads",
    options: {
      "--duration <duration>": "time for each kind of request (5s)",
      "--callers <n>": "requests at the same time (16)",
      "--size <bytes>": "size of a value (100)",
    },
    examples: ["flotilla bench --duration 200ms"],
    load: async () => (await import("./keys/bench.ts")).bench,
  },
  {
    usage: "compact [node...]",
    summary: "remove deleted data from the disks now, on one node after the other",
    examples: ["flotilla compact n1"],
    load: async () => (await import("./health/compact.ts")).compact,
  },
  {
    usage: "doctor [file]",
    summary:
      "list what is wrong or risky, and write a file for bug reports, without keys and values",
    examples: ["flotilla doctor report.json"],
    load: async () => (await import("./health/doctor.ts")).doctor,
  },
];

const machineOption = { "--machine <name>": "all nodes of this machine, instead of one node" };
const vacateOptions = { ...machineOption, "--dry-run": "only show what would move" };

const changeCommands: readonly CommandDescription[] = [
  {
    usage: "drain [node]",
    summary: "move all replicas away from a node; stop it when status shows it as drained",
    options: vacateOptions,
    examples: ["flotilla drain --machine n2 --dry-run", "flotilla drain n2"],
    load: async () => (await import("./changes/nodes.ts")).drain,
  },
  {
    usage: "undrain [node]",
    summary: "let a drained node have replicas again",
    options: machineOption,
    examples: ["flotilla undrain n2"],
    load: async () => (await import("./changes/nodes.ts")).undrain,
  },
  {
    usage: "can-stop [node...]",
    summary: "ask whether nodes can be stopped together now; exits with 1 if not",
    options: { "--machine <name>": "ask for all nodes of this machine" },
    examples: ["flotilla can-stop n2", "flotilla can-stop --machine n2"],
    load: async () => (await import("./changes/nodes.ts")).canStop,
  },
  {
    usage: "transfer <shard> <node>",
    summary: "make a node the leader of a shard or a namespace; it must have a replica",
    examples: ["flotilla transfer 0 n1"],
    load: async () => (await import("./changes/nodes.ts")).transfer,
  },
  {
    usage: "remove [node]",
    summary: "drain a node, then remove it from the cluster",
    options: vacateOptions,
    examples: ["flotilla remove n2"],
    load: async () => (await import("./changes/nodes.ts")).remove,
  },
  {
    usage: "jobs [id]",
    summary: "list the changes of the cluster, or follow one until it ends",
    examples: ["flotilla jobs", "flotilla jobs 1"],
    load: async () => (await import("./changes/nodes.ts")).jobs,
  },
  {
    usage: "cancel <job>",
    summary: "cancel a change; finished moves stay",
    examples: ["flotilla cancel 1"],
    load: async () => (await import("./changes/nodes.ts")).cancel,
  },
  {
    usage: "recover plan",
    summary: "show the shards that have lost their majority, and what a recovery may lose",
    examples: ["flotilla recover plan"],
    load: async () => (await import("./recovery/recover.ts")).plan,
  },
  {
    usage: "recover apply <plan>",
    summary: "ban the lost nodes and restart shards from their survivors; can lose writes",
    options: {
      "--empty <shards>": "give up all keys of these shards without a survivor, as 3,7",
      "--half-loaded <shards>": "open these shards without all keys of a restore, as 3,7",
      "--min-revision <number>": "continue the revisions and fencing tokens above this one",
    },
    examples: ["flotilla recover apply 3fa9c1d2e4b7 || flotilla recover plan"],
    load: async () => (await import("./recovery/recover.ts")).apply,
  },
  {
    usage: "recover check",
    summary: "read all large values, and list those that have lost a part",
    examples: ["flotilla recover check"],
    load: async () => (await import("./recovery/recover.ts")).check,
  },
];

/** Descriptions of the commands that have two words, by the first word. */
export const families: Readonly<Record<string, string>> = {
  login: "manage the rules by which JWTs act for users",
  namespace: "manage namespaces: independent stores for etcd clients",
  recover: "revive shards that have lost their majority for good",
  role: "manage roles: what users may do with which keys",
  terraform: "list and bring back the versions of Terraform states",
  user: "manage users, their roles and their limits",
  token: "manage the tokens with which programs authenticate",
};

const accessCommands: readonly CommandDescription[] = [
  {
    usage: "role put <name> [grants...]",
    summary:
      "create a role, or replace its grants: PREFIX=read,write,lock,watch for keys; metrics or admin for the cluster",
    examples: [
      "flotilla role put app app/=read,write,watch config/=read",
      "flotilla role put monitoring metrics",
    ],
    load: async () => (await import("./access/access.ts")).putRole,
  },
  {
    usage: "role list",
    summary: "list all roles except admin, which may do everything",
    options: ownCopy,
    examples: ["flotilla role list"],
    load: async () => (await import("./access/access.ts")).listRoles,
  },
  {
    usage: "user put <name> [roles...]",
    summary: "create a user, or replace its roles",
    examples: ["flotilla user put shop app"],
    load: async () => (await import("./access/access.ts")).putUser,
  },
  {
    usage: "user limit <name>",
    summary: "replace the limit of a user; a rate that you leave out becomes unlimited",
    options: {
      "--operations <n>": "operations per second on each node",
      "--bytes <size>": "bytes per second on each node, such as 20MiB",
      "--remove": "remove the limit",
    },
    examples: [
      "flotilla user limit shop --operations 2000 --bytes 20MiB",
      "flotilla user limit shop --remove",
    ],
    load: async () => (await import("./access/access.ts")).limitUser,
  },
  {
    usage: "login add <user> <issuer> <claims...>",
    summary: "let JWTs of an issuer act for a user, if they have all claims: NAME=VALUE",
    examples: ["flotilla login add shop corp groups=platform"],
    load: async () => (await import("./access/access.ts")).addLogin,
  },
  {
    usage: "login list [user]",
    summary: "list the login rules of a user, or of all users",
    options: ownCopy,
    examples: ["flotilla login list"],
    load: async () => (await import("./access/access.ts")).listLogins,
  },
  {
    usage: "login delete <user> <id>",
    summary: "delete a login rule; its watches and waits end at once",
    examples: ["flotilla login delete shop 1"],
    load: async () => (await import("./access/access.ts")).deleteLogin,
  },
  {
    usage: "user list",
    summary: "list all users",
    options: ownCopy,
    examples: ["flotilla user list"],
    load: async () => (await import("./access/access.ts")).listUsers,
  },
  {
    usage: "token create <user>",
    summary: "create a token for a user, and print it; a user can have two",
    options: { "--ttl <duration>": "time after which the token expires, such as 90d" },
    examples: ["flotilla token create shop --ttl 90d > shop.token"],
    load: async () => (await import("./access/access.ts")).createToken,
  },
  {
    usage: "user show <name>",
    summary: "show a user with its roles, tokens, login rules and limit",
    examples: ["flotilla user show shop"],
    load: async () => (await import("./access/access.ts")).showUser,
  },
  {
    usage: "token revoke <user> <id>",
    summary: "revoke a token; its watches and waits end at once",
    examples: ["flotilla token revoke shop 1"],
    load: async () => (await import("./access/access.ts")).revokeToken,
  },
  {
    usage: "user delete <name>",
    summary: "delete a user with its tokens, login rules and limit",
    examples: ["flotilla user delete shop"],
    load: async () => (await import("./access/access.ts")).deleteUser,
  },
  {
    usage: "role delete <name>",
    summary: "delete a role that no user has",
    examples: ["flotilla role delete app"],
    load: async () => (await import("./access/access.ts")).deleteRole,
  },
  {
    usage: "whoami",
    summary: "show your user and your permissions",
    examples: ["flotilla whoami"],
    load: async () => (await import("./access/access.ts")).whoami,
  },
];

const localCommands: readonly LocalCommandDescription[] = [
  {
    usage: "context [name]",
    summary: "save the connection to a cluster, switch to a saved cluster, or list all",
    examples: [
      "flotilla context home --endpoints localhost:8081,localhost:8082",
      "flotilla context home",
      "flotilla context",
    ],
    loadLocal: async () => (await import("./connect/contexts.ts")).context,
  },
];

/** All commands, each with its heading in the help. */
export const commands = [
  ...inGroup("Keys", keyCommands),
  ...inGroup("Coordination", coordinationCommands),
  ...inGroup("Cluster", [...clusterCommands, ...backupCommands]),
  ...inGroup("Keys", historyCommands),
  ...inGroup("Changes of the cluster", [...changeCommands, ...shardCommands, ...namespaceCommands]),
  ...inGroup("Users", accessCommands),
  ...inGroup("This machine", localCommands),
];

function inGroup(group: string, all: readonly (CommandDescription | LocalCommandDescription)[]) {
  return all.map((command) => ({ ...command, group }));
}

/** Options that all commands have. */
export const commonOptions: Readonly<Record<string, string>> = {
  "-e, --endpoints <list>": "addresses of nodes, such as host1:8080,host2:8080",
  "-o, --output <format>":
    "table, json or raw; the default is table on a terminal and raw otherwise",
  "--timeout <duration>": "time after which a request fails (10s)",
  "--context <name>": "use a saved cluster: see `flotilla context`",
  "--token <token>": "token that authenticates you; @file reads it from a file",
  "--ca <file>": "certificate of the authority of the nodes",
  "--cert <file>": "certificate of this client",
  "--key <file>": "private key of this client",
};
