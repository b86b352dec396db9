import { setTimeout as delay } from "node:timers/promises";
import { HttpDoors, realTime } from "../chaos/http-doors.ts";
import { Client, type ClientScenario, pairOf } from "../workload/client.ts";
import type { Door, Doors, KvWrite, Pair } from "../workload/door.ts";
import { History } from "../workload/history.ts";
import { exceedLimit } from "./access.ts";
import { largeValueOf, shortFormOf } from "./contents.ts";
import { EtcdDoors } from "./etcd-doors.ts";
import { RetryQueue } from "./retry-queue.ts";
import { namespace, type Stage } from "./stage.ts";

/** Deadline of the clients' requests. */
export const timeoutMs = 5000;
/** Time after which the clients go on to new keys, so that no history becomes long. */
const generationMs = 30_000;

const nativeWork: ClientScenario = {
  count: 4,
  thinkMs: 400,
  keys: 1,
  timeoutMs,
  weights: { register: 4, counter: 1, text: 1, pair: 1, lock: 1, ttl: 1, retry: 1, queue: 2 },
  usesLeases: false,
};
const etcdWork: ClientScenario = {
  ...nativeWork,
  count: 2,
  thinkMs: 800,
  weights: { register: 8, counter: 0, text: 0, pair: 0, lock: 0, ttl: 1, retry: 0, queue: 0 },
};

/** The counts of the queue with retries and of the user with a limit. Each round must raise all. */
export const featureCounts = [
  ...["delayed jobs", "retried jobs", "requeued dead letters", "removed dead letters"],
  ...["reads within the limit", "reads over the limit"],
];

/** The clients of one round. The name of each of their keys contains `mark`. */
export class Workloads {
  readonly native = new History();
  readonly etcd = new History();
  /** Keys on any shards that transactions write together. */
  readonly widePairs = new Map<string, Pair>();
  readonly #stage: Stage;
  readonly #mark: string;
  readonly #doors: HttpDoors;
  readonly #etcdDoors: EtcdDoors;
  readonly #clients: readonly Client[];
  readonly #queue: RetryQueue | null = null;
  readonly #loops: Promise<void>[];
  readonly #stopped = new AbortController();
  readonly #done = { transactions: 0, large: 0 };
  #renewals = 0;

  /** Starts the clients. */
  constructor(stage: Stage, mark: string) {
    const { urls, trial, options } = stage;
    const { onSurprise } = options;
    const random = stage.random.fork();
    const etcdUrls = trial.nodes.slice(0, 3).map(({ etcd }) => etcd[namespace] ?? "");
    this.#stage = stage;
    this.#mark = mark;
    this.#doors = new HttpDoors({ urls, timeoutMs, random: random.fork(), onSurprise });
    this.#etcdDoors = new EtcdDoors(etcdUrls, timeoutMs, random.fork(), onSurprise);
    const clientsOf = (scenario: ClientScenario, doors: Doors, history: History) =>
      Array.from({ length: scenario.count }, (_, at) => {
        const nameOf = (place: string): string => this.#nameOf(place);
        const own = { name: `${mark}c${at + 1}`, random: random.fork(), note: () => undefined };
        return new Client({ ...own, scenario, doors, history, nameOf, time: realTime });
      });
    this.#clients = [
      ...clientsOf(nativeWork, this.#doors, this.native),
      ...clientsOf(etcdWork, this.#etcdDoors, this.etcd),
    ];
    this.#clients.forEach((client) => client.start());
    this.#loops = [
      this.#repeat(700, (count) => this.#transact(count)),
      this.#repeat(1100, (count) => this.#transact(count, "b")),
      this.#repeat(4000, (count) => this.#useLargeValue(count)),
    ];
    const token = stage.limitedToken;
    if (token !== null) {
      const queue = new RetryQueue(stage, mark);
      this.#queue = queue;
      this.#loops.push(
        this.#repeat(400, (count) => queue.feed(count)),
        this.#repeat(400, () => queue.work(this.#stopped.signal)),
        this.#repeat(500, (count) => exceedLimit(stage, token, count)),
      );
    }
  }

  get largeKey(): string {
    return `${this.#mark}large-${this.#renewals}`;
  }

  /** Moves all clients to new keys. A recovery may leave half of a wide pair or a large value. */
  renewKeys(): void {
    this.#renewals += 1;
  }

  /** Waits until each workload has had one more answer. */
  async progress(): Promise<void> {
    const features = this.#queue === null ? [] : featureCounts;
    const counts = () => ({
      ...Object.fromEntries(features.map((name) => [name, this.#stage.counts.get(name) ?? 0])),
      ...this.#done,
      native: this.native.counts.done,
      etcd: this.etcd.counts.done,
    });
    for (const [name, before] of Object.entries(counts())) {
      await this.#stage.until(`an answer for the workload ${name}`, async () =>
        Object.entries(counts()).some(([each, now]) => each === name && now > before),
      );
    }
  }

  /** Stops the clients, and adds a last read of each key to the histories. */
  async stop(): Promise<void> {
    this.#stopped.abort();
    await Promise.all([...this.#loops, ...this.#clients.map((client) => client.stop())]);
    await this.#queue?.clear();
    const sides = [
      [this.#doors, this.native],
      [this.#etcdDoors, this.etcd],
    ] as const;
    for (const [doors, history] of sides) {
      for (const key of history.keys) {
        await this.#stage.until(`a last read of ${key}`, () => this.#read(doors, history, key));
      }
    }
    this.#etcdDoors.close();
  }

  /** Writes a key until a write is acknowledged. */
  async writeSurely(key: string, input: KvWrite): Promise<void> {
    await this.#stage.until(`a write of ${key}`, () => this.#write(key, input, input));
  }

  async #repeat(pauseMs: number, step: (count: number) => Promise<void>): Promise<void> {
    const { signal } = this.#stopped;
    for (let count = 0; !signal.aborted; count += 1) {
      await step(count);
      await delay(pauseMs, null, { signal }).catch(() => null);
    }
  }

  /** Writes or reads two keys without a common tag in one transaction. */
  async #transact(count: number, client = "a"): Promise<void> {
    const place = this.#nameOf(`wide${count % 3}`);
    const pair = { first: `${place}-first`, second: `${place}-second` };
    this.widePairs.set(place, pair);
    const value = `${client}.${count}`;
    const writes = count % 2 === 0;
    const call = this.native.tick();
    const ending = await this.#doors.ask(writes, async (door) =>
      writes
        ? door.writePair(pair, value, null)
        : ({ type: "got", record: await door.readPair(pair) } as const),
    );
    const input = writes ? ({ type: "put", value, condition: null } as const) : get;
    this.native.ended(pair.first, call, input, ending);
    this.native.ended(pair.second, call, input, ending);
    this.#done.transactions += ending.type === "done" ? 1 : 0;
  }

  async #useLargeValue(count: number): Promise<void> {
    const key = this.largeKey;
    const put = { type: "put", value: largeValueOf(`${key}${count}`), condition: null } as const;
    const isDone = await (count % 2 === 0
      ? this.#write(key, put, { ...put, value: shortFormOf(put.value) })
      : this.#read(this.#doors, this.native, key));
    this.#done.large += isDone ? 1 : 0;
  }

  async #write(key: string, input: KvWrite, recorded: KvWrite): Promise<boolean> {
    const call = this.native.tick();
    const ending = await this.#doors.ask(true, (door) => door.write(key, input, null));
    this.native.ended(key, call, recorded, ending);
    return ending.type === "done";
  }

  async #read(doors: Doors, history: History, key: string): Promise<boolean> {
    const place = placeOfPair(key);
    const read = (door: Door) =>
      place === null ? door.read(key, "linearizable") : door.readPair(pairOf(place));
    const call = history.tick();
    const ending = await doors.ask(false, async (door) => {
      const found = await read(door);
      return {
        type: "got",
        record: found && { ...found, value: shortFormOf(found.value) },
      } as const;
    });
    history.ended(key, call, get, ending);
    return ending.type === "done";
  }

  #nameOf(place: string): string {
    return `${this.#mark}${place}-${Math.floor(performance.now() / generationMs)}-${this.#renewals}`;
  }
}

const get = { type: "get" } as const;

/** Returns the place of a pair whose history has this key, or null for an ordinary key. */
export function placeOfPair(key: string): string | null {
  return /^\{(.*)\}$/.exec(key)?.[1] ?? null;
}
