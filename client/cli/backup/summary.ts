import { storedBytesOf, type Manifest } from "../../../storage/backup/manifest.ts";
import type { Target } from "../../../storage/backup/target.ts";
import type { Input } from "../input.ts";
import { formatOf, print, printJson, sizeText, timeText } from "../output.ts";

const dayMs = 86_400_000;

/** Prints what a backup contains, and when it was taken. JSON output leaves out `headline`. */
export function printSummary(
  input: Input,
  headline: string,
  target: Target,
  manifest: Manifest,
): void {
  const { version, encryption, files, counts, ...facts } = manifest;
  const bytes = storedBytesOf({ files });
  if (formatOf(input) === "json") {
    const stored = { bytes, encrypted: encryption !== null, format_version: version };
    printJson({ target: target.name, ...facts, counts, ...stored });
    return;
  }
  const contents = [
    counted(counts.keys, "key"),
    counted(counts.groups, "TTL group"),
    counted(counts.answers, "kept answer"),
    counted(counts.users, "user"),
    counted(counts.roles, "role"),
  ];
  const rows = {
    taken: `${facts.taken_at}${ageText(Date.now() - Date.parse(facts.taken_at))}`,
    cluster: `${facts.cluster_id}, ${counted(facts.shards, "shard")}, revision ${facts.revision}`,
    contains: contents.join(", "),
    size: `${sizeText(bytes)}, ${encryption === null ? "not encrypted" : "encrypted"}`,
    id: facts.backup_id,
  };
  const lines = Object.entries(rows).map(([name, text]) => `  ${name.padEnd(10)}${text}`);
  print([headline, ...lines].join("\n"));
}

/** Returns a number with its noun, such as `1 key` or `2 keys`. */
export function counted(count: number, noun: string): string {
  return `${count} ${noun}${count === 1 ? "" : "s"}`;
}

function ageText(ms: number): string {
  if (ms < 60_000) {
    return "";
  }
  return ` (${ms < 2 * dayMs ? timeText(ms) : `${Math.floor(ms / dayMs)} days`} ago)`;
}
