import { ApiError, getJson, identity, may, openStream, storeToken } from "./api.js";
import { ratesBetween, totalBetween } from "./rates.js";
import { sharesOf } from "./shares.js";
import { conditionOf, isUp } from "./verdict.js";

/**
 * @import { Access, Backups, Health, ShardSize, Tokens } from "./api.js"
 * @import { Cluster, ClusterEvent, Job, Loads, Namespace } from "./api.js"
 * @import { Rates } from "./rates.js"
 *
 * @typedef {{ at: number, total: Rates, nodes: Map<string, Rates> }} Sample
 */

/** Interval at which the page looks for readings that are due. */
const tickMs = 100;
/** Interval at which the page is drawn without news, so that views can renew what they show. */
const redrawMs = 1000;
/** Time after which the node of this page counts as silent. */
const patienceMs = 5000;
/** Time for which the page reads more often after a node or a leader has changed. */
const hurryMs = 2500;
const samplesMax = 180;
const eventsMax = 200;
let changedAt = -Infinity;
/** Number of answers in a row that have lacked the size of a shard. */
let incompleteSizes = 0;
/** @type {{ close: () => void } | null} */
let eventStream = null;

/** All that the page knows about the cluster. Views read it; only this file changes it. */
export const state = {
  /**
   * The permissions of the user. Null until the node has answered.
   *
   * @type {Access | null}
   */
  access: null,
  /**
   * Why the node does not accept the current token. Empty if there is no token, null if the node
   * accepts the requests of this page.
   *
   * @type {string | null}
   */
  refusal: null,
  /** @type {Cluster | null} */
  cluster: null,
  /**
   * The verdict of the node, or the reason why the page has none.
   *
   * @type {Health | string}
   */
  health: "Connecting",
  /**
   * The part of the ring that each shard owns, and the version of the cluster map that says so.
   *
   * @type {{ epoch: string, shares: Map<number, number> }}
   */
  ring: { epoch: "", shares: new Map() },
  /** @type {Loads | null} */
  loads: null,
  /**
   * The release that each node has last reported.
   *
   * @type {Map<string, string>}
   */
  releases: new Map(),
  /**
   * The last known size of each shard. `isOld` unless a working leader has just told it.
   *
   * @type {Map<number, { keys: number, bytes: number, isOld: boolean }>}
   */
  sizes: new Map(),
  /** @type {Sample[]} */
  samples: [],
  /** @type {Job[]} */
  jobs: [],
  /** @type {Namespace[]} */
  namespaces: [],
  /** @type {Backups | null} */
  backups: null,
  /**
   * Newest first.
   *
   * @type {(ClusterEvent & { id: string })[]}
   */
  events: [],
  /**
   * Why the node of this page refuses to show the cluster. Empty if it is silent, null if it works.
   *
   * @type {string | null}
   */
  failure: null,
  /** Time of day of its last answer. */
  seenAt: "",
};

/** Returns the name of the present view, which is empty for the view of the cluster. */
let viewName = () => "";
/** Returns whether the user has entered a value that is not saved yet. */
let hasUnsaved = () => false;

const isOperator = () => may(state.access, "metrics");
const isHurried = () => performance.now() - changedAt < hurryMs;
/** @param {string[]} views */
const shows = (...views) => isOperator() && views.includes(viewName());

/**
 * Something that the page reads again and again. `everyMs` returns false while it is not needed.
 *
 * @param {() => Promise<void>} read
 * @param {() => number | false} everyMs
 */
function reading(read, everyMs) {
  return { read, everyMs, startedAt: -Infinity, isRunning: false };
}

/** Events announce most changes, so the intervals are long. */
const readings = {
  cluster: reading(readCluster, () =>
    isHurried() ? 300 : !isOperator() ? 800 : state.failure === null ? 2000 : 1000,
  ),
  access: reading(readAccess, () => 30_000),
  health: reading(readHealth, () => {
    const isWell = typeof state.health !== "string" && state.health.is_healthy;
    return isOperator() && (isHurried() ? 300 : isWell ? 10_000 : 3000);
  }),
  loads: reading(readLoads, () => shows("") && (state.samples.length === 0 ? 1000 : 3000)),
  sizes: reading(readSizes, () => shows("") && ([5000, 500, 1000, 2000][incompleteSizes] ?? 5000)),
  ring: reading(
    readRing,
    () => viewName() === "" && state.ring.epoch !== state.cluster?.epoch && 1000,
  ),
  jobs: reading(readJobs, () => shows("") && (hasRunningJob() ? 1000 : 30_000)),
  backups: reading(readBackups, () => shows("", "backups") && 10_000),
  namespaces: reading(
    readNamespaces,
    () => (hasNamespaces() || state.namespaces.length > 0) && 5000,
  ),
};

/** @param {(keyof typeof readings)[]} names */
function readSoon(...names) {
  for (const name of names) {
    readings[name].startedAt = -Infinity;
  }
}

/**
 * Reads what the present view shows, and listens to the events of the cluster. A hidden page costs
 * the node nothing.
 *
 * @param {() => void} onChange called after each change of `state`, and every second
 * @param {() => string} view returns the name of the present view
 * @param {() => boolean} unsaved returns whether a reload would lose input
 */
export function follow(onChange, view, unsaved) {
  viewName = view;
  hasUnsaved = unsaved;
  /** @param {ReturnType<typeof reading>} each */
  const run = async (each) => {
    each.isRunning = true;
    each.startedAt = performance.now();
    await each.read().catch((error) => fail(error, each === readings.cluster));
    each.isRunning = false;
    onChange();
  };
  const tick = () => {
    if (document.hidden || !shows("")) {
      eventStream?.close();
      eventStream = null;
    } else if (state.refusal === null) {
      eventStream ??= listen(onChange);
    }
    // If the node has refused a request, send no more until the user enters another token. The node
    // counts refused requests, and operators are alerted when there are many.
    if (document.hidden || state.refusal !== null) {
      return;
    }
    const isAnswered = state.cluster !== null && state.failure === null;
    for (const each of isAnswered ? Object.values(readings) : [readings.cluster]) {
      const everyMs = each.everyMs();
      if (everyMs !== false && !each.isRunning && performance.now() - each.startedAt >= everyMs) {
        void run(each);
      }
    }
  };
  setInterval(tick, tickMs);
  document.addEventListener("visibilitychange", tick);
  setInterval(() => document.hidden || onChange(), redrawMs);
  tick();
}

/**
 * Handles a failed reading. The page keeps what it knows, and only the reading of the cluster
 * decides whether the node answers.
 *
 * @param {unknown} error
 * @param {boolean} isOfCluster
 */
function fail(error, isOfCluster) {
  const status = error instanceof ApiError ? error.status : null;
  if (error instanceof ApiError && status === 401) {
    if (state.access !== null) {
      useToken(null);
    }
    const kept = hasUnsaved() ? "Your token has ended. Your unsaved input stays in this tab." : "";
    state.refusal = identity() === null ? kept : error.message;
  } else if (isOfCluster) {
    state.failure = error instanceof ApiError ? error.message : "";
  } else if (status === 403) {
    readSoon("access");
  } else if (status === null) {
    readSoon("cluster");
  }
}

/**
 * Replaces the token, or removes it. Reloads the page to discard everything that was read with the
 * old token, unless that would lose input.
 *
 * @param {string | null} token
 */
export function useToken(token) {
  // A browser sends no header with other characters.
  if (/[^ -~]/.test(token ?? "")) {
    state.refusal = "this token is not valid: it has a character such as a curly quote";
    return;
  }
  storeToken(token);
  if (hasUnsaved()) {
    Object.assign(state, { access: null, cluster: null, refusal: null });
    readSoon("cluster");
  } else {
    location.reload();
  }
}

async function readAccess() {
  state.access = await getJson("/v1/access", { signal: AbortSignal.timeout(patienceMs) });
}

async function readCluster() {
  if (state.access === null) {
    await readAccess();
    readings.access.startedAt = performance.now();
  }
  /** @type {Cluster} */
  const cluster = await getJson("/v1/cluster", { signal: AbortSignal.timeout(patienceMs) });
  if (state.failure !== null) {
    state.health = "Connecting";
  }
  if (state.failure !== null || (state.cluster && outline(state.cluster) !== outline(cluster))) {
    changedAt = performance.now();
    readSoon("jobs", "namespaces");
  }
  state.cluster = cluster;
  state.failure = null;
  state.seenAt = new Date().toISOString();
}

/**
 * Returns a text that changes with the map, and when a node or a shard fails or returns.
 *
 * @param {Cluster} cluster
 */
function outline(cluster) {
  const nodes = cluster.nodes.map((node) => isUp(node, cluster.node_id));
  return [cluster.epoch, nodes, cluster.shards.map((shard) => conditionOf(shard, cluster))].join();
}

async function readHealth() {
  try {
    state.health = await getJson("/v1/health");
  } catch (error) {
    state.health = "The health of the cluster is not known";
    throw error;
  }
}

async function readLoads() {
  /** @type {Loads} */
  const loads = await getJson("/v1/nodes");
  if (state.loads !== null) {
    const [total, nodes] = [totalBetween(state.loads, loads), ratesBetween(state.loads, loads)];
    state.samples.push({ at: Date.now() / 1000, total, nodes });
    state.samples.splice(0, state.samples.length - samplesMax);
  }
  state.loads = loads;
  for (const { node_id: id, load } of loads.nodes) {
    if (load !== null) {
      state.releases.set(id, load.flotilla_version);
    }
  }
}

async function readSizes() {
  /** @type {{ shards: ShardSize[] }} */
  const { shards } = await getJson("/v1/cluster/sizes").catch((error) => {
    state.sizes.forEach((size) => (size.isOld = true));
    throw error;
  });
  const before = state.sizes;
  state.sizes = new Map();
  for (const { shard, key_count: keys, size_bytes: bytes, is_estimate: isEstimate } of shards) {
    const old = before.get(shard);
    if (keys !== null && bytes !== null) {
      state.sizes.set(shard, { keys, bytes, isOld: isEstimate || !isWorking(shard) });
    } else if (old !== undefined) {
      state.sizes.set(shard, { ...old, isOld: true });
    }
  }
  incompleteSizes = shards.some(({ key_count: keys }) => keys === null) ? incompleteSizes + 1 : 0;
}

/** @param {number} id */
function isWorking(id) {
  const { cluster } = state;
  return (
    cluster?.shards.some((it) => it.shard === id && conditionOf(it, cluster) === "working") === true
  );
}

async function readRing() {
  /** @type {Tokens} */
  const tokens = await getJson("/v1/cluster/tokens");
  state.ring = { epoch: tokens.epoch, shares: sharesOf(tokens) };
}

/** Returns whether a job runs, according to the list of jobs or to the findings. */
export function hasRunningJob() {
  const { jobs, health } = state;
  return (
    jobs.some((job) => job.state === "running" || job.state === "cancelling") ||
    (typeof health !== "string" && health.findings.some(({ code }) => code.startsWith("job_")))
  );
}

async function readJobs() {
  /** @type {{ jobs: Job[] }} */
  const { jobs } = await getJson("/v1/jobs");
  state.jobs = jobs;
}

async function readBackups() {
  state.backups = await getJson("/v1/backups");
}

function hasNamespaces() {
  const shards = state.cluster?.shards ?? [];
  return may(state.access, "admin") && shards.some(({ namespace }) => namespace !== undefined);
}

async function readNamespaces() {
  /** @type {{ namespaces: Namespace[] }} */
  const { namespaces } = hasNamespaces()
    ? await getJson("/v1/namespaces?consistency=stale")
    : { namespaces: [] };
  state.namespaces = namespaces;
}

/** Reads the cluster and its jobs at once, after the user has changed something. */
export function refresh() {
  readSoon("cluster", "jobs", "health");
}

/**
 * Lists the events of the node that answers. Each connection replaces the list, because a load
 * balancer may choose another node, which has other ids for the same events.
 *
 * @param {() => void} onEvent
 */
function listen(onEvent) {
  let isFirst = true;
  return openStream(
    "/v1/events?copies=1",
    ({ name, id, data }) => {
      if (name !== "message") {
        return;
      }
      /** @type {ClusterEvent} */
      const event = JSON.parse(data);
      state.events = [{ id, ...event }, ...(isFirst ? [] : state.events.slice(0, eventsMax - 1))];
      isFirst = false;
      if (event.kind.startsWith("backup_")) {
        readSoon("backups", "health");
      } else if (event.kind.startsWith("job_")) {
        refresh();
      } else if (!/^(prefix|transactions)_/.test(event.kind)) {
        readSoon("cluster");
      }
      onEvent();
    },
    {
      onRestart: () => (isFirst = true),
      // The stream ends with the process of the node, long before the next reading would fail.
      onBreak: () => readSoon("cluster"),
    },
  );
}
