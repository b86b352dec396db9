import { inspect } from "node:util";
import { type LargeLimits, largeLimits } from "../../server/data/large/large-limits.ts";
import { Prng } from "../support/prng.ts";
import type { PartMaker, Plan } from "./engine/part.ts";
import { run, type RunResult, totalsOf } from "./engine/run.ts";
import { drawOddScenario, drawScenario, faultKinds, type Scenario } from "./node/scenario.ts";
import { runSecondFaults } from "./node/second-faults.ts";
import { Trace } from "./node/trace.ts";
import { runSeed as runHistories } from "./archive/run.ts";
import { Archiving } from "./parts/archive.ts";
import { owners } from "./parts/arcs.ts";
import { Backups } from "./parts/backups.ts";
import { Bulk } from "./parts/bulk.ts";
import { Disaster, type Manner } from "./parts/disaster.ts";
import { Expiry, wrongWallClocks } from "./parts/expiry.ts";
import { drains, factor, joins, shards } from "./parts/jobs.ts";
import { keys } from "./parts/keys.ts";
import { large } from "./parts/large.ts";
import { flippedBits } from "./parts/flipped-bits.ts";
import { leaders } from "./parts/leaders.ts";
import { drawMachines, sharedMachines } from "./parts/machines.ts";
import { NamespaceWork, tenants } from "./parts/namespaces.ts";
import { access, copyFaults, laggard, loads, nemesis, randomHarms } from "./parts/node-faults.ts";
import { Queues } from "./parts/queues.ts";
import { reads, writers } from "./parts/reads.ts";
import { repeats } from "./parts/repeats.ts";
import { prefixRestores, WholeRestore } from "./parts/restores.ts";
import { heldLocks } from "./parts/revivals.ts";
import { silence } from "./parts/silence.ts";
import { slowDisks } from "./parts/slow-disks.ts";
import { pages } from "./parts/pages.ts";
import { snapshotLists } from "./parts/snapshots.ts";
import { type Legacy, Standby } from "./parts/standby.ts";
import { type ProcedureName, StepFaults, stepsOf } from "./parts/step-faults.ts";
import { Transactions } from "./parts/transactions.ts";
import { watches } from "./parts/watches.ts";
import { Violation } from "./violation.ts";

const backups: PartMaker = (stage) => new Backups(stage);
/** The archives that runs have left, by their plans. */
const legacies = new WeakMap<Plan, Legacy>();
const archiving =
  (deletes: boolean): PartMaker =>
  (stage) =>
    new Archiving(stage, (it) => legacies.set(stage.plan, it), deletes);
const archive = archiving(false);
const namespaces: PartMaker = (stage) => new NamespaceWork(stage);
const wholeRestore: PartMaker = (stage) => new WholeRestore(stage);
const queues: PartMaker = (stage) =>
  new Queues(stage, new Prng(stage.scenario.seed ^ 0x70b ^ stage.generations.length));
const bulk: PartMaker = (stage) =>
  new Bulk(stage, new Prng(stage.scenario.seed ^ 0xb01c ^ stage.generations.length));
const expiry: PartMaker = (stage) =>
  new Expiry(stage, new Prng(stage.scenario.seed ^ 0xe891 ^ stage.generations.length));
const repeated: PartMaker = (stage) =>
  repeats(stage, new Prng(stage.scenario.seed ^ 0x2e9 ^ stage.generations.length));
const steps =
  (...chosen: ProcedureName[]): PartMaker =>
  (stage) =>
    new StepFaults(stage, chosen);
const disaster =
  (manner: Manner, aims: readonly string[] = []): PartMaker =>
  (stage) =>
    new Disaster(stage, manner, aims);
const transactions =
  (conflictsFirst: boolean): PartMaker =>
  (stage) =>
    new Transactions(stage, conflictsFirst);

type Parts = readonly (PartMaker | false)[];

const noFaults = Object.fromEntries(faultKinds.map((kind) => [kind, 0])) as Scenario["weights"];
const calmNetwork = {
  delayMs: 0.3,
  lossRate: 0,
  duplicateRate: 0,
  slowRate: 0,
  slowMs: 0,
  isOrdered: true,
};
const allWork = { register: 3, counter: 1, text: 1, pair: 1, lock: 1, ttl: 2, retry: 3, queue: 3 };

/** Returns a cluster of the newest release, with a calm network and without a nemesis. */
function calmScenario(seed: number, random: Prng, own: Partial<Scenario>): Scenario {
  const timeoutMs = random.pick([600, 1500, 2500]);
  return {
    ...drawScenario(seed),
    ...{ nodes: 3, shards: random.between(1, 3), replicationFactor: 3, faultMs: 1500 },
    ...{ tickMs: 50, heartbeatTicks: 2, electionTicks: 8, electionJitterTicks: 4 },
    retainedEntries: random.pick([4, 10, 1000]),
    retainedBytes: random.pick([300, 1_000_000]),
    logDiskBytes: random.pick([0, 2_000_000]),
    rowCacheBytes: random.pick([1024, 64 * 1024]),
    ...{ drift: 0, diskMs: 1, network: calmNetwork, weights: noFaults, foundingFaults: 0 },
    ...{ access: "open", oldNodes: 0, replaceAfterMs: 300_000, watchers: 2 },
    clients: { count: 4, thinkMs: 25, keys: 2, timeoutMs, weights: allWork, usesLeases: true },
    ...own,
  };
}

/** Returns small chunks and short times, so that little simulated time has to pass. */
function drawLimits(random: Prng): LargeLimits {
  return {
    chunkBytes: random.pick([16, 50]),
    chunksInFlight: random.pick([1, 2, 4]),
    reservedChunks: random.pick([1, 4, 8]),
    ...{
      nodeChunksInFlight: 6,
      slotMs: 200,
      openMs: 600,
      retiredMs: 400,
      collectMs: 50,
      sweepMs: 500,
    },
  };
}

function planOf(scenario: Scenario, random: Prng, parts: Parts, rest: Partial<Plan> = {}): Plan {
  return {
    scenario,
    limits: drawLimits(random),
    parts: parts.filter((part) => part !== false),
    ...rest,
  };
}

function patient(scenario: Scenario, timeoutMs: number): Scenario {
  return { ...scenario, clients: { ...scenario.clients, timeoutMs } };
}

/** Draws a random subset of all parts. A new feature adds its parts here. */
function all(seed: number, random: Prng): Plan {
  // Some seeds have few parts, so that these get all the time. Others have many.
  const density = random.pick([0.3, 0.6, 1, 1.5, 1.5]);
  const has = (share: number): boolean => random.chance(share * density);
  // The sparsest seeds have one subject, and a recovery that aims closely at its steps.
  const subject = density < 0.5 ? random.pick(subjects) : null;
  const hasSubject = (name: typeof subject, share: number): boolean =>
    subject === null ? has(share) : subject === name;
  const recovers = subject !== null || random.chance(0.5);
  const restores = hasSubject("restore", 0.25);
  const reshards = hasSubject("shards", 0.5);
  const hasTenants = hasSubject("tenants", 0.2);
  const hasLarge = hasSubject("large", 0.3);
  const hasVoter = has(0.27);
  const hasReader = has(0.21);
  const scenario = wildScenario(seed, random, has, {
    // A recovery or a restore would take the administrator's token away.
    mayNeedTokens: !recovers && !restores,
    hasFixedNodes: !recovers && !hasVoter && !hasReader,
  });
  const hasTransactions = hasSubject("transactions", 0.3) && scenario.clients.weights.retry > 0;
  const procedures = (["transactions", "large", "arcs", "restores", "map"] as const).filter(() =>
    has(0.25),
  );
  const loads = ["restore_stage", "restore_load"];
  const [aims = ["job", "setReplicas"]] = random.sample(
    [
      ...(reshards ? [arcAims, arcAims, arcAims] : []),
      ...(restores ? [[...loads, "restore"], loads] : []),
      ...(hasTransactions ? [stepsOf("transactions")] : []),
      ...(hasLarge ? [stepsOf("large")] : []),
      ...(hasTenants ? [["addNamespace", "openNamespace", "removeShard"]] : []),
      ...(scenario.oldNodes > 0 ? [["raiseFeatureLevel"]] : []),
      ...(hasVoter || hasReader ? [["putNode", "job", "setReplicas"]] : []),
    ],
    1,
  );
  const parts: Parts = [
    ...[steps(...procedures), nemesis, scenario.access !== "open" && access],
    ...[restores && wholeRestore, has(0.25) && prefixRestores, has(0.3) && backups],
    ...[reshards && shards(2), reshards && owners(false), has(0.2) && factor, has(0.22) && drains],
    ...[
      hasVoter && joins("voter"),
      hasReader && joins("reader"),
      recovers && disaster(subject === null ? "mixed" : "aimed", aims),
    ],
    ...[has(hasVoter ? 0.55 : 0.3) && randomHarms, has(0.08) && copyFaults],
    ...[
      has(0.4) && keys,
      (subject !== null || has(recovers ? 0.9 : 0.4)) && writers,
      has(0.15) && reads,
      random.chance(0.6) && heldLocks,
    ],
    ...[hasTransactions && transactions(false), hasLarge && large(false)],
    ...[has(0.15) && namespaces, hasTenants && tenants, has(0.3) && watches],
  ];
  const distant = new Prng(seed ^ 0xd157).chance(0.15) && leaders;
  const flips = !recovers && !parts.includes(factor) && new Prng(seed ^ 0xb17).chance(0.6);
  const later = laterParts(seed, density, flips);
  const placed = drawMachines(scenario);
  const machines = placed.machines !== undefined && sharedMachines;
  return planOf(placed, random, [distant, ...parts, ...later, machines], { reshapesAtEnd: true });
}

/** Draws parts with generators of their own, so that a seed's other parts stay as they are. */
function laterParts(seed: number, density: number, flips: boolean): Parts {
  const own = new Prng(seed ^ 0xfeed);
  return [
    own.chance(0.4 * density) && archive,
    own.chance(0.2 * density) && snapshotLists,
    flips && flippedBits,
    new Prng(seed ^ 0x511).chance(0.4) && silence,
    new Prng(seed ^ 0x9e0).chance(0.45 * density) && queues,
    new Prng(seed ^ 0xb01).chance(0.35 * density) && bulk,
    new Prng(seed ^ 0x2e8).chance(0.35 * density) && repeated,
    new Prng(seed ^ 0x9a6e).chance(0.5 * density) && pages,
    new Prng(seed ^ 0xe89).chance(0.3 * density) && expiry,
  ];
}

const subjects = [
  ...(["shards", "shards", "shards", "shards", "restore", "restore"] as const),
  ...(["transactions", "large", "tenants"] as const),
];

const arcAims = [
  "addShards",
  "arcs_open",
  "arcs_open",
  "arcs_open",
  "arcs_store",
  "arcs_release",
  "activate",
  "moveArcs",
  "arcs_purge",
];

/** Returns a cluster that may have old nodes, access control, a bad network and a nemesis. */
function wildScenario(
  seed: number,
  random: Prng,
  has: (share: number) => boolean,
  terms: { readonly mayNeedTokens: boolean; readonly hasFixedNodes: boolean },
): Scenario {
  const wild = drawScenario(seed);
  const nodes = random.pick([3, 3, 3, 3, 4, 4, 5]);
  const hasNemesis = has(0.35);
  const oldNodes = has(0.18) ? random.between(1, nodes) : 0;
  const some = (weight: number): number => (has(0.6) ? weight : 0);
  const weights = { ...allWork, retry: 3, lock: some(1), ttl: some(2), queue: some(3) };
  const network = { ...wild.network, lossRate: Math.min(0.01, wild.network.lossRate), slowMs: 30 };
  const faults = { ...wild.weights, rot: random.pick([0, 6, 20]), fullDisk: random.pick([0, 4]) };
  const rots = new Prng(seed ^ 0x707).chance(0.25);
  return calmScenario(seed, random, {
    ...{ nodes, oldNodes, drift: wild.drift, network: has(0.2) ? network : calmNetwork },
    ...{ faultMs: random.between(1200, 2200), faultEveryMs: oldNodes > 0 ? 150 : 300 },
    ...{ diskMs: random.pick([0.5, 1, 4]), watchers: random.between(1, 2) },
    replicationFactor: nodes === 5 ? random.pick([3, 3, 5]) : 3,
    access: terms.mayNeedTokens && oldNodes === 0 && has(0.3) ? "changing" : "open",
    replaceAfterMs: random.pick([300_000, 300_000, 300_000, 1000]),
    weights: {
      ...(hasNemesis ? faults : rots ? { ...noFaults, rot: 2, wipe: 1 } : noFaults),
      ...(!terms.hasFixedNodes && { oldDirectory: 0, impostor: 0, changeAddresses: 0 }),
      upgrade: oldNodes === 0 ? 0 : hasNemesis ? 40 : 1,
      downgrade: oldNodes > 0 && hasNemesis ? 2 : 0,
    },
    clients: {
      count: 3,
      thinkMs: 30,
      keys: 2,
      timeoutMs: random.pick([400, 1200]),
      weights,
      usesLeases: true,
    },
  });
}

function node(seed: number, _random: Prng, isOdd: boolean): Plan {
  const scenario = isOdd ? drawOddScenario(seed) : drawScenario(seed);
  const parts = [
    nemesis,
    access,
    loads,
    keys,
    watches,
    ...(scenario.takesBackups ? [backups] : []),
    laggard,
  ];
  return { scenario, limits: largeLimits, parts, disturbsFounding: true };
}

function resharding(seed: number, random: Prng): Plan {
  const kind = random.pick(["calm", "harms", "harms", "harms", "replicas", "replicas", "dead"]);
  const isCalm = kind === "calm";
  const movesReplicas = /replicas|dead/.test(kind);
  const isDead = kind === "dead";
  const scenario = calmScenario(seed, random, {
    nodes: movesReplicas ? random.pick([4, 4, 5]) : random.pick([3, 3, 4]),
    ...(isCalm && { retainedEntries: 1000, retainedBytes: 1_000_000, logDiskBytes: 2_000_000 }),
    ...(isDead && { replaceAfterMs: 1000, faultMs: 2500 }),
  });
  const parts: Parts = [
    ...[steps("arcs"), shards(4), owners(isDead), movesReplicas && drains, movesReplicas && factor],
    ...[!isCalm && random.chance(0.3) && randomHarms, random.chance(0.5) && backups],
    ...[keys, reads, transactions(false), watches, new Prng(seed ^ 0xb01).chance(0.5) && bulk],
    new Prng(seed ^ 0x2e8).chance(0.4) && repeated,
    pages,
  ];
  return planOf(isCalm ? patient(scenario, 5000) : scenario, random, parts, { isCalm });
}

/** Draws a cluster whose syncs take a third of an election timeout, or up to three. */
function slow(seed: number, random: Prng): Plan {
  const syncMs = random.pick([120, 520, 1200]);
  const isCalm = random.chance(0.3);
  const nodes = isCalm ? 3 : random.pick([3, 3, 4, 5]);
  const scenario = calmScenario(seed, random, {
    nodes,
    replicationFactor: nodes === 5 ? random.pick([3, 5]) : 3,
    faultMs: 2000 + 10 * syncMs,
  });
  const has = (share: number): boolean => !isCalm && random.chance(share);
  // The clients of `namespaces` wait for no answer. With slower disks, more of their requests are
  // open at once than the search for an order can decide.
  const etcd = syncMs < 500 ? namespaces : tenants;
  const parts: Parts = [
    ...[slowDisks(syncMs, isCalm), has(0.9) && randomHarms, keys, watches],
    ...[has(0.3) && transactions(false), has(0.2) && etcd, has(0.2) && queues],
    ...[has(0.2) && shards(1), nodes > 3 && has(0.4) && drains, has(0.2) && backups],
    // This adds no faults. It tells the checks that keys have moved.
    steps(),
  ];
  return planOf(patient(scenario, 1500 + 8 * syncMs), random, parts, { isCalm });
}

/** Draws a cluster in which crowds of keys expire. Every third one begins with old nodes. */
function expiring(seed: number, random: Prng): Plan {
  const oldNodes = random.pick([0, 0, random.between(1, 3)]);
  const scenario = calmScenario(seed, random, {
    nodes: random.pick([3, 3, 4]),
    faultMs: 3000,
    drift: random.pick([0, 0.01]),
    oldNodes,
    weights: { ...noFaults, upgrade: Math.min(1, oldNodes) },
  });
  const reshards = random.chance(0.5);
  const parts: Parts = [
    ...[steps("arcs", "transactions"), nemesis, reshards && shards(3), reshards && owners(false)],
    ...[random.chance(0.8) && randomHarms, random.chance(0.5) && wrongWallClocks, expiry],
    ...[random.chance(0.3) && watches, random.chance(0.3) && snapshotLists],
  ];
  return planOf(scenario, random, parts);
}

/** The subsets of the parts that have a name on the command line. */
export const presets = {
  all,
  node,
  resharding,
  slow,
  expiry: expiring,
  archive: (seed, random) => {
    const scenario = calmScenario(seed, random, {
      nodes: random.pick([3, 4]),
      shards: random.between(2, 3),
    });
    const parts: Parts = [
      ...[
        steps("transactions", "arcs"),
        random.chance(0.5) && randomHarms,
        random.chance(0.6) && shards(3),
      ],
      ...[
        keys,
        transactions(false),
        random.chance(0.3) && large(false),
        random.chance(0.3) && namespaces,
      ],
      ...[random.chance(0.3) && tenants, random.chance(0.3) && watches],
      ...[archiving(seed % 2 === 0), snapshotLists, pages],
    ];
    return planOf(scenario, random, parts);
  },
  recovery: (seed, random) => {
    const nodes = random.pick([3, 5, 5]);
    const own = {
      nodes,
      shards: random.pick([2, 4, 6]),
      replicationFactor: nodes === 5 ? random.pick([3, 3, 5]) : 3,
    };
    return planOf(calmScenario(seed, random, own), random, [
      disaster("alone"),
      writers,
      heldLocks,
      backups,
    ]);
  },
  transactions: (seed, random) => {
    const own = {
      nodes: random.pick([3, 3, 3, 4, 5]),
      shards: random.between(2, 4),
      faultMs: 2500,
    };
    const parts: Parts = [
      steps("transactions"),
      random.chance(0.4) && randomHarms,
      transactions(true),
      pages,
    ];
    return planOf(calmScenario(seed, random, own), random, parts);
  },
  large: (seed, random) => {
    const scenario = patient(
      calmScenario(seed, random, { nodes: random.pick([3, 3, 3, 4]) }),
      2500,
    );
    const others: Parts = [
      random.chance(0.4) && randomHarms,
      random.chance(0.3) && shards(1),
      random.chance(0.5) && backups,
    ];
    return planOf(scenario, random, [steps("large"), ...others, large(random.chance(0.25))]);
  },
  namespaces: (seed, random) => {
    const network = {
      ...drawScenario(seed).network,
      lossRate: random.pick([0, 0.01, 0.08]),
      slowMs: 200,
    };
    const own = { nodes: random.pick([3, 4, 4]), shards: 1, faultMs: 3200, network };
    const parts: Parts = [randomHarms, own.nodes > 3 && random.chance(0.4) && drains, namespaces];
    return planOf(patient(calmScenario(seed, random, own), 1500), random, parts);
  },
} satisfies Record<string, (seed: number, random: Prng, isOdd: boolean) => Plan>;

export type PresetName = keyof typeof presets;

/** Runs one seed of a preset in this process. */
export async function runSeed(
  name: PresetName,
  seed: number,
  isOdd = false,
  onLine: (line: string) => void = () => {},
): Promise<RunResult> {
  // Copies of directories and wrong clocks need a cheaper cluster, which the same seed runs first.
  const histories = name === "archive" ? await runHistories(seed, false, onLine) : null;
  if (histories?.failure) {
    return histories;
  }
  const plan = presets[name](seed, new Prng(seed ^ 0xa11), isOdd);
  const result = await run(plan, onLine);
  const legacy = legacies.get(plan);
  if (legacy !== undefined && result.failure === null) {
    return withStandby(result, plan, legacy, onLine);
  }
  const hasSecond = name === "node" && !isOdd && result.failure === null;
  return hasSecond ? withSecondFaults(result, onLine) : result;
}

/** Runs a standby of another shape on the archive of a run, and adds its outcome to that run's. */
async function withStandby(
  result: RunResult,
  { limits }: Plan,
  legacy: Legacy,
  onLine: (line: string) => void,
): Promise<RunResult> {
  const random = new Prng(result.seed ^ 0x57a);
  const scenario = calmScenario(result.seed, random, { faultMs: 1000 });
  const standby: PartMaker = (stage) => new Standby(stage, legacy);
  const parts = [steps("restores"), randomHarms, standby];
  const { counts, traceHash, failure, tail } = await run({ scenario, limits, parts }, onLine);
  const sums = Object.fromEntries(totalsOf([result, { ...result, counts }]));
  return { ...result, counts: sums, traceHash: `${result.traceHash} ${traceHash}`, failure, tail };
}

/** Runs the second cluster of a seed of `node`, and adds its outcome to that of the first. */
async function withSecondFaults(
  result: RunResult,
  onLine: (line: string) => void,
): Promise<RunResult> {
  const trace = new Trace(60, onLine);
  const counts = { ...result.counts };
  const failure = await runSecondFaults({
    seed: result.seed,
    note: (nowMs, what) => trace.note(nowMs, what),
    onFault: (kind) =>
      (counts[`second faults: ${kind}`] = (counts[`second faults: ${kind}`] ?? 0) + 1),
  }).then(
    () => null,
    (error: unknown) =>
      String(
        (error instanceof Violation ? error : new Violation("no-surprise", inspect(error))).stack,
      ),
  );
  const traceHash = `${result.traceHash} ${trace.hash}`;
  return { ...result, counts, failure, traceHash, tail: failure === null ? [] : trace.tail };
}
