import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import type { Lists } from "../../checkers/serializability.ts";
import { Prng } from "../../support/prng.ts";
import { checkDigests, disagreementOf } from "../node/agreement.ts";
import { Asking } from "../node/asking.ts";
import type { Machine } from "../node/machine.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";
import { bytes } from "../node/simulated-door.ts";
import { check, Violation } from "../violation.ts";
import { Checks } from "./checks.ts";
import { Clients, mortals, places } from "./clients.ts";
import { Faults } from "./faults.ts";
import { transaction } from "./requests.ts";

/** Receives the events of a seed. */
export interface Observer {
  readonly count: (group: string, kind: string) => void;
  readonly note: (atMs: number, what: string) => void;
}

const faultMs = 2500;
/** Maximum time for the conflicts of a dozen clients in a cluster without faults. */
const conflictsMs = 400;
const healMs = 15_000;

/** One seeded run: clients conflict in a calm cluster, go on under faults, and check the data. */
export class Trial {
  readonly #cluster: ScriptedCluster;
  readonly #random: Prng;
  readonly #count: Observer["count"];
  readonly #asking: Asking;
  readonly #clients: Clients;
  readonly #faults: Faults;
  readonly #checks = new Checks();
  readonly #lists: readonly string[];
  readonly #errors: unknown[] = [];
  #working = 0;

  private constructor(cluster: ScriptedCluster, random: Prng, { count, ...observer }: Observer) {
    const { time, machines } = cluster;
    const note = (what: string): void => observer.note(time.now, what);
    const lists = Array.from({ length: random.pick([3, 6, 16]) }, (_, at) => `list${at}`);
    const asking = new Asking({
      time,
      random: random.fork(),
      machines,
      timeoutMs: random.pick([600, 1500, 2500]),
      onUnexpected: this.fail,
      token: () => null,
    });
    const onStarted = (machine: Machine): void => this.#observe(machine);
    [this.#cluster, this.#random, this.#count] = [cluster, random, count];
    [this.#lists, this.#asking] = [lists, asking];
    this.#clients = new Clients({ time, random: random.fork(), asking, lists, count, note });
    this.#faults = new Faults({ cluster, random: random.fork(), count, note, onStarted });
    cluster.onNote = note;
    machines.forEach(onStarted);
  }

  static async start(seed: number, observer: Observer): Promise<Trial> {
    const random = new Prng(seed);
    const config = {
      shards: random.pick([2, 3, 4]),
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
    const cluster = await ScriptedCluster.start(random.pick([3, 3, 3, 4, 5]), config, seed);
    const isReady = () =>
      cluster.nodes.every((it) => it.router.featureLevel === newestFeatureLevel);
    await cluster.until(isReady, healMs);
    return new Trial(cluster, random, observer);
  }

  /** Ends the run with this error. */
  readonly fail = (error: unknown): void => void this.#errors.push(error);

  async run(): Promise<void> {
    try {
      await this.#conflict();
      this.#faults.start(faultMs);
      const endMs = this.#cluster.time.now + faultMs;
      while (this.#cluster.time.now < endMs) {
        this.#volley(this.#random.between(1, 4));
        await this.#pass(this.#random.next() * 300);
      }
      this.#faults.heal();
      await this.#until("clients end", () => (this.#working === 0 ? null : "some still wait"));
      await this.#until("nothing stays open", () => this.#leftover());
      await this.#checkData();
    } finally {
      this.#asking.release();
    }
  }

  async #conflict(): Promise<void> {
    const [cluster, clients] = [this.#cluster, this.#clients];
    await this.#insist(() => clients.transact(transaction([clients.append("place-a")])), 1);
    const startedMs = cluster.time.now;
    this.#volley(12);
    await this.#until("conflicts end", () => (this.#working === 0 ? null : "some still wait"));
    const tookMs = Math.round(cluster.time.now - startedMs);
    const failures = clients.failures.filter((code) => !/^(lock_lost|no_ttl_group)$/.test(code));
    const isQuick = failures.length === 0 && tookMs < conflictsMs;
    check(isQuick, "conflicts end", () => `${tookMs} ms, errors: [${failures.join()}]`);
  }

  /** Starts several pieces of work at nearly the same time. */
  #volley(count: number): void {
    for (let left = count; left > 0; left--) {
      this.#working += 1;
      void this.#cluster.time
        .pause(this.#random.next() * 6)
        .then(() => this.#clients.work())
        .then(() => (this.#working -= 1), this.fail);
    }
  }

  /** Describes a key lock, a decision or an expired key that some replica still has. */
  #leftover(): string | null {
    for (const { groups, multiRaft } of this.#cluster.nodes) {
      for (const { shard } of multiRaft.replicas()) {
        const machine = groups.machine(shard);
        const { parts = [], decisions = [] } = machine?.ledger ?? {};
        const [left] = [...parts, ...decisions].map(([id]) => id);
        const name = left ?? mortals.find((key) => machine?.get(bytes(key)));
        if (name !== undefined) {
          return `shard ${shard} has ${name}`;
        }
      }
    }
    return disagreementOf(this.#cluster.machines);
  }

  async #checkData(): Promise<void> {
    const clients = this.#clients;
    const read = (keys: readonly string[]): Promise<Lists> =>
      this.#insist(() => clients.read(keys));
    // A place in a queue that was never given up would stop this transaction.
    await this.#insist(() =>
      clients.transact(transaction(this.#lists.map((key) => clients.append(key)))),
    );
    await this.#insist(() => clients.findPlace());
    const lists = await read(this.#lists);
    this.#checks.checkHistory(clients, lists, await read([...places, ...clients.jobs.keys()]));
    await this.#until("nothing stays open", () => this.#leftover());
    await checkDigests(this.#cluster.machines, (digest) => this.#insist(() => digest));
  }

  /** Repeats a request until it succeeds. */
  async #insist<T>(request: () => Promise<T | null>, tries = 5): Promise<T> {
    for (let left = tries; left > 0; left--) {
      const ended: (T | null)[] = [];
      request().then((value) => ended.push(value), this.fail);
      await this.#cluster.until(() => ended.length + this.#errors.length > 0, healMs);
      await this.#pass(ended[0] === null ? 500 : 0);
      if (ended[0] !== null && ended[0] !== undefined) {
        return ended[0];
      }
    }
    throw new Violation("keys can be used", `the last error is ${this.#clients.failures.at(-1)}`);
  }

  /** Waits until `obstacle` returns null. */
  async #until(promise: string, obstacle: () => string | null): Promise<void> {
    const endMs = this.#cluster.time.now + healMs;
    while (obstacle() !== null) {
      check(this.#cluster.time.now < endMs, promise, () => String(obstacle()));
      await this.#pass(50);
    }
  }

  async #pass(ms: number): Promise<void> {
    await this.#cluster.pass(ms);
    if (this.#errors.length > 0) {
      throw this.#errors[0];
    }
    this.#checks.compareDigests(this.#random.pick(this.#cluster.machines));
  }

  #observe({ id }: Machine): void {
    const { hub, groups } = this.#cluster.node(id);
    hub.listen((changes) => {
      try {
        this.#checks.onChanges(changes);
      } catch (error) {
        this.fail(error);
      }
    });
    hub.add(
      { type: "prefix", prefix: bytes("") },
      {
        onChange: () => {},
        onReplaced: (shard) => {
          const isOpen = (groups.machine(shard)?.ledger.parts.size ?? 0) > 0;
          this.#count("other faults", isOpen ? "snapshot with open parts" : "snapshot");
        },
      },
    );
  }
}
