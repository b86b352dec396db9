import type { ShardState } from "./evidence.ts";

/** Returns the numbers of the first few shards as text. */
export function shardNames(shards: readonly Pick<ShardState, "id" | "namespace">[]): string {
  const ids = shards.map(({ id, namespace }) =>
    namespace ? `${id} (namespace ${namespace})` : id,
  );
  const names =
    ids.length > 9 ? `${ids.slice(0, 8).join(", ")} and ${ids.length - 8} more` : ids.join(", ");
  return `${ids.length === 1 ? "shard" : "shards"} ${names}`;
}

/** Names the content of shards at the beginning of a sentence. Shard 0 has no keys. */
export function contentOf(shards: readonly Pick<ShardState, "id" | "namespace">[]): string {
  const withKeys = shards.filter(({ id }) => id !== 0);
  if (withKeys.length === 0) {
    return "The records of the cluster map (shard 0)";
  }
  const start = withKeys.length < shards.length ? "The cluster map and keys" : "Keys";
  return `${start} of ${shardNames(withKeys)}`;
}

/** Formats a number of bytes with a suitable unit. */
export function sizeText(bytes: number): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const step = bytes < 1 ? 0 : Math.min(units.length - 1, Math.floor(Math.log2(bytes) / 10));
  const value = bytes / 1024 ** step;
  return `${value.toFixed(step === 0 || value >= 100 ? 0 : 1)} ${units[step]}`;
}

/** Formats a duration with suitable units. */
export function timeText(ms: number): string {
  if (ms < 1000) {
    return `${ms < 10 ? ms.toFixed(1) : Math.round(ms)} ms`;
  }
  const seconds = Math.round(ms / 1000);
  if (seconds < 60) {
    return `${(ms / 1000).toFixed(1)} s`;
  }
  return seconds < 3600
    ? `${Math.floor(seconds / 60)} min ${seconds % 60} s`
    : `${Math.floor(seconds / 3600)} h ${Math.floor((seconds % 3600) / 60)} min`;
}
