import { execFile } from "node:child_process";
import { glob, mkdir, readdir, rm, stat, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { promisify } from "node:util";
import { Flotilla } from "../../client/index.ts";
import type { LocalNode } from "../../scripts/lib/local-cluster.ts";
import { usageOf } from "../../scripts/lib/process-usage.ts";
import { heldFolder } from "../../storage/leveldb/held-tables.ts";
import { linksOf } from "../chaos/connection-owner.ts";
import { drawFault, type Scene } from "../chaos/faults.ts";
import { drawPlan, type FaultKind, inRounds, withStoredKeys } from "../chaos/plan.ts";
import { StoredKeys } from "../chaos/stored-keys.ts";
import { TrialCluster } from "../chaos/trial.ts";
import { previousRelease, unpackRelease } from "../e2e/previous-release.ts";
import { freePorts } from "../support/cluster.ts";
import { clusterSeenBy } from "../support/cluster-view.ts";
import { launcher } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { Prng } from "../support/prng.ts";
import { adminToken, fetchAsAdministrator } from "./access.ts";
import type { Sample } from "./growth.ts";

/** The node that survives every recovery. Its process lives long enough to show a leak. */
export const elder = "n1";
export const spareVoter = "n4";
export const spareReader = "n5";
export const namespace = "soak";

/** Scheduled backups are a minute apart for each so many stored keys, or they would never pause. */
const keysPerBackupMinute = 100_000;

const endsProcess: readonly FaultKind[] = ["kill", "kill-all", "term", "disk-full"];
const nodeFlags = ["--expose-gc", `--import=${new URL("probe.mjs", import.meta.url).href}`];

/** The measures that a process reports itself. */
type Probed = "objectsMiB" | "codeMiB" | "buffersMiB" | "heapPagesMiB" | "timers";

export interface StageOptions {
  readonly seed: number;
  readonly minutes: number;
  /** Number of keys that the cluster gets before the first round. */
  readonly storedKeys: number;
  readonly faults: readonly FaultKind[];
  /** An empty directory for data, logs and backups. */
  readonly directory: string;
  readonly print: (line: string) => void;
  /** Called with an event that must never happen. */
  readonly onSurprise: (what: string) => void;
}

/** What the processes of the nodes read at their start, and what they report. */
interface Processes {
  /** The nodes that run the previous release from their next start on. */
  readonly outdated: Set<string>;
  /** The nodes that hold the feature level of the previous release from their next start on. */
  readonly holding: Set<string>;
  readonly probes: Map<string, Pick<Sample, Probed>>;
}

/** The cluster of a soak test, with the means to change it and to break it. */
export class Stage {
  readonly options: StageOptions;
  readonly trial: TrialCluster;
  readonly random: Prng;
  /** A client for the operator's requests. */
  readonly client: Flotilla;
  /** The addresses of the members. The array changes in place, so that clients follow. */
  readonly urls: string[];
  readonly stored: StoredKeys;
  readonly outdated: Set<string>;
  readonly holding: Set<string>;
  /** How often each operation and each fault has happened. */
  readonly counts = new Map<string, number>();
  /** The token of the user with a limit. Null until the feature level allows limits and retries. */
  limitedToken: string | null = null;
  readonly #probes: Processes["probes"];
  readonly #faults: Readonly<Record<"ending" | "other", Generator<FaultKind, never>>>;
  readonly #faultRandom: Prng;
  readonly #exit = new AbortController();
  #startMs = performance.now();
  /** Time before which no fault ends a process. Starts are costly, so they get little time. */
  #sparedUntilMs = 0;
  #lastArchive = { minute: 0, sizeMiB: 0 };
  #turn: Promise<unknown> = Promise.resolve();

  private constructor(options: StageOptions, trial: TrialCluster, processes: Processes) {
    this.options = options;
    this.trial = trial;
    this.random = new Prng(options.seed);
    this.#faultRandom = this.random.fork();
    const { ending = [], other = [] } = Object.groupBy(options.faults, (kind) =>
      endsProcess.includes(kind) ? "ending" : "other",
    );
    const order = this.random.fork();
    this.#faults = { ending: inRounds(ending, order.fork()), other: inRounds(other, order) };
    this.urls = [...trial.urls];
    const { storedKeys, seed } = options;
    this.stored = new StoredKeys(storedKeys, () => this.urls, new Prng(seed ^ 0x570));
    this.client = new Flotilla({
      endpoints: trial.urls,
      token: adminToken,
      timeout: limits.settleMs,
    });
    this.outdated = processes.outdated;
    this.holding = processes.holding;
    this.#probes = processes.probes;
    process.prependListener("exit", () => this.#exit.abort());
  }

  /** Starts three nodes of the previous release, and loads the stored keys. */
  static async start(options: StageOptions): Promise<Stage> {
    const { seed, faults, minutes, storedKeys, directory, print, onSurprise } = options;
    await mkdir(join(directory, "release"));
    const oldFile = await unpackRelease(previousRelease, join(directory, "release"));
    if (oldFile === null) {
      print(`this copy lacks the commit ${previousRelease.commit}, so upgrades are mere restarts`);
    }
    await mkdir(join(directory, "archive"));
    await writeFile(join(directory, "token"), adminToken, { mode: 0o600 });
    fetchAsAdministrator();
    const processes: Processes = {
      outdated: new Set(["n1", "n2", "n3"]),
      // All founders hold the level, because each may be absent for a while.
      holding: new Set(["n1", "n2", "n3"]),
      probes: new Map(),
    };
    const plan = {
      ...withStoredKeys(drawPlan(seed, faults, 60 * minutes), storedKeys),
      ...{ nodes: 3, shards: 3, replicationFactor: 3 },
      // Small limits are reached soon, after which nothing may grow.
      retainedEntries: 100,
    };
    const backupMinutes = Math.max(1, Math.ceil(storedKeys / keysPerBackupMinute));
    const trial = await TrialCluster.start(plan, directory, new Prng(seed ^ 0x0e7), onSurprise, {
      spares: 2,
      diskMiB: 512,
      etcdBasePorts: { [namespace]: await freePorts(5) },
      flagsOf: (id) => [
        `--memory-budget=${needsRoomForDeadlines(id, processes) ? "1GiB" : "512MiB"}`,
        "--idle-when-removed",
        `--bootstrap-token-file=${join(directory, "token")}`,
        `--backup-target=${join(directory, "archive")}`,
        ...[`--backup-interval=${backupMinutes}m`, "--backup-keep=2"],
        ...["--backup-continuous", "--backup-segment-interval=2s"],
        ...(processes.holding.has(id) ? [`--feature-level=${previousRelease.featureLevel}`] : []),
        ...(id === spareReader ? ["--role=reader"] : []),
      ],
      nodeFlagsOf: () => nodeFlags,
      mainFileOf: (id) => (processes.outdated.has(id) ? oldFile : null),
      onLine: (id, line) => {
        if (line.startsWith("probe ")) {
          processes.probes.set(id, JSON.parse(line.slice("probe ".length)));
        }
      },
    });
    const stage = new Stage(options, trial, processes);
    if (storedKeys > 0) {
      stage.note(`loading ${storedKeys} keys`);
      await stage.stored.load();
      stage.#startMs = performance.now();
    }
    return stage;
  }

  /** Time since the cluster was ready, and had its stored keys. */
  get minute(): number {
    return (performance.now() - this.#startMs) / 60_000;
  }

  get members(): readonly LocalNode[] {
    return this.trial.nodes.filter(({ url }) => this.urls.includes(url));
  }

  get elderUrl(): string {
    return this.urlOf(elder);
  }

  /** The members whose process may end now. After a tenth of the test, the elder's may not. */
  get mortalIds(): readonly string[] {
    const isEarly = this.minute < this.options.minutes / 10;
    return this.members.map(({ id }) => id).filter((id) => isEarly || id !== elder);
  }

  urlOf(id: string): string {
    return this.trial.nodes.find((node) => node.id === id)?.url ?? "";
  }

  note(what: string): void {
    this.options.print(`${new Date().toISOString().slice(11, 19)} ${what}`);
  }

  count(what: string, times = 1): void {
    this.counts.set(what, (this.counts.get(what) ?? 0) + times);
  }

  /** Repeats `ask` until it neither fails nor resolves to null or false. */
  until<T>(what: string, ask: () => Promise<T | null | false>): Promise<T> {
    let isFirst = true;
    return eventually(what, this.trial.jobMs, async () => {
      await delay(isFirst ? 0 : 400);
      isFirst = false;
      const answer = await ask();
      return answer === false ? null : answer;
    });
  }

  /** Runs `step` between two faults, when no other step runs. */
  alone<T>(step: () => Promise<T>): Promise<T> {
    const result = this.#turn.then(step);
    this.#turn = result;
    return result;
  }

  /** Causes the next fault, and ends it. */
  fault(): Promise<void> {
    return this.alone(async () => {
      const startMs = performance.now();
      const ends = startMs > this.#sparedUntilMs;
      const kind = this.#faults[ends ? "ending" : "other"].next().value;
      const { cluster, network, disks, mayEnd } = this.trial;
      const scene: Scene = {
        ...{ cluster, network, disks, mayEnd, isolate: null, victimsMax: 1, holdMsMax: 8000 },
        ids: ends ? this.mortalIds : this.members.map(({ id }) => id),
        random: this.#faultRandom,
        leader: () => null,
        restart: (ids) => this.trial.restart(ids),
      };
      const fault = drawFault(kind, scene);
      this.note(`fault: ${fault.what}`);
      await fault.begin();
      await delay(fault.holdMs);
      await fault.end();
      this.count(kind);
      if (ends) {
        this.#sparedUntilMs = performance.now() + 5 * (performance.now() - startMs);
      }
    });
  }

  /** Runs the command `flotilla` until it succeeds. Faults may interrupt it. */
  async command(argsOf: () => readonly string[]): Promise<void> {
    await this.until("the success of a command", async () => {
      const args = argsOf();
      const all = [launcher, ...args, "--endpoints", this.trial.urls.join(), "--token", adminToken];
      const options = { signal: this.#exit.signal, timeout: this.trial.jobMs };
      try {
        return await promisify(execFile)(process.execPath, all, options);
      } catch (error) {
        const reason = String(error).split("\n").slice(1).join(" ").trim();
        this.note(`flotilla ${args[0]} has failed, and is repeated: ${reason}`);
        this.count("repeated commands");
        await delay(2000);
        throw error;
      }
    });
  }

  /** Waits until all jobs have ended, and all members have the entries that any has applied. */
  async settle(): Promise<void> {
    await this.until("the end of all jobs", async () => {
      const jobs = await this.client.cluster.jobs();
      const open = jobs.filter(({ state }) => state !== "done" && state !== "cancelled");
      return open.length === 0 || Promise.reject(new Error(JSON.stringify(open)));
    });
    const look = async () => (await Promise.all(this.urls.map(clusterSeenBy))).map((v) => v.shards);
    const before = (await this.until("an answer of every node", look)).flat();
    await this.until("three current replicas of every shard", async () => {
      const behind = (await look()).flat().filter(({ shard, voters, local }) => {
        const isAhead = (other: (typeof before)[number]): boolean =>
          other.shard === shard &&
          Number(other.local?.applied_index) > Number(local?.applied_index);
        return voters.length !== 3 || local === null || before.some(isAhead);
      });
      return behind.length === 0 || Promise.reject(new Error(JSON.stringify(behind)));
    });
  }

  /** Deletes the data of a node that does not run. The directory stays, as it may be mounted. */
  async wipe(id: string): Promise<void> {
    for (const name of await readdir(this.#dataOf(id))) {
      await rm(join(this.#dataOf(id), name), { recursive: true });
    }
  }

  /** Measures the resources of every member. */
  async sample(): Promise<readonly Sample[]> {
    this.#probes.clear();
    const before = this.#lastArchive;
    const sizeMiB = await sizeMiBOf(join(this.options.directory, "archive"));
    this.#lastArchive = { minute: this.minute, sizeMiB };
    const archiveKiB = (1024 * (sizeMiB - before.sizeMiB)) / (this.minute - before.minute);
    const samples = this.members.map(async ({ id: node, pid }) => {
      if (pid === null) {
        throw new Error(`${node} does not run`);
      }
      process.kill(pid, "SIGUSR2");
      const probe = await this.until(
        `a probe of ${node}`,
        async () => this.#probes.get(node) ?? null,
      );
      const { ownMiB } = usageOf(pid);
      const openFiles = openFilesOf(pid);
      const diskMiB = await sizeMiBOf(this.#dataOf(node));
      return { node, pid, minute: this.minute, ...probe, ownMiB, openFiles, diskMiB, archiveKiB };
    });
    return Promise.all(samples);
  }

  #dataOf(id: string): string {
    return join(this.options.directory, "data", id);
  }
}

/**
 * Counts the descriptors of a process, except those of existing tables, which fill caches of a
 * fixed size. A leaked one counts as soon as a compaction has deleted its table.
 */
function openFilesOf(pid: number): number {
  const table = new RegExp(`(\\.ldb|/${heldFolder}/\\d+)$`);
  return linksOf(pid).filter((link) => !table.test(link)).length;
}

async function sizeMiBOf(directory: string): Promise<number> {
  let bytes = 0;
  // The node may delete a folder or a file meanwhile. `glob` passes over such a folder.
  for await (const name of glob("**", { cwd: directory })) {
    bytes += (await stat(join(directory, name)).catch(() => null))?.size ?? 0;
  }
  return bytes / 2 ** 20;
}

/**
 * At level 8, the deadlines of the stored keys are in memory. That includes the memory of a spare
 * node that joins before the level rises.
 */
function needsRoomForDeadlines(id: string, { holding }: Processes): boolean {
  return id === spareVoter || id === spareReader ? holding.size > 0 : holding.has(id);
}
