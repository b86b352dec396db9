import { html, nothing, svg } from "lit-html";
import { ApiError, getJson, keyPath } from "./api.js";
import { colorOf } from "./format.js";
import { chip } from "./nodes.js";
import { sectorsOf } from "./shares.js";
import { state } from "./state.js";
import { isReached, keyShards, leaderOf } from "./verdict.js";

/**
 * @import { ArcMove, Cluster, Shard } from "./api.js"
 * @import { Sector } from "./shares.js"
 */

/** The band of leaders. The bands of followers share the space between it and the center. */
const leaders = { radius: 86, width: 18 };
const followers = { outer: 74, inner: 52, widthMax: 9 };
/**
 * Part of each arc that stays empty, so that neighboring shards with the same leader look separate.
 */
const gap = 0.08;
/** Maximum number of shards whose numbers are shown. More numbers would not fit around the ring. */
const numbersMax = 32;

/**
 * The key that the user has looked up, and its shard.
 *
 * @type {{ key: string, shard: number } | null}
 */
let found = null;
let complaint = "";
/** @type {number | null} */
let pointed = null;

/**
 * The shards as sectors of a ring, each as wide as its share of the keys. The outer band has the
 * color of the node that leads a shard, the inner bands have the colors of its followers. Replicas
 * on nodes that are down are grey and broken, and a shard that does not work is red.
 *
 * @param {Cluster} cluster
 * @param {() => void} redraw
 */
export function ringView(cluster, redraw) {
  const chosen = pointed ?? found?.shard ?? null;
  const shards = keyShards(cluster);
  const shown = shards.find(({ shard }) => shard === chosen);
  const job = state.jobs.find(
    ({ shards: own, state: now }) => own !== undefined && ["running", "cancelling"].includes(now),
  );
  const sectors = sectorsOf(cluster, state.ring.shares, job);
  const moving = job?.moving ?? null;
  return html`
    <h2 id="ring-title">Ring</h2>
    <svg
      viewBox="-106 -106 212 212"
      role="img"
      aria-label="The leaders and followers of all shards. The table of shards has the same facts."
      @pointerleave=${() => {
        pointed = null;
        redraw();
      }}
    >
      ${sectors.map((sector) => {
        const shard = shards.find((each) => each.shard === sector.id);
        const point = () => {
          pointed = sector.id;
          redraw();
        };
        return svg`<g class=${sector.id === chosen ? "chosen" : ""} @pointerenter=${point}>
          ${shard === undefined ? emptySector(sector) : arcsOf(shard, sector.start, sector.size, cluster)}
          ${sectors.length > numbersMax ? nothing : numberOf(sector)}
        </g>`;
      })}
      ${moving === null ? nothing : moveView(moving, sectors)} ${center(shown, cluster)}
    </svg>
    <p class="legend">${cluster.nodes.map(({ node_id: id }) => chip(id, cluster))}</p>
    ${caption(moving)}
    <form
      class="find"
      @submit=${(/** @type {SubmitEvent} */ event) => {
        event.preventDefault();
        const form = /** @type {HTMLFormElement} */ (event.target);
        void find(String(new FormData(form).get("key")), redraw);
      }}
    >
      <label for="find-key">Where does a key live?</label>
      <div class="row">
        <input id="find-key" name="key" required placeholder="greeting" autocomplete="off" />
        <button>Find</button>
      </div>
    </form>
    <p class="found" role="status">
      ${complaint !== "" ? complaint : found === null ? "" : `“${found.key}” is in shard ${found.shard}.`}
    </p>
  `;
}

/** @param {ArcMove | null} moving */
function caption(moving) {
  return html`<p class="hint">
    ${
      moving === null
        ? "Outside: the leader of each shard, red without one. Inside: its followers."
        : `Arcs move from shard ${moving.from_shard} to shard ${moving.to_shard}.`
    }
  </p>`;
}

/**
 * @param {string} key
 * @param {() => void} redraw
 */
async function find(key, redraw) {
  try {
    /** @type {{ shard: number }} */
    const { shard } = await getJson(keyPath({ key }, "", "/v1/cluster/ring"));
    found = { key, shard };
    complaint = "";
  } catch (error) {
    found = null;
    complaint = error instanceof ApiError ? error.message : "The node does not answer.";
  }
  redraw();
}

/**
 * The text in the middle: the shard that the user has chosen, or the number of shards.
 *
 * @param {Shard | undefined} shard
 * @param {Cluster} cluster
 */
function center(shard, cluster) {
  const { length: count } = keyShards(cluster);
  /** @param {string} id */
  const named = (id) => (isReached(id, cluster) ? id : `${id} down`);
  const [title, ...lines] =
    shard === undefined
      ? [String(count), count === 1 ? "shard" : "shards"]
      : [
          `shard ${shard.shard}`,
          leaderOf(shard, cluster) ?? "no leader",
          followersOf(shard, cluster).map(named).join(", "),
        ];
  return svg`<text class="center ${shard === undefined ? "large" : ""}" y=${shard === undefined ? 5 : -5}>${title}</text>
    ${lines.map((line, at) => svg`<text class="center small" y=${(shard === undefined ? 18 : 10) + 12 * at}>${line}</text>`)}`;
}

/**
 * @param {Shard} shard
 * @param {Cluster} cluster
 */
function followersOf(shard, cluster) {
  const leader = leaderOf(shard, cluster);
  return shard.voters.filter((voter) => voter !== leader);
}

/**
 * Draws one shard.
 *
 * @param {Shard} shard
 * @param {number} start part of the circle before this shard
 * @param {number} size part of the circle that it takes
 * @param {Cluster} cluster
 */
function arcsOf(shard, start, size, cluster) {
  const others = followersOf(shard, cluster);
  const width = Math.min(followers.widthMax, (followers.outer - followers.inner) / others.length);
  const from = start + (size * gap) / 2;
  const to = start + size - (size * gap) / 2;
  /**
   * @param {string | null} id
   * @param {number} radius
   * @param {number} thickness
   */
  const arc = (id, radius, thickness) => {
    const look = id === null ? "leaderless" : isReached(id, cluster) ? "" : "away";
    return svg`<path
      class="arc ${look}"
      d=${band(from, to, radius)}
      stroke=${colorOf(cluster.nodes, id)}
      stroke-width=${thickness}
    />`;
  };
  return svg`${arc(leaderOf(shard, cluster), leaders.radius, leaders.width)}
    ${others.map((id, at) => arc(id, followers.outer - width * (at + 0.5), width - 1.5))}`;
}

/**
 * Draws a new shard that has no keys yet.
 *
 * @param {Sector} sector
 */
function emptySector({ start, size }) {
  const path = band(start + (size * gap) / 2, start + size - (size * gap) / 2, leaders.radius);
  return svg`<path class="arc empty" d=${path} stroke-width=${leaders.width} />`;
}

/** @param {Sector} sector */
function numberOf({ id, start, size }) {
  const [x, y] = place(start + size / 2, 101).split(" ");
  return svg`<text class="center number" x=${x} y=${y} dy="3">${id}</text>`;
}

/**
 * Marks the moving part of the donor's sector, and draws its way to the taker inside the ring.
 *
 * @param {ArcMove} move
 * @param {readonly Sector[]} sectors
 */
function moveView({ from_shard: from, to_shard: to, arcs }, sectors) {
  const [donor, taker] = [from, to].map((id) => sectors.find((sector) => sector.id === id));
  if (donor === undefined || taker === undefined) {
    return nothing;
  }
  const share = arcs.reduce((sum, { first, last }) => sum + (last - first + 1) / 2 ** 32, 0);
  const end = donor.start + donor.size * (1 - gap / 2);
  const start = end - Math.min(share, donor.size * (1 - gap));
  const [origin, target] = [(start + end) / 2, taker.start + taker.size / 2];
  const radius = followers.inner - 6;
  const isClockwise = (target - origin + 1) % 1 < 0.5;
  const way = `M${place(origin, leaders.radius - leaders.width / 2)}L${place(origin, radius)}A${radius} ${radius} 0 0 ${Number(isClockwise)} ${place(target, radius)}L${place(target, leaders.radius)}`;
  const [x, y] = place(target, leaders.radius).split(" ");
  return svg`<path class="arc moving" d=${band(start, end, leaders.radius)} stroke-width=${leaders.width} />
    <path class="way" d=${way} />
    <circle class="target" cx=${x} cy=${y} r="3" />`;
}

/**
 * Returns the path along a circle between two places.
 *
 * @param {number} from
 * @param {number} to
 * @param {number} radius
 */
function band(from, to, radius) {
  return `M${place(from, radius)}A${radius} ${radius} 0 ${to - from > 0.5 ? 1 : 0} 1 ${place(to, radius)}`;
}

/**
 * Returns the coordinates of a place on a circle. The circle begins at the top.
 *
 * @param {number} part
 * @param {number} radius
 */
function place(part, radius) {
  const angle = 2 * Math.PI * part - Math.PI / 2;
  return `${(radius * Math.cos(angle)).toFixed(2)} ${(radius * Math.sin(angle)).toFixed(2)}`;
}
