/** The option of all commands that read or write a backup. */
const keyFileOption = {
  "--key-file <file>":
    "key of an encrypted backup (FLOTILLA_BACKUP_KEY_FILE); `openssl rand -hex 32` prints a new one",
};

const clusterOption = {
  "--cluster <id>":
    "the history to use: the beginning of the id of a cluster, or the name of a branch",
};
const discardOption = {
  "--discard <segment>": "give up the standby's state at this segment, if its source has lost it",
};
const revisionOption = {
  "--min-revision <number>": "continue the revisions and fencing tokens above this one",
};
const tokenOptions = {
  "--keep-tokens": "keep the tokens and login rules, even those deleted since",
  "--recover-administrator": "create an administrator, and print its token",
};

/** The commands for backups, as `--help` shows them; see `CommandDescription`. */
export const backupCommands = [
  {
    usage: "backup <target>",
    summary: "save one moment of the whole cluster in a directory or in s3://bucket/path",
    options: keyFileOption,
    examples: ["flotilla backup backups/monday"],
    load: async () => (await import("./backup/take.ts")).backup,
  },
  {
    usage: "backups [target]",
    summary: "list the backups in a target without a cluster, or those of the schedule",
    options: { "--json": "the same as -o json" },
    examples: ["flotilla backups backups", "flotilla backups backups --json"],
    loadLocal: async () => (await import("./backup/list.ts")).backups,
  },
  {
    usage: "verify <target>",
    summary: "check every byte of a backup and show what it contains; needs no cluster",
    options: keyFileOption,
    examples: ["flotilla verify backups/monday", "flotilla verify backups/monday -o json"],
    loadLocal: async () => (await import("./backup/verify.ts")).verify,
  },
  {
    usage: "restore [target]",
    summary: "restore a backup into an empty cluster, or bring some of its keys back",
    options: {
      "--at <time>":
        'restore a moment of continuous backup: "2026-03-03 10:41", 10:41, "15m ago" or latest',
      "--prefix <text>": "restore only the keys that begin with this text, while clients work",
      "--on-conflict <action>": "if such keys have changed: fail (the default), skip or overwrite",
      "--exact": "with --prefix: overwrite changed keys, and delete those that did not exist then",
      "--shards <numbers>": "restore only the missing keys of these shards, after a recovery",
      "--arcs <ranges>": "the same for the ranges of hashes that a recovery has printed",
      "--follow": "keep the cluster closed and up to date, as a standby; see promote",
      "--after-promotion": "with --follow: use an empty promoted cluster, or a replaced source",
      ...discardOption,
      ...clusterOption,
      "--namespace <name>": "restore only this namespace, while clients use the others",
      "--as <name>": "give that namespace another name",
      "--dry-run": "check the backup and the cluster, but change nothing",
      ...tokenOptions,
      ...revisionOption,
      "--skip-size-check": "begin although a node seems to lack disk space or memory",
      "--allow-empty": "restore a backup without keys, although others beside it have keys",
      "--abandon":
        "delete the keys of an interrupted restore, and open the cluster; needs no target",
      ...keyFileOption,
    },
    examples: ["flotilla restore backups/monday --prefix settings/ --on-conflict skip"],
    load: async () => (await import("./standby/follow-and-promote.ts")).restoreOrFollow,
  },
  {
    usage: "promote [target]",
    summary: "open a standby to clients, with the newest state of its target",
    options: {
      ...tokenOptions,
      ...revisionOption,
      "--drill": "only for a test: the source is not told, and this cluster stores no backups",
      "--close-source": "go on at once, although the source may run; its last writes are lost",
      "--allow-older": "open it although the target has a newer state after a gap",
      "--without-target": "open it with the state that it has, and read no target",
      ...discardOption,
      ...clusterOption,
      "--skip-size-check": "apply the rest although a node seems to lack disk space or memory",
      ...keyFileOption,
    },
    examples: ["flotilla promote --keep-tokens"],
    load: async () => (await import("./standby/follow-and-promote.ts")).promote,
  },
  {
    usage: "switchover [target]",
    summary: "close this cluster for writes, and promote its standby without any loss",
    options: {
      "--to <endpoints>": "the addresses of the standby",
      "--to-context <name>": "the saved context of the standby",
      "--to-token <token>": "the token for the standby, or @file; by default that of --token",
      "--dry-run": "check both clusters and the target, but change nothing",
      "--undo": "open this cluster again, unless the standby has begun to open",
      "--without-standby": "with --undo: open it although the standby may take writes, too",
      "--overrule": "open this cluster again, although a standby was promoted",
      ...keyFileOption,
    },
    examples: ["flotilla switchover --to-context west"],
    load: async () => (await import("./standby/switchover-command.ts")).switchover,
  },
] as const;

/** The command that reads one key from a continuous backup. The help lists it under "Keys". */
export const historyCommands = [
  {
    usage: "history <key>",
    summary: "list the versions of a key in a continuous backup, with their times",
    formats: ["table", "json"],
    options: {
      "--from <target>": "the target of the nodes: a directory or s3://bucket/path",
      "--since <time>": "begin at the last backup before this time, which saves reading",
      "--namespace <name>": "the key is in this namespace",
      "--key64": "the key is given in base64url, for one that is not UTF-8",
      ...clusterOption,
      ...keyFileOption,
    },
    examples: ['flotilla history orders/17 --from backups --since "2h ago"'],
    loadLocal: async () => (await import("./backup/versions.ts")).history,
  },
] as const;
