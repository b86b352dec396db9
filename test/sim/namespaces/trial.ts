import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { firstNamespaceShard } from "../../../cluster/sharding/namespaces.ts";
import { checkEtcdHistory, type EtcdInput } from "../../checkers/etcd-history.ts";
import { Chronicle } from "../../checkers/etcd-model.ts";
import { checkEtcdWatch } from "../../checkers/etcd-watches.ts";
import { Prng } from "../../support/prng.ts";
import { checkDigests, disagreementOf } from "../node/agreement.ts";
import { Asking } from "../node/asking.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";
import type { Observer } from "../transactions/trial.ts";
import { check } from "../violation.ts";
import { Clients } from "./clients.ts";
import { Faults } from "./faults.ts";
import { readAll, Requests } from "./requests.ts";
import { name, type Stage } from "./stage.ts";
import { Watcher } from "./watcher.ts";

const faultMs = 3200;
const healMs = 30_000;
const sweepMs = 1500;
const filler: EtcdInput = {
  type: "put",
  key: Buffer.from("z"),
  value: Buffer.of(),
  lease: 0n,
  wantPrevious: false,
};

/** One seeded run: requests and watches under faults, healing, and the checks. */
export class Trial {
  readonly #stage: Stage;
  readonly #requests: Requests;
  readonly #clients: Clients;
  readonly #faults: Faults;
  readonly #watchers: readonly Watcher[];
  readonly #errors: unknown[] = [];

  private constructor(cluster: ScriptedCluster, random: Prng, to: Observer) {
    const { time, machines } = cluster;
    const terms = { timeoutMs: 1500, onUnexpected: this.fail, token: () => null };
    const stage = {
      cluster,
      random,
      asking: new Asking({ time, random: random.fork(), machines, ...terms }),
      chronicle: new Chronicle(),
      highest: { answered: 1, compacted: -1 },
      count: to.count,
      note: (what: string): void => to.note(time.now, what),
      fail: this.fail,
    };
    const requests = new Requests(stage);
    this.#stage = stage;
    this.#requests = requests;
    this.#clients = new Clients(stage);
    this.#faults = new Faults({ ...stage, random: random.fork() }, firstNamespaceShard);
    this.#watchers = [null, requests, requests].map((own) => new Watcher(stage, own));
    cluster.onNote = stage.note;
  }

  static async start(seed: number, observer: Observer): Promise<Trial> {
    const random = new Prng(seed);
    const config = {
      shards: 1,
      replicationFactor: 3,
      tickMs: 50,
      heartbeatTicks: 2,
      electionTicks: 8,
      electionJitterTicks: 4,
      logRetainedEntries: random.pick([4, 10, 1000]),
      logRetainedBytes: random.pick([300, 1_000_000]),
      logDiskBytes: random.pick([0, 0, 2_000_000]),
      rowCacheBytes: random.pick([1024, 64 * 1024]),
    };
    const cluster = await ScriptedCluster.start(random.pick([3, 4, 4]), config, seed);
    const isReady = () =>
      cluster.nodes.every((it) => it.router.featureLevel === newestFeatureLevel);
    await cluster.until(isReady, healMs);
    return new Trial(cluster, random, observer);
  }

  /** Ends the run with this error. */
  readonly fail = (error: unknown): void => void this.#errors.push(error);

  async run(): Promise<void> {
    const { cluster, asking, count } = this.#stage;
    try {
      const { deadlineMs } = cluster.context("n1");
      await cluster.run(
        "n1",
        ({ elastic }) => elastic.namespaces.put(name, { historyMs: 0 }, deadlineMs),
        healMs,
      );
      await this.#work();
      await this.#agree();
      await checkDigests(cluster.machines, (digest) => this.#settle(digest));
      if (this.#stage.random.chance(0.25)) {
        await this.#watchAfterSweep();
      }
      await this.#catchUp();
      this.#checkRecords();
      count("runs", cluster.snapshots > 0 ? "with snapshots" : "without snapshots");
    } finally {
      this.#watchers.forEach((watcher) => watcher.close());
      asking.release();
    }
  }

  async #work(): Promise<void> {
    const { cluster, random } = this.#stage;
    const working = this.#requests.first().map((input) => this.#clients.send(input));
    this.#faults.start(faultMs);
    for (const endMs = cluster.time.now + faultMs; cluster.time.now < endMs;) {
      working.push(this.#clients.send(this.#requests.next()));
      if (random.chance(0.6)) {
        random.pick(this.#watchers).act(false);
      }
      await this.#pass(random.next() * random.pick([1, 8, 200]));
    }
    this.#faults.heal();
    await this.#settle(Promise.all(working));
  }

  async #agree(): Promise<void> {
    const { time, machines } = this.#stage.cluster;
    for (const endMs = time.now + healMs; ; await this.#pass(100)) {
      await this.#settle(this.#faults.undrain());
      const obstacle = disagreementOf(machines);
      if (obstacle === null) {
        return;
      }
      check(time.now < endMs, "agreement", () => obstacle);
    }
  }

  /** Begins a watch at the compacted revision, when the versions before it have been removed. */
  async #watchAfterSweep(): Promise<void> {
    const { cluster, chronicle } = this.#stage;
    const { revision } = chronicle;
    await this.#insist({ type: "compact", revision }, cluster.time.now + healMs);
    await this.#pass(sweepMs);
    this.#watchers.at(-1)?.watchAllFrom(revision);
  }

  /** Reads all keys, and waits until every watcher has progress up to that revision. */
  async #catchUp(): Promise<void> {
    const { cluster, highest, chronicle } = this.#stage;
    const endMs = cluster.time.now + healMs;
    await this.#insist(filler, endMs);
    await this.#insist(readAll, endMs);
    for (;;) {
      const needed = Math.max(highest.answered, ...this.#watchers.map((it) => it.seen));
      const late = this.#watchers.filter(({ progress }) => progress < highest.answered);
      if (late.length === 0 && chronicle.revision >= needed) {
        return;
      }
      check(cluster.time.now < endMs, "watchers catch up", () => `${late.length} lack ${needed}`);
      // As in etcd, a watch of a future revision holds back the progress of its stream. A watch
      // that resumes after the last revision is one, too.
      if (late.some(({ lastStart }) => lastStart > highest.answered)) {
        await this.#insist(filler, endMs);
      }
      for (const watcher of this.#watchers) {
        watcher.slowMs = 0;
        watcher.act(true);
      }
      await this.#pass(50);
    }
  }

  /** Repeats a request until it gets an answer. */
  async #insist(input: EtcdInput, endMs: number): Promise<void> {
    const { time } = this.#stage.cluster;
    while ((await this.#settle(this.#clients.send(input))) === null) {
      check(time.now < endMs, "liveness", () => `no ${input.type} after healing`);
      await this.#pass(100);
    }
  }

  #checkRecords(): void {
    const { chronicle } = this.#stage;
    const answers = checkEtcdHistory(chronicle, this.#clients.operations);
    check(answers.length === 0, "linearizable", () => answers.join());
    for (const record of this.#watchers.flatMap(({ records }) => records)) {
      const violations = checkEtcdWatch(chronicle, record);
      check(violations.length === 0, "watches", () => violations.join());
    }
  }

  /** Lets time pass until a promise has resolved. */
  async #settle<T>(promise: Promise<T>): Promise<T> {
    const ended: T[] = [];
    promise.then((value) => ended.push(value), this.fail);
    await this.#stage.cluster.until(() => ended.length + this.#errors.length > 0, healMs);
    await this.#pass(0);
    return ended[0] as T;
  }

  async #pass(ms: number): Promise<void> {
    await this.#stage.cluster.pass(ms);
    if (this.#errors.length > 0) {
      throw this.#errors[0];
    }
  }
}
