/** The description of `flotilla export`. */
export const exportCommand = {
  usage: "export [prefix]",
  formats: ["json", "raw"],
  summary: "print keys with their values, one JSON document per line",
  group: "Keys",
  options: {
    "--stale": "include shards that have lost their majority; values may be older",
    "--snapshot": "export one moment, so never half a transaction; needs admin, and does not sort",
  },
  examples: ["flotilla export session/ > sessions.ndjson", "flotilla export --stale > rest.ndjson"],
  load: async () => (await import("./export.ts")).dump,
} as const;

/** The description of `flotilla import`. */
export const importCommand = {
  usage: "import [file]",
  summary:
    "store the keys of an export, of a running etcd, or of a file from Consul, JSON, .env or CSV",
  group: "Keys",
  options: {
    "--format <format>": "ndjson, etcd, consul, json, env or csv; recognised if not given",
    "--prefix <text>": "put this text before every key",
    "--on-conflict <action>": "for keys that exist: overwrite (the default), skip or fail",
    "--dry-run": "check the file and count its keys, but store nothing",
    "--skip <n>": "leave out the first n keys, to continue an import that has failed",
    "--partial": "accept an export whose end is missing",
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
  load: async () => (await import("./import.ts")).load,
} as const;
