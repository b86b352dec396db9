import assert from "node:assert/strict";
import { type ArcMove, arcsOf, containsKey } from "../../../cluster/sharding/arcs.ts";
import { metaShard, ShardId } from "../../../cluster/types.ts";
import type { Consistency } from "../../../server/base/api/service.ts";
import { pause } from "../../../server/base/runtime/timers.ts";
import {
  type ArcMoveEnd,
  runArcMove,
} from "../../../server/control/reconfiguration/arcs/arc-mover.ts";
import type { ArcCommand } from "../../../storage/commands/arc-commands.ts";
import type { IncrementCommand } from "../../../storage/commands/commands.ts";
import { encodeMetaCommand } from "../../../storage/commands/meta-commands.ts";
import { make } from "../../support/shard-harness.ts";
import { disagreementOf } from "../node/agreement.ts";
import { withCall } from "../node/calls.ts";
import type { Machine } from "../node/machine.ts";
import { bytes, text } from "../node/simulated-door.ts";
import { done, Scene } from "../transactions/scene.ts";
import { type Step, type StepListener, Steps } from "../transactions/steps.ts";
import { checkLeftovers } from "./leftovers.ts";
import { Owners } from "./owners.ts";
import { readPage } from "./readers.ts";
import { arcSteps, nameOf } from "./steps.ts";

type Observed = ArcCommand | IncrementCommand;

export const [donor, taker] = [ShardId(1), ShardId(2)];
const waitMs = 60_000;

/** A scene in which arcs move. A test delays and observes their steps, and all increments. */
export class Stage implements StepListener<Observed> {
  readonly scene: Scene;
  readonly steps: Steps<Observed>;
  /** The steps that leaders have applied. */
  readonly applied: (Step<Observed> & { readonly name: string })[] = [];
  /** Returns the time by which a step is late. Null: it is refused. */
  delay: (name: string) => number | null = () => 0;
  onApplied: (name: string, shard: ShardId) => void = () => {};
  readonly #owners: Owners;
  /** All arcs of the donor but one, so that it can take them back. */
  readonly #arcs: ArcMove["arcs"];
  #moves = 0;

  private constructor(scene: Scene) {
    const map = scene.cluster.node("n1").meta.map ?? assert.fail();
    this.scene = scene;
    this.steps = new Steps(scene.cluster, this, {
      isStep: (command): command is Observed =>
        command.type === "increment" || arcSteps.isStep(command),
      needsId: ({ type }) => type === "increment",
    });
    this.#owners = new Owners(scene.cluster, map);
    this.#arcs = arcsOf(map.shards, donor).slice(1);
  }

  static async start(shards = 2): Promise<Stage> {
    return new Stage(await Scene.start(3, shards));
  }

  delayMs({ command }: Step<Observed>): number | null {
    return this.delay(labelOf(command));
  }

  before(): void {}

  after(step: Step<Observed>): void {
    const name = labelOf(step.command);
    this.applied.push({ ...step, name });
    this.#owners.look();
    this.onApplied(name, step.shard);
  }

  /** Returns keys of the arcs that move. */
  keys(count: number): readonly string[] {
    const all = Array.from({ length: 10 * count + 50 }, (_, at) => `key${at}`);
    return all.filter((key) => containsKey(this.#arcs, bytes(key))).slice(0, count);
  }

  leaderOf(shard: ShardId): Machine {
    return this.steps.leaderOf(shard) ?? assert.fail(`shard ${shard} has no leader`);
  }

  /** Returns the two nodes that do not lead a shard. */
  followersOf(shard: ShardId): readonly [string, string] {
    const leader = this.leaderOf(shard);
    const [first, second] = this.scene.cluster.machines.filter((machine) => machine !== leader);
    return [first?.id ?? assert.fail(), second?.id ?? assert.fail()];
  }

  /** Begins a move without a job. Time must pass for it to end; see `Scene.end`. */
  move(
    via: string,
    { isBack = false, isCancelled = (): boolean => false, publishesAfterMs = 0 } = {},
  ): Promise<ArcMoveEnd> {
    const { cluster } = this.scene;
    const { node, loop } = cluster.process(via);
    const { router, meta } = node;
    const [from, to] = isBack ? [taker, donor] : [donor, taker];
    const move = { id: ++this.#moves, from, to, arcs: this.#arcs };
    const change = { type: "moveArcs", move } as const;
    const command = encodeMetaCommand({ type: "change", change, ifEpoch: null });
    const map = () => meta.map ?? assert.fail();
    return runArcMove({ router, map, clock: loop.clock, timers: loop }, move, {
      publish: async () => {
        if (publishesAfterMs > 0) {
          await pause(loop, publishesAfterMs);
        }
        return router.executeEncoded(metaShard, command, cluster.context(via));
      },
      onProgress: () => {},
      isCancelled,
      signal: new AbortController().signal,
    });
  }

  /** Lets time pass until a leader has applied this step. */
  reach(name: string): Promise<void> {
    return this.scene.cluster.until(() => this.applied.some((it) => it.name === name), waitMs);
  }

  /** Writes a list with one element to each key. */
  async put(via: string, keys: readonly string[], element: string): Promise<void> {
    const puts = keys.map((key) => this.scene.send(via, make.put(key, `${element},`)));
    (await this.scene.end(Promise.all(puts))).forEach(done);
  }

  /** Begins to list the names of all keys. */
  async list(via: string, consistency: Consistency): Promise<readonly string[]> {
    const { cluster } = this.scene;
    const node = cluster.node(via);
    const range = { prefix: "", start: bytes(""), limit: 1000, consistency };
    const page = await withCall(node, cluster.context(via), new AbortController().signal, (call) =>
      readPage(node.keyspace, call, range),
    );
    return page.keys.map(({ key }) => text(key));
  }

  /** Cuts the power of a node, and starts it again. */
  restart(machine: Machine): void {
    this.#owners.look();
    machine.end("power");
    void machine.start();
    this.steps.follow(machine);
  }

  /** Waits until all replicas are equal, and checks that they have only their own rows. */
  async checkClean(): Promise<void> {
    const { cluster } = this.scene;
    // After a restart of all nodes, equal replicas may still lack committed entries.
    const hasLeader = (shard: ShardId): boolean => this.steps.leaderOf(shard) !== null;
    await cluster.until(() => [metaShard, donor, taker].every(hasLeader), waitMs);
    await cluster.pass(500);
    await cluster.until(() => disagreementOf(cluster.machines) === null, waitMs);
    await this.scene.end(Promise.all(cluster.nodes.map(checkLeftovers)));
  }
}

function labelOf(command: Observed): string {
  return command.type === "increment" ? command.type : nameOf(command);
}
