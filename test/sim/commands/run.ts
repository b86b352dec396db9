import { lowestServedLevel, newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { commandTypes } from "../../../storage/commands/command-table.ts";
import { Prng } from "../../support/prng.ts";
import { checkDigests, disagreementOf } from "../node/agreement.ts";
import { Violation } from "../violation.ts";
import type { SeedResult } from "../worlds.ts";
import { backUp, checkBackup, checkCopy, exportAndImport, restore } from "./copies.ts";
import { generators, longTtl } from "./generators.ts";
import { describe } from "./history.ts";
import { LogWatch } from "./log-watch.ts";
import { Scene } from "./scene.ts";

/** Number of requests that the clients of one seed send, at least. */
const requestsOfSeed = 2000;
/** One of so many seeds also exports and imports its keys, which starts two programs. */
const seedsPerExport = 20;
/** One of so many seeds rests until the clocks of its shards have advanced. */
const seedsPerLongRest = 5;
/** Longer than every short time to live and delay. */
const restMs = 5500;
/** Longer than the intervals of the shards' clocks. */
const clocksMs = 35_000;

export interface CommandsResult extends SeedResult {
  readonly requests: number;
  /** The number of applied commands of each type. */
  readonly counts: Readonly<Record<string, number>>;
}

/** Runs one seed; see README.md. */
export async function runSeed(
  seed: number,
  _isOdd = false,
  onLine?: (line: string) => void,
): Promise<CommandsResult> {
  const random = new Prng(seed);
  const watch = new LogWatch();
  const scenes: Scene[] = [];
  const tail: (() => string)[] = [];
  const start = async (nodes: number, featureLevel = newestFeatureLevel): Promise<Scene> => {
    const scene = await Scene.start({ nodes, shards: random.between(2, 4), featureLevel }, random);
    scene.note = (line) => {
      const { now } = scene;
      tail.push(() => `${now.toFixed(1)} ${line()}`);
      tail.splice(0, tail.length - 12);
      onLine?.(tail.at(-1)());
    };
    scenes.push(scene);
    watch.reset();
    return scene;
  };
  let failure: string | null = null;
  let requests = 0;
  try {
    const level = random.pick([lowestServedLevel, lowestServedLevel, newestFeatureLevel]);
    const scene = await start(random.chance(0.1) ? 3 : 1, level);
    scene.revives = seed % 3 === 2;
    if (level < newestFeatureLevel && seed % seedsPerLongRest === 3) {
      // The clients end before the first checkpoint of that level.
      await scene.finish(longTtl(scene));
      await scene.finish(scene.cluster.time.pause(clocksMs));
    }
    await play(scene, watch).finally(() => (requests = scene.requests));
    await settle(scene, seed % seedsPerLongRest === 1);
    scene.history.check();
    await copy(scene, () => start(1), seed % seedsPerExport === 1);
  } catch (error) {
    const violation = error instanceof Violation ? error : asViolation(error);
    failure = `${violation.stack}\nafter ${requests} requests`;
  } finally {
    watch.stop();
    scenes.forEach((scene) => scene.close());
  }
  const lines = failure === null ? [] : tail.map((line) => line());
  return { seed, failure, tail: lines, requests, counts: watch.counts };
}

function asViolation(error: unknown): Violation {
  const violation = new Violation("no exception", String(error));
  violation.stack = `${violation}\n${error instanceof Error ? error.stack : ""}`;
  return violation;
}

/** Lets the clients and the operator work. */
async function play(scene: Scene, watch: LogWatch): Promise<void> {
  const { random, cluster } = scene;
  // Each seed leaves out some generators, so that the others meet more often.
  const chosen = generators.filter((_, at) => at === 0 || random.chance(0.85));
  const pool = chosen.flatMap(([generator, weight]) => Array(weight).fill(generator));
  const client = async (): Promise<void> => {
    while (scene.requests < requestsOfSeed) {
      await random.pick(pool)(scene);
    }
  };
  const clients = Array.from({ length: random.between(2, 8) }, client);
  const work = Promise.all([...clients, operate(scene, watch)]);
  await scene.finish(work);
  if (cluster.machines[0].featureLevel < newestFeatureLevel) {
    await scene.finish(upgrade(scene, newestFeatureLevel));
  }
  // The rare generators, too, run at the newest level.
  await scene.until(() => scene.level === newestFeatureLevel);
  for (const [generator] of generators) {
    await scene.finish(generator(scene));
  }
}

/** Restarts nodes at random moments, often with a higher feature level. */
async function operate(scene: Scene, watch: LogWatch): Promise<void> {
  const { random, cluster } = scene;
  const isOver = (): boolean => scene.requests >= requestsOfSeed;
  for (;;) {
    const due = scene.requests + random.between(50, 600);
    while (scene.requests < due && !isOver()) {
      await cluster.time.pause(20);
    }
    if (isOver()) {
      return;
    }
    const isAimed = random.chance(0.8);
    if (isAimed) {
      await Promise.race([openPart(scene, watch), cluster.time.pause(3000)]);
    }
    const level = cluster.machines[0].featureLevel;
    if (level < newestFeatureLevel && (isAimed || random.chance(0.5))) {
      await upgrade(scene, level + 1);
    } else {
      scene.note(() => "a node restarts");
      await scene.restart([random.pick(cluster.machines)]);
    }
  }
}

/** Resolves when a transaction is decided whose other part postpones, deletes and updates. */
function openPart(scene: Scene, watch: LogWatch): Promise<void> {
  const chosen = new Set<string>();
  return new Promise((resolve) => {
    watch.onCommand = (command) => {
      if (command.type === "txn_prepare") {
        const { success } = command.part;
        const types = success.map(({ type, job }) => (job ? "postpone" : type)).join();
        if (/postpone.*delete.*increment/.test(types) && success.some(({ fence }) => fence)) {
          chosen.add(command.attempt.id);
        }
      } else if (command.type === "txn_decide" && chosen.has(command.attempt.id)) {
        const isRefused = command.others.some(({ verdict }) => verdict.success.refusal !== null);
        scene.cluster.time.after(0, () => isRefused || resolve());
      }
    };
  });
}

function upgrade(scene: Scene, level: number): Promise<void> {
  scene.note(() => `all nodes restart with level ${level}`);
  scene.cluster.machines.forEach((machine) => (machine.featureLevel = level));
  return scene.restart(scene.cluster.machines);
}

/** Waits until nothing changes any more, and checks that the replicas agree. */
async function settle(scene: Scene, isLong: boolean): Promise<void> {
  const { cluster, history } = scene;
  const untilMs = scene.now + (isLong ? clocksMs : restMs);
  await scene.until(() => scene.now > Math.max(untilMs, history.changedMs + restMs));
  const hasOpenParts = (): boolean =>
    cluster.nodes.some(({ router, replicas }) =>
      router.table.shards.some((shard) => replicas.machine(shard)?.ledger.parts.size > 0),
    );
  await scene
    .until(() => disagreementOf(cluster.machines) === null && !hasOpenParts())
    .catch((error: unknown) => {
      const reason = disagreementOf(cluster.machines) ?? describe(String(error));
      throw error instanceof Violation ? error : new Violation("agreement", reason);
    });
  await checkDigests(cluster.machines, (digest) => scene.finish(digest));
}

async function copy(scene: Scene, start: () => Promise<Scene>, exports: boolean): Promise<void> {
  const records = await backUp(scene);
  checkBackup(scene, records);
  const restored = await start();
  await restored.finish(restore(restored, records));
  await checkCopy("a restore", restored, records);
  if (exports) {
    const imported = await start();
    await exportAndImport(scene, imported);
    await checkCopy("an import", imported, records);
  }
}

/** Returns the types of commands that no seed has applied. */
export function missingRows(results: readonly CommandsResult[]): readonly string[] {
  return commandTypes.filter((type) => !results.some(({ counts }) => type in counts));
}

export function summarise(results: readonly CommandsResult[]): readonly string[] {
  const sum = (numbers: readonly number[]): number => numbers.reduce((a, b) => a + b, 0);
  const requests = sum(results.map((result) => result.requests));
  const commands = sum(results.flatMap(({ counts }) => Object.values(counts)));
  const missing = missingRows(results).join(", ") || "none";
  return [`${requests} requests, ${commands} commands in logs`, `rows not applied: ${missing}`];
}
