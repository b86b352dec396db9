const options = { "--dry-run": "only show what would move" };

/** The option of the lists that shard 0 keeps. */
export const ownCopy = { "--stale": "without a majority of shard 0, show the node's own copy" };

/** The commands that change the shards, the replication factor and the leader zones. */
export const shardCommands = [
  {
    usage: "shards add <count>",
    summary: "add shards, which take their keys from the others while clients work",
    options,
    examples: ["flotilla shards add 4 --dry-run", "flotilla shards add 1"],
    load: async () => (await import("./changes/shards.ts")).add,
  },
  {
    usage: "shards remove <shard...>",
    summary: "give the keys of shards to the others, and remove these shards",
    options,
    examples: ["flotilla shards remove 7 8 --dry-run", "flotilla shards remove 9"],
    load: async () => (await import("./changes/shards.ts")).remove,
  },
  {
    usage: "replicas",
    summary: "print the replication factor; `replicas set` changes it",
    examples: ["flotilla replicas"],
    load: async () => (await import("./changes/shards.ts")).showFactor,
  },
  {
    usage: "replicas set <count>",
    summary: "give every shard this number of replicas, while clients work",
    options,
    examples: ["flotilla replicas set 3 --dry-run", "flotilla replicas set 3"],
    load: async () => (await import("./changes/shards.ts")).setFactor,
  },
  {
    usage: "leaders",
    summary: "show the zones in which leaders should be, or auto",
    examples: ["flotilla leaders"],
    load: async () => (await import("./changes/leaders.ts")).show,
  },
  {
    usage: "leaders set <zones...>",
    summary: "keep leaders in these zones, the most preferred first, as in eu-1,eu-2",
    examples: ["flotilla leaders set default"],
    load: async () => (await import("./changes/leaders.ts")).set,
  },
  {
    usage: "leaders auto",
    summary: "prefer no zone, so that leaders stay near their majority",
    examples: ["flotilla leaders auto"],
    load: async () => (await import("./changes/leaders.ts")).auto,
  },
] as const;

/** The commands for namespaces. */
export const namespaceCommands = [
  {
    usage: "namespace create <name>",
    summary: "create a store for etcd clients, or change its settings",
    options: {
      "--quota <size>": "refuse puts when all versions together have this size (2GiB)",
      "--history <duration>": "compact versions of this age; with 0, only clients compact (1h)",
    },
    examples: ["flotilla namespace create vault --quota 500MiB --history 10m"],
    load: async () => (await import("./changes/namespaces.ts")).create,
  },
  {
    usage: "namespace list",
    summary: "list all namespaces with their sizes and settings",
    options: ownCopy,
    examples: ["flotilla namespace list"],
    load: async () => (await import("./changes/namespaces.ts")).list,
  },
  {
    usage: "namespace delete <name>",
    summary: "delete a namespace with all its keys",
    options: { "--yes": "do not ask; required without a terminal" },
    examples: ["flotilla namespace delete vault --yes"],
    load: async () => (await import("./changes/namespaces.ts")).remove,
  },
] as const;
