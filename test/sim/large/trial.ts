import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import type { LargeLimits } from "../../../server/keyspace/large/large-limits.ts";
import { Prng } from "../../support/prng.ts";
import { checkDigests, disagreementOf } from "../node/agreement.ts";
import { Asking } from "../node/asking.ts";
import type { Machine } from "../node/machine.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";
import type { Observer } from "../transactions/trial.ts";
import { check } from "../violation.ts";
import { Checks } from "./checks.ts";
import { Clients, keys } from "./clients.ts";
import { Faults } from "./faults.ts";
import { leftoverOf } from "./values.ts";

const faultMs = 1500;
const healMs = 15_000;

/** One seeded run: a slow read in a calm cluster, work under faults, and the search for leaks. */
export class Trial {
  readonly #cluster: ScriptedCluster;
  readonly #random: Prng;
  readonly #limits: LargeLimits;
  readonly #asking: Asking;
  readonly #clients: Clients;
  readonly #faults: Faults;
  readonly #checks = new Checks();
  readonly #errors: unknown[] = [];

  private constructor(cluster: ScriptedCluster, random: Prng, limits: LargeLimits, to: Observer) {
    const { time, machines } = cluster;
    const checks = this.#checks;
    const reports = { count: to.count, note: (what: string): void => to.note(time.now, what) };
    const terms = { timeoutMs: 2500, onUnexpected: this.fail, token: () => null };
    const asking = new Asking({ time, random: random.fork(), machines, ...terms });
    const onStarted = ({ id }: Machine): void =>
      void cluster.node(id).hub.listen((changes) => this.#guard(() => checks.onChanges(changes)));
    [this.#cluster, this.#random, this.#limits, this.#asking] = [cluster, random, limits, asking];
    this.#clients = new Clients({ ...reports, ...limits, random: random.fork(), asking, checks });
    this.#faults = new Faults({
      ...reports,
      cluster,
      random: random.fork(),
      onStarted,
      onApplied: (command) => this.#guard(() => checks.onStep(command)),
    });
    cluster.onNote = reports.note;
    machines.forEach(onStarted);
  }

  static async start(seed: number, observer: Observer): Promise<Trial> {
    const random = new Prng(seed);
    const config = {
      shards: random.pick([1, 2, 3]),
      replicationFactor: 3,
      tickMs: 50,
      heartbeatTicks: 2,
      electionTicks: 8,
      electionJitterTicks: 4,
      logRetainedEntries: random.pick([4, 10, 1000]),
      logRetainedBytes: random.pick([300, 1_000_000]),
      logDiskBytes: random.pick([0, 2_000_000]),
      rowCacheBytes: 64 * 1024,
    };
    const limits = {
      chunkBytes: random.pick([16, 50]),
      chunksInFlight: random.pick([1, 2, 4]),
      nodeChunksInFlight: 6,
      slotMs: 200,
      reservedChunks: random.pick([1, 4, 8]),
      openMs: 600,
      retiredMs: 400,
      collectMs: 50,
      sweepMs: 500,
    };
    const cluster = await ScriptedCluster.start(random.pick([3, 3, 3, 4]), config, seed, limits);
    const isReady = () =>
      cluster.nodes.every((it) => it.router.featureLevel === newestFeatureLevel);
    await cluster.until(isReady, healMs);
    return new Trial(cluster, random, limits, observer);
  }

  /** Ends the run with this error. */
  readonly fail = (error: unknown): void => void this.#errors.push(error);

  async run(): Promise<void> {
    const { time, machines } = this.#cluster;
    try {
      if (this.#random.chance(0.25)) {
        await this.#outlastOverwrite();
      }
      const working: Promise<unknown>[] = [];
      this.#faults.start(faultMs);
      if (this.#random.chance(0.3)) {
        const sometime = time.pause((this.#random.next() * faultMs) / 2);
        working.push(sometime.then(() => this.#clients.reshape()).catch(this.fail));
      }
      for (const endMs = time.now + faultMs; time.now < endMs;) {
        working.push(this.#clients.work().catch(this.fail));
        await this.#pass(this.#random.next() * this.#random.pick([5, 250]));
      }
      this.#faults.heal();
      await this.#settle(Promise.all(working));
      await this.#collected();
      for (const key of keys) {
        await this.#insist(key);
      }
      this.#checks.checkAnswers();
      await checkDigests(machines, (digest) => this.#settle(digest));
    } finally {
      this.#asking.release();
    }
  }

  /** Overwrites a key while a reader needs longer than its chunks would stay. */
  async #outlastOverwrite(): Promise<void> {
    const [clients, { retiredMs, chunksInFlight }] = [this.#clients, this.#limits];
    const [key = ""] = keys;
    const first = await this.#settle(clients.upload(key, chunksInFlight + 3));
    const reading = clients.read(key, retiredMs / 2);
    await this.#pass(20);
    const endings = [
      first,
      ...(await this.#settle(Promise.all([clients.upload(key, 1), reading]))),
    ];
    const isCalm = endings.every(({ type }) => type === "done");
    check(isCalm, "a reader outlasts an overwrite", () => endings.map(({ type }) => type).join());
  }

  /** Waits until the replicas agree, and have exactly the chunks of the visible values. */
  async #collected(): Promise<void> {
    const { time, machines } = this.#cluster;
    for (const endMs = time.now + healMs; ; await this.#pass(200)) {
      const obstacle =
        disagreementOf(machines) ?? (await this.#settle(leftoverOf(this.#cluster, keys)));
      if (obstacle === null) {
        return;
      }
      check(time.now < endMs, "no chunk leaks", () => obstacle);
    }
  }

  /** Repeats the read of a key until it succeeds. */
  async #insist(key: string): Promise<void> {
    for (let left = 5; (await this.#settle(this.#clients.read(key, 0))).type !== "done"; left--) {
      check(left > 0, "values can be read", () => key);
      await this.#pass(500);
    }
  }

  /** Lets time pass until a promise has resolved. */
  async #settle<T>(promise: Promise<T>): Promise<T> {
    const ended: T[] = [];
    promise.then((value) => ended.push(value), this.fail);
    await this.#cluster.until(() => ended.length + this.#errors.length > 0, healMs);
    await this.#pass(0);
    return ended[0] as T;
  }

  async #pass(ms: number): Promise<void> {
    await this.#cluster.pass(ms);
    if (this.#errors.length > 0) {
      throw this.#errors[0];
    }
  }

  #guard(run: () => void): void {
    try {
      run();
    } catch (error) {
      this.fail(error);
    }
  }
}
