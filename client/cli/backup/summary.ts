import { counted } from "../../../cluster/plural.ts";
import {
  contentsOf,
  storedBytesOf,
  type Manifest,
} from "../../../storage/backup/files/manifest.ts";
import type { Target } from "../../../storage/backup/targets/target.ts";
import type { Input } from "../base/input.ts";
import { formatOf, print, printJson, sizeText, timeText } from "../base/output.ts";

const dayMs = 86_400_000;

/** Prints what a backup contains, and when it was taken. JSON has `more`, and no `headline`. */
export function printSummary(
  input: Input,
  headline: string,
  target: Target,
  manifest: Manifest,
  more: object = {},
): void {
  const { version, encryption, files, counts: _counts, attachments: _parts, ...facts } = manifest;
  const counts = contentsOf(manifest);
  const bytes = storedBytesOf({ files });
  if (formatOf(input) === "json") {
    const stored = { bytes, encrypted: encryption !== null, format_version: version };
    printJson({ target: target.name, ...facts, counts, ...stored, ...more });
    return;
  }
  const contents = [
    counted(counts.keys, "key"),
    counted(counts.groups, "TTL group"),
    counted(counts.answers, "kept answer"),
    counted(counts.users, "user"),
    counted(counts.roles, "role"),
    ...(counts.namespaces > 0 ? [namespacesText(counts)] : []),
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

/** Returns the numbers of namespaces and of their keys, as text. */
export function namespacesText(counts: Manifest["counts"]): string {
  return `${counted(counts.namespaces, "namespace")} with ${counted(counts.namespace_keys, "key")}`;
}

function ageText(ms: number): string {
  if (ms < 60_000) {
    return "";
  }
  return ` (${ms < 2 * dayMs ? timeText(ms) : `${Math.floor(ms / dayMs)} days`} ago)`;
}
