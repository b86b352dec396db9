import { plural } from "./format.js";

/**
 * @import { Cluster, ClusterEvent } from "./api.js"
 * @import { state } from "./state.js"
 *
 * @typedef {{ text: string, level: "good" | "warn" | "bad", isGood: boolean }} Verdict
 */

/**
 * Returns one sentence that summarizes the health of the cluster.
 *
 * @param {typeof state} state
 * @returns {Verdict}
 */
export function verdictOf({ cluster, failure, refusal }) {
  if (refusal !== null) {
    return verdict("warn", "This cluster asks for a token");
  }
  if (failure !== null || cluster === null) {
    return verdict(
      failure === null ? "warn" : "bad",
      failure === null ? "Connecting" : "No answer",
    );
  }
  if (cluster.restoring_backup_id !== undefined) {
    return verdict("bad", "The restore of a backup is not complete");
  }
  const away = cluster.nodes.filter((node) => !isUp(node, cluster.node_id));
  const leaderless = cluster.shards.filter(({ leader }) => leader === null);
  const gone = leaderless.filter(
    ({ voters, empty_voters }) => empty_voters.length * 2 >= voters.length,
  );
  if (gone.length > 0) {
    const empty = [...new Set(gone.flatMap(({ empty_voters }) => empty_voters))].sort().join(", ");
    return verdict(
      "bad",
      `${plural(gone.length, "shard")} lost the data of a majority: check the directories of ${empty}, or run flotilla recover plan`,
    );
  }
  const names = away.map(({ node_id }) => node_id).join(", ");
  const absence = `${names} ${away.length === 1 ? "is" : "are"} away`;
  if (leaderless.length > 0) {
    const remedy = `: ${absence}. If lost for good, run flotilla recover plan`;
    const needsNodes = away.length > 0 && spareNodes(cluster) < 0;
    return verdict(
      "bad",
      `${plural(leaderless.length, "shard")} without a leader${needsNodes ? remedy : ""}`,
    );
  }
  return away.length > 0
    ? verdict("warn", `${absence}; every shard has a leader`)
    : verdict("good", `${plural(cluster.nodes.length, "node")} up, every shard has a leader`);
}

/**
 * @param {Verdict["level"]} level
 * @param {string} text
 */
function verdict(level, text) {
  return { text, level, isGood: level === "good" };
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
