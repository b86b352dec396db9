import type { RaftOptions } from "../../../cluster/raft/options.ts";
import { NodeId } from "../../../cluster/types.ts";
import { Prng } from "../../support/prng.ts";
import { tickUnits } from "./schedule.ts";

/**
 * The simulated world of one seed. Each seed draws its own kinds of faults and their rates (swarm
 * testing), because some bugs only appear when other faults are absent.
 *
 * Times are in time units, unless a name contains `ticks`. A tick lasts `tickUnits` time units.
 * Rates are probabilities.
 */
export interface Scenario {
  readonly seed: number;
  /** All nodes that can become members. */
  readonly nodes: readonly NodeId[];
  readonly initialVoters: readonly NodeId[];
  readonly initialLearners: readonly NodeId[];
  readonly raft: Omit<RaftOptions, "id" | "random" | "electionPriorityDelayTicks">;
  /** Duration of the phase with faults, in ticks. Afterwards, a quorum of the nodes is repaired. */
  readonly faultTicks: number;
  readonly clock: ClockScenario;
  readonly network: NetworkScenario;
  readonly disk: DiskScenario;
  readonly faults: FaultScenario;
  readonly host: HostScenario;
  readonly workload: WorkloadScenario;
}

export interface ClockScenario {
  /**
   * Maximum deviation of a node's clock. A tick lasts between `tickUnits` * (1 - drift) and
   * `tickUnits` * (1 + drift).
   */
  readonly drift: number;
  /** Probability that a tick is late by up to two ticks. */
  readonly stallRate: number;
}

export interface NetworkScenario {
  readonly lossRate: number;
  readonly duplicateRate: number;
  readonly delayMax: number;
  /** Probability that a message takes up to `slowMax` instead of `delayMax`. */
  readonly slowRate: number;
  readonly slowMax: number;
  /** Whether messages from one node to another keep their order, as on a TCP connection. */
  readonly isOrdered: boolean;
}

export interface DiskScenario {
  readonly syncMax: number;
  readonly slowRate: number;
  readonly slowMax: number;
}

export interface FaultScenario {
  /** Mean time between two faults. */
  readonly interval: number;
  /** Relative frequency of each kind of fault. 0 if this kind does not occur in this scenario. */
  readonly weights: Readonly<Record<FaultKind, number>>;
  readonly crashMax: number;
  readonly pauseMax: number;
  readonly partitionMax: number;
}

/** Name of a kind of fault. */
export type FaultKind = (typeof faultKinds)[number];
export const faultKinds = [
  "crash",
  "crashLeader",
  "crashAll",
  "wipe",
  "pause",
  "pauseLeader",
  "isolate",
  "isolateLeader",
  "partition",
  "cutOneWay",
  "cutOneLink",
  "heal",
  "desertLeader",
  "transfer",
  "campaign",
  "members",
  "membersTwice",
  "falseEvidence",
] as const;

export interface HostScenario {
  /**
   * Maximum number of applied entries that stay in the log. It is small, so that slow followers
   * need a snapshot.
   */
  readonly retainedMax: number;
  /**
   * Probability per tick that the host writes its applied state without waiting for the next write
   * of Raft.
   */
  readonly flushRate: number;
  readonly snapshotFailureRate: number;
  readonly snapshotMax: number;
  /**
   * Number of ticks without work after which a leader stops the ticks of its group. 0 means never.
   */
  readonly quiesceTicks: number;
  /**
   * Whether cluster/multiraft/members/next-configuration.ts changes the members. Otherwise, changes
   * are proposed to the leader directly.
   */
  readonly isSupervised: boolean;
  /** Whether some nodes have a lower priority in elections. */
  readonly hasPriorities: boolean;
}

export interface WorkloadScenario {
  /** Mean time between two operations of clients. */
  readonly interval: number;
  readonly payloadMax: number;
  /** Fraction of operations that are reads. */
  readonly readRate: number;
  /**
   * Fraction of reads that use leases. It is 0 if clocks are too inaccurate for leases.
   */
  readonly leaseRate: number;
  /** Probability that clients pause for `silenceMax` before their next operation. */
  readonly silenceRate: number;
  readonly silenceMax: number;
}

const nodesMax = 7;

/** Draws the scenario of a seed. */
export function drawScenario(seed: number): Scenario {
  const random = new Prng(seed);
  const nodes = Array.from({ length: nodesMax }, (_, position) => NodeId(`n${position + 1}`));
  const size = random.pick([1, 2, 3, 3, 3, 3, 4, 5, 5, 5, 6, 7]);
  const hasMemberships = random.chance(0.5);
  const universe = hasMemberships ? Math.min(nodesMax, size + random.between(1, 3)) : size;
  const learners = random.chance(0.2) && universe > size ? 1 : 0;
  const driftKind = random.pick(["none", "small", "small", "wild"] as const);
  const hasFalseEvidence = random.chance(0.25);
  const isSleepy = random.chance(0.25);
  const mayLease = driftKind !== "wild";
  return {
    seed,
    nodes: nodes.slice(0, universe),
    initialVoters: nodes.slice(0, size),
    initialLearners: nodes.slice(size, size + learners),
    raft: drawRaft(random),
    faultTicks: random.between(300, 900),
    clock: {
      drift: { none: 0, small: 0.04, wild: 0.3 }[driftKind],
      stallRate: random.pick([0, 0, 0.02, 0.1]),
    },
    network: drawNetwork(random),
    disk: {
      syncMax: random.pick([5, 20, 60]),
      slowRate: random.pick([0, 0, 0.02, 0.1]),
      slowMax: random.pick([3, 10, 25]) * tickUnits,
    },
    faults: drawFaults(random, hasMemberships, hasFalseEvidence),
    host: {
      retainedMax: random.pick([0, 3, 10, 40]),
      flushRate: random.pick([0.02, 0.2, 0.6]),
      snapshotFailureRate: random.pick([0, 0.1, 0.4]),
      snapshotMax: random.pick([50, 300, 1500]),
      quiesceTicks: isSleepy ? random.between(4, 12) : 0,
      isSupervised: random.chance(0.5),
      hasPriorities: random.chance(0.2),
    },
    workload: {
      interval: random.pick([30, 60, 100, 200]),
      payloadMax: random.pick([12, 40, 120]),
      readRate: random.pick([0.1, 0.35, 0.6]),
      leaseRate: mayLease ? random.pick([0, 0.4, 0.8]) : 0,
      silenceRate: isSleepy ? 0.15 : random.pick([0, 0, 0.01]),
      silenceMax: random.pick([30, 60]) * tickUnits,
    },
  };
}

function drawRaft(random: Prng): Scenario["raft"] {
  const electionTicks = random.between(8, 12);
  return {
    electionTicks,
    electionJitterTicks: random.between(4, 10),
    heartbeatTicks: random.between(1, 3),
    fastElectionJitterTicks: random.between(0, 3),
    inflightMessagesMax: random.pick([1, 2, 4, 16]),
    inflightBytesMax: random.pick([64, 512, 8192]),
    appendBytesMax: random.pick([16, 200, 2000]),
    uncommittedBytesMax: random.pick([300, 2000, 8000]),
    pendingReadsMax: random.pick([2, 8, 64]),
    leaseMarginTicks: random.between(3, 4),
  };
}

function drawNetwork(random: Prng): NetworkScenario {
  return {
    lossRate: random.pick([0, 0, 0.02, 0.1, 0.25]),
    duplicateRate: random.pick([0, 0, 0.05, 0.2]),
    delayMax: random.pick([10, 50, 150]),
    slowRate: random.pick([0, 0, 0.02, 0.1]),
    slowMax: random.pick([5, 20, 60]) * tickUnits,
    isOrdered: random.chance(0.4),
  };
}

function drawFaults(
  random: Prng,
  hasMemberships: boolean,
  hasFalseEvidence: boolean,
): FaultScenario {
  const draw = (share: number): number => (random.chance(share) ? random.between(1, 6) : 0);
  return {
    interval: random.pick([3, 6, 12, 25]) * tickUnits,
    weights: {
      crash: draw(0.6),
      crashLeader: draw(0.5),
      crashAll: draw(0.2) / 4,
      wipe: draw(0.35),
      pause: draw(0.4),
      pauseLeader: draw(0.4),
      isolate: draw(0.4),
      isolateLeader: draw(0.4),
      partition: draw(0.5),
      cutOneWay: draw(0.4),
      cutOneLink: draw(0.4),
      heal: draw(0.9),
      desertLeader: draw(0.5),
      transfer: draw(0.4),
      campaign: draw(0.2),
      members: hasMemberships ? random.between(3, 10) : 0,
      membersTwice: hasMemberships ? draw(0.4) : 0,
      falseEvidence: hasFalseEvidence ? random.between(1, 6) : 0,
    },
    crashMax: random.pick([5, 20, 60]) * tickUnits,
    pauseMax: random.pick([6, 30, 60]) * tickUnits,
    partitionMax: random.pick([20, 60, 200]) * tickUnits,
  };
}
