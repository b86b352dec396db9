import { createWriteStream, mkdirSync, type WriteStream } from "node:fs";
import { join } from "node:path";
import {
  LocalCluster,
  type LocalClusterOptions,
  type LocalNode,
} from "../../scripts/lib/local-cluster.ts";
import { usageOf } from "../../scripts/lib/process-usage.ts";
import { freePorts } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";
import type { Prng } from "../support/prng.ts";
import type { Scene } from "./faults.ts";
import { FaultyNetwork } from "./network.ts";
import type { Plan } from "./plan.ts";
import type { Footprint } from "./record.ts";
import { SmallDisks } from "./small-disks.ts";
import { storedMiB } from "./stored-keys.ts";

/** Matches the log of a node that has stopped because its disk is full. */
const saysDiskFull = /disk_full|disk is full/;

/**
 * A running cluster with the means to cause faults in it. It consists of processes or containers.
 */
export interface Trial extends Pick<
  Scene,
  "ids" | "cluster" | "network" | "disks" | "isolate" | "mayEnd" | "restart"
> {
  readonly urls: readonly string[];
  footprints(): readonly Footprint[];
  /** Ends all faults. Resolves when all nodes are ready. */
  heal(): Promise<void>;
  /** Stops all nodes and frees their resources. */
  stop(): Promise<void>;
}

/** Settings for a cluster whose nodes change. */
export interface TrialOptions extends Pick<
  LocalClusterOptions,
  "etcdBasePorts" | "flagsOf" | "mainFileOf" | "nodeFlagsOf" | "onLine"
> {
  /** Number of further nodes. Each of them joins the cluster when it is started with `restart`. */
  readonly spares?: number;
  /** Size of a small disk, without the room for stored keys. */
  readonly diskMiB?: number;
}

const jobMsPerKey = 1;

/**
 * A cluster of real processes, with the proxies and small disks that the plan needs. All its files
 * are in one directory.
 */
export class TrialCluster implements Trial {
  readonly #local: LocalCluster;
  readonly cluster: Trial["cluster"];
  readonly isolate = null;
  readonly network: FaultyNetwork | null;
  readonly disks: SmallDisks | null;
  /** Nodes that may stop by themselves now, because their disk is full. */
  readonly mayEnd = new Set<string>();
  /** The nodes that found the cluster. */
  readonly ids: readonly string[];
  /** Time limit of a job, a command or a start. Each may have to copy all stored keys. */
  readonly jobMs: number;
  readonly #logs = new Map<string, WriteStream>();
  readonly #lastErrors = new Map<string, string>();
  readonly #onSurprise: (what: string) => void;
  /** Stops the processes if this program is interrupted. */
  readonly #onExit = (): void => {
    for (const { pid } of this.#local.nodes) {
      if (pid !== null) {
        process.kill(pid, "SIGKILL");
      }
    }
    this.disks?.unmountAll();
  };

  private constructor(
    plan: Plan,
    directory: string,
    firstPort: number,
    random: Prng,
    onSurprise: (what: string) => void,
    { spares = 0, diskMiB = 64, ...options }: TrialOptions,
  ) {
    const { shards, replicationFactor, retainedEntries, snapshotChunkBytes } = plan;
    const nodes = plan.nodes + spares;
    this.#onSurprise = onSurprise;
    this.jobMs = limits.jobMs + jobMsPerKey * plan.storedKeys;
    const publicPort = (id: string): number => firstPort + 2 * nodes + Number(id.slice(1)) - 1;
    const proxyOf = (id: string): string => `127.0.0.1:${publicPort(id)}`;
    const dataDirectory = join(directory, "data");
    mkdirSync(dataDirectory, { recursive: true });
    this.#local = new LocalCluster({
      ...options,
      nodes,
      founders: plan.nodes,
      shards,
      replicationFactor,
      basePort: firstPort,
      peerBasePort: firstPort + nodes,
      dataDirectory,
      fresh: false,
      flags: [
        `--log-retained-entries=${retainedEntries}`,
        `--log-disk-bytes=${plan.logDiskBytes}`,
        `--snapshot-chunk-bytes=${snapshotChunkBytes}`,
      ],
      flagsOf: (id) => [
        ...(plan.usesProxies ? [`--peer-advertise=${proxyOf(id)}`] : []),
        ...(options.flagsOf?.(id) ?? []),
      ],
      ...(plan.usesProxies ? { peerAddressOf: proxyOf } : {}),
      onLine: (id, line, stream) => {
        this.#said(id, line);
        options.onLine?.(id, line, stream);
      },
      onExit: (id, how, expected) => this.#ended(id, how, expected),
    });
    const local = this.#local;
    this.ids = local.nodes.slice(0, plan.nodes).map(({ id }) => id);
    this.cluster = {
      kill: async (id) => void (await local.kill(id)),
      stop: async (id) => void (await local.stop(id)),
      pause: (id) => local.pause(id),
      resume: (id) => local.resume(id),
      restart: async (id) => void (await local.restart(id)),
      isRunning: (id) => local.nodes.some((node) => node.id === id && node.pid !== null),
    };
    const networkNodes = this.#local.nodes.map((node) => ({
      id: node.id,
      port: Number(node.peer.split(":")[1]),
      publicPort: publicPort(node.id),
      pid: () => node.pid,
    }));
    this.network = plan.usesProxies ? new FaultyNetwork(networkNodes, random) : null;
    const sizeMiB = diskMiB + storedMiB(plan.storedKeys);
    this.disks = plan.usesSmallDisks ? new SmallDisks(dataDirectory, sizeMiB) : null;
    for (const { id } of local.nodes) {
      this.#logs.set(id, createWriteStream(join(directory, `${id}.log`)));
    }
    // This listener must run before the listener that removes the directory, because the processes
    // still write to the directory.
    process.prependListener("exit", this.#onExit);
  }

  /** Starts the cluster and waits until all nodes are ready. */
  static async start(
    plan: Plan,
    directory: string,
    random: Prng,
    onSurprise: (what: string) => void,
    options: TrialOptions = {},
  ): Promise<TrialCluster> {
    const firstPort = await freePorts(3 * (plan.nodes + (options.spares ?? 0)));
    const trial = new TrialCluster(plan, directory, firstPort, random, onSurprise, options);
    try {
      trial.nodes.forEach(({ id }) => trial.disks?.mount(id));
      await trial.restart(trial.ids);
    } catch (error) {
      await trial.stop();
      throw error;
    }
    return trial;
  }

  /** All nodes, including the spare ones. */
  get nodes(): readonly LocalNode[] {
    return this.#local.nodes;
  }

  get urls(): readonly string[] {
    return this.nodes.slice(0, this.ids.length).map(({ url }) => url);
  }

  /** Returns the resources of each running process, or nothing on systems without /proc. */
  footprints(): readonly Footprint[] {
    if (process.platform !== "linux") {
      return [];
    }
    return this.#local.nodes.flatMap(({ id, pid }) => {
      if (pid === null) {
        return [];
      }
      const { ownMiB, openFiles } = usageOf(pid);
      return [{ node: id, ownMiB, openFiles }];
    });
  }

  /** Starts each given node that is not running. Resolves when all given nodes are ready. */
  async restart(ids: readonly string[]): Promise<void> {
    for (const id of ids) {
      await this.network?.up(id);
      if (this.#local.nodes.some((node) => node.id === id && node.pid === null)) {
        await this.#local.restart(id);
      }
    }
    try {
      await this.#local.ready(this.jobMs, [...ids]);
    } catch (error) {
      // A node can still end of a write that has failed just before its disk got space again.
      const late = ids.filter((id) => !this.cluster.isRunning(id) && this.#isDiskToBlame(id));
      if (late.length === 0) {
        throw error;
      }
      late.forEach((id) => this.mayEnd.delete(id));
      await this.restart(ids);
    }
  }

  /** Ends all faults. Resolves when all nodes are ready. */
  async heal(): Promise<void> {
    this.network?.heal();
    for (const id of this.ids) {
      this.#local.resume(id);
      this.disks?.free(id);
    }
    await this.restart(this.ids);
    this.mayEnd.clear();
  }

  /** Stops all processes and frees their resources. */
  async stop(): Promise<void> {
    await this.#local.stopAll();
    this.network?.close();
    this.disks?.unmountAll();
    this.#logs.forEach((log) => log.end());
    process.off("exit", this.#onExit);
  }

  #said(id: string, line: string): void {
    this.#logs.get(id)?.write(`${line}\n`);
    if (/ (ERROR|FATAL) /.test(line)) {
      this.#lastErrors.set(id, line);
    }
  }

  #ended(id: string, how: string, isExpected: boolean): void {
    this.network?.down(id);
    this.#logs.get(id)?.write(`--- ${id} ended: ${how}\n`);
    const last = this.#lastErrors.get(id) ?? "";
    const isObedient = isExpected && (how === "SIGKILL" || how === "exit code 0");
    if (!isObedient && !this.#isDiskToBlame(id)) {
      this.#onSurprise(`${id} ended: ${how} ${last}`);
    }
  }

  #isDiskToBlame(id: string): boolean {
    return this.mayEnd.has(id) && saysDiskFull.test(this.#lastErrors.get(id) ?? "");
  }
}
