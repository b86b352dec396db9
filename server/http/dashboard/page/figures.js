import { html, nothing } from "lit-html";
import { formatBytes, formatCount, formatMs } from "./format.js";
import { state } from "./state.js";
import { isUp, keyShards, lastFailoverMs, spareNodes } from "./verdict.js";

/** @import { Cluster } from "./api.js" */

const dayMs = 86_400_000;

/**
 * The large figures at the top of the page. They summarize the state of the cluster.
 *
 * @param {Cluster} cluster
 */
export function figures(cluster) {
  const { nodes, node_id: answering } = cluster;
  const shards = keyShards(cluster);
  const up = nodes.filter((node) => isUp(node, answering)).length;
  const led = shards.filter(({ leader }) => leader !== null).length;
  const spare = spareNodes(cluster);
  const total = state.samples.at(-1)?.total;
  return html`<dl class="figures">
    ${figure("nodes up", `${up} of ${nodes.length}`, up === nodes.length ? "good" : "bad")}
    ${figure("shards with a leader", `${led} of ${shards.length}`, led === shards.length ? "good" : "bad")}
    ${figure("nodes to spare", String(Math.max(0, spare)), spare > 0 ? "good" : "warn")}
    ${figure("last failover", formatMs(lastFailoverMs(state.events)))}
    ${figure("requests per second", total ? formatCount(total.reads + total.writes) : "–")}
    ${figure("p99 duration", formatMs(total?.p99))} ${backupFigure()}
  </dl>`;
}

function backupFigure() {
  if (state.backups === null) {
    return figure("last backup", "–");
  }
  const { last_backup: last, last_failure: failure, schedule } = state.backups;
  const isFailing = state.backups.failures_in_row > 0;
  const name = isFailing ? "last backup; now failing" : "last backup";
  const cause = isFailing ? failure?.reason : undefined;
  if (last === null) {
    return figure(name, "none", isFailing ? "bad" : "warn", cause);
  }
  const verifiedMs = state.backups.last_verified?.age_ms ?? Infinity;
  const isLate =
    schedule === null ? last.age_ms > 2 * dayMs : verifiedMs > 1.5 * schedule.interval_ms;
  const level = isFailing ? "bad" : isLate ? "warn" : "good";
  const place = `${last.target}, ${formatBytes(last.size_bytes)}`;
  const age = last.age_ms < 120_000 ? `${Math.round(last.age_ms / 1000)} s` : formatMs(last.age_ms);
  return figure(name, `${age} ago`, level, cause ?? place);
}

/**
 * @param {string} name
 * @param {string} value
 * @param {"" | "good" | "warn" | "bad"} [level]
 * @param {string} [title]
 */
function figure(name, value, level = "", title) {
  return html`<div title=${title ?? nothing}>
    <dt>${name}</dt>
    <dd class=${level}>${value}</dd>
  </div>`;
}
