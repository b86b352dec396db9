import { availableParallelism } from "node:os";
import { dirname } from "node:path";
import { parseAddress } from "../../../cluster/transport/probe.ts";
import type { NodeId } from "../../../cluster/types.ts";
import {
  directoryOfProcess,
  furtherProcesses,
  processesMax,
} from "../../../storage/directory/process-directories.ts";
import { memoryLimit, processorLimit } from "../runtime/machine-limits.ts";
import { isStream, labelOf, startFiles } from "./paths.ts";
import { parsed, type SettingsTable, type ValuesOf } from "./setting-kinds.ts";

const GiB = 2 ** 30;
const automaticMax = 8;
/** The smallest memory budget with which a node works. */
export const memoryBudgetMin = GiB / 2;

/** The setting that runs several nodes with one command; see docs/nodes.md. */
export const processSettings = {
  processes: parsed<number | "auto">({
    section: "This node",
    help: "Number of nodes that this command runs. Each further process k is the node ID.k, on the HTTP and peer ports plus k-1. auto is half of the processors, at most 8, with 1GiB for each; see docs/nodes.md",
    default: "1",
    allowed: `a whole number from 1 to ${processesMax}, or auto`,
    parse: (written) =>
      written === "auto"
        ? { value: written }
        : /^[1-9]\d?$/.test(written) && Number(written) <= processesMax
          ? { value: Number(written) }
          : null,
  }),
} satisfies SettingsTable;

type Settings = ValuesOf<typeof processSettings> &
  Readonly<Record<(typeof startFiles)[number], string | null>> & {
    readonly data: string;
    readonly nodeId: NodeId;
    readonly memoryBudget: number;
    readonly httpPort: number;
    readonly peerPort: number;
    readonly httpAdvertise: string | null;
    readonly peerAdvertise: string | null;
    readonly initialCluster: ReadonlyMap<NodeId, string>;
    readonly given: ReadonlySet<string>;
  };

/** Returns the number that `--processes=auto` means on a machine. */
export function automaticCount(processors: number, memoryBytes: number): number {
  return Math.max(1, Math.floor(Math.min(processors / 2, memoryBytes / GiB, automaticMax)));
}

function wantedCount({ processes, given, memoryBudget }: Settings): number {
  if (processes !== "auto") {
    return processes;
  }
  const memoryBytes = Math.min(memoryLimit(), given.has("memoryBudget") ? memoryBudget : Infinity);
  return automaticCount(
    Math.min(processorLimit() ?? Infinity, availableParallelism()),
    memoryBytes,
  );
}

/**
 * Returns the numbers of the processes to run, in order. Each directory that may hold votes is
 * among them whatever `--processes` says. Throws if they cannot be listed.
 */
export function processNumbers(settings: Settings): readonly number[] {
  const wanted = Array.from({ length: wantedCount(settings) }, (_, at) => at + 1);
  return [...new Set([...wanted, ...furtherProcesses(settings.data)])].sort((a, b) => a - b);
}

/** Returns the id of a process, given the id of process 1. It may be too long for a node. */
export function idOfProcess(firstId: string, number: number): string {
  return number === 1 ? firstId : `${firstId}.${number}`;
}

/** Returns the `host:port` of a process, given that of process 1. */
export function addressOfProcess(first: string, number: number): string {
  return first.replace(/\d+$/, (port) => String(Number(port) + number - 1));
}

/**
 * Returns the number of the last process, and for each rule about several processes whether it
 * holds, and the error if not.
 */
export function processRules(settings: Settings): {
  readonly last: number;
  readonly rules: readonly (readonly [holds: boolean, otherwise: string])[];
} {
  let numbers: readonly number[];
  try {
    numbers = processNumbers(settings);
  } catch (error) {
    const folder = dirname(directoryOfProcess(settings.data, 2));
    return { last: 1, rules: [[false, `${folder} may hold nodes, but cannot be read: ${error}`]] };
  }
  const last = numbers.at(-1) ?? 1;
  return { last, rules: last === 1 ? [] : rulesOfSeveral(settings, numbers.slice(1), last) };
}

function rulesOfSeveral(settings: Settings, further: readonly number[], last: number) {
  const { nodeId, initialCluster, peerAdvertise, httpAdvertise, memoryBudget } = settings;
  const count = wantedCount(settings);
  const peer = peerAdvertise ?? initialCluster.get(nodeId) ?? null;
  const advertised = [peer, httpAdvertise].map((address) => parseAddress(address ?? "")?.port ?? 0);
  const highest = Math.max(settings.httpPort, settings.peerPort, ...advertised);
  const own = further.flatMap((number) => [
    idOfProcess(nodeId, number),
    ...(peer === null ? [] : [addressOfProcess(peer, number)]),
  ]);
  const taken = [...initialCluster].flat().find((each) => own.includes(each));
  return [
    [settings.peerPort > 0, "--peer-port=0 leaves several processes no way to find each other"],
    [highest + last - 1 <= 65_535, `process ${last} would need the port ${highest + last - 1}`],
    [
      taken === undefined,
      `--initial-cluster names ${taken}, which belongs to a further process of this node: list only the first process of each machine`,
    ],
    [
      !settings.given.has("memoryBudget") || memoryBudget / count >= memoryBudgetMin,
      `--memory-budget is for all ${count} processes together, and each needs at least 512MiB`,
    ],
    ...startFiles.map((name) => {
      const path = settings[name];
      const otherwise = `${labelOf(name)} is a stream, but each process reads it at each start: use a file`;
      return [path === null || !isStream(path), otherwise] as const;
    }),
  ] as const;
}
