import { misspelledVariables, unknownVariables } from "../../../cluster/daemon/unknown-names.ts";
import { lowestServedLevel, newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { isMachineName } from "../../../cluster/sharding/machines.ts";
import { isNodeId, NodeId } from "../../../cluster/types.ts";
import { accessRules, accessSettings } from "./access.ts";
import {
  isAddress,
  isHost,
  isLoopback,
  overlap,
  parseAddresses,
  parseInitialCluster,
  originWarnings,
} from "./addresses.ts";
import { backupRules, backupSettings } from "./backups.ts";
import { etcdSettings } from "./etcd.ts";
import { loginRules, loginSettings } from "./login.ts";
import { type LogFormat, logFormats, type LogLevel, logLevels } from "../runtime/log.ts";
import { type MemoryPlan, planMemory } from "./memory-plan.ts";
import { pathRules } from "./paths.ts";
import { defaultData } from "./default-data.ts";
import { processRules, processSettings } from "./processes.ts";
import { queueMetricsSetting } from "./queue-metrics.ts";
import { readSettings, type SettingValues } from "./read-settings.ts";
import { exportVariables, readSettingsFile, type SettingsFile } from "./settings-file.ts";
import { type Environment, libraryVariables } from "./variables.ts";
import {
  bytes,
  choice,
  integer,
  optionalText,
  optionalToggle,
  parsed,
  text,
  toggle,
  type SettingsTable,
  type ValuesOf,
  flagOf,
  helpText,
  duration,
  variableOf,
} from "./setting-kinds.ts";
import { storedKeyBytesMax } from "../api/limits.ts";

const node = "This node";
const cluster = "The cluster (read when it is founded)";
const sharding = "Shards";
const scrubbing = "Scrubbing";
const timing = "Timing";
const http = "Requests";
const limits = "Limits of requests";
const raft = "Raft";
const storage = "Log and snapshots";
const watching = "What can be seen";

/**
 * The table of all settings. Each row defines the flag, environment variable, default, check, unit
 * and help text of one setting. To add a setting, add a row: `Config` then has it under the same
 * name. docs/configuration.md is generated from this table.
 */
const table = {
  nodeId: parsed({
    section: node,
    help: "Id of this node, unique in its cluster. It never changes. By default, a new cluster begins with n1, and a node that joins receives a free id, which its data directory keeps",
    default: "",
    allowed: "1 to 64 letters, digits, dots, dashes or underscores",
    parse: (written) =>
      written === "" ? { value: null } : isNodeId(written) ? { value: NodeId(written) } : null,
  }),
  data: optionalText({
    section: node,
    help: "Data directory. With --config, a link beside that file leads later starts to the default one",
    otherwise: ".data/<node-id>, or .data/port-<peer-port> with --join and without --node-id",
    allowed: "the path of a directory",
    check: (written) => written.length > 0,
  }),
  config: optionalText({
    section: node,
    help: "Settings file, with a line NAME=VALUE for each variable. Flags and the environment take precedence",
    otherwise: "none",
    allowed: "the path of a file",
    check: (written) => written.length > 0,
  }),
  abandonInstance: optionalText({
    section: node,
    help: "Let an empty data directory replace this lost one, even if a shard has no majority without it. The cluster then refuses the lost directory for good. The log of the waiting node has the id",
    otherwise: "none",
    allowed: "the instance id of a data directory",
    check: (written) => /^[\w-]{1,64}$/.test(written),
  }),
  acceptOldCopy: toggle({
    section: node,
    help: "Go on although nodes run on older copies of their data directories, and give up the writes that these lack. Use it for one start, after you have put all nodes back on purpose. Nodes that start later lose their replicas",
    default: false,
  }),
  awaitRestore: optionalToggle({
    section: node,
    help: "Found a new cluster closed to clients, until a restore or the promotion of a standby opens it. By default, it is closed if --backup-target has keys. It has no effect on a cluster that exists",
  }),
  httpHost: text({
    section: node,
    help: "Address or host name to listen on for clients; 0.0.0.0 for all of IPv4, :: for all of IPv6 and IPv4",
    default: "127.0.0.1",
    allowed: "an IP address or a host name",
    check: isHost,
  }),
  httpPort: integer({
    section: node,
    help: "Port for clients; 0 chooses a free one",
    default: 8080,
    min: 0,
    max: 65_535,
  }),
  httpSharedPort: integer({
    section: node,
    help: "Additional client port, which several nodes on one machine share. Each connection goes to one that has become ready. 0 for no such port. Linux only",
    default: 0,
    min: 0,
    max: 65_535,
  }),
  httpAdvertise: optionalText({
    section: node,
    help: "Address that clients use for this node",
    otherwise: "host and port",
    allowed: "host:port",
    check: isAddress,
  }),
  ...etcdSettings,
  peerHost: text({
    section: node,
    help: "Address or host name to listen on for other nodes; 0.0.0.0 for all of IPv4, :: for all of IPv6 and IPv4",
    default: "127.0.0.1",
    allowed: "an IP address or a host name",
    check: isHost,
  }),
  peerPort: integer({
    section: node,
    help: "Port for other nodes; 0 chooses a free one",
    default: 7080,
    min: 0,
    max: 65_535,
  }),
  peerAdvertise: optionalText({
    section: node,
    help: "Address that other nodes use for this node",
    otherwise: "the address in --initial-cluster, or host and port",
    allowed: "host:port",
    check: isAddress,
  }),
  zone: text({
    section: node,
    help: "Location of this node. The replicas of a shard are spread over zones",
    default: "default",
    allowed: "1 to 64 letters, digits, dots, dashes or underscores",
    check: (written) => /^[A-Za-z0-9._-]{1,64}$/.test(written),
  }),
  machine: optionalText({
    section: node,
    help: "Machine of this node. Nodes of one machine fail together, so a shard has as few voters there as possible",
    otherwise: "the node id",
    allowed: "1 to 253 letters, digits, dots, dashes or underscores",
    check: isMachineName,
  }),
  ...processSettings,
  role: parsed<"voter" | "reader" | null>({
    section: node,
    help: "Role of this node. A reader receives every shard and never votes; see docs/readers.md. By default, a new node is a voter, and a member keeps its role",
    default: "",
    allowed: "voter or reader",
    parse: (written) =>
      written === "voter" || written === "reader"
        ? { value: written }
        : written === ""
          ? { value: null }
          : null,
  }),
  idleWhenRemoved: toggle({
    section: node,
    help: "Let the process of a removed node idle instead of exiting, so that nothing restarts it in a loop",
    default: false,
  }),
  rejoinWhenRemoved: toggle({
    section: node,
    help: "Let a removed node move its files to a folder removed-N in its data directory before it exits, so that its next start joins as a new node. Overrides --idle-when-removed. No effect on a founder",
    default: false,
  }),
  featureLevel: integer({
    section: node,
    help: "Highest feature level that this node agrees to. A lower level lets nodes of the previous release rejoin; see docs/upgrade.md",
    default: newestFeatureLevel,
    min: lowestServedLevel,
    max: newestFeatureLevel,
  }),
  initialCluster: parsed({
    section: cluster,
    help: "The founding nodes and their peer addresses, n1=host:port,n2=host:port; empty for a single node. A node that is not in the list joins their cluster. After a restart, a node also uses these addresses to find its cluster",
    default: "",
    allowed: "id=host:port pairs, separated by commas, with unique ids",
    parse: parseInitialCluster,
  }),
  join: parsed({
    section: node,
    help: "Peer addresses of one or more nodes of a running cluster, which this node joins; see docs/nodes.md",
    default: "",
    allowed: "host:port, or several separated by commas",
    parse: parseAddresses,
  }),
  shards: integer({
    section: sharding,
    help: "Number of shards of a new cluster; `flotilla shards add` and `shards remove` change it later",
    default: 8,
    min: 1,
    max: 4096,
  }),
  replicationFactor: integer({
    section: sharding,
    help: "Replicas of each shard of a new cluster, at most one per node; `flotilla replicas set` changes it later",
    default: 3,
    min: 1,
    max: 7,
  }),
  shardBytesWarning: bytes({
    section: sharding,
    help: "Size of a typical shard above which the cluster recommends more shards",
    default: "8GiB",
    min: "1MiB",
    max: "1024GiB",
  }),
  ...accessSettings,
  ...loginSettings,
  ...backupSettings,
  scrubInterval: duration({
    section: scrubbing,
    help: "Pause before each pass that verifies the stored files while the node runs",
    default: "1h",
    min: "1s",
    max: "365d",
  }),
  scrubBytesPerSecond: bytes({
    section: scrubbing,
    help: "Maximum average rate at which a pass reads",
    default: "4MiB",
    min: "64KiB",
    max: "1GiB",
  }),
  acceptWrongRows: optionalText({
    section: scrubbing,
    help: "Serve rows that do not match their digest, if no other replica is right. The finding wrong_rows has the value, which fits only that fault",
    otherwise: "none",
    allowed: "differences of 16 hex digits, separated by commas",
    check: (written) => /^[0-9a-f]{16}(,[0-9a-f]{16})*$/.test(written),
  }),
  tickMs: milliseconds(timing, "Length of a tick, the unit of Raft's time", 50, 5, 1000),
  electionTicks: ticks(
    "Time without a heartbeat after which a follower starts an election; more than two heartbeats",
    20,
    3,
    1000,
  ),
  electionJitterTicks: ticks("Maximum random time added to --election-ticks", 3, 1, 1000),
  heartbeatTicks: ticks("Interval of a leader's heartbeats; the same on all nodes", 4, 1, 100),
  replaceAfterMs: milliseconds(
    timing,
    "Time without any connection after which an active node counts as dead; the same on all nodes",
    300_000,
    1000,
    7 * 86_400_000,
  ),
  requestTimeoutMs: milliseconds(
    http,
    "Usual deadline of a request without ?timeout=",
    10_000,
    1,
    60_000,
  ),
  requestTimeoutMaxMs: milliseconds(http, "Maximum of ?timeout= and ?wait=", 60_000, 1, 600_000),
  headersTimeoutMs: milliseconds(
    http,
    "Time limit for receiving the headers of a request",
    10_000,
    100,
    600_000,
  ),
  bodyTimeoutMs: milliseconds(
    http,
    "Time limit for receiving a whole request; for a value that arrives as a stream, the longest silence",
    30_000,
    100,
    600_000,
  ),
  keepAliveTimeoutMs: milliseconds(
    http,
    "Time after which the HTTP port closes an idle connection",
    72_000,
    0,
    3_600_000,
  ),
  watchHeartbeatMs: milliseconds(
    http,
    "Interval of heartbeats on an idle watch",
    15_000,
    10,
    600_000,
  ),
  shutdownTimeoutMs: milliseconds(
    http,
    "Time limit for requests in progress when the node stops",
    20_000,
    0,
    600_000,
  ),
  memoryBudget: bytes({
    section: limits,
    help: "Memory of this node; the limits of docs/limits.md follow from it. If it is given, all --processes share it. Otherwise, a smaller container lowers it",
    default: "1GiB",
    min: "512MiB",
    max: "64GiB",
  }),
  keyBytesMax: bytes({
    section: limits,
    help: "Maximum size of a key",
    default: "1KiB",
    min: "1",
    max: `${storedKeyBytesMax / 1024}KiB`,
  }),
  valueBytesMax: bytes({
    section: limits,
    help: "Maximum size of a value that is stored in one piece. Giving it without --large-value-bytes-max turns large values off",
    default: "1MiB",
    min: "1",
    max: "8MiB",
  }),
  largeValueBytesMax: bytes({
    section: limits,
    help: "Maximum size of a large value, which PUT stores in chunks; 0 refuses large values",
    default: "5GiB",
    min: "0",
    max: "1024GiB",
  }),
  batchOperationsMax: integer({
    section: limits,
    help: "Maximum number of operations in a batch or transaction",
    default: 128,
    min: 1,
    max: 10_000,
  }),
  batchBytesMax: bytes({
    section: limits,
    help: "Maximum size of the JSON body of a batch or transaction, and of the values in the answer to a batch",
    default: "2MiB",
    min: "1KiB",
    max: "8MiB",
  }),
  pageItemsDefault: integer({
    section: limits,
    help: "Number of keys on a page without ?limit=",
    default: 100,
    min: 1,
    max: 100_000,
  }),
  pageItemsMax: integer({
    section: limits,
    help: "Maximum of ?limit=",
    default: 1000,
    min: 1,
    max: 100_000,
  }),
  pageBytesMax: bytes({
    section: limits,
    help: "Size of the keys and values at which a page ends",
    default: "4MiB",
    min: "1KiB",
    // A page must fit into one message between nodes.
    max: "8MiB",
  }),
  inflightRequestsMax: integer({
    section: limits,
    help: "Maximum number of requests in progress. One client may use half",
    default: 4096,
    min: 1,
    max: 1_000_000,
  }),
  appendBytesMax: raftBytes(
    "Maximum log bytes in one message to a follower, unless a single entry is larger",
    "1MiB",
    "1KiB",
    "8MiB",
  ),
  inflightMessagesMax: integer({
    section: raft,
    help: "Maximum number of messages in flight to one follower of a shard",
    default: 64,
    min: 1,
    max: 10_000,
  }),
  logDiskBytes: raftBytes("Disk space for entries that other nodes may lack", "1GiB", "0", "16GiB"),
  logRetainedEntries: integer({
    section: storage,
    help: "Number of applied entries per shard that are kept in memory for slow followers",
    default: 20_000,
    min: 0,
    max: 100_000_000,
  }),
  snapshotChunkBytes: bytes({
    section: storage,
    help: "Size of the chunks in which snapshots are sent",
    default: "256KiB",
    min: "4KiB",
    max: "256KiB",
  }),
  logLevel: choice<LogLevel>({
    section: watching,
    help: "Log level",
    default: "info",
    words: logLevels,
  }),
  logFormat: choice<LogFormat>({
    section: watching,
    help: "Format of the log: lines for people, or JSON for programs",
    default: "text",
    words: logFormats,
  }),
  logRequests: toggle({
    section: watching,
    help: "Log every request to the HTTP port, which lowers the throughput",
    default: false,
  }),
  queueMetrics: queueMetricsSetting(watching),
  slowRequestMs: milliseconds(
    watching,
    "Duration from which /v1/debug/slow lists requests to the HTTP port, except waits and streams",
    100,
    0,
    600_000,
  ),
  slowRequestsKept: integer({
    section: watching,
    help: "Number of slow requests that are listed",
    default: 128,
    min: 1,
    max: 10_000,
  }),
} satisfies SettingsTable;

/** The checked settings of a node, with the memory limits that `planMemory` derives from them. */
export type Config = Omit<ValuesOf<typeof table>, "data" | "nodeId"> &
  MemoryPlan & {
    readonly data: string;
    readonly nodeId: NodeId;
    /** Whether `--node-id` is set. Otherwise, `identify` decides which id the node has. */
    readonly isNamed: boolean;
    /** Names of the settings that were given as a flag, as a variable or in the file. */
    readonly given: ReadonlySet<string>;
    /** Number of processes among which a supervisor divides the machine. 1 without one. */
    readonly processCount: number;
    /** The present peer addresses of the other members that the same supervisor runs. */
    readonly siblings: ReadonlyMap<NodeId, string>;
  };

/** The result of reading the command line. */
export type ConfigReading =
  | {
      readonly type: "config";
      readonly config: Config;
      readonly warnings: readonly string[];
      readonly file: SettingsFile;
    }
  /** The command line has `--help`, `--version` or `--print-config`: print `text` and exit. */
  | { readonly type: "print"; readonly text: string }
  /** Some settings are not valid. Each line describes one error. */
  | { readonly type: "errors"; readonly lines: readonly string[] };

const commands = ["help", "version", "print-config"] as const;

/**
 * Reads the settings from flags, `FLOTILLA_*` variables and the file of `--config`, in this order
 * of precedence. Returns all errors together. If the node can start, the file's variables for S3
 * and tracing are added to `env`, where their libraries look for them. `kept` is an earlier
 * reading of the file, which takes its place.
 */
export function readConfig(
  argv: readonly string[],
  env: Environment,
  version: string,
  kept?: SettingsFile,
): ConfigReading {
  const withoutFile = readSettings(table, commands, argv, env);
  if (withoutFile.commands.has("help")) {
    return { type: "print", text: usage() };
  }
  if (withoutFile.commands.has("version")) {
    return { type: "print", text: version };
  }
  const path = withoutFile.values.get("config");
  const file: SettingsFile =
    kept ??
    (typeof path === "string" ? readSettingsFile(path, table) : { variables: {}, errors: [] });
  const reading = readSettings(table, commands, argv, env, file.variables);
  const sources = new Map([...reading.texts].map(([name, it]) => [variableOf(name), it.source]));
  const variables = [...sources.keys()];
  const misspelled = misspelledVariables(env, variables, (name) => sources.get(name) !== "default");
  const warnings = misspelled.length > 0 ? [] : unknownVariables(env, variables);
  const errors = [...file.errors, ...reading.errors, ...misspelled];
  if (errors.length > 0) {
    return { type: "errors", lines: [...errors, ...warnings] };
  }
  const config = configOf(reading);
  const lines = contradictions(config);
  if (lines.length > 0) {
    return { type: "errors", lines: [...lines, ...warnings] };
  }
  if (reading.commands.has("print-config")) {
    return { type: "print", text: printed(reading, file, env) };
  }
  const error = exportVariables(file, env);
  return error === null
    ? {
        type: "config",
        config,
        warnings: [...warnings, ...originWarnings(config.httpAllowedOrigins)],
        file,
      }
    : { type: "errors", lines: [error] };
}

/** Returns the output of `--help`. */
function usage(): string {
  return [
    "flotilla [flags]: one node of a replicated key-value store",
    "",
    "Without any flag it is a store of its own. Every flag is also a variable: --http-port is FLOTILLA_HTTP_PORT.",
    "",
    "  --help              show this",
    "  --version           show the version",
    "  --print-config      show the settings in force, and where each comes from",
    helpText(table),
  ].join("\n");
}

/** Returns the output of `--print-config`. */
function printed(reading: SettingValues, file: SettingsFile, env: Environment): string {
  const ofLibraries = libraryVariables
    .filter((name) => name in file.variables)
    .map((name) => `${name} = (not shown)  # ${env[name] ? "environment" : "file"}`);
  return [...reading.texts]
    .map(([name, { text, source }]) => `${flagOf(name)} = ${text}  # ${source}`)
    .concat(ofLibraries)
    .join("\n");
}

/** Returns the default settings with the given changes, for tests. */
export function defaultConfig(changes: Partial<Config> = {}): Config {
  const config = configOf(readSettings(table, [], [], {}));
  const large = largeValueLimit(config.largeValueBytesMax, new Set(Object.keys(changes)));
  return { ...config, largeValueBytesMax: large, ...changes };
}

/** All settings, from which docs/configuration.md is generated. */
export const settingsTable: SettingsTable = table;

function configOf(reading: SettingValues): Config {
  // `readSettings` parsed each value with the row of the same name, so the types match.
  const values = Object.fromEntries(reading.values) as ValuesOf<typeof table>;
  const nodeId = values.nodeId ?? NodeId("n1");
  const isNamed = values.nodeId !== null;
  const { initialCluster, join } = founderOrGuest(values, nodeId);
  // A node that joins without an id must name its data directory before it receives an id.
  const folder = isNamed || join.length === 0 ? nodeId : `port-${values.peerPort}`;
  const data = values.data ?? defaultData(`.data/${folder}`, values.config);
  const given = new Set(
    [...reading.texts].filter(([, { source }]) => source !== "default").map(([name]) => name),
  );
  const largeValueBytesMax = largeValueLimit(values.largeValueBytesMax, given);
  const own = { data, nodeId, isNamed, join, initialCluster, given, largeValueBytesMax };
  return {
    ...planMemory(values.memoryBudget),
    ...values,
    ...own,
    processCount: 1,
    siblings: new Map(),
  };
}

/**
 * Returns the limit of large values that is in force. An operator who has limited values, and has
 * said nothing about large ones, keeps that limit for all values.
 */
function largeValueLimit(setting: number, given: ReadonlySet<string>): number {
  return given.has("valueBytesMax") && !given.has("largeValueBytesMax") ? 0 : setting;
}

/**
 * Returns the settings of a node that learns its id after its start. The id decides whether the
 * node founds the initial cluster or joins it.
 */
export function withNodeId(config: Config, nodeId: NodeId): Config {
  return { ...config, ...founderOrGuest(config, nodeId), nodeId };
}

/** Returns `initialCluster` and `join`. A node that is not in the initial cluster joins it. */
function founderOrGuest(
  { initialCluster, join }: Pick<ValuesOf<typeof table>, "initialCluster" | "join">,
  nodeId: NodeId,
): Pick<Config, "initialCluster" | "join"> {
  return initialCluster.size === 0 || initialCluster.has(nodeId)
    ? { initialCluster, join }
    : { initialCluster: new Map(), join: [...initialCluster.values()] };
}

/** Returns an error for each combination of settings that contradict each other. */
function contradictions(config: Config): readonly string[] {
  const processes = processRules(config);
  const rules: readonly (readonly [holds: boolean, otherwise: string])[] = [
    ...accessRules(config),
    ...loginRules(config),
    ...backupRules(config),
    ...pathRules(config),
    ...portRules(config, processes.last),
    ...processes.rules,
    [
      config.role !== "reader" || config.join.length > 0,
      "--role=reader needs --join: a reader never votes, so it cannot found a cluster or be listed in --initial-cluster",
    ],
    [
      config.initialCluster.size === 0 || config.join.length === 0,
      "--initial-cluster founds a cluster and --join joins one: give only one of them",
    ],
    [
      !isLoopback(config.peerHost) || config.join.every(isLoopback),
      `--join names another machine, which cannot reach --peer-host=${config.peerHost}: try --peer-host=0.0.0.0, or :: for IPv6`,
    ],
    [
      config.join.length === 0 || config.isNamed || config.peerPort > 0,
      "--join with --peer-port=0 needs --node-id: the cluster records the port together with the id",
    ],
    [
      isLoopback(config.peerHost) ||
        config.tlsDir !== null ||
        config.clusterSecretFile !== null ||
        config.peerInsecure,
      `--peer-host=${config.peerHost} lets other machines call as nodes: give each node a certificate with --tls-dir, or all the same ` +
        "--cluster-secret-file (openssl rand -hex 32 > cluster.secret), or accept everybody with --peer-insecure",
    ],
    [
      !isLoopback(config.peerHost) ||
        isLoopback(config.initialCluster.get(config.nodeId) ?? config.peerHost),
      `--initial-cluster gives this node an address that --peer-host=${config.peerHost} does not listen on; try --peer-host=0.0.0.0, or :: for IPv6`,
    ],
    [
      config.electionTicks > 2 * config.heartbeatTicks,
      "--election-ticks must be more than twice --heartbeat-ticks",
    ],
    [
      config.requestTimeoutMs <= config.requestTimeoutMaxMs,
      "--request-timeout-ms must not exceed --request-timeout-max-ms",
    ],
    [
      config.headersTimeoutMs <= config.bodyTimeoutMs,
      "--headers-timeout-ms must not exceed --body-timeout-ms",
    ],
    [
      config.pageItemsDefault <= config.pageItemsMax,
      "--page-items-default must not exceed --page-items-max",
    ],
  ];
  return rules.filter(([holds]) => !holds).map(([, otherwise]) => otherwise);
}

/**
 * Returns for each pair of listeners whether both can listen, and the error if not. `last` is the
 * number of the last process.
 */
function portRules(
  config: Config,
  last: number,
): readonly (readonly [holds: boolean, otherwise: string])[] {
  const { httpHost: host } = config;
  const listeners = [
    { flag: "--http-port", host, port: config.httpPort, count: last },
    { flag: "--http-shared-port", host, port: config.httpSharedPort, count: 1 },
    ...config.etcdListen.map(({ port }) => ({ flag: "--etcd-listen", host, port, count: 1 })),
    { flag: "--peer-port", host: config.peerHost, port: config.peerPort, count: last },
  ].filter(({ port }) => port > 0);
  return listeners.flatMap((a, at) =>
    listeners.slice(at + 1).map((b) => {
      const isApart = a.port + a.count <= b.port || b.port + b.count <= a.port;
      const low = a.port < b.port ? a : b;
      const text =
        a.port === b.port
          ? `are both ${a.port}: each needs a port of its own`
          : `collide: the processes take the ports ${low.port} to ${low.port + last - 1}`;
      return [isApart || !overlap(a.host, b.host), `${a.flag} and ${b.flag} ${text}`] as const;
    }),
  );
}

function milliseconds(section: string, help: string, standard: number, min: number, max: number) {
  return integer({ section, help, default: standard, min, max, unit: "ms" });
}

function ticks(help: string, standard: number, min: number, max: number) {
  return integer({ section: timing, help, default: standard, min, max, unit: "ticks" });
}

function raftBytes(help: string, standard: string, min: string, max: string) {
  return bytes({ section: raft, help, default: standard, min, max });
}
