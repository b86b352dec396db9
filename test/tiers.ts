import { existsSync, globSync, readFileSync } from "node:fs";
import { posix } from "node:path";
import { fileURLToPath } from "node:url";

/** The top folder of the repository. All paths in this file are relative to it. */
export const root = fileURLToPath(new URL("..", import.meta.url));

/** Test files that run together, and how many of them run at the same time. */
export interface Stage {
  readonly files: readonly string[];
  readonly concurrency: number;
}

export type Tier = "quick" | "system";

/** Simulations of whole nodes. They keep all processors busy, which would starve real nodes. */
const simulations = /^test\/sim\/node\//;

/** Tests that overload the machine, or that judge how soon real nodes react. */
const solitary =
  /^test\/(chaos\/|soak\/|hostile\/|queues\/|ops\/containers|e2e\/(broken-nodes|dashboard|locks|transactions|ttl)\.)/;

/** Long files, which start first and in this order, so that no stage ends with one of them. */
const longest = [
  "e2e/install",
  "health/states",
  "sim/node/node-sim",
  "sim/node/watched-moves",
  "client/package",
  "e2e/upgrade",
  "backup/s3",
  "e2e/examples",
  "storage/crash-points",
  "transport/real-networks",
  "storage/migration",
  "storage/corruption",
  "ops/routine-logs",
  "ops/prometheus",
].map((name) => `test/${name}.test.ts`);

/** Folders whose small files take longer to load and to warm up than to run. */
const sharedFolders = /^test\/(checkers|multiraft|raft|server|sharding|sim(?!\/node))\//;

/** Code that affects or measures its whole process, such as hooks at the top level and mocks. */
const processWide =
  /^(before|after)(Each)?\(|\b(mock\b|process\.(?!env\b)|performance\.now|node:v8)/m;

const groupFilesMax = 12;

/**
 * Divides the files of a stage into groups, and keeps their order as far as possible. The files of
 * a group are from one folder, and run one after another in one process.
 */
export function groupsOf(files: readonly string[]): readonly (readonly string[])[] {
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
  return groups;
}

/** Returns the folder with whose files a file may share a process, or null if it needs its own. */
function sharedFolderOf(file: string): string | null {
  const [folder] = sharedFolders.exec(file) ?? [];
  const needsOwn =
    folder === undefined ||
    startsPrograms(file, new Set()) ||
    processWide.test(readFileSync(`${root}${file}`, "utf8"));
  return needsOwn ? null : folder;
}

function rankOf(file: string): number {
  return longest.includes(file) ? longest.indexOf(file) : longest.length;
}

/** Returns the stages of a tier. Each test file is in exactly one stage of one tier. */
export function stagesOf(tier: Tier): readonly Stage[] {
  const files = globSync("test/**/*.test.ts", { cwd: root })
    .map((file) => file.replaceAll("\\", "/"))
    .filter((file) => tierOf(file) === tier)
    .sort()
    .sort((a, b) => rankOf(a) - rankOf(b));
  if (tier === "quick") {
    return [{ files, concurrency: 2 }];
  }
  const real = files.filter((file) => !simulations.test(file));
  return [
    { files: files.filter((file) => simulations.test(file)), concurrency: 2 },
    // These tests spend much of their time waiting for elections, timers and downloads.
    { files: real.filter((file) => !solitary.test(file)), concurrency: 3 },
    { files: real.filter((file) => solitary.test(file)), concurrency: 1 },
  ];
}

/**
 * Returns the tier of a test file. System tests start other programs or simulate whole nodes. The
 * files directly in test/ are always quick, because they include a short test of each kind.
 */
export function tierOf(file: string): Tier {
  if (posix.dirname(file) === "test") {
    return "quick";
  }
  return simulations.test(file) || startsPrograms(file, new Set()) ? "system" : "quick";
}

/** Returns whether a file, or a helper that it imports, imports `node:child_process`. */
function startsPrograms(file: string, seen: Set<string>): boolean {
  const path = `${root}${file}`;
  if (seen.has(file) || !/^(test|scripts)\//.test(file) || !existsSync(path)) {
    return false;
  }
  seen.add(file);
  const imports = readFileSync(path, "utf8").matchAll(/^import (?!type )[^;]*?"([^"]+)";$/gm);
  return [...imports].some(([, target = ""]) =>
    target.startsWith(".")
      ? startsPrograms(posix.join(posix.dirname(file), target), seen)
      : target === "node:child_process",
  );
}
