import { html, nothing } from "lit-html";
import { may } from "./api.js";
import { plural } from "./format.js";
import { sentenceView } from "./widgets.js";

/**
 * @import { Cluster, ClusterEvent, Health, Shard } from "./api.js"
 * @import { state } from "./state.js"
 *
 * @typedef {{ text: string, detail?: string, level: "" | "good" | "warn" | "bad" }} Verdict
 */

/** Findings with which some requests fail although every shard has a leader. */
const limitingCodes = [
  "writes_refused",
  "namespace_full",
  "namespace_loading",
  "standby",
  "minority_view",
  "nodes_disagree",
  "certificate_expired",
];

/**
 * Says what works for users, and why not more. The level is that of GET /v1/health, unless the
 * nodes and shards already show something worse.
 *
 * @param {typeof state} state
 * @returns {Verdict}
 */
export function verdictOf({ access, cluster, health, failure, refusal }) {
  if (refusal !== null) {
    return { level: "warn", text: "This cluster asks for a token." };
  }
  if (failure !== null) {
    const text = `${cluster?.node_id ?? "The node"} does not answer.`;
    return { level: "bad", text, detail: "The state of the cluster is not known." };
  }
  if (cluster === null) {
    return { level: "", text: "Connecting …" };
  }
  const down = cluster.nodes.filter((node) => !isUp(node, cluster.node_id));
  const names =
    down.length > 3
      ? plural(down.length, "node")
      : new Intl.ListFormat("en").format(down.map(({ node_id }) => node_id));
  const cause = down.length === 0 ? "" : `${names} ${down.length === 1 ? "is" : "are"} down.`;
  const outage = outageOf(cluster);
  if (!may(access, "metrics") || typeof health === "string") {
    if (outage !== null || down.length > 0) {
      const level = outage === null ? "warn" : "bad";
      return { level, text: outage ?? "Every shard has a leader.", detail: cause };
    }
    return may(access, "metrics")
      ? { level: "", text: typeof health === "string" ? health : health.summary }
      : {
          level: "",
          text: "Connected.",
          detail: "All nodes are up, and every shard has a leader.",
        };
  }
  const { summary, findings } = health;
  if (health.health === "bad" || (health.is_healthy && outage !== null)) {
    const isExplained =
      outage !== null && levelOf(health, "cluster_split", "node_starting") !== "bad";
    return { level: "bad", text: isExplained ? outage : summary, detail: cause };
  }
  if (health.is_healthy && down.length === 0) {
    return { level: "good", text: summary };
  }
  if (outage !== null || findings.some(({ code }) => limitingCodes.includes(code))) {
    return { level: "warn", text: outage ?? summary, detail: cause };
  }
  const risk = spareNodes(cluster) > 0 ? "" : " Another failure can stop writes.";
  const rest = health.health === "good" ? "The cluster has not settled yet." : summary;
  return { level: "warn", text: "All keys work.", detail: down.length > 0 ? cause + risk : rest };
}

/**
 * Says which keys cannot be used. Returns null if every shard works.
 *
 * @param {Cluster} cluster
 */
function outageOf(cluster) {
  const stopped = cluster.shards.filter((shard) => conditionOf(shard, cluster) !== "working");
  const all = keyShards(cluster);
  const { length: count } = all.filter((shard) => stopped.includes(shard));
  const { length: namespaces } = stopped.filter(({ namespace }) => namespace !== undefined);
  if (stopped.length === 0) {
    return null;
  }
  // The node may be the one that is cut off, so the sentence speaks only for it.
  const through = `through ${cluster.node_id}.`;
  if (count > 0) {
    return count === all.length
      ? `No key can be read or written ${through}`
      : `Keys in ${count} of ${all.length} shards cannot be read or written ${through}`;
  }
  return namespaces > 0
    ? `${plural(namespaces, "namespace")} cannot be read or written ${through}`
    : `The cluster map cannot be changed ${through}`;
}

/**
 * Returns whether a shard takes writes, as far as the answering node can tell.
 *
 * @param {Shard} shard
 * @param {Cluster} cluster
 */
export function conditionOf({ leader, voters }, cluster) {
  if (2 * voters.filter((id) => isReached(id, cluster)).length <= voters.length) {
    return "no majority";
  }
  return leader !== null && isReached(leader, cluster) ? "working" : "no leader";
}

/**
 * Returns the leader of a shard, or null if the shard does not work.
 *
 * @param {Shard} shard
 * @param {Cluster} cluster
 */
export function leaderOf(shard, cluster) {
  return conditionOf(shard, cluster) === "working" ? shard.leader : null;
}

/**
 * Like `isUp`, for the id of a node.
 *
 * @param {string} id
 * @param {Cluster} cluster
 */
export function isReached(id, { nodes, node_id: answering }) {
  return nodes.some((node) => node.node_id === id && isUp(node, answering));
}

/**
 * Lists the findings, each with its next step.
 *
 * @param {Health | string} health
 */
export function findingList(health) {
  if (typeof health === "string" || health.findings.length === 0) {
    return nothing;
  }
  return html`<section class="findings" aria-labelledby="findings-title">
    <h2 id="findings-title">Findings</h2>
    <ul>
      ${health.findings.map(
        ({ code, severity, detail, next }) =>
          html`<li data-code=${code}>
            <span class="badge ${severity === "problem" ? "bad" : "warn"}">${severity}</span>
            <strong>${detail}</strong>
            <p>${sentenceView(next)}</p>
          </li>`,
      )}
    </ul>
  </section>`;
}

/**
 * Returns the colour of a figure, which is that of the worst finding with one of these codes.
 *
 * @param {Health | string} health
 * @param {readonly string[]} codes
 */
export function levelOf(health, ...codes) {
  if (typeof health === "string") {
    return "";
  }
  const worst = health.findings.find(({ code }) => codes.includes(code));
  return worst === undefined ? "good" : worst.severity === "problem" ? "bad" : "warn";
}

/**
 * Returns whether a node is up: the node `answering` is connected to it, or is that node itself.
 *
 * @param {{ node_id: string, is_connected: boolean }} node
 * @param {string} answering
 */
export function isUp({ node_id, is_connected }, answering) {
  return is_connected || node_id === answering;
}

/**
 * Returns how many more nodes may fail, whichever they are, before a shard loses its majority.
 * Returns a negative number if a shard has no majority now.
 *
 * @param {Cluster} cluster
 */
export function spareNodes({ shards, nodes, node_id: answering }) {
  const up = new Set(nodes.filter((node) => isUp(node, answering)).map(({ node_id }) => node_id));
  const spares = shards.map(({ voters, empty_voters }) => {
    const majority = Math.floor(voters.length / 2) + 1;
    return (
      voters.filter((voter) => up.has(voter) && !empty_voters.includes(voter)).length - majority
    );
  });
  return Math.min(...spares);
}

/**
 * Returns the longest time for which a shard had no leader after the last loss of a node. Null if
 * no shard has lost its leader.
 *
 * @param {readonly ClusterEvent[]} events newest first
 */
export function lastFailoverMs(events) {
  const loss = events.findIndex(({ kind }) => kind === "node_lost");
  const outages = events.slice(0, Math.max(0, loss)).flatMap((event) => event.duration_ms ?? []);
  return outages.length === 0 ? null : Math.max(...outages);
}

/**
 * Returns the shards that own a part of the ring: neither shard 0 nor a namespace does.
 *
 * @param {Cluster} cluster
 */
export function keyShards({ shards }) {
  return shards.filter(({ shard, namespace }) => shard !== 0 && namespace === undefined);
}
