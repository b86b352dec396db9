import { once } from "node:events";
import { exitProcess } from "../../../cluster/daemon/exit.ts";
import type { Activity } from "../../../cluster/daemon/service-manager.ts";
import { NodeId } from "../../../cluster/types.ts";
import { directoryOfProcess } from "../../../storage/directory/process-directories.ts";
import { budgetsOf } from "../../base/config/budgets.ts";
import { type Config, withNodeId } from "../../base/config/config.ts";
import { addressOfProcess, idOfProcess } from "../../base/config/processes.ts";
import type { SettingsFile } from "../../base/config/settings-file.ts";
import { memoryLimit } from "../../base/runtime/machine-limits.ts";
import { systemTimers } from "../../base/runtime/timers.ts";

/** The position and the identity of a process among those of its machine. */
export interface ProcessPosition {
  readonly number: number;
  /** Number of processes that share the budgets of the machine. */
  readonly count: number;
  /** The id of process 1. Null lets process 1 find its id and its cluster as a single node does. */
  readonly firstId: NodeId | null;
  /** Peer addresses of other processes, through which this one finds the cluster. */
  readonly join: readonly string[];
  /** The ids and the present peer addresses of the other processes that are members. */
  readonly siblings?: readonly (readonly [NodeId, string])[];
  /** Whether it is new and joins through a reader, which may have restarted without `--role`. */
  readonly isReader?: boolean;
}

/** The processes that have yet to join the cluster. The supervisor sends each change. */
export interface JoiningProcesses {
  readonly newcomers: readonly number[];
}

/** The first message from the supervisor to a process. */
export interface Assignment extends JoiningProcesses {
  readonly place: ProcessPosition;
  /** The settings file as the supervisor has read it, so that all processes agree. */
  readonly file: SettingsFile;
  /** The settings that a reload may have changed since then. */
  readonly reloaded: Pick<Config, "logLevel" | "logFormat" | "logRequests">;
}

/** The state of a process, which it sends to the supervisor after each change. */
export interface ProcessReport {
  readonly activity: Activity;
  /** Whether the node takes part in a cluster. */
  readonly hasEntered: boolean;
  readonly isReader: boolean;
}

/** The exit code of a process that the cluster has removed. Node.js itself never uses it. */
export const removedExitCode = 99;

const reportEveryMs = { starting: 100, serving: 1000 };

let latest: JoiningProcesses = { newcomers: [] };

/** Returns the ids of the processes that have yet to join the cluster. */
export function joiningIds(firstId: NodeId): readonly string[] {
  return latest.newcomers.map((number) => idOfProcess(firstId, number));
}

/** Resolves to the assignment. From now on, this process ends when its supervisor has ended. */
export async function receiveAssignment(): Promise<Assignment> {
  process.on("disconnect", () => exitProcess(1));
  process.on("message", (message: JoiningProcesses) => (latest = message));
  const message = once(process, "message");
  // A message that arrives before its listener would be lost, so the supervisor waits for this one.
  process.send?.("listening", () => {});
  const [assignment] = (await message) as [Assignment];
  process.channel?.unref();
  return assignment;
}

/** Sends each change of the state to the supervisor. */
export function keepReporting(currentReport: () => ProcessReport, sent = ""): void {
  const report = currentReport();
  const text = JSON.stringify(report);
  if (text !== sent) {
    process.send?.(report, () => {});
  }
  const pauseMs = reportEveryMs[report.activity.type === "serving" ? "serving" : "starting"];
  systemTimers.after(pauseMs, () => keepReporting(currentReport, text));
}

/** Returns the settings of one process, given those of the machine and its memory. */
export function settingsOfProcess(
  machine: Config,
  place: ProcessPosition,
  memoryBytes = memoryLimit(),
): Config {
  const { number, count, firstId, join } = place;
  const shared = { ...machine, ...budgetsOf(machine, count, memoryBytes), processCount: count };
  if (firstId === null) {
    return { ...shared, siblings: new Map(place.siblings) };
  }
  const first = withNodeId({ ...shared, siblings: new Map(place.siblings) }, firstId);
  const moved = (address: string | null) => address && addressOfProcess(address, number);
  const joining = {
    ...first,
    nodeId: NodeId(idOfProcess(firstId, number)),
    isNamed: true,
    initialCluster: new Map(),
    join,
    peerAdvertise: moved(first.peerAdvertise ?? first.initialCluster.get(firstId) ?? null),
  };
  if (number === 1) {
    const founders = [...first.initialCluster].flatMap(([id, at]) => (id === firstId ? [] : at));
    return { ...joining, join: [...join, ...founders, ...first.join] };
  }
  return {
    ...joining,
    machine: first.machine ?? firstId,
    role: first.role ?? (place.isReader ? "reader" : null),
    data: directoryOfProcess(first.data, number),
    httpPort: first.httpPort === 0 ? 0 : first.httpPort + number - 1,
    peerPort: first.peerPort + number - 1,
    httpAdvertise: moved(first.httpAdvertise),
    nodeTokenFile: first.nodeTokenFile && `${first.nodeTokenFile}.${number}`,
    etcdListen: [],
    idleWhenRemoved: false,
    rejoinWhenRemoved: false,
  };
}
