import { readFileSync, writeFileSync } from "node:fs";
import type { Cost } from "./queue.ts";
import { filesOf, nameOf, root, startsPrograms } from "./tiers.ts";

/** Test files that run one after another in one process. */
export interface Group extends Cost {
  readonly files: readonly string[];
}

/** The time that a test file has taken, and the processor time of it and its programs. */
export type Usage = readonly [seconds: number, processorSeconds: number];

const recordPath = `${root}test/costs.json`;
const recorded: Readonly<Record<string, Usage>> = JSON.parse(readFileSync(recordPath, "utf8"));

/** The first line of a test that overloads the machine, or that judges how soon nodes react. */
const aloneMark = /^\/\/ Runs alone, because /m;

/** Nodes work in bursts, such as their start, so they need more than their average. */
const burstFactor = 1.25;

/** Even a test that only waits must load its code. This also bounds the number of processes. */
const processorsMin = 0.25;

/** Folders whose small files take longer to load and to warm up than to run. */
const sharedFolders = /^test\/(checkers|multiraft|raft|server|sharding|sim)\//;

/** Code that affects or measures its whole process, such as hooks at the top level and mocks. */
const processWide =
  /^(before|after)(Each)?\(|\b(mock\b|process\.(?!env\b)|performance\.now|node:v8)/m;

const groupFilesMax = 12;

/** Returns the cost of a test file. One without a record is taken for long and busy. */
export function costOf(file: string): Cost {
  const [seconds, processorSeconds] = recorded[nameOf(file)] ?? [30, 30];
  if (aloneMark.test(textOf(file))) {
    return { seconds, processors: Infinity };
  }
  const average = Math.max(processorsMin, processorSeconds / seconds);
  // More than one processor keeps two busy clusters apart on the smallest machine, which has two.
  const processors = startsPrograms(file) ? burstFactor * average : Math.min(1, average);
  return { seconds, processors };
}

/** Lets small files of one folder share a process, which loads the sources only once. */
export function groupsOf(files: readonly string[]): readonly Group[] {
  const groups: string[][] = [];
  const latest = new Map<string, string[]>();
  for (const file of files) {
    const key = sharedFolderOf(file) ?? file;
    let group = latest.get(key);
    if (group === undefined || group.length === groupFilesMax) {
      group = [];
      groups.push(group);
      latest.set(key, group);
    }
    group.push(file);
  }
  return groups.map((group) => {
    const costs = group.map(costOf);
    const seconds = costs.reduce((sum, cost) => sum + cost.seconds, 0);
    const work = costs.reduce((sum, cost) => sum + cost.seconds * cost.processors, 0);
    return { files: group, seconds, processors: work / seconds };
  });
}

/** Adds measured usages to the record, and drops those of files that no longer exist. */
export function recordUsages(usages: ReadonlyMap<string, Usage>): void {
  const lines = filesOf("full").flatMap((file) => {
    const usage = usages.get(file) ?? recorded[nameOf(file)];
    const rounded = usage?.map((seconds) => Math.ceil(10 * seconds) / 10);
    return rounded === undefined ? [] : [`  "${nameOf(file)}": [${rounded.join(", ")}]`];
  });
  writeFileSync(recordPath, `{\n${lines.join(",\n")}\n}\n`);
}

/** Returns the folder with whose files a file may share a process, or null if it needs its own. */
function sharedFolderOf(file: string): string | null {
  const [folder] = sharedFolders.exec(file) ?? [];
  const needsOwn = folder === undefined || startsPrograms(file) || processWide.test(textOf(file));
  return needsOwn ? null : folder;
}

function textOf(file: string): string {
  return readFileSync(`${root}${file}`, "utf8");
}
