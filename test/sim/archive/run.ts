import { inspect } from "node:util";
import { BackupError } from "../../../storage/backup/targets/backup-error.ts";
import { Trace } from "../node/trace.ts";
import type { RunResult } from "../engine/run.ts";
import { Violation } from "../violation.ts";
import { Failovers } from "./failovers.ts";
import { Judge } from "./judge.ts";
import { intervalMs, type ModelCluster } from "./model-cluster.ts";
import { Site } from "./site.ts";
import { Switchovers } from "./switchovers.ts";

const steps = 36;
const hourMs = 3_600_000;
const faults = ["clocks", "crashes", "weather", "copies", "clusters", "files", "keys", "gaps"];

/** Runs one seed: clusters without Raft write one target under faults, and commands read it. */
export async function runSeed(
  seed: number,
  _isOdd = false,
  onLine: (line: string) => void = () => {},
): Promise<RunResult> {
  const trace = new Trace(60, onLine);
  const course = new Course(seed, trace);
  const failure = await course.run().then(
    () => null,
    (error: unknown) =>
      String(
        (error instanceof Violation ? error : new Violation("no-surprise", inspect(error))).stack,
      ),
  );
  const tail = failure === null ? [] : trace.tail;
  return { seed, failure, tail, counts: course.counts, pairs: [], traceHash: trace.hash };
}

/** Returns a line for each kind of event. That of the engine would load whole nodes. */
export function summarise(results: readonly RunResult[]): readonly string[] {
  const counts = results.flatMap((result) => Object.entries(result.counts));
  return [...Map.groupBy(counts, ([kind]) => kind)]
    .map(([kind, all]) => `${kind} ${all.reduce((sum, [, count]) => sum + count, 0)}`)
    .sort();
}

class Course {
  readonly counts: Record<string, number> = {};
  readonly #site: Site;
  readonly #judge: Judge;
  readonly #trace: Trace;
  readonly #faults: readonly string[];
  /** Copies of directories that nobody has started yet. */
  readonly #shelf: ModelCluster[] = [];
  #weather: "fine" | "slow" | "down" | "full" = "fine";
  #writes = 0;

  constructor(seed: number, trace: Trace) {
    const { random } = (this.#site = new Site(seed));
    this.#trace = trace;
    this.#judge = new Judge(this.#site, this.#note);
    const density = random.pick([0.15, 0.3, 0.7]);
    this.#faults = faults.filter(() => random.chance(density));
    this.#site.gate = this.#gate;
    if (this.#faults.includes("keys") || random.chance(0.1)) {
      this.#site.addKey();
    }
  }

  async run(): Promise<void> {
    const site = this.#site;
    const judge = this.#judge;
    const { random } = site;
    this.#found().start();
    for (let step = 0; step < steps; step++) {
      const isBusy = step % 18 < 13;
      for (let left = random.between(1, 4); left > 0; left--) {
        await site.run(random.between(1, 5000));
        judge.running.filter(() => isBusy && random.chance(0.6)).forEach((it) => this.#write(it));
        await site.run(1);
        judge.look();
      }
      if (this.#faults.length > 0 && random.chance(0.35)) {
        await this.#disturb(random.pick(this.#faults));
      }
      await (step % 4 === 3 && judge.ask());
    }
    this.#weather = "fine";
    judge.running.forEach((cluster) => judge.setClocks(cluster, {}));
    for (let waits = 0; waits < 100 && !judge.isSettled; waits++) {
      await site.run(intervalMs);
      judge.look();
    }
    await judge.finish();
    await new Switchovers(random.between(1, 2 ** 30), this.#note).run();
    await new Failovers(random.between(1, 2 ** 30), this.#note).run();
  }

  #found(): ModelCluster {
    const { random } = this.#site;
    const cluster = this.#site.found();
    cluster.settings.backupInterval = random.pick([8000, 60_000, 60_000, 24 * hourMs, 24 * hourMs]);
    cluster.settings.backupContinuousDays = random.pick([7, 7, 90 / 86_400]);
    return this.#judge.add(cluster, null);
  }

  #write(cluster: ModelCluster): void {
    const { random } = this.#site;
    cluster.put(`k${random.between(1, 6)}`, random.chance(0.15) ? null : `${++this.#writes}`);
  }

  async #disturb(fault: string): Promise<void> {
    const site = this.#site;
    const judge = this.#judge;
    const { random } = site;
    const cluster = random.pick(judge.running);
    this.#note(`faults: ${fault}`, cluster.disk.id.slice(0, 4));
    if (fault === "clocks") {
      const ms = random.pick([0, 0, 1, 1, -1, 48, -48, 24 * 30]) * hourMs;
      const clock = random.pick(["leader", "coordinator", "all", "all"]);
      const all = { holder: ms, leader: ms, coordinator: ms };
      judge.setClocks(cluster, clock === "all" ? all : { [clock]: ms });
      if (random.chance(0.6)) {
        await site.run(random.between(1, 1500));
        this.#write(cluster);
        await site.run(random.between(1, 1500));
        judge.setClocks(cluster, {});
      }
    } else if (fault === "crashes" || fault === "keys") {
      cluster.stop();
      await site.run(random.pick([1, 3000, 90_000]));
      cluster.key = fault === "keys" ? site.addKey() : cluster.key;
      judge.onBreak({ isGap: fault === "keys" });
      cluster.start();
    } else if (fault === "weather") {
      this.#weather = random.pick(["fine", "fine", "slow", "slow", "down", "full"] as const);
      judge.onBreak({ isGap: false });
    } else if (fault === "gaps") {
      cluster.overflow();
      cluster.disk.era += Number(random.chance(0.3));
      judge.onBreak({ isGap: true });
    } else if (fault === "files") {
      await this.#harmFile(cluster);
    } else if (judge.running.length < 3) {
      await (fault === "copies" ? this.#copy(cluster) : this.#addCluster(cluster));
    }
  }

  async #harmFile(cluster: ModelCluster): Promise<void> {
    const { random, target } = this.#site;
    const paths = target.paths();
    if (paths.length === 0 || random.chance(0.2)) {
      return cluster.backUp(`manual-${++this.#writes}`, random.pick([null, cluster.key]));
    }
    const path = random.pick(random.chance(0.5) ? paths : paths.slice(-8));
    const folder = path.endsWith(".alive.json") ? path : path.replace(/\/[^/]*$/, "");
    const harm = random.pick(["damage", "lose", "lose its folder"]);
    this.#note("files: harmed", `${harm} ${path.replace(/data-.*/, "data")}`);
    this.#judge.onDamage();
    if (harm === "damage") {
      target.damage(path);
    } else {
      target.lose(harm === "lose" ? path : folder);
    }
  }

  /** Puts a copy on the shelf, or starts one: in place of a cluster, or beside it. */
  #copy(cluster: ModelCluster): void {
    const { random } = this.#site;
    const copy = random.chance(0.7) ? this.#shelf.shift() : undefined;
    if (copy === undefined) {
      return void this.#shelf.push(cluster.copy());
    }
    if (random.chance(0.6)) {
      cluster.stop();
    }
    this.#note("clusters: from a copy", cluster.isRunning ? "beside" : "in place");
    this.#judge.onBreak({ isGap: true });
    this.#judge.add(copy, "copy").start();
    this.#write(copy);
  }

  /** Starts an empty or a restored cluster: in place of another one, or beside it. */
  async #addCluster(cluster: ModelCluster): Promise<void> {
    const site = this.#site;
    const { random } = site;
    if (random.chance(0.6)) {
      cluster.stop();
    }
    const source = random.chance(0.5) ? await site.restore("latest").catch(() => null) : null;
    const next = this.#found().start();
    this.#note(source ? "clusters: restored" : "clusters: empty", next.disk.id.slice(0, 4));
    if (source !== null) {
      await site.run(random.pick([1, 15_000]));
      next.restore(source.content, source.point.revision);
      this.#judge.onBreak({ isGap: true });
    }
  }

  /** A slow request takes effect at the end of its delay, so it can follow the next process. */
  readonly #gate: Site["gate"] = async (kind, effect) => {
    const { random, time } = this.#site;
    const isWrite = kind === "write" || kind === "publish";
    if (this.#faults.includes("crashes") || this.#weather === "slow") {
      const isLate = this.#weather === "slow" && isWrite && random.chance(0.05);
      await (isWrite || random.chance(0.1) ? time.pause(isLate ? 12_000 : random.next() * 400) : 0);
    }
    if (this.#weather === "down" || (this.#weather === "full" && isWrite)) {
      throw new BackupError("target", `the target is ${this.#weather}`);
    }
    const result = effect();
    if (this.#weather === "slow" && kind === "remove" && random.chance(0.1)) {
      time.after(random.next() * 30_000, effect);
    }
    if (this.#weather === "slow" && isWrite && random.chance(0.05)) {
      throw new BackupError("unknown", "the answer of the target is lost");
    }
    return result;
  };

  readonly #note = (kind: string, detail = ""): void => {
    this.counts[kind] = (this.counts[kind] ?? 0) + 1;
    this.#trace.note(this.#site.time.now, `${kind} ${detail}`);
  };
}
