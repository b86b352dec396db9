import assert from "node:assert/strict";
import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { anyone } from "../../../server/base/api/principal.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Keyspace } from "../../../server/data/keyspace/keyspace.ts";
import type { UploadRequest } from "../../../server/data/keyspace/large-values.ts";
import { type LargeLimits, largeLimits } from "../../../server/data/large/large-limits.ts";
import type { CommandRequest } from "../../../server/data/keyspace/operations.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { withCall } from "../node/calls.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";
import { done } from "../transactions/scene.ts";
import { type Step, type StepListener, Steps } from "../transactions/steps.ts";
import { largeSteps, leftoverOf, read, type Reading, stepOf } from "./values.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import { decodeRecords } from "../../backup/streams.ts";

/** Small chunks and short times, so that little simulated time has to pass. */
export const limits: LargeLimits = {
  ...largeLimits,
  chunkBytes: 32,
  reservedChunks: 4,
  openMs: 3000,
  retiredMs: 1200,
  collectMs: 100,
};

const waitMs = 30_000;

/** A cluster in which a test delays and observes the steps of large values. */
export class Scene implements StepListener<Command> {
  readonly cluster: ScriptedCluster;
  readonly steps: Steps<Command>;
  /** The steps that leaders have applied. */
  readonly applied: Step<Command>[] = [];
  delayMs: StepListener<Command>["delayMs"] = () => 0;
  /** The client of the next requests. */
  principal = anyone;

  private constructor(cluster: ScriptedCluster) {
    this.cluster = cluster;
    this.steps = new Steps(cluster, this, largeSteps);
  }

  static async start(nodes: number, shards: number, changes: Partial<LargeLimits> = {}) {
    const config = { shards, replicationFactor: Math.min(3, nodes) };
    const cluster = await ScriptedCluster.start(nodes, config, 1, { ...limits, ...changes });
    const isReady = () =>
      cluster.nodes.every((it) => it.router.featureLevel === newestFeatureLevel);
    await cluster.until(isReady, waitMs);
    return new Scene(cluster);
  }

  before(): void {}

  after(step: Step<Command>): void {
    this.applied.push(step);
  }

  /** Returns the applied steps with this name. */
  named(name: string): readonly Step<Command>[] {
    return this.applied.filter(({ command }) => stepOf(command) === name);
  }

  /** Begins an upload. Time must pass for it to end; see `end`. */
  upload(via: string, request: UploadRequest, key: string | null = null) {
    const idempotency = key === null ? null : { key, fingerprint: "f", client: "c" };
    return this.call(via, (keyspace, call) => keyspace.large.upload(request, call, idempotency));
  }

  /** Begins to read a key. */
  read(via: string, key: string, terms?: Reading) {
    return this.call(via, (keyspace, call) => read(keyspace, call, key, terms));
  }

  /** Runs a command through `n1`, and returns its result or its error. */
  execute<Request extends CommandRequest>(request: Request) {
    return this.end(
      this.call(
        "n1",
        async (keyspace, call) => (await keyspace.execute(request, call)).value.result,
      ),
    );
  }

  /** Begins a backup through `n1`. */
  backUp() {
    return this.call("n1", async (_, call) => {
      const records: BackupRecord[] = [];
      for await (const record of decodeRecords(this.cluster.node("n1").backups.take(call.gone))) {
        records.push(record);
      }
      return records;
    });
  }

  /** Returns the present value of a key, or null. */
  async valueOf(key: string, via = "n1"): Promise<Buffer | null> {
    return done(await this.end(this.read(via, key)))?.got ?? null;
  }

  /** Lets time pass until a promise has resolved. */
  async end<T>(promise: Promise<T>, withinMs = waitMs): Promise<T> {
    let isOver = false;
    const ending = promise.finally(() => (isOver = true));
    await this.cluster.until(() => isOver, withinMs);
    return ending;
  }

  /** Lets time pass until the replicas have exactly the chunks of these keys. */
  async collected(keys: readonly string[], withinMs = waitMs): Promise<void> {
    const { cluster } = this;
    for (const endMs = cluster.time.now + withinMs; ;) {
      await cluster.pass(200);
      const leftover = await this.end(leftoverOf(cluster, keys));
      if (leftover === null) {
        return;
      }
      assert.ok(cluster.time.now < endMs, leftover);
    }
  }

  /** Starts a node again. */
  async restart(name: string): Promise<void> {
    await this.cluster.machine(name).start();
    this.steps.follow(this.cluster.machine(name));
    await this.cluster.until(() => this.cluster.node(name).router.hasTable, waitMs);
  }

  call<T>(via: string, run: (keyspace: Keyspace, call: Call) => Promise<T>) {
    const node = this.cluster.node(via);
    const context = { ...this.cluster.context(via), principal: this.principal };
    return withCall(node, context, new AbortController().signal, (call) =>
      run(node.keyspace, call),
    ).catch((error: unknown) =>
      error instanceof ServiceError ? error : assert.fail(error as Error),
    );
  }
}
