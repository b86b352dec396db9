import { html, nothing } from "lit-html";
import { getJson, may, request } from "./api.js";
import { confirm, tell } from "./dialogs.js";
import { refresh, state } from "./state.js";
import { conditionOf, isReached, isUp } from "./verdict.js";

/** @import { ClusterNode, Job, Shard } from "./api.js" */

/**
 * Returns whether the user may change a shard, and the shard has the majority to agree. Nodes and
 * jobs are recorded in shard 0.
 */
export function canChange(id = 0) {
  const { access, cluster, failure } = state;
  const shard = cluster?.shards.find((each) => each.shard === id);
  return (
    may(access, "admin") &&
    failure === null &&
    cluster !== null &&
    shard !== undefined &&
    conditionOf(shard, cluster) === "working"
  );
}

/**
 * The buttons of a node, for administrators. Each button asks for confirmation before it changes
 * anything.
 *
 * @param {ClusterNode} node
 */
export function nodeActions(node) {
  const { node_id: id, state: condition } = node;
  if (!canChange()) {
    return nothing;
  }
  if (!isUp(node, state.cluster?.node_id ?? "")) {
    return html`<button
      class="quiet"
      @click=${() =>
        ask(
          `Remove ${id} for good? Other nodes get its replicas. Its data directory cannot return.`,
          "Remove",
          `/v1/nodes/${id}`,
          "DELETE",
        )}
    >
      Remove
    </button>`;
  }
  const undrain = () => ask(`Let ${id} have replicas again?`, "Undrain", `/v1/nodes/${id}/undrain`);
  return condition === "draining"
    ? html`<button class="quiet" @click=${undrain}>Undrain</button>`
    : html`<button class="quiet" @click=${() => drain(id)}>Drain</button>`;
}

/**
 * Asks before a drain, and says first if the replicas have no other place.
 *
 * @param {string} id
 */
async function drain(id) {
  const path = `/v1/nodes/${id}/drain`;
  /** @type {Job | null} */
  const plan = await getJson(`${path}?dry_run=1`, { method: "POST" }).catch(() => null);
  const { nodes = [], node_id: answering = "" } = state.cluster ?? {};
  const effect = nodes.every((each) => isUp(each, answering))
    ? "Clients notice nothing."
    : "Another node is down, so the move may have to wait, and clients may notice it.";
  const question = plan?.waiting
    ? `The drain of ${id} cannot finish now: ${plan.waiting}. Begin it anyway?`
    : `Move all replicas away from ${id}? ${effect}`;
  await ask(`${question} You can take it back.`, "Drain", path);
}

/**
 * A choice of another leader for a shard. Empty if no other node can lead it.
 *
 * @param {Shard} shard
 */
export function transferAction({ shard, leader, voters }) {
  const { cluster } = state;
  const able = voters.filter((id) => id !== leader && cluster !== null && isReached(id, cluster));
  if (able.length === 0 || !canChange(shard)) {
    return nothing;
  }
  return html`<select
    class="quiet"
    aria-label="New leader of shard ${shard}"
    @change=${(/** @type {Event} */ event) => {
      const select = /** @type {HTMLSelectElement} */ (event.target);
      const to = select.value;
      select.value = "";
      void ask(
        `Let ${to} lead shard ${shard}? Its clients wait for some milliseconds.`,
        "Transfer",
        `/v1/shards/${shard}/transfer?to=${to}`,
      );
    }}
  >
    <option value="">lead by …</option>
    ${able.map((node) => html`<option>${node}</option>`)}
  </select>`;
}

/**
 * Asks the user, then sends the request. Shows the answer of a node that refuses.
 *
 * @param {string} question
 * @param {string} verb
 * @param {string} path
 * @param {string} [method]
 */
export async function ask(question, verb, path, method = "POST") {
  if (await confirm(question, verb)) {
    try {
      await request(path, { method });
      refresh();
    } catch (error) {
      await tell(error instanceof Error ? error.message : String(error));
    }
  }
}
