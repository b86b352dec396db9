/** Colors of nodes, in the order of the cluster map. Green and red are left to states. */
const colors = ["#2f74d0", "#e09a3e", "#9a6fd6", "#2fb0cf", "#d670ad", "#8a6d3b", "#5f7391"];

/**
 * Returns the color of a node.
 *
 * @param {readonly { node_id: string }[]} nodes
 * @param {string | null} node
 */
export function colorOf(nodes, node) {
  const index = nodes.findIndex(({ node_id }) => node_id === node);
  return index < 0 ? "#8b96a3" : (colors[index % colors.length] ?? "#8b96a3");
}

/** @param {number} bytes */
export function formatBytes(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let value = bytes;
  let unit = 0;
  while (value >= 1024 && unit < units.length - 1) {
    value /= 1024;
    unit += 1;
  }
  return `${value >= 100 || unit === 0 ? Math.round(value) : value.toFixed(1)} ${units[unit]}`;
}

/** @param {number} count */
export function formatCount(count) {
  return count >= 100
    ? Math.round(count).toLocaleString("en")
    : count.toLocaleString("en", { maximumFractionDigits: 1 });
}

/** @param {number | null | undefined} ms */
export function formatMs(ms) {
  if (ms === null || ms === undefined || !Number.isFinite(ms)) {
    return "–";
  }
  if (ms >= 48 * 3_600_000) {
    return `${Math.round(ms / 86_400_000)} days`;
  }
  if (ms >= 120_000) {
    const minutes = Math.round(ms / 60_000);
    return minutes >= 120 ? `${Math.round(minutes / 60)} h` : `${minutes} min`;
  }
  if (ms >= 1000) {
    return `${(ms / 1000).toFixed(1)} s`;
  }
  return `${ms >= 10 ? Math.round(ms) : Number(ms.toFixed(1))} ms`;
}

/**
 * Like `formatMs`, in whole seconds.
 *
 * @param {number} ms
 */
export function formatAge(ms) {
  return ms < 120_000 ? `${Math.round(ms / 1000)} s` : formatMs(ms);
}

/** @param {string} at */
export function formatTime(at) {
  return new Date(at).toLocaleTimeString("en-GB");
}

/**
 * Returns "1 shard" or "3 shards".
 *
 * @param {number} count
 * @param {string} noun
 */
export function plural(count, noun) {
  return `${count} ${noun}${count === 1 ? "" : "s"}`;
}
