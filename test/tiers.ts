import { existsSync, globSync, readFileSync } from "node:fs";
import { matchesGlob, posix } from "node:path";
import { fileURLToPath } from "node:url";
import { features } from "./features.ts";

/** The top folder of the repository. All paths in this file are relative to it. */
export const root = fileURLToPath(new URL("..", import.meta.url));

/** The runs of tests. Each has all files of the one before it. */
export const tiers = ["quick", "gate", "full"] as const;

export type Tier = (typeof tiers)[number];

/** Tests that need no other program, but too much time for `npm test`. */
const slow = [
  "sim/*/*",
  "counts/*",
  "fuzz/*",
  "backup/{buckets,files,histories}",
  "client/{combining/*,forgotten-connections}",
  "ops/kubernetes",
  "server/{backup-schedule,connections,events,groups,kv,large-values,list-options,lock-wait,login}",
  "server/{openapi,terraform,usage,watch-http,watch-random}",
  "storage/{arc-moves,corruption,database,expiry-clock,kv-determinism,level-model,namespace/long-deletion}",
  "storage/{payloads/collector,payloads/payload-store,reclaimer,row-cache,store-damage,workload}",
  "transport/grpc-transport",
];

/** Returns the name of a test file: its path below test/, without `.test.ts`. */
export function nameOf(file: string): string {
  return file.replace(/^test\//, "").replace(/\.test\.ts$/, "");
}

/** Returns the test files of a tier. */
export function filesOf(tier: Tier): readonly string[] {
  return globSync("test/**/*.test.ts", { cwd: root })
    .map((file) => file.replaceAll("\\", "/"))
    .filter((file) => tiers.indexOf(tierOf(file)) <= tiers.indexOf(tier))
    .sort();
}

/**
 * Returns the first tier that runs a test file. The files directly in test/ are always quick,
 * because they include a short test of each kind.
 */
export function tierOf(file: string): Tier {
  const isIn = (names: readonly string[]): boolean =>
    names.some((name) => matchesGlob(nameOf(file), name));
  if (posix.dirname(file) === "test") {
    return "quick";
  }
  if (isIn(slow)) {
    return "gate";
  }
  if (!startsPrograms(file)) {
    return "quick";
  }
  return Object.values(features).some(({ gate }) => isIn(gate)) ? "gate" : "full";
}

/**
 * Returns the files that belong to any of these features, folders or files. Throws for a word that
 * selects nothing, so that a typo cannot pass as a green run.
 */
export function select(files: readonly string[], words: readonly string[]): readonly string[] {
  const selected = words.flatMap((word) => {
    const path = nameOf(posix.normalize(word)).replace(/\/$/, "");
    const pattern = Object.hasOwn(features, word) ? features[word]?.pattern : undefined;
    const found = files.filter(
      (file) => `${nameOf(file)}/`.startsWith(`${path}/`) || pattern?.test(nameOf(file)),
    );
    if (found.length === 0) {
      const known = Object.keys(features).join(", ");
      throw new Error(`${word} is no folder, file or feature of these tests; features: ${known}`);
    }
    return found;
  });
  return words.length === 0 ? files : [...new Set(selected)];
}

/** Returns whether a file, or a helper that it imports, imports `node:child_process`. */
export function startsPrograms(file: string, seen = new Set<string>()): boolean {
  if (seen.has(file) || !/^(test|scripts)\//.test(file)) {
    return false;
  }
  seen.add(file);
  return importsOf(file).some((target) =>
    target.startsWith(".")
      ? startsPrograms(posix.join(posix.dirname(file), target), seen)
      : target === "node:child_process",
  );
}

function importsOf(file: string): readonly string[] {
  const text = existsSync(`${root}${file}`) ? readFileSync(`${root}${file}`, "utf8") : "";
  return [...text.matchAll(/^import (?!type )[^;]*?"([^"]+)";$/gm)].map(
    ([, target = ""]) => target,
  );
}
