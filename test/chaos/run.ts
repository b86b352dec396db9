import { monitorEventLoopDelay } from "node:perf_hooks";
import { setTimeout as delay } from "node:timers/promises";
import { checkWatchStreams } from "../checkers/watch-streams.ts";
import { ResumingWatcher } from "../support/watchers.ts";
import { Prng } from "../support/prng.ts";
import { Client, pairOf } from "../workload/client.ts";
import type { Door } from "../workload/door.ts";
import { History } from "../workload/history.ts";
import { writeBallast } from "./ballast.ts";
import { ContainerTrial } from "./container-trial.ts";
import { drawFault } from "./faults.ts";
import { HttpDoors, realTime } from "./http-doors.ts";
import { Observer } from "./observer.ts";
import { calmShares, inRounds, type Plan, victimsMax } from "./plan.ts";
import { findTags, Pulses } from "./pulses.ts";
import { type Figures, recordedHistory, type RunRecord } from "./record.ts";
import { StoredKeys, storedPrefix } from "./stored-keys.ts";
import { type Trial, TrialCluster } from "./trial.ts";

/**
 * Maximum time after the end of all faults until every shard accepts a write. It usually takes less
 * than a second.
 */
const livenessMs = 20_000;
/**
 * Maximum time after the last write until all replicas have the same index, and all watchers have
 * received all changes.
 */
const settleMs = 30_000;
/** Further time for each stored key, which a node may have to receive in a snapshot. */
const settleMsPerKey = 0.1;
const finalReadAttempts = 20;
const finalReaders = 8;
/** Maximum number of operations on one key. Long histories take much longer to check. */
const operationsPerKeyMax = 160;

/**
 * Prefixes for watchers. An empty prefix selects all keys, and the others select keys of one kind.
 */
const watchedPrefixes = ["", "", "register", "{", "text", "counter"];

/** Runs one cluster with its clients, from its founding until everything is recorded. */
export class ChaosRun {
  readonly #plan: Plan;
  readonly #random: Prng;
  readonly #trial: Trial;
  readonly #history = new History();
  readonly #observer: Observer;
  readonly #pulses: Pulses;
  readonly #stored: StoredKeys;
  readonly #clients: readonly Client[];
  readonly #watchers: readonly ResumingWatcher[];
  readonly #deeds: { atMs: number; what: string }[] = [];
  readonly #surprises: { what: string }[];
  /**
   * For each key, the generation that is part of its current name. A key gets a new name when its
   * history has become long.
   */
  readonly #generations = new Map<string, number>();
  readonly #startedMs = performance.now();
  readonly #eventLoop = monitorEventLoopDelay();
  #faults = 0;
  /** The changes that all watchers had received when the run ended. */
  #streams: RunRecord["streams"] = [];

  private constructor(plan: Plan, trial: Trial, stored: StoredKeys, surprises: { what: string }[]) {
    this.#stored = stored;
    this.#plan = plan;
    this.#trial = trial;
    this.#surprises = surprises;
    this.#random = new Prng(plan.seed ^ 0xc4a05);
    const { urls } = trial;
    const history = this.#history;
    this.#observer = new Observer(urls);
    this.#clients = Array.from({ length: plan.clients.count }, (_, at) => {
      const doors = this.#doors();
      return new Client({
        name: `c${at + 1}`,
        scenario: plan.clients,
        time: realTime,
        random: this.#random.fork(),
        doors,
        history,
        nameOf: (place) => this.#nameOf(place),
        note: () => undefined,
      });
    });
    this.#pulses = new Pulses({
      urls,
      doors: () => this.#doors(),
      history,
      nameOf: (place) => this.#nameOf(place),
    });
    this.#watchers = Array.from({ length: plan.watchers }, (_, at) => {
      const prefix = at === 0 ? "" : this.#random.pick(watchedPrefixes);
      return new ResumingWatcher(prefix, () => urls, storedPrefix);
    });
  }

  /**
   * Runs a cluster until the end of the plan, and stops its processes. Problems during the run are
   * part of the record. Rejects if the run could not start or could not be completed.
   */
  static async record(
    plan: Plan,
    directory: string,
    onDeed: (what: string) => void = () => {},
  ): Promise<RunRecord> {
    const surprises: { what: string }[] = [];
    const onSurprise = (what: string): void => void surprises.push({ what });
    const random = new Prng(plan.seed ^ 0x0e7);
    const trial: Trial = plan.isInContainers
      ? await ContainerTrial.start(directory)
      : await TrialCluster.start(plan, directory, random, onSurprise);
    const stored = new StoredKeys(plan.storedKeys, () => trial.urls, new Prng(plan.seed ^ 0x570));
    try {
      if (stored.count > 0) {
        onDeed(`loading ${stored.count} keys`);
        await stored.load();
      }
      await writeBallast(trial.urls, plan.ballastWrites);
    } catch (error) {
      await trial.stop();
      throw error;
    }
    const run = new ChaosRun(plan, trial, stored, surprises);
    try {
      const figures = await run.#live(onDeed);
      await run.#stop();
      return run.#record({ ...figures, runnerStallMs: run.#eventLoop.max / 1e6 });
    } catch (error) {
      await run.#stop();
      throw error;
    }
  }

  async #stop(): Promise<void> {
    await Promise.all(this.#watchers.map((watcher) => watcher.stop()));
    await this.#stored.stop();
    await this.#observer.stop();
    await this.#trial.stop();
    this.#eventLoop.disable();
  }

  async #live(onDeed: (what: string) => void): Promise<Omit<Figures, "runnerStallMs">> {
    const { seconds } = this.#plan;
    const calmMs = calmShares.before * seconds * 1000;
    const lastMs = calmShares.after * seconds * 1000;
    const tags = await findTags(this.#trial.urls, this.#plan.shards);
    await Promise.all(this.#watchers.map((watcher) => watcher.begun));
    this.#observer.start();
    this.#eventLoop.enable();
    const startMs = performance.now();
    this.#pulses.start(tags);
    this.#clients.forEach((client) => client.start());
    this.#stored.start();
    // The processes warm up in the first half of the phase without faults. The rate is measured in
    // the second half.
    await delay(calmMs / 2);
    const warmMs = performance.now();
    const warmCount = this.#history.counts.done;
    await delay(calmMs / 2);
    const calmCount = this.#history.counts.done - warmCount;
    const calmRate = calmCount / ((performance.now() - warmMs) / 1000);
    const before = this.#trial.footprints();

    await this.#attempt("a node does not come back", () =>
      this.#makeTrouble(startMs + seconds * 1000 - lastMs, onDeed),
    );
    this.#did("healing", onDeed);
    const healingMs = performance.now();
    await this.#attempt("the cluster does not heal", () => this.#trial.heal());
    const late = await this.#pulses.allBeat(livenessMs);
    late.forEach((shard) => this.#surprise(`shard ${shard} takes no writes after healing`));
    const healedMs = performance.now() - healingMs;
    await delay(lastMs);
    const after = this.#trial.footprints();

    const { longestOutageMs } = this.#pulses;
    await Promise.all(this.#clients.map((client) => client.stop()));
    await this.#pulses.stop();
    await this.#stored.stop();
    // No more times are measured from here on, so pauses of this program no longer matter.
    this.#eventLoop.disable();
    await this.#readAll();
    await this.#settle();
    await this.#checkStored(onDeed);
    return {
      ...this.#history.counts,
      calmRate,
      longestOutageMs,
      healedMs,
      faults: this.#faults,
      footprints: { before, after },
    };
  }

  /**
   * Injects one fault after another until `endMs`. Every kind of fault happens once before any kind
   * is repeated.
   */
  async #makeTrouble(endMs: number, onDeed: (what: string) => void): Promise<void> {
    const random = this.#random.fork();
    const { ids, cluster, network, disks, isolate, mayEnd } = this.#trial;
    const pauseMsMax = Math.min(3000, (this.#plan.seconds * 1000) / 10);
    for (const kind of inRounds(this.#plan.kinds, random)) {
      if (performance.now() > endMs) {
        return;
      }
      const fault = drawFault(kind, {
        ids,
        cluster,
        network,
        disks,
        isolate,
        mayEnd,
        random,
        leader: () => this.#observer.busiestLeader(),
        victimsMax: victimsMax(this.#plan),
        holdMsMax: (this.#plan.seconds * 1000) / 4,
        restart: (victims) => this.#trial.restart(victims),
      });
      this.#did(fault.what, onDeed);
      this.#faults += 1;
      await fault.begin();
      await delay(fault.holdMs);
      await fault.end();
      this.#did("over", onDeed);
      await delay(200 + random.next() * pauseMsMax);
    }
  }

  /**
   * Reads every key through every node, and adds the results to the histories. So the
   * linearizability check finds lost writes.
   */
  async #readAll(): Promise<void> {
    const doors = this.#doors();
    const queue = this.#trial.urls.flatMap((_, node) =>
      this.#history.keys.map((key) => ({ node, key })),
    );
    const work = async (): Promise<void> => {
      for (let next = queue.pop(); next !== undefined; next = queue.pop()) {
        await this.#lastRead(doors, next.node, next.key);
      }
    };
    await Promise.all(Array.from({ length: finalReaders }, work));
  }

  async #lastRead(doors: HttpDoors, node: number, key: string): Promise<void> {
    const place = /^\{(.*)\}$/.exec(key)?.[1];
    const read = (door: Door) =>
      place === undefined ? door.read(key, "linearizable") : door.readPair(pairOf(place));
    let reason = "";
    for (let attempt = 0; attempt < finalReadAttempts; attempt += 1) {
      const call = this.#history.tick();
      const ending = await doors.askAt(node, false, read);
      if (ending.type === "done") {
        const value = { type: "got", record: ending.value } as const;
        this.#history.ended(key, call, { type: "get" }, { type: "done", value });
        return;
      }
      reason = ending.reason;
      await delay(100);
    }
    this.#surprise(`node ${node + 1} does not answer a last read of ${key}: ${reason}`);
  }

  /** Waits until all replicas reach the same index and all watchers have received all changes. */
  async #settle(): Promise<void> {
    const limitMs = settleMs + settleMsPerKey * this.#stored.count;
    const apart = await this.#observer.converged(limitMs);
    apart.forEach((shard) => this.#surprise(`replicas of shard ${shard} do not come together`));
    const deadline = performance.now() + limitMs;
    while (performance.now() < deadline && checkWatchStreams(this.#watchers, []).length > 0) {
      await delay(500);
    }
    // Keys continue to expire, and the watchers stop at different times. So the changes are copied
    // now, while all watchers have received the same changes.
    this.#streams = this.#watchers.map(({ prefix, stretches }) => ({
      prefix,
      stretches: stretches.map(({ state, changes }) => ({
        state: [...state],
        changes: [...changes],
      })),
    }));
    const doubts = await Promise.all(this.#trial.urls.map(digestMismatches));
    doubts.filter((line) => !line.endsWith(" 0")).forEach((line) => this.#surprise(line));
  }

  async #checkStored(onDeed: (what: string) => void): Promise<void> {
    const { count, done } = this.#stored;
    if (count > 0) {
      const work = `${done.reads} reads and ${done.writes} writes`;
      this.#did(`checking ${count} stored keys after ${work}`, onDeed);
      await this.#attempt("the stored keys cannot be checked", () => this.#stored.check());
    }
  }

  #record(figures: Figures): RunRecord {
    return {
      plan: this.#plan,
      figures,
      ...recordedHistory(this.#history),
      streams: this.#streams,
      sightings: this.#observer.sightings,
      deeds: this.#deeds,
      surprises: this.#surprises,
      wrongStored: this.#stored.violations.map((what) => ({ what })),
    };
  }

  #doors(): HttpDoors {
    return new HttpDoors({
      urls: this.#trial.urls,
      timeoutMs: this.#plan.clients.timeoutMs,
      random: this.#random.fork(),
      onSurprise: (what) => this.#surprise(what),
    });
  }

  #nameOf(place: string): string {
    const generation = this.#generations.get(place) ?? 1;
    const name = `${place}.${generation}`;
    const length = this.#history.of(name).length + this.#history.of(`{${name}}`).length;
    if (length > operationsPerKeyMax) {
      this.#generations.set(place, generation + 1);
    }
    return name;
  }

  async #attempt(what: string, run: () => Promise<void>): Promise<void> {
    try {
      await run();
    } catch (error) {
      this.#surprise(`${what}: ${error instanceof Error ? error.message : String(error)}`);
    }
  }

  #did(what: string, onDeed: (what: string) => void): void {
    const atMs = Math.round(performance.now() - this.#startedMs);
    this.#deeds.push({ atMs, what });
    onDeed(`${(atMs / 1000).toFixed(1)} s: ${what}`);
  }

  #surprise(what: string): void {
    this.#surprises.push({ what });
  }
}

/**
 * Returns a line of the metric `flotilla_digest_mismatches_total` with a value other than 0. If
 * there is no such line, returns a line with the value 0.
 */
async function digestMismatches(url: string): Promise<string> {
  const response = await fetch(`${url}/metrics`);
  const lines = (await response.text()).split("\n");
  const found = lines.filter((line) => /^flotilla_digest_mismatches_total\S* (?!0$)/.test(line));
  return found[0] ?? "flotilla_digest_mismatches_total 0";
}
