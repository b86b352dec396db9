import { html } from "lit-html";
import { formatAge, formatBytes, formatCount, formatMs, plural } from "./format.js";
import { hasRunningJob, state } from "./state.js";
import { isUp, keyShards, lastFailoverMs, leaderOf, levelOf, spareNodes } from "./verdict.js";

/**
 * @import { Cluster } from "./api.js"
 *
 * @typedef {{ value: string, note: string, level?: "" | "good" | "warn" | "bad" }} Figure
 */

/**
 * The large figures at the top of the page. Without an answer of the node, none is known.
 *
 * @param {Cluster} cluster
 */
export function figures(cluster) {
  const all = {
    ...sizeFigures(cluster),
    "Requests per second": loadFigure(),
    "Nodes up": nodeFigure(cluster),
    "Shards working": shardFigure(cluster),
    "Last backup": backupFigure(cluster),
  };
  return html`<dl class="figures">
    ${Object.entries(all).map(([name, figure]) => {
      const { value, note, level = "" } = state.failure === null ? figure : unknown("not known");
      return html`<div>
        <dt>${name}</dt>
        <dd class=${level}>${value}</dd>
        <dd>${note}</dd>
      </div>`;
    })}
  </dl>`;
}

/**
 * Returns the keys and bytes of all shards, or null while one is not counted. They are an estimate
 * if a count is old, and while a job runs, which may have copied keys to a second shard.
 *
 * @param {Cluster} cluster
 */
export function totalSize(cluster) {
  const shards = keyShards(cluster);
  const sizes = shards.flatMap(({ shard }) => state.sizes.get(shard) ?? []);
  if (sizes.length < shards.length) {
    return null;
  }
  return {
    keys: sizes.reduce((sum, { keys }) => sum + keys, 0),
    bytes: sizes.reduce((sum, { bytes }) => sum + bytes, 0),
    isOld: sizes.some(({ isOld }) => isOld) || hasRunningJob(),
  };
}

/**
 * @param {string} note
 * @returns {Figure}
 */
function unknown(note) {
  return { value: "–", note };
}

/**
 * @param {Cluster} cluster
 * @returns {{ Keys: Figure, Data: Figure }}
 */
function sizeFigures(cluster) {
  const total = totalSize(cluster);
  if (total === null) {
    const shards = keyShards(cluster);
    const isStuck = shards.some(
      (each) => !state.sizes.has(each.shard) && leaderOf(each, cluster) === null,
    );
    const progress = `counting: ${state.sizes.size} of ${plural(shards.length, "shard")}`;
    const figure = unknown(isStuck ? "needs a leader" : progress);
    return { Keys: figure, Data: figure };
  }
  const mark = total.isOld ? "≈ " : "";
  const hasNamespaces = cluster.shards.some(({ namespace }) => namespace !== undefined);
  const scope = hasNamespaces
    ? "without namespaces"
    : `in ${plural(keyShards(cluster).length, "shard")}`;
  return {
    Keys: {
      value: mark + formatCount(total.keys),
      note: total.isOld ? `${scope}, estimate` : scope,
    },
    Data: { value: mark + formatBytes(total.bytes), note: "in one replica" },
  };
}

/**
 * The requests that were served. Failed ones are named beside them.
 *
 * @returns {Figure}
 */
function loadFigure() {
  const total = state.samples.at(-1)?.total;
  if (total === undefined) {
    return unknown("measuring");
  }
  const served = total.reads + total.writes;
  const value = formatCount(served);
  if (total.failed > 0) {
    const level = total.failed > served ? "bad" : "warn";
    return { value, note: `served, and ${formatCount(total.failed)} failed`, level };
  }
  return { value, note: total.p99 === null ? "idle" : `99 % within ${formatMs(total.p99)}` };
}

/** @param {Cluster} cluster */
function hasStoppedShard(cluster) {
  return cluster.shards.some((shard) => leaderOf(shard, cluster) === null);
}

/**
 * @param {Cluster} cluster
 * @returns {Figure}
 */
function nodeFigure(cluster) {
  const { length: all } = cluster.nodes;
  const { length: up } = cluster.nodes.filter((node) => isUp(node, cluster.node_id));
  const spare = spareNodes(cluster);
  const isSplit = levelOf(state.health, "cluster_split") === "bad";
  return {
    value: `${up} of ${all}`,
    note: spare < 0 ? "too few for a majority" : `${spare === 0 ? "none" : spare} to spare`,
    level: spare < 0 || isSplit ? "bad" : up < all ? "warn" : "good",
  };
}

/**
 * @param {Cluster} cluster
 * @returns {Figure}
 */
function shardFigure(cluster) {
  const shards = keyShards(cluster);
  const { length: stopped } = shards.filter((shard) => leaderOf(shard, cluster) === null);
  const failoverMs = lastFailoverMs(state.events);
  const note = failoverMs === null ? "each has a leader" : `last failover: ${formatMs(failoverMs)}`;
  return {
    value: `${shards.length - stopped} of ${shards.length}`,
    note: stopped > 0 ? `${stopped} without a leader` : note,
    level: stopped > 0 ? "bad" : "good",
  };
}

/**
 * The age of the newest state that can be restored, from a full backup or from continuous backup.
 *
 * @param {Cluster} cluster
 * @returns {Figure}
 */
function backupFigure(cluster) {
  if (state.backups === null) {
    return unknown("not known");
  }
  const { last_backup: last, continuous } = state.backups;
  const found = levelOf(
    state.health,
    "backup_missing",
    "backup_failing",
    "continuous_backup_behind",
  );
  const isWaiting = continuous && (continuous.waiting !== null || hasStoppedShard(cluster));
  const level = isWaiting && found !== "bad" ? "warn" : found;
  const waits = "continuous backup waits";
  if (continuous?.point_at && continuous.age_ms <= (last?.age_ms ?? Infinity)) {
    return {
      value: `${formatAge(continuous.age_ms)} ago`,
      note: isWaiting ? waits : "continuous backup",
      level,
    };
  }
  if (last === null) {
    const note = continuous ? waits : "the cluster knows of none";
    return { value: "none", note, level: "warn" };
  }
  return {
    value: `${formatAge(last.age_ms)} ago`,
    note: isWaiting ? waits : `full backup, ${formatBytes(last.size_bytes)}`,
    level,
  };
}
