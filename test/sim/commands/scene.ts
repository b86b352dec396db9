import type { ShardId } from "../../../cluster/types.ts";
import { errorDefinitions, ServiceError } from "../../../server/base/api/errors.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import type { Prng } from "../../support/prng.ts";
import type { Ending } from "../../workload/history.ts";
import { limits } from "../large/scene.ts";
import { Asking } from "../node/asking.ts";
import { withCall } from "../node/calls.ts";
import type { Machine } from "../node/machine.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";
import { Violation } from "../violation.ts";
import { Draws } from "./draws.ts";
import { describe, History } from "./history.ts";

/** Maximum simulated time of any wait. */
export const waitMs = 120_000;

/** Leaves room for the longest number, and for little more. */
export const valueBytesMax = 4100;

/** A request as a protocol makes it. */
export type Request<T> = (node: ClusterNode, call: Call) => Promise<T>;

/** The first state of a cluster. */
export interface Founding {
  readonly nodes: number;
  readonly shards: number;
  readonly featureLevel: number;
}

/** A cluster of simulated nodes, the way of requests to it, and the changes of its keys. */
export class Scene {
  readonly cluster: ScriptedCluster;
  readonly random: Prng;
  readonly draws: Draws;
  readonly history = new History();
  /** Receives the events of the seed. Their texts are only built when they are shown. */
  note: (line: () => string) => void = () => {};
  readonly #asking: Asking;
  #level = 1;
  #failure: Error | null = null;
  requests = 0;
  /** Whether locks end as in a recovery. No keys move then, because a recovery stops each move. */
  revives = false;

  private constructor(cluster: ScriptedCluster, random: Prng) {
    const { time, machines } = cluster;
    this.cluster = cluster;
    this.random = random;
    this.draws = new Draws(random.fork());
    const onUnexpected = (error: unknown): void => this.fail(error);
    const terms = { timeoutMs: 2000, onUnexpected, token: () => null };
    this.#asking = new Asking({ time, random: random.fork(), machines, ...terms });
    machines.forEach((machine) => this.#listen(machine));
  }

  static async start(founding: Founding, random: Prng) {
    const { nodes, ...config } = founding;
    const settings = { ...config, replicationFactor: nodes, valueBytesMax };
    const cluster = await ScriptedCluster.start(nodes, settings, random.range(0, 2 ** 30), limits);
    cluster.beatMs = 50;
    const scene = new Scene(cluster, random);
    await scene.until(() => scene.level === founding.featureLevel);
    return scene;
  }

  /** The highest feature level that every node has known. */
  get level(): number {
    const levels = this.cluster.machines.map((it) => it.process?.node.meta.map?.featureLevel ?? 1);
    this.#level = Math.max(this.#level, Math.min(...levels));
    return this.#level;
  }

  get now(): number {
    return this.cluster.time.now;
  }

  /** Ends the seed with this error. */
  fail(error: unknown): void {
    this.#failure ??= error instanceof Error ? error : new Error(String(error));
  }

  /** Advances the time until a condition holds. Throws the first failure. */
  async until(isSo: () => boolean): Promise<void> {
    await this.cluster
      .until(() => this.#failure !== null || isSo(), waitMs)
      .catch((error: Error) => this.fail(error.cause ?? error));
    if (this.#failure !== null) {
      throw this.#failure;
    }
  }

  /** Advances the time until some work has ended, and returns its result. */
  async finish<T>(work: Promise<T>): Promise<T> {
    const ended: T[] = [];
    work.then(
      (value) => ended.push(value),
      (error: unknown) => this.fail(error),
    );
    await this.until(() => ended.length > 0);
    return ended[0] as T;
  }

  /** Sends a request to a random node. Any answer with the status 500 ends the seed. */
  async ask<T>(what: () => string, request: Request<T>): Promise<Ending<T>> {
    const asking = this.#asking;
    this.requests += 1;
    const ending = await asking.ask(asking.pickMachine(), true, (node, context, gone) =>
      withCall(node, context, gone, (call) => request(node, call)).catch((error: unknown) => {
        this.checkError(error);
        throw error;
      }),
    );
    this.note(() => `${what()} -> ${describe(ending.value?.value?.result ?? ending)}`);
    if (ending.type !== "done" && ending.reason === "connection refused") {
      this.requests -= 1;
      await this.cluster.time.pause(50);
    }
    return ending;
  }

  checkError(error: unknown): void {
    if (error instanceof ServiceError && errorDefinitions[error.code].status === 500) {
      this.fail(new Violation("no 500", `${error.code}: ${String(error.cause ?? error.message)}`));
    }
  }

  /** Repeats a request until it succeeds. */
  async insist<T>(what: string, request: Request<T>): Promise<T> {
    for (const endMs = this.now + waitMs / 2; ; await this.cluster.time.pause(50)) {
      const ending = await this.ask(() => what, request);
      if (ending.type === "done") {
        return ending.value;
      }
      if (this.now > endMs) {
        throw new Violation("liveness", `${what}: ${ending.reason}`);
      }
    }
  }

  /** Returns the request with which a node sends one of its own commands to a shard. */
  ofNode(shard: ShardId, command: Command): Request<unknown> {
    return ({ router }, call) => router.executeShard(shard, command, call.context());
  }

  /** Ends the processes of some machines, and starts new ones. */
  async restart(machines: readonly Machine[]): Promise<void> {
    for (const machine of machines) {
      machine.end(this.random.pick(["killed", "power"]));
    }
    await this.cluster.time.pause(this.random.between(1, 100));
    for (const machine of machines) {
      void machine.start();
      this.#listen(machine);
    }
  }

  close(): void {
    this.cluster.machines.forEach((machine) => machine.end("killed"));
    this.#asking.release();
  }

  #listen({ process }: Machine): void {
    process?.node.hub.listen((changes) => this.history.add(changes, this.now));
  }
}
