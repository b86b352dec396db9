import { html, nothing } from "lit-html";
import { colorOf, formatBytes, formatCount, formatMs, formatTime } from "./format.js";
import { nodeActions } from "./actions.js";
import { state } from "./state.js";
import { isUp, keyShards } from "./verdict.js";

/** @import { Cluster, ClusterNode, Load } from "./api.js" */

/** A connected node with at least this suspicion has probably failed. */
const suspicionMax = 3;

/** @param {Cluster} cluster */
export function nodeCards(cluster) {
  const machineOf = (/** @type {ClusterNode} */ node) => node.machine ?? node.node_id;
  const machines = [...new Set(cluster.nodes.map(machineOf))];
  const cards = (/** @type {readonly ClusterNode[]} */ nodes) =>
    html`<ul class="cards">
      ${nodes.map((node) => card(node, cluster))}
    </ul>`;
  const groups = () =>
    machines.map(
      (name) =>
        html`<p>Machine ${name}</p>
          ${cards(cluster.nodes.filter((node) => machineOf(node) === name))}`,
    );
  return html`
    <h2 id="nodes-title">Nodes</h2>
    ${machines.length < cluster.nodes.length ? groups() : cards(cluster.nodes)}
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
  const led = shards.filter(({ leader }) => leader === id).length;
  const held = shards.filter(({ voters, learners }) =>
    (node.role === "reader" ? learners : voters).includes(id),
  ).length;
  const load = state.loads?.nodes.find(({ node_id }) => node_id === id)?.load ?? null;
  const rates = state.samples.at(-1)?.nodes.get(id);
  const loss = state.events.find(({ kind, node_id }) => kind === "node_lost" && node_id === id);
  return html`<li class="card ${level}">
    <h3>
      <svg viewBox="0 0 10 10" width="12" height="12" aria-hidden="true">
        <circle cx="5" cy="5" r="5" fill=${colorOf(cluster.nodes, id)} />
      </svg>
      ${
        id === cluster.node_id
          ? html`${id} <small>this page</small>`
          : html`<a href="//${address}/">${id}</a>`
      }
      ${node.role === "reader" ? html`<small class="role">reader</small>` : nothing}
      <span class="badge ${level}">${text}</span>
    </h3>
    <dl>
      ${node.role === "reader" ? fact("shards held", String(held)) : fact("shards led", `${led} of ${held}`)}
      ${
        rates === undefined
          ? nothing
          : html`${fact("requests", `${formatCount(rates.reads + rates.writes)} /s`)}
            ${fact("busy", `${Math.round(100 * rates.busy)} %`)}`
      }
      ${id === cluster.node_id || level === "bad" ? nothing : fact("round trip", formatMs(roundTrip))}
      ${level === "bad" && loss !== undefined ? fact("since", formatTime(loss.at)) : nothing}
      ${load === null ? nothing : loadFacts(load)}
    </dl>
    ${nodeActions(node)}
  </li>`;
}

/** @param {Load} load */
function loadFacts({ memory_bytes: memory, disk, uptime_ms: uptime, majority_ms: majority }) {
  return html`${fact("memory", formatBytes(memory))}
  ${disk === null ? nothing : fact("disk free", formatBytes(disk.free_bytes))}
  ${typeof majority === "number" ? fact("majority in", formatMs(majority)) : nothing}
  ${fact("up for", formatMs(uptime))}`;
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
 * @returns {{ level: "good" | "warn" | "bad", text: string }}
 */
function conditionOf(node, cluster) {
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
