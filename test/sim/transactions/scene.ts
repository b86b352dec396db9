import assert from "node:assert/strict";
import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { anyone } from "../../../server/base/api/principal.ts";
import type { Consistency } from "../../../server/base/api/service.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Keyspace } from "../../../server/data/keyspace/keyspace.ts";
import type { CommandRequest } from "../../../server/data/keyspace/operations.ts";
import type { TransactionLedger } from "../../../storage/transactions/ledger.ts";
import { rangeOf } from "../../../server/data/keyspace/listing.ts";
import { withCall } from "../node/calls.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";
import { bytes } from "../node/simulated-door.ts";
import { get, listOf } from "./requests.ts";
import { type Step, type StepListener, Steps, transactionSteps } from "./steps.ts";

const waitMs = 30_000;

/** A cluster in which a test delays and observes the steps of transactions. */
export class Scene implements StepListener {
  readonly cluster: ScriptedCluster;
  readonly steps: Steps;
  /** The steps that leaders have applied. */
  readonly applied: Step[] = [];
  delayMs: StepListener["delayMs"] = () => 0;
  /** The client of the next requests. */
  principal = anyone;

  private constructor(cluster: ScriptedCluster) {
    this.cluster = cluster;
    this.steps = new Steps(cluster, this, transactionSteps);
  }

  static async start(nodes = 3, shards = 3): Promise<Scene> {
    const cluster = await ScriptedCluster.start(nodes, {
      shards,
      replicationFactor: Math.min(3, nodes),
    });
    await cluster.until(
      () => cluster.nodes.every((it) => it.router.featureLevel === newestFeatureLevel),
      waitMs,
    );
    return new Scene(cluster);
  }

  before(): void {}

  after(step: Step): void {
    this.applied.push(step);
  }

  /** Returns a key of this shard. */
  keyIn(shard: number, prefix = "key"): string {
    const { router } = this.cluster.nodes[0] ?? assert.fail();
    const keys = Array.from({ length: 500 }, (_, at) => `${prefix}${at}`);
    return keys.find((key) => router.shardOf(bytes(key)) === shard) ?? assert.fail();
  }

  /** Returns a node that does not lead this shard. */
  followerOf(shard: number): NodeId {
    const leader = this.steps.leaderOf(shard as ShardId);
    return this.cluster.machines.find((machine) => machine !== leader)?.id ?? assert.fail();
  }

  /** The open transactions of all replicas. */
  get ledgers(): readonly TransactionLedger[] {
    return this.cluster.nodes.flatMap(({ replicas, router }) =>
      router.table.shards.flatMap((shard) => replicas.machine(shard)?.ledger ?? []),
    );
  }

  /** Begins a request. Time must pass for it to end; see `end`. */
  send<Request extends CommandRequest>(via: string, request: Request, key: string | null = null) {
    const idempotency = key === null ? null : { key, fingerprint: "f", client: "c" };
    return this.#call(
      via,
      async (keyspace, call) => (await keyspace.execute(request, call, idempotency)).value,
    );
  }

  /** Begins to read a list. */
  read(via: string, key: string, consistency: Consistency = { type: "linearizable" }) {
    return this.#call(via, async (keyspace, call) =>
      listOf((await keyspace.query(get(key), consistency, call)).value.record),
    );
  }

  /** Begins to list all keys, without those that cannot be read. */
  listPartially(via: string, limit: number, reverse = false) {
    return this.#call(via, async (keyspace, call) => {
      const range = { ...rangeOf(bytes(""), null, null), limit, reverse, bytesMax: 2 ** 20 };
      const consistency = { type: "linearizable" } as const;
      const how = { keysOnly: true, delimiter: null, consistency, partial: { skipped: [] } };
      const listing = await keyspace.scan({ ...range, ...how }, call);
      const keys: string[] = [];
      await listing.forEach((it) => keys.push(String(Buffer.from("key" in it ? it.key : []))) > 0);
      return { keys, missing: listing.missingShards, lost: listing.lostKeys };
    });
  }

  /** Lets time pass until a promise has resolved. */
  async end<T>(promise: Promise<T>): Promise<T> {
    let isOver = false;
    const ending = promise.finally(() => (isOver = true));
    await this.cluster.until(() => isOver, waitMs);
    return ending;
  }

  /** Lets time pass until a leader has applied a step of this type, and returns the first. */
  async reach(type: Step["command"]["type"]): Promise<Step> {
    const find = () => this.applied.find(({ command }) => command.type === type);
    await this.cluster.until(() => find() !== undefined, waitMs);
    return find() ?? assert.fail();
  }

  /** Lets time pass until no replica has a key lock or a decision, and returns these lists. */
  async settled(...keys: string[]): Promise<unknown> {
    const isCalm = ({ parts, decisions }: TransactionLedger): boolean =>
      parts.size + decisions.size === 0;
    await this.cluster.until(() => this.ledgers.every(isCalm), waitMs);
    return this.end(Promise.all(keys.map((key) => this.read("n1", key))));
  }

  #call<T>(
    via: string,
    run: (keyspace: Keyspace, call: Call) => Promise<T>,
  ): Promise<T | ServiceError> {
    const node = this.cluster.node(via);
    const context = { ...this.cluster.context(via), principal: this.principal };
    return withCall(node, context, new AbortController().signal, (call) =>
      run(node.keyspace, call),
    ).catch((error: unknown) =>
      error instanceof ServiceError ? error : assert.fail(error as Error),
    );
  }
}

/** Returns the answer to a request that must have succeeded. */
export function done<T>(answer: T | ServiceError): T {
  return answer instanceof ServiceError ? assert.fail(answer) : answer;
}

/** Returns the code of an error, or `ok`. */
export function codeOf(answer: unknown): string {
  return answer instanceof ServiceError ? answer.code : "ok";
}
