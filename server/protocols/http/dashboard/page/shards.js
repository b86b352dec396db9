import { html, nothing } from "lit-html";
import { transferAction } from "./actions.js";
import { may } from "./api.js";
import { totalSize } from "./figures.js";
import { formatBytes, formatCount, plural } from "./format.js";
import { chip } from "./nodes.js";
import { state } from "./state.js";
import { conditionOf, isReached, keyShards, leaderOf } from "./verdict.js";

/** @import { Cluster, Shard } from "./api.js" */

/** A follower of a busy shard always lacks a few entries. */
const lagMin = 100;

/**
 * The shards with keys and their total, then the cluster map and the namespaces. These are
 * replicated in the same way, but the page does not count them as shards.
 *
 * @param {Cluster} cluster
 */
export function shardTable(cluster) {
  const shards = keyShards(cluster);
  const others = cluster.shards.filter((shard) => !shards.includes(shard));
  return html`
    <h2 id="shards-title">Shards</h2>
    <div class="scroll" tabindex="0" role="group" aria-label="Table of shards">
      <table>
        <thead>
          <tr>
            <th scope="col">shard</th>
            <th scope="col">leader</th>
            <th scope="col">followers</th>
            ${
              hasSizes()
                ? html`<th scope="col" class="number">keys</th>
                    <th scope="col" class="number">data</th>`
                : nothing
            }
            <th scope="col" class="number wide-only">term</th>
            <th scope="col" class="number wide-only">entries</th>
            <th scope="col"><span class="hidden">actions</span></th>
          </tr>
        </thead>
        <tbody>
          ${shards.map((shard) => row(shard, cluster))}
          <tr class="total">
            <th scope="row" colspan="3">${plural(shards.length, "shard")}</th>
            ${sizeCells(totalSize(cluster))}
            <td colspan="2" class="wide-only"></td>
            <td></td>
          </tr>
          ${others.map((shard) => row(shard, cluster))}
        </tbody>
      </table>
    </div>
  `;
}

function hasSizes() {
  return may(state.access, "metrics");
}

/** @param {{ keys: number, bytes: number, isOld: boolean } | null | undefined} size */
function sizeCells(size) {
  const mark = size?.isOld ? "≈ " : "";
  return hasSizes()
    ? html`<td class="number">${size ? mark + formatCount(size.keys) : "–"}</td>
        <td class="number">${size ? mark + formatBytes(size.bytes) : "–"}</td>`
    : nothing;
}

/**
 * @param {Shard} shard
 * @param {Cluster} cluster
 */
function row(shard, cluster) {
  const { shard: id, voters, learners, local } = shard;
  const leader = leaderOf(shard, cluster);
  const purpose = id === 0 ? "cluster map" : shard.namespace && `namespace ${shard.namespace}`;
  /** @param {string} node */
  const follower = (node) => {
    const lag = isReached(node, cluster) ? (local?.lag_entries[node] ?? 0) : 0;
    const notes = [
      learners.includes(node) && "learns",
      shard.empty_voters.includes(node) && "no data",
      lag >= lagMin && `${formatCount(lag)} behind`,
    ].filter(Boolean);
    return html`${chip(node, cluster)}${notes.length > 0 ? html`<small class="chip">${notes.join(", ")}</small>` : nothing}`;
  };
  return html`<tr>
    <th scope="row">${id}${purpose ? html` <small>${purpose}</small>` : ""}</th>
    <td>
      ${leader === null ? html`<span class="badge bad">${conditionOf(shard, cluster)}</span>` : chip(leader, cluster)}
    </td>
    <td>${[...voters, ...learners].filter((node) => node !== leader).map(follower)}</td>
    ${sizeCells(state.sizes.get(id))}
    <td class="number wide-only">${local?.term ?? "–"}</td>
    <td class="number wide-only">${local?.applied_index ?? "–"}</td>
    <td>${transferAction(shard)}</td>
  </tr>`;
}
