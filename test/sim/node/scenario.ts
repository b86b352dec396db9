import { lowestServedLevel, newestFeatureLevel } from "../../../cluster/feature-level.ts";
import type { NodeId } from "../../../cluster/types.ts";
import { type Config, defaultConfig } from "../../../server/base/config/config.ts";
import { Prng } from "../../support/prng.ts";
import type { JobFault } from "./job-faults.ts";
import type { ClientScenario } from "../../workload/client.ts";

/** Name of a kind of fault. */
export type FaultKind = (typeof faultKinds)[number];
export const faultKinds = [
  "kill",
  "killLeader",
  "power",
  "powerAll",
  "restart",
  "stopTogether",
  "pause",
  "pauseLeader",
  "stallLeader",
  "isolate",
  "isolateLeader",
  "partition",
  "strand",
  "oneWay",
  "link",
  "heal",
  "resetLink",
  "slowDisk",
  "fullDisk",
  "rot",
  "wipe",
  "diverge",
  "transfer",
  "storm",
  "move",
  "upgrade",
  "downgrade",
  "drain",
  "oldDirectory",
  "impostor",
  "changeAddresses",
  "leave",
  "undrain",
  "cancelJob",
  "lateStep",
  "rejectLeader",
  "oldCopy",
] as const;

/**
 * The simulated cluster of one seed. Each seed draws which kinds of faults exist and how frequent
 * they are (swarm testing), because some bugs only show when other faults are absent. Times are in
 * milliseconds, rates are probabilities.
 */
export interface Scenario {
  readonly seed: number;
  readonly nodes: number;
  readonly shards: number;
  readonly replicationFactor: number;
  readonly tickMs: number;
  readonly electionTicks: number;
  readonly electionJitterTicks: number;
  readonly heartbeatTicks: number;
  readonly retainedEntries: number;
  /**
   * Maximum size of the applied entries that a node keeps in its log. The journal grows to several
   * times this size before the node rewrites the logs of idle shards.
   */
  readonly retainedBytes: number;
  /** Maximum size of a node's long log. Members need snapshots if it is small or 0. */
  readonly logDiskBytes: number;
  readonly rowCacheBytes: number;
  /** Maximum deviation of a clock's speed. Clocks run at 1 - drift to 1 + drift. */
  readonly drift: number;
  readonly network: NetworkScenario;
  /** Maximum duration of a write while the disk is not slow. */
  readonly diskMs: number;
  readonly faultMs: number;
  /** Average time between two faults. */
  readonly faultEveryMs: number;
  readonly weights: Readonly<Record<FaultKind, number>>;
  /**
   * Number of processes that are killed while the cluster is being founded. Some of them also lose
   * their data.
   */
  readonly foundingFaults: number;
  readonly clients: ClientScenario;
  readonly watchers: number;
  readonly takesBackups: boolean;
  /** `steady`: clients need a token. `changing`: users and tokens also change all the time. */
  readonly access: "open" | "steady" | "changing";
  /** Number of nodes that start with the previous release. */
  readonly oldNodes: number;
  /** Time without contact to a node after which its replicas are replaced. */
  readonly replaceAfterMs: number;
  /** The `--machine` of each node that has one. */
  readonly machines?: Readonly<Record<string, string>>;
}

export interface NetworkScenario {
  readonly delayMs: number;
  readonly lossRate: number;
  readonly duplicateRate: number;
  /** Probability that a frame takes up to `slowMs` instead of `delayMs`. */
  readonly slowRate: number;
  readonly slowMs: number;
  /** Whether messages from one node to another keep their order, as on a TCP connection. */
  readonly isOrdered: boolean;
}

/** Returns the random cluster of a seed. */
export function drawScenario(seed: number): Scenario {
  const random = new Prng(seed);
  const nodes = random.pick([1, 2, 3, 3, 3, 3, 4, 5, 5]);
  const isCalm = random.chance(0.1);
  // Properties that were added later use separate random numbers. So old seeds still lead to almost
  // the same runs.
  const late = new Prng(seed ^ 0x1a7e);
  const levels = new Prng(seed ^ 0x1e7e1);
  const oldNodes = levels.pick([0, 0, nodes, levels.between(0, nodes + 1)]);
  return {
    seed,
    nodes,
    shards: random.between(1, 4),
    replicationFactor: random.pick([1, 2, 3, 3, 3, 3, 5]),
    tickMs: random.pick([10, 20, 50]),
    electionTicks: random.between(8, 14),
    electionJitterTicks: random.between(4, 10),
    heartbeatTicks: random.between(1, 3),
    retainedEntries: random.pick([4, 10, 40, 200]),
    retainedBytes: new Prng(seed ^ 0x10a1).pick([300, 2_000, 1_000_000]),
    logDiskBytes: new Prng(seed ^ 0x1095).pick([0, 1, 20_000, 2_000_000, 2_000_000]),
    rowCacheBytes: 64 * 1024,
    drift: random.pick([0, 0.001, 0.01]),
    network: drawNetwork(random),
    diskMs: random.pick([0.5, 2, 8]),
    faultMs: random.between(5_000, 10_000),
    faultEveryMs: isCalm ? 100_000 : random.pick([150, 400, 800, 1500]),
    weights: {
      ...drawFaults(random, nodes),
      strand: late.chance(nodes > 3 ? 0.5 : 0) ? late.between(1, 6) : 0,
      upgrade: oldNodes > 0 ? levels.between(1, 8) : 0,
      downgrade: oldNodes > 0 && levels.chance(0.3) ? 1 : 0,
      stallLeader: new Prng(seed ^ 0x57a1).pick([0, 0, 1, 6]),
      stopTogether: new Prng(seed ^ 0x5709).pick([0, 0, 0, 1, 4]),
      rejectLeader: new Prng(seed ^ 0x4e1).pick([0, 0, 1, 5]),
      oldCopy: new Prng(seed ^ 0x01dc).pick([0, 0, 2, 5]),
      ...drawIdentityFaults(seed),
      ...drawJobFaults(seed),
    },
    foundingFaults: Math.max(0, new Prng(seed ^ 0xf0d).between(-3, 4)),
    clients: {
      count: random.between(3, 7),
      thinkMs: random.pick([3, 15, 60]),
      keys: random.between(1, 3),
      timeoutMs: drawPatience(late, random.pick([400, 1200, 2500])),
      weights: { ...drawWork(random), queue: new Prng(seed ^ 0x9e0e).pick([0, 0, 2, 5]) },
      usesLeases: random.chance(0.5),
    },
    watchers: random.between(0, 3),
    takesBackups: new Prng(seed ^ 0xbac).chance(0.5),
    access: new Prng(seed ^ 0xacce).pick([
      "open",
      "open",
      "open",
      "steady",
      "changing",
      "changing",
    ]),
    oldNodes,
    replaceAfterMs: new Prng(seed ^ 0xdead).pick([300_000, 300_000, 3000, 1000]),
  };
}

/** Returns the settings of one node. */
export function configOf(scenario: Scenario, nodeId: NodeId, own: Partial<Config>): Config {
  const isOld = own.join === undefined && Number(nodeId.slice(1)) <= scenario.oldNodes;
  return defaultConfig({
    nodeId,
    featureLevel: isOld ? lowestServedLevel : newestFeatureLevel,
    shards: scenario.shards,
    replicationFactor: scenario.replicationFactor,
    tickMs: scenario.tickMs,
    electionTicks: scenario.electionTicks,
    electionJitterTicks: scenario.electionJitterTicks,
    heartbeatTicks: scenario.heartbeatTicks,
    logRetainedEntries: scenario.retainedEntries,
    logRetainedBytes: scenario.retainedBytes,
    logDiskBytes: scenario.logDiskBytes,
    snapshotChunkBytes: 700,
    rowCacheBytes: scenario.rowCacheBytes,
    replaceAfterMs: scenario.replaceAfterMs,
    machine: scenario.machines?.[nodeId] ?? null,
    ...own,
  });
}

/**
 * Returns the cluster of a seed in which one replica's state is changed on purpose. The scenario
 * has no other faults that lose data or require a snapshot. Otherwise, the wrong state could reach
 * a majority, and would then count as correct.
 */
export function drawOddScenario(seed: number): Scenario {
  const scenario = drawScenario(seed);
  return {
    ...scenario,
    nodes: Math.max(3, scenario.nodes),
    replicationFactor: Math.max(3, scenario.replicationFactor),
    retainedEntries: 1_000_000,
    retainedBytes: 1_000_000_000,
    faultEveryMs: Math.min(800, scenario.faultEveryMs),
    weights: { ...scenario.weights, rot: 0, wipe: 0, move: 0, impostor: 0, diverge: 6 },
    foundingFaults: 0,
  };
}

/**
 * Returns the timeout of client requests. Some clients have a short timeout, so they send several
 * requests to a paused process while another node already leads.
 */
function drawPatience(random: Prng, usualMs: number): number {
  return random.chance(0.25) ? 120 : usualMs;
}

function drawNetwork(random: Prng): NetworkScenario {
  return {
    delayMs: random.pick([0.3, 2, 15]),
    lossRate: random.pick([0, 0, 0.01, 0.05, 0.15]),
    duplicateRate: random.pick([0, 0, 0.02, 0.1]),
    slowRate: random.pick([0, 0, 0.02, 0.1]),
    slowMs: random.pick([30, 200, 800]),
    isOrdered: random.chance(0.4),
  };
}

type IdentityFault = "drain" | "oldDirectory" | "impostor" | "changeAddresses";

function drawIdentityFaults(seed: number): Pick<Scenario["weights"], IdentityFault> {
  const random = new Prng(seed ^ 0x1d);
  const draw = (share: number): number => (random.chance(share) ? random.between(1, 4) : 0);
  return {
    drain: draw(0.2),
    oldDirectory: draw(0.3),
    impostor: draw(0.2),
    changeAddresses: draw(0.2) / 2,
  };
}

function drawJobFaults(seed: number): Pick<Scenario["weights"], JobFault> {
  const random = new Prng(seed ^ 0x10b);
  const draw = (share: number): number => (random.chance(share) ? random.between(1, 5) : 0);
  return {
    leave: draw(0.4),
    undrain: draw(0.4),
    cancelJob: draw(0.3),
    lateStep: draw(0.4),
  };
}

type LaterFault =
  | JobFault
  | IdentityFault
  | "strand"
  | "upgrade"
  | "downgrade"
  | "stallLeader"
  | "stopTogether"
  | "rejectLeader"
  | "oldCopy";

function drawFaults(random: Prng, nodes: number): Omit<Scenario["weights"], LaterFault> {
  const draw = (share: number): number => (random.chance(share) ? random.between(1, 6) : 0);
  return {
    kill: draw(0.5),
    killLeader: draw(0.5),
    power: draw(0.4),
    powerAll: draw(0.3) / 3,
    restart: draw(0.3),
    pause: draw(0.3),
    pauseLeader: draw(0.4),
    isolate: draw(0.3),
    isolateLeader: draw(0.4),
    partition: draw(0.4),
    oneWay: draw(0.4),
    link: draw(0.4),
    heal: draw(0.9),
    resetLink: draw(0.3),
    slowDisk: draw(0.3),
    fullDisk: draw(0.25),
    rot: nodes >= 3 ? draw(0.3) : 0,
    wipe: nodes >= 3 ? draw(0.3) : 0,
    diverge: 0,
    transfer: draw(0.4),
    storm: draw(0.3),
    move: draw(0.3),
  };
}

function drawWork(random: Prng): Omit<ClientScenario["weights"], "queue"> {
  const draw = (share: number): number => (random.chance(share) ? random.between(1, 4) : 0);
  return {
    register: random.between(2, 5),
    counter: draw(0.5),
    text: draw(0.5),
    pair: draw(0.5),
    lock: draw(0.4),
    ttl: draw(0.4),
    retry: draw(0.4),
  };
}
