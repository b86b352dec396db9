import { Prng } from "../support/prng.ts";
import type { ClientScenario } from "../workload/client.ts";

/** The kinds of faults that a run with real processes can have. */
export const faultKinds = [
  "kill",
  "kill-all",
  "term",
  "pause",
  "partition",
  "one-way",
  "delay",
  "loss",
  "cut",
  "disk-full",
] as const;
export type FaultKind = (typeof faultKinds)[number];

/** The kinds of faults that need proxies between the nodes. The proxies only work on Linux. */
export const networkKinds: readonly FaultKind[] = ["partition", "one-way", "delay", "loss", "cut"];

/** The kinds of faults that a container engine can cause. */
export const containerKinds: readonly FaultKind[] = [
  "kill",
  "kill-all",
  "term",
  "pause",
  "partition",
];

/**
 * The plan of one run. The seed determines all its random choices. The victims of faults also
 * depend on the state of the cluster, so two runs of one seed differ.
 */
export interface Plan {
  readonly seed: number;
  readonly kinds: readonly FaultKind[];
  /** Time for which clients send requests. */
  readonly seconds: number;
  readonly nodes: number;
  readonly shards: number;
  readonly replicationFactor: number;
  /**
   * Number of applied entries that stay in a log. It is small, so that a node needs a snapshot
   * after an absence.
   */
  readonly retainedEntries: number;
  /** Size of the long log. With 0, a node that was away needs snapshots. */
  readonly logDiskBytes: number;
  readonly snapshotChunkBytes: number;
  /** Whether the run uses the three containers of docker-compose.yml instead of processes. */
  readonly isInContainers: boolean;
  readonly usesProxies: boolean;
  readonly usesSmallDisks: boolean;
  readonly clients: ClientScenario;
  readonly watchers: number;
  /** Number of writes that fill caches and logs before the clients start. See ballast.ts. */
  readonly ballastWrites: number;
  /** Number of keys that the cluster has before the clients start. See stored-keys.ts. */
  readonly storedKeys: number;
}

/**
 * Minimum duration of a run that also checks whether processes grow. Such a run starts with full
 * caches.
 */
export const soakSecondsMin = 600;

/**
 * Fractions of a run in which no faults happen, at its start and at its end. The fraction at the
 * start is longer, because new processes are slow until their code is compiled.
 */
export const calmShares = { before: 0.2, after: 0.1 };

/** Returns the plan of a seed. `kinds` are the faults that may happen. */
export function drawPlan(seed: number, kinds: readonly FaultKind[], seconds: number): Plan {
  const random = new Prng(seed);
  const nodes = random.pick([3, 3, 5]);
  return {
    seed,
    kinds,
    seconds,
    nodes,
    shards: random.pick([2, 4, 8]),
    replicationFactor: nodes === 5 ? random.pick([3, 5]) : 3,
    retainedEntries: random.pick([100, 1000, 20_000]),
    logDiskBytes: new Prng(seed ^ 0x1095).pick([0, 2 ** 30]),
    snapshotChunkBytes: random.pick([4096, 262_144]),
    isInContainers: false,
    usesProxies: kinds.some((kind) => networkKinds.includes(kind)),
    usesSmallDisks: kinds.includes("disk-full"),
    clients: {
      count: random.between(8, 10),
      thinkMs: random.pick([8, 15]),
      keys: random.between(2, 4),
      timeoutMs: random.pick([800, 1500, 3000]),
      weights: { register: 5, counter: 2, text: 2, pair: 2, lock: 1, ttl: 1, retry: 2, queue: 2 },
      usesLeases: random.chance(0.5),
    },
    watchers: random.between(3, 6),
    ballastWrites: seconds >= soakSecondsMin ? 150_000 : 0,
    storedKeys: 0,
  };
}

/** Returns the same plan for a cluster that begins with this number of keys. */
export function withStoredKeys(plan: Plan, storedKeys: number): Plan {
  // In tiny chunks, the snapshot of a large shard would outlast many faults.
  const snapshotChunkBytes = storedKeys > 100_000 ? 262_144 : plan.snapshotChunkBytes;
  return { ...plan, storedKeys, snapshotChunkBytes };
}

/** Returns the same plan for the containers of docker-compose.yml. */
export function inContainers(plan: Plan): Plan {
  return {
    ...plan,
    isInContainers: true,
    nodes: 3,
    shards: 8,
    replicationFactor: 3,
    usesProxies: false,
    usesSmallDisks: false,
  };
}

/** Returns the maximum number of nodes that may fail at once. Every shard must keep a quorum. */
export function victimsMax({ replicationFactor }: Plan): number {
  return Math.floor((replicationFactor - 1) / 2);
}

/** Returns all kinds in random order, then all kinds in a new random order, without end. */
export function* inRounds<Kind>(kinds: readonly Kind[], random: Prng): Generator<Kind, never> {
  for (;;) {
    yield* random.sample(kinds, kinds.length);
  }
}
