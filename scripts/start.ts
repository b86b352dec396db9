import { rm } from "node:fs/promises";
import { createServer } from "node:net";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { parseArgs } from "node:util";
import { Caller } from "../client/connection/caller.ts";
import { NodeTransport } from "../client/connection/transport/node-transport.ts";
import { askCluster } from "../client/calls/admin/cluster-view.ts";
import { messageOf } from "../cluster/errors.ts";
import { commandLines } from "./lib/command-lines.ts";
import { lastCluster, LocalCluster } from "./lib/local-cluster.ts";
import { type Protection, protectionOf } from "./lib/protection.ts";
import { sendCommand, serveCommands } from "./lib/remote-commands.ts";

const defaultData = ".data";
/**
 * Time limit for the start. It usually takes a second or two, but much longer on a busy or slow
 * machine.
 */
const startMaxMs = 180_000;
const { dev } = commandLines;
const commands = "status | add | add reader | kill n2 | restart n2 | pause n2 | resume n2 | quit";

const usage = `${dev} [options]: a Flotilla cluster on this machine

  --nodes N             number of nodes; added nodes join     (3, or the same as before)
  --zone A,B,C          zones of the nodes, in turn           (default)
  --shards N            shards of a new cluster               (8)
  --replication-factor  replicas of a new cluster's shards    (3)
  --base-port P         HTTP port of the first node           (8081)
  --peer-base-port P    peer port of the first node           (7081)
  --shared-port P       HTTP port that all nodes share        (none)
  --etcd                serve clients of etcd, too
  --etcd-base-port P    etcd port of the first node           (2379)
  --data DIR            where the nodes keep their data       (.data)
  --fresh               delete the data of an earlier cluster first
  --secure              use TLS and tokens, now and in later starts with the same data

While it runs, type a command there, or run it from another terminal (with the same --data):

  ${dev} restart n2

Commands: ${commands}`;

interface Choices {
  /** Number of nodes. Null means the same number as in the last run. */
  readonly nodes: number | null;
  readonly zones: readonly string[];
  readonly shards: number | null;
  readonly replicationFactor: number | null;
  readonly basePort: number;
  readonly peerBasePort: number;
  readonly sharedPort?: number;
  readonly etcdBasePorts?: { readonly default: number };
  readonly dataDirectory: string;
  readonly fresh: boolean;
  readonly secure: boolean;
  /** Command for a cluster that is already running, or an empty text. */
  readonly command: string;
}

function readChoices(): Choices {
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: {
      nodes: { type: "string" },
      zone: { type: "string", default: "default" },
      shards: { type: "string" },
      "replication-factor": { type: "string" },
      "base-port": { type: "string", default: "8081" },
      "peer-base-port": { type: "string", default: "7081" },
      "shared-port": { type: "string" },
      etcd: { type: "boolean", default: false },
      "etcd-base-port": { type: "string" },
      data: { type: "string", default: defaultData },
      fresh: { type: "boolean", default: false },
      secure: { type: "boolean", default: false },
      help: { type: "boolean", default: false },
    },
  });
  if (values.help) {
    console.log(usage);
    process.exit(0);
  }
  const given = (name: "nodes" | "shards" | "replication-factor", max: number): number | null =>
    values[name] === undefined ? null : count(`--${name}`, values[name], max);
  const etcdPort = values["etcd-base-port"] ?? (values.etcd ? "2379" : null);
  return {
    nodes: given("nodes", 99),
    zones: values.zone.split(","),
    shards: given("shards", 4096),
    replicationFactor: given("replication-factor", 7),
    basePort: count("--base-port", values["base-port"], 65_535),
    peerBasePort: count("--peer-base-port", values["peer-base-port"], 65_535),
    ...(values["shared-port"] === undefined
      ? {}
      : { sharedPort: count("--shared-port", values["shared-port"], 65_535) }),
    ...(etcdPort === null
      ? {}
      : { etcdBasePorts: { default: count("--etcd-base-port", etcdPort, 65_535) } }),
    dataDirectory: values.data,
    fresh: values.fresh,
    secure: values.secure,
    command: positionals.join(" "),
  };
}

function count(flag: string, text: string, max: number): number {
  const value = Number(text);
  if (!Number.isInteger(value) || value < 1 || value > max) {
    throw new Error(`${flag} must be a whole number from 1 to ${max}, not ${text}`);
  }
  return value;
}

/** Prints a log line of a node in a short form, with the node's name in front. */
function printLine(id: string, line: string): void {
  let text = line;
  if (line.startsWith("{")) {
    try {
      const { level, time, node: _node, msg, ...fields } = JSON.parse(line);
      const rest = Object.entries(fields).map(([name, value]) => `${name}=${shown(value)}`);
      const mark = level === "info" ? "" : `${String(level).toUpperCase()} `;
      text = [`${new Date(time).toLocaleTimeString("en-GB")} ${mark}${msg}`, ...rest].join("  ");
    } catch {
      // The line is not valid JSON. Print it unchanged.
    }
  }
  console.log(`${id} | ${text}`);
}

function printEnd(id: string, how: string, wasExpected: boolean, dataDirectory: string): void {
  const hint = wasExpected ? "" : `; ${commandFor(dataDirectory, `restart ${id}`)}`;
  console.log(`${id} | ended (${how})${hint}`);
}

function shown(value: unknown): string {
  return typeof value === "string" ? value : JSON.stringify(value);
}

/** Returns the line that sends a command to the running cluster from another terminal. */
function commandFor(dataDirectory: string, command: string): string {
  return `${dev} ${dataDirectory === defaultData ? "" : `--data=${dataDirectory} `}${command}`;
}

async function welcome(
  cluster: LocalCluster,
  dataDirectory: string,
  protection: Protection | null,
): Promise<void> {
  for (const { id, url, pid, etcd } of cluster.nodes) {
    console.log(`${id}  ${url}  pid ${pid}${etcd["default"] ? `  etcd ${etcd["default"]}` : ""}`);
  }
  const [first, second] = cluster.nodes;
  const busiest = await busiestNode(first?.url ?? "", protection);
  const kill = `kill ${busiest}`;
  // Show the dashboard of another node, because the user is going to kill the busiest node.
  const watcher = cluster.nodes.find(({ id }) => id !== busiest) ?? first;
  const trials = protection?.trials ?? [
    `curl -X PUT --data-binary hello ${first?.url}/v1/kv/greeting`,
    `curl ${(second ?? first)?.url}/v1/kv/greeting`,
  ];
  console.log(`
See it:       ${watcher?.url}
Try it:       ${trials.join("\n              ")}
Kill a node:  ${process.stdin.isTTY ? `type ${kill}` : commandFor(dataDirectory, kill)}
More:         ${commands}
`);
}

/** Returns the node that leads the most shards. The end of this node has the largest effect. */
async function busiestNode(url: string, protection: Protection | null): Promise<string> {
  const { ca, token } = protection ?? {};
  const caller = new Caller(new NodeTransport({ ca }), { endpoints: [url], token });
  // Ignore errors: the first token is no longer valid after another administrator has received a
  // token.
  const answer = await askCluster(caller).catch(() => null);
  await caller.close();
  const led = Map.groupBy(answer?.shards ?? [], ({ leader }) => leader ?? "n1");
  return [...led].toSorted(([, a], [, b]) => b.length - a.length)[0]?.[0] ?? "n1";
}

async function statusOf(cluster: LocalCluster): Promise<string> {
  const lines = cluster.nodes.map(async ({ id, url, pid }) => {
    const state = pid === null ? "down" : (await cluster.isReady(id)) ? "ready" : "not ready";
    return `${id}  ${url}  pid ${pid ?? "-"}  ${state}`;
  });
  return (await Promise.all(lines)).join("\n");
}

/** Executes a command of the user. Resolves to its output. */
async function execute(cluster: LocalCluster, line: string): Promise<string> {
  const [verb = "", id = ""] = line.trim().split(/\s+/);
  switch (verb) {
    case "":
      return "";
    case "status":
      return statusOf(cluster);
    case "add":
      return id === "" || id === "voter" || id === "reader"
        ? `${(await cluster.add(id || "voter")).id} joins the cluster`
        : `commands: ${commands}`;
    case "kill":
    case "restart":
      await cluster[verb](id);
      return `${id}: done`;
    case "pause":
    case "resume":
      cluster[verb](id);
      return `${id}: done`;
    default:
      return `commands: ${commands}`;
  }
}

/** Throws if another program uses a port of the cluster. */
async function checkPorts(choices: Choices, nodes: number): Promise<void> {
  for (const [flag, first] of [
    ["--base-port", choices.basePort],
    ["--peer-base-port", choices.peerBasePort],
    ["--etcd-base-port", choices.etcdBasePorts?.default],
  ] as const) {
    for (let at = 0; first !== undefined && at < nodes; at += 1) {
      if (!(await isFree(first + at))) {
        throw new Error(
          `port ${first + at} is in use: stop the program that uses it, or choose other ports with ${flag}`,
        );
      }
    }
  }
}

function isFree(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const server = createServer();
    server.once("error", () => resolve(false));
    server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
  });
}

/** Sends the user's command to the cluster that runs with this data directory. */
async function control({ command, dataDirectory }: Choices, socket: string): Promise<void> {
  const answer = await sendCommand(socket, command);
  if (answer === null) {
    throw new Error(`no cluster runs with --data=${dataDirectory}`);
  }
  console.log(answer);
}

async function runCluster(keepCode: () => void): Promise<void> {
  const choices = readChoices();
  const { dataDirectory } = choices;
  const socket = join(dataDirectory, "commands.sock");
  if (choices.command !== "") {
    return control(choices, socket);
  }
  if ((await sendCommand(socket, "status")) !== null) {
    const status = commandFor(dataDirectory, "status");
    throw new Error(`a cluster runs with --data=${dataDirectory}: see ${status}`);
  }
  const last = choices.fresh ? null : await lastCluster(dataDirectory);
  const nodes = choices.nodes ?? last?.nodes ?? 3;
  await checkPorts(choices, nodes);
  if (choices.fresh) {
    await rm(dataDirectory, { recursive: true, force: true });
  }
  const protection = await protectionOf(dataDirectory, choices.secure);
  const cluster = new LocalCluster({
    ...choices,
    fresh: false,
    ...(protection === null ? {} : { certificates: protection.certificates }),
    nodes,
    founders: Math.min(nodes, last?.founders ?? nodes),
    flags: ["--log-format=json", ...(protection?.flags ?? [])],
    onLine: printLine,
    onExit: (id, how, expected) => printEnd(id, how, expected, dataDirectory),
  });
  let isStopping = false;
  const stop = async (): Promise<void> => {
    if (isStopping) {
      return;
    }
    isStopping = true;
    console.log("stopping ...");
    await cluster.stopAll();
    process.exit(0);
  };
  const run = async (line: string): Promise<string> => {
    if (line.trim() === "quit") {
      setImmediate(() => void stop());
      return "stopping";
    }
    return execute(cluster, line).catch(messageOf);
  };
  // After SIGHUP, the terminal is gone.
  process.stdout.on("error", () => {});
  ["SIGINT", "SIGTERM", "SIGHUP"].forEach((signal) => process.on(signal, () => void stop()));
  console.log(`starting ${nodes === 1 ? "a node" : `${nodes} nodes`} ...`);
  await cluster.start();
  try {
    await cluster.ready(startMaxMs);
  } catch (error) {
    await cluster.stopAll();
    throw error;
  }
  await serveCommands(socket, run);
  await welcome(cluster, dataDirectory, protection);
  keepCode();
  for await (const line of createInterface({ input: process.stdin })) {
    console.log(await run(line));
  }
  // Input from a file or a pipe may end at once, for example if this program runs in the
  // background. The cluster then keeps running.
  if (process.stdin.isTTY) {
    await stop();
  }
}

/** Runs the program. Calls `keepCode` when the cluster has started. */
export async function main(keepCode: () => void): Promise<void> {
  try {
    await runCluster(keepCode);
  } catch (error) {
    console.error(messageOf(error));
    process.exit(1);
  }
}

if (import.meta.main) {
  void main(() => {});
}
