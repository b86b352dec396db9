import { html, nothing, svg } from "lit-html";
import {
  colorOf,
  formatAge,
  formatBytes,
  formatCount,
  formatMs,
  formatTime,
  plural,
} from "./format.js";
import { may } from "./api.js";
import { canChange, nodeActions } from "./actions.js";
import { state } from "./state.js";
import { isReached, isUp, keyShards, leaderOf } from "./verdict.js";

/** @import { Cluster, ClusterNode, Load } from "./api.js" */

/** A connected node with at least this suspicion has probably failed. */
const suspicionMax = 3;

/** @param {Cluster} cluster */
export function nodeCards(cluster) {
  const machines = [...new Set(cluster.nodes.map((node) => node.machine))];
  const cards = (/** @type {readonly ClusterNode[]} */ nodes) =>
    html`<ul class="cards">
      ${nodes.map((node) => card(node, cluster))}
    </ul>`;
  const groups = () =>
    machines.map((name) => {
      const nodes = cluster.nodes.filter((node) => node.machine === name);
      return html`<div class="machine" role="group" aria-label="Machine ${name}">
        <p><strong>Machine ${name}</strong> <small>${plural(nodes.length, "node")}</small></p>
        ${cards(nodes)}
      </div>`;
    });
  const isBlocked = may(state.access, "admin") && state.failure === null && !canChange();
  return html`
    <h2 id="nodes-title">Nodes</h2>
    ${machines.length < cluster.nodes.length ? groups() : cards(cluster.nodes)}
    ${isBlocked ? html`<p class="hint after">Drain and Remove need a working majority.</p>` : nothing}
  `;
}

/**
 * @param {ClusterNode} node
 * @param {Cluster} cluster
 */
function card(node, cluster) {
  const { node_id: id, http_address: address, round_trip_ms: roundTrip } = node;
  const { level, text } = conditionOf(node, cluster);
  const shards = keyShards(cluster);
  const led = shards.filter((shard) => leaderOf(shard, cluster) === id).length;
  const held = shards.filter(({ voters, learners }) =>
    (node.role === "reader" ? learners : voters).includes(id),
  ).length;
  const isLive = state.failure === null && isUp(node, cluster.node_id);
  const load = isLive ? state.loads?.nodes.find(({ node_id }) => node_id === id)?.load : null;
  const rates = isLive ? state.samples.at(-1)?.nodes.get(id) : undefined;
  const release = state.releases.get(id);
  const loss = state.events.find(({ kind, node_id }) => kind === "node_lost" && node_id === id);
  return html`<li class="card ${level}">
    <h3>
      ${dot(id, cluster)}
      ${
        id === cluster.node_id
          ? html`${id} <small>this page</small>`
          : html`<a href="//${address}/">${id}</a>`
      }
      ${node.role === "reader" ? html`<small class="role">reader</small>` : nothing}
      <span class="badge ${level}">${text}</span>
    </h3>
    <dl class="place">
      ${release === undefined ? nothing : fact("release", release)}
      ${fact("zone", node.zone || "none")} ${fact("machine", node.machine)}
    </dl>
    <dl>
      ${node.role === "reader" || !isLive ? fact("shards held", String(held)) : fact("shards led", `${led} of ${held}`)}
      ${
        rates === undefined
          ? nothing
          : html`${fact("requests", `${formatCount(rates.reads + rates.writes)} /s`)}
            ${rates.failed > 0 ? fact("failed", `${formatCount(rates.failed)} /s`) : nothing}
            ${fact("busy", `${Math.round(100 * rates.busy)} %`)}`
      }
      ${text === "down" && loss !== undefined ? fact("down since", formatTime(loss.at)) : nothing}
      ${load ? loadFacts(load) : nothing}
      ${id === cluster.node_id || !isLive ? nothing : fact("round trip", formatMs(roundTrip))}
    </dl>
    ${nodeActions(node)}
  </li>`;
}

/**
 * The mark of a node: a dot in its color, or a cross if it is down.
 *
 * @param {string} id
 * @param {Cluster} cluster
 */
export function dot(id, cluster) {
  return html`<svg class="dot" viewBox="0 0 10 10" aria-hidden="true">
    ${
      isReached(id, cluster)
        ? svg`<circle cx="5" cy="5" r="5" fill=${colorOf(cluster.nodes, id)} />`
        : svg`<path d="M1 1 9 9M9 1 1 9" />`
    }
  </svg>`;
}

/**
 * The name of a node with its mark.
 *
 * @param {string} id
 * @param {Cluster} cluster
 */
export function chip(id, cluster) {
  return isReached(id, cluster)
    ? html`<span class="chip">${dot(id, cluster)}${id}</span>`
    : html`<span class="chip bad">${dot(id, cluster)}${id} down</span>`;
}

/** @param {Load} load */
function loadFacts({ memory_bytes: memory, disk, uptime_ms: uptime, majority_ms: majority }) {
  return html`${fact("memory", formatBytes(memory))}
  ${disk === null ? nothing : fact("disk free", formatBytes(disk.free_bytes))}
  ${fact("up for", formatAge(uptime))}
  ${typeof majority === "number" ? fact("majority round trip", formatMs(majority)) : nothing}`;
}

/**
 * @param {string} name
 * @param {string} value
 */
function fact(name, value) {
  return html`<div>
    <dt>${name}</dt>
    <dd>${value}</dd>
  </div>`;
}

/**
 * @param {ClusterNode} node
 * @param {Cluster} cluster
 * @returns {{ level: "" | "good" | "warn" | "bad", text: string }}
 */
function conditionOf(node, cluster) {
  if (state.failure !== null) {
    return node.node_id === cluster.node_id
      ? { level: "bad", text: "no answer" }
      : { level: "", text: "unknown" };
  }
  const isLeaving = state.jobs.some(
    (job) => job.kind === "remove" && job.node_id === node.node_id && job.state === "running",
  );
  const votes = cluster.shards.some(({ voters }) => voters.includes(node.node_id));
  if (isLeaving && (!votes || isUp(node, cluster.node_id))) {
    return { level: "warn", text: "leaving" };
  }
  if (!isUp(node, cluster.node_id)) {
    return { level: "bad", text: "down" };
  }
  if (node.state === "draining") {
    return { level: "warn", text: "draining" };
  }
  return node.suspicion > suspicionMax
    ? { level: "warn", text: "silent" }
    : { level: "good", text: "up" };
}
