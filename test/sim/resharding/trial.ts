import assert from "node:assert/strict";
import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { Prng } from "../../support/prng.ts";
import { checkDigests, disagreementOf } from "../node/agreement.ts";
import { Asking } from "../node/asking.ts";
import type { Machine } from "../node/machine.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";
import type { Observer } from "../transactions/trial.ts";
import { check, Violation } from "../violation.ts";
import { Faults } from "./faults.ts";
import { checkLeftovers } from "./leftovers.ts";
import { Operator } from "./operator.ts";
import { Owners } from "./owners.ts";
import { type Insist, Work } from "./work.ts";

/** The kinds of seeds. In `calm` ones, steps are only late or repeated. */
const kinds = ["calm", "harms", "harms", "harms", "replicas", "replicas", "dead node"] as const;
type Kind = (typeof kinds)[number];

const faultMs = 1500;
const healMs = 30_000;
const replaceAfterMs = 1000;

/** One seeded run: jobs change the shards while clients work and nodes fail. Then all heals. */
export class Trial {
  readonly #cluster: ScriptedCluster;
  readonly #kind: Kind;
  readonly #count: Observer["count"];
  readonly #asking: Asking;
  readonly #work: Work;
  readonly #operator: Operator;
  readonly #owners: Owners;
  readonly #faults: Faults;
  readonly #errors: unknown[] = [];

  private constructor(cluster: ScriptedCluster, kind: Kind, random: Prng, observer: Observer) {
    const { time, machines } = cluster;
    const note = (what: string): void => observer.note(time.now, what);
    const asking = new Asking({
      time,
      random: random.fork(),
      machines,
      timeoutMs: kind === "calm" ? 5000 : random.pick([600, 1500, 2500]),
      onUnexpected: this.fail,
      token: () => null,
    });
    const count: Observer["count"] = (group, what) => {
      const isFailure = group === "answers" && !/^(ok|lock_lost|no_ttl_group)$/.test(what);
      if (kind === "calm" && isFailure) {
        this.fail(new Violation("clients notice nothing", what));
      }
      observer.count(group, what);
    };
    const own = () => ({ cluster, asking, count, note, random: random.fork() });
    const onStarted = (machine: Machine): void => {
      const { hub } = cluster.node(machine.id);
      hub.listen((changes) => this.#guard(() => this.#work.onChanges(machine, changes)));
    };
    [this.#cluster, this.#kind, this.#count, this.#asking] = [cluster, kind, count, asking];
    this.#work = new Work(own());
    this.#operator = new Operator({ ...own(), movesReplicas: /replicas|dead/.test(kind) });
    this.#owners = new Owners(cluster, cluster.node("n1").groups.map ?? assert.fail());
    const look = (): void => this.#guard(() => this.#owners.look());
    this.#faults = new Faults({
      ...own(),
      onStarted,
      look,
      onOpened: () => this.#work.burst(this.fail),
    });
    cluster.onNote = note;
    machines.forEach(onStarted);
  }

  static async start(seed: number, observer: Observer): Promise<Trial> {
    const random = new Prng(seed);
    const kind = random.pick(kinds);
    const isLong = kind === "calm" || random.chance(0.5);
    const config = {
      shards: random.pick([1, 2, 3]),
      replicationFactor: 3,
      tickMs: 50,
      heartbeatTicks: 2,
      electionTicks: 8,
      electionJitterTicks: 4,
      logRetainedEntries: isLong ? 1000 : 6,
      logRetainedBytes: isLong ? 1_000_000 : 300,
      logDiskBytes: isLong ? 2_000_000 : 0,
      rowCacheBytes: 64 * 1024,
      ...(kind === "dead node" && { replaceAfterMs }),
    };
    const nodes = /calm|harms/.test(kind) ? random.pick([3, 3, 4]) : random.pick([4, 4, 5]);
    const cluster = await ScriptedCluster.start(nodes, config, seed);
    const isReady = () =>
      cluster.nodes.every((it) => it.router.featureLevel === newestFeatureLevel);
    await cluster.until(isReady, healMs);
    observer.count("seeds", kind);
    observer.note(cluster.time.now, `${kind}: ${nodes} nodes, ${config.shards} shards`);
    return new Trial(cluster, kind, random, observer);
  }

  /** Ends the run with this error. */
  readonly fail = (error: unknown): void => void this.#errors.push(error);

  async run(): Promise<void> {
    const [work, { machines }] = [this.#work, this.#cluster];
    try {
      await work.prepare(this.#insist);
      await this.#until("all heals", () => disagreementOf(machines));
      await this.#disturb();
      await this.#until("all heals", () => this.#openTransaction() ?? disagreementOf(machines));
      await work.check(this.#insist);
      await this.#until("watches", () => work.watchLag());
      const isResumed = this.#kind !== "calm" || work.watchers.every(({ resets }) => resets === 0);
      check(isResumed, "watches resume", () => "a watcher had to start again");
      await this.#until("all heals", () => disagreementOf(machines));
      await this.#insist(() => Promise.all(this.#cluster.nodes.map(checkLeftovers)));
      await checkDigests(machines, (digest) => this.#insist(() => digest));
      this.#owners.released.forEach(() => this.#count("checked", "moves"));
    } finally {
      work.watchers.forEach(({ watcher }) => watcher.stop());
      this.#asking.release();
    }
  }

  async #disturb(): Promise<void> {
    const { time } = this.#cluster;
    const [work, faults, owners] = [this.#work, this.#faults, this.#owners];
    let isWorking = true;
    Promise.all([work.run(), this.#operator.work()]).then(() => (isWorking = false), this.fail);
    faults.start();
    if (this.#kind !== "calm") {
      faults.harmFor(faultMs);
    }
    if (this.#kind === "dead node") {
      faults.killOne(({ id }) => time.after(replaceAfterMs, () => (owners.dead = id)));
    }
    const endMs = time.now + faultMs + (this.#kind === "dead node" ? replaceAfterMs : 0);
    await this.#until("time passes", () => (time.now < endMs ? "faults last" : null));
    owners.dead = null;
    faults.heal();
    this.#operator.stop();
    work.stop();
    await this.#until("clients end", () => (isWorking ? "some still wait" : null));
  }

  #openTransaction(): string | null {
    for (const { groups, multiRaft } of this.#cluster.nodes) {
      for (const { shard } of multiRaft.replicas()) {
        const { parts = [], decisions = [] } = groups.machine(shard)?.ledger ?? {};
        const [left] = [...parts, ...decisions].map(([id]) => id);
        if (left !== undefined) {
          return `shard ${shard} has ${left}`;
        }
      }
    }
    return null;
  }

  readonly #insist: Insist = async (request) => {
    for (let left = 5; left > 0; left--) {
      const ended: Awaited<ReturnType<typeof request>>[] = [];
      request().then(async (value) => ended.push(await value), this.fail);
      await this.#cluster.until(() => ended.length + this.#errors.length > 0, healMs);
      const [value = null] = ended;
      await this.#pass(value === null ? 500 : 0);
      if (value !== null) {
        return value;
      }
    }
    throw new Violation("keys can be used", request.toString());
  };

  /** Waits until `obstacle` returns null. */
  async #until(promise: string, obstacle: () => string | null): Promise<void> {
    const endMs = this.#cluster.time.now + healMs;
    while (obstacle() !== null) {
      check(this.#cluster.time.now < endMs, promise, () => String(obstacle()));
      await this.#pass(100);
    }
  }

  async #pass(ms: number): Promise<void> {
    await this.#cluster.pass(ms);
    if (this.#errors.length > 0) {
      throw this.#errors[0];
    }
    this.#owners.look();
    this.#work.oracle.look(this.#cluster.machines);
  }

  #guard(run: () => void): void {
    try {
      run();
    } catch (error) {
      this.fail(error);
    }
  }
}
