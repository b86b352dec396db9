import type { ShardChanges } from "../../../server/watch/hub.ts";
import type { Prng } from "../../support/prng.ts";
import { make } from "../../support/shard-harness.ts";
import { Client } from "../../workload/client.ts";
import type { Doors } from "../../workload/door.ts";
import { History } from "../../workload/history.ts";
import type { Asking } from "../node/asking.ts";
import { checkHistory } from "../node/history-check.ts";
import type { Machine } from "../node/machine.ts";
import { Oracle } from "../node/oracle.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";
import { bytes, SimulatedDoors, text } from "../node/simulated-door.ts";
import { Checks } from "../transactions/checks.ts";
import { Clients, places } from "../transactions/clients.ts";
import { transaction } from "../transactions/requests.ts";
import { Backups } from "./backups.ts";
import { Chronicle } from "./chronicle.ts";
import { Readers } from "./readers.ts";
import { KeyWatcher } from "./watches.ts";

/** The dependencies of `Work`. */
export interface WorkOptions {
  readonly cluster: ScriptedCluster;
  readonly random: Prng;
  readonly asking: Asking;
  readonly count: (group: string, kind: string) => void;
  readonly note: (what: string) => void;
}

/** Repeats a request until it succeeds, while time passes. */
export type Insist = <T>(request: () => Promise<T | null>) => Promise<T>;

const lists = ["list1", "list2", "list3", "list4", "list5"];
const stones = Array.from({ length: 20 }, (_, at) => `stone${at}`);
const ofTransactions = /^(list|place-|mortal$|\{group\}|\{jobs\})/;

/** All clients of a seed, and the checks of their answers. */
export class Work {
  readonly oracle = new Oracle();
  readonly watchers: readonly KeyWatcher[];
  readonly #options: WorkOptions;
  readonly #chronicle = new Chronicle();
  readonly #history = new History();
  readonly #checks = new Checks();
  readonly #clients: readonly Client[];
  readonly #transactions: Clients;
  readonly #readers: Readers;
  readonly #backups: Backups;
  readonly #bursts: Promise<unknown>[] = [];
  #isStopped = false;

  constructor(options: WorkOptions) {
    const { cluster, random, asking } = options;
    const { time, machines } = cluster;
    const own = () => ({ ...options, time, machines, random: random.fork() });
    const weights = {
      register: 3,
      counter: 1,
      text: 1,
      pair: 1,
      lock: 1,
      ttl: 2,
      retry: 3,
      queue: 3,
    };
    const scenario = { count: 4, thinkMs: 25, keys: 2, timeoutMs: 0, weights, usesLeases: true };
    const shared = { scenario, doors: countingDoors(options), history: this.#history };
    this.#options = options;
    this.#clients = Array.from({ length: scenario.count }, (_, at) => {
      return new Client({ ...own(), ...shared, name: `c${at + 1}` });
    });
    this.#transactions = new Clients({ ...own(), lists });
    this.#readers = new Readers({ ...own(), chronicle: this.#chronicle, stones });
    this.#backups = new Backups(time, asking);
    this.watchers = ["", random.pick(["session1", "{queue1}", "list"])].map((prefix, at) => {
      return new KeyWatcher({ ...own(), name: `w${at + 1}`, prefix, isExact: /\d$/.test(prefix) });
    });
  }

  /** Must be called for each entry that any replica applies. */
  onChanges({ id }: Machine, changes: ShardChanges): void {
    const { shard, index, events } = changes;
    const { now } = this.#options.cluster.time;
    const isNew = this.oracle.changes.get(shard)?.has(index) !== true;
    this.oracle.applied(id, changes, now);
    if (isNew) {
      this.#chronicle.add(events, now);
      const own = events.filter(({ key }) => ofTransactions.test(text(key)));
      this.#checks.onChanges({ ...changes, events: own });
    }
  }

  /** Writes the first keys. Large ones make a copy take several pages. */
  async prepare(insist: Insist): Promise<void> {
    const { cluster, random } = this.#options;
    const value = "s".repeat(random.chance(0.1) ? 30_000 : 10);
    const { router } = cluster.node("n1");
    const put = (key: string) =>
      router.execute(bytes(key), make.put(key, value), cluster.context("n1"), null);
    await cluster.run("n1", () => Promise.all(stones.map(put)), 10_000);
    const clients = this.#transactions;
    await insist(() => clients.transact(transaction([clients.append("place-a")])));
  }

  /** Resolves after `stop`, when all requests have ended. */
  async run(): Promise<void> {
    const { random, count } = this.#options;
    this.watchers.forEach(({ watcher }) => watcher.start());
    this.#clients.forEach((client) => client.start());
    const backup = async () => count("backups", (await this.#backups.take()) ? "taken" : "failed");
    await Promise.all([
      this.#repeat(90, () => this.#transactions.work()),
      this.#repeat(120, () => this.#readers.listSome()),
      this.#repeat(15, () => this.#readers.readStone()),
      this.#repeat(50, () => this.#readers.useSession()),
      random.chance(0.5) && this.#repeat(250, backup),
    ]);
    await Promise.all([...this.#bursts, ...this.#clients.map((client) => client.stop())]);
  }

  /** Starts transactions now, because random ones rarely meet the milliseconds of a move. */
  burst(onError: (error: unknown) => void): void {
    const { cluster, random } = this.#options;
    for (let left = this.#isStopped ? 0 : 3; left > 0; left--) {
      const working = cluster.time.pause(random.next() * 3).then(() => this.#transactions.work());
      this.#bursts.push(working.catch(onError));
    }
  }

  stop(): void {
    this.#isStopped = true;
    this.#clients.forEach((client) => void client.stop());
  }

  /** Describes a change that a watcher has yet to receive, or returns null. */
  watchLag(): string | null {
    return this.watchers.map((it) => it.lagBehind(this.#chronicle)).find((lag) => lag) ?? null;
  }

  /** Reads everything once more, and checks all answers. */
  async check(insist: Insist): Promise<void> {
    const [clients, history, [client]] = [this.#transactions, this.#history, this.#clients];
    await insist(() => clients.transact(transaction(lists.map((key) => clients.append(key)))));
    await insist(() => clients.findPlace());
    const read = (keys: readonly string[]) => insist(() => clients.read(keys));
    const rest = await read([...places, ...clients.jobs.keys()]);
    this.#checks.checkHistory(clients, await read(lists), rest);
    const lastReads = history.keys.map(async (key) => {
      const pair = /^\{(.*)\}$/.exec(key)?.[1];
      await (pair === undefined ? client?.read(key) : client?.readPair(pair));
    });
    await insist(() => Promise.all([...lastReads, client?.lookForJobs()]));
    const scenario = { drift: 0, oldNodes: 0, oldLevel: 0 };
    const undecided = checkHistory({
      scenario,
      history,
      oracle: this.oracle,
      watchers: [],
      refused: [],
    });
    this.#options.count("histories", undecided === 0 ? "decided" : "undecided");
    await insist(() => this.#readers.list("", 1000, { type: "linearizable" }));
    await insist(() => this.#backups.take());
    this.#backups.check(this.#chronicle, clients);
    this.watchers.forEach((watcher) => watcher.check(this.#chronicle));
  }

  async #repeat(pauseMs: number, run: () => Promise<unknown>): Promise<void> {
    const { cluster, random } = this.#options;
    while (!this.#isStopped) {
      await run();
      await cluster.time.pause(random.next() * 2 * pauseMs);
    }
  }
}

function countingDoors({ asking, count }: WorkOptions): Doors {
  const doors = new SimulatedDoors(asking);
  return {
    ask: async (writes, run) => {
      const ending = await doors.ask(writes, run);
      count("answers", ending.type === "done" ? "ok" : ending.reason);
      return ending;
    },
  };
}
