import { writeFileSync } from "node:fs";
import { isDeepStrictEqual } from "node:util";
import { Observer } from "../chaos/observer.ts";
import { findTags } from "../chaos/pulses.ts";
import { type Observations, recordedHistory } from "../chaos/record.ts";
import { storedPrefix } from "../chaos/stored-keys.ts";
import { judgeObservations } from "../chaos/verdict.ts";
import type { KvRecord } from "../checkers/kv-model.ts";
import type { JobEvent } from "../checkers/queues.ts";
import { checkWatchStreams } from "../checkers/watch-streams.ts";
import { clusterSeenBy } from "../support/cluster-view.ts";
import { ResumingWatcher } from "../support/watchers.ts";
import { pairOf } from "../workload/client.ts";
import type { History } from "../workload/history.ts";
import { type Contents, differences, takeBackup } from "./contents.ts";
import { afterLoss, type Loss } from "./loss.ts";
import type { Stage } from "./stage.ts";
import { placeOfPair, Workloads } from "./workloads.ts";

/** Keys and values that no client changes, and that must survive all rounds. */
export type Heritage = Readonly<Record<keyof Contents, ReadonlyMap<string, string>>>;

const sides = ["native", "etcd"] as const;

/** A part of a soak test with keys, clients and a history of its own. */
export class Round {
  readonly stage: Stage;
  readonly workloads: Workloads;
  /** The loss that a recovery in this round has announced. */
  loss: Readonly<Record<keyof Contents, Loss>> | null = null;
  readonly #mark: string;
  readonly #heritage: Heritage;
  readonly #watchers: readonly ResumingWatcher[];
  readonly #observer: Observer;

  private constructor(
    stage: Stage,
    mark: string,
    heritage: Heritage,
    watchers: readonly ResumingWatcher[],
  ) {
    this.stage = stage;
    this.#mark = mark;
    this.#heritage = heritage;
    this.#watchers = watchers;
    this.#observer = new Observer(stage.urls);
    this.#observer.start(3000);
    this.workloads = new Workloads(stage, mark);
  }

  /** Starts the watchers, and then the clients. */
  static async start(stage: Stage, number: number, heritage: Heritage): Promise<Round> {
    const watchers = ["", "{"].map(
      (prefix) => new ResumingWatcher(prefix, () => stage.urls, storedPrefix),
    );
    let begun = 0;
    watchers.forEach((watcher) => void watcher.begun.then(() => (begun += 1)));
    await stage.until("the first event of each watch", async () => begun === watchers.length);
    return new Round(stage, `round${number}-`, heritage, watchers);
  }

  /**
   * Takes a backup, and adds it to the histories as a read of every key. Apart from the keys of
   * this round, it must have exactly the heritage.
   */
  async backUp(): Promise<Contents> {
    const { workloads } = this;
    const calls = { native: workloads.native.tick(), etcd: workloads.etcd.tick() };
    const contents = await takeBackup(this.stage);
    for (const side of sides) {
      this.#addReads(workloads[side], calls[side], contents[side]);
      const others = [...contents[side]].filter(([key]) => !key.includes(this.#mark));
      const values = new Map(others.map(([key, { value }]) => [key, value]));
      demand(differences(this.#heritage[side], values).map((what) => `backup: ${what}`));
    }
    if (this.loss === null) {
      workloads.widePairs.forEach(({ first, second }) => sameIn(contents.native, first, second));
    }
    return contents;
  }

  /** Stops the clients, runs all checks, and returns the last backup. No fault may be active. */
  async finish(): Promise<Contents> {
    const { stage, workloads } = this;
    await stage.settle();
    await workloads.progress();
    await this.#writeToEachShard();
    await workloads.stop();
    await this.#awaitRestorePoint();
    const contents = await this.backUp();
    const added = workloads.native.jobs.filter((event) => event.type === "added");
    workloads.native.jobs.push(
      ...added.map(({ job }): JobEvent => ({
        type: "seen",
        job,
        isThere: contents.native.has(job),
      })),
    );
    await this.#observer.stop();
    await stage.until("equal indexes on all replicas", async () => {
      return (await this.#observer.converged(0)).length === 0;
    });
    // Keys continue to expire, so the checks need a moment at which all watchers have caught up.
    const seen = await stage.until("the arrival of all changes at all watchers", async () => {
      const now = this.#mustHold("native");
      const last = now.streams[0]?.stretches.flatMap(({ state, changes }) => [
        ...state,
        ...changes,
      ]);
      const unseen = [...contents.native].filter(
        ([key, { revision }]) =>
          this.#isLasting(key) && !last?.some((it) => it.key === key && it.revision >= revision),
      );
      demand([...checkWatchStreams(now.streams, []), ...unseen.map(([key]) => `${key} is unseen`)]);
      return now;
    });
    await Promise.all(this.#watchers.map((watcher) => watcher.stop()));
    for (const { violations, undecided } of [seen, this.#mustHold("etcd")].map(judgeObservations)) {
      demand(violations);
      stage.count("undecided keys", undecided);
    }
    if (this.loss !== null) {
      const isReal = sides.some(
        (side) => judgeObservations(this.#seen(side)).violations.length > 0,
      );
      stage.count("real losses", Number(isReal));
    }
    for (const outcome of ["done", "failed", "unknown"] as const) {
      stage.count(outcome, workloads.native.counts[outcome] + workloads.etcd.counts[outcome]);
    }
    return contents;
  }

  /** Writes all observations to a file, as they were made and as the checks get them. */
  save(file: string): void {
    const histories = sides.map((side) => {
      return [side, { seen: this.#seen(side), mustHold: this.#mustHold(side) }];
    });
    writeFileSync(file, JSON.stringify(Object.fromEntries(histories)));
  }

  #isLasting(key: string): boolean {
    return key.includes(this.#mark) && !key.startsWith("mortal-");
  }

  /** Waits until continuous backup can restore all writes of this round. */
  async #awaitRestorePoint(): Promise<void> {
    const { stage } = this;
    const endMs = Date.now();
    await stage.until("a restore point after the last write", async () => {
      const { continuous } = await stage.client.backupStatus();
      const isCurrent = Number(continuous?.pointAt) > endMs;
      return isCurrent || Promise.reject(new Error(JSON.stringify(continuous)));
    });
    stage.count("restore points");
  }

  async #writeToEachShard(): Promise<void> {
    const { stage } = this;
    const tags = await stage.until("a key of each shard", async () => {
      const { shards } = await clusterSeenBy(stage.elderUrl);
      return findTags(stage.urls, shards.filter(({ shard }) => isDataShard(shard)).length);
    });
    for (const tag of tags.values()) {
      const put = { type: "put", value: "last", condition: null } as const;
      await this.workloads.writeSurely(`{${tag}}${this.#mark}last`, put);
    }
  }

  #addReads(history: History, call: number, keys: ReadonlyMap<string, KvRecord>): void {
    for (const key of history.keys) {
      const place = placeOfPair(key);
      const { first, second } = place === null ? { first: key, second: key } : pairOf(place);
      const value = { type: "got", record: sameIn(keys, first, second) } as const;
      history.ended(key, call, { type: "get" }, { type: "done", value });
    }
  }

  #seen(side: keyof Contents): Observations {
    const seen = recordedHistory(this.workloads[side]);
    if (side === "etcd") {
      return { ...seen, streams: [], sightings: [] };
    }
    // The watchers have not begun at the same moment, which matters only for other keys.
    const streams = this.#watchers.map(({ prefix, stretches }) => ({
      prefix,
      stretches: stretches.map(({ state, changes }) => ({
        state: [...state],
        changes: changes.filter(({ key }) => key.includes(this.#mark)),
      })),
    }));
    // On a slow machine, an attempt without an answer can claim a job at any later time.
    const jobs = seen.jobs.map((event) =>
      event.type === "taken" && !event.isSure ? { ...event, returnMs: Number.MAX_VALUE } : event,
    );
    return { ...seen, jobs, streams, sightings: this.#observer.sightings };
  }

  #mustHold(side: keyof Contents): Observations {
    return this.loss === null ? this.#seen(side) : afterLoss(this.#seen(side), this.loss[side]);
  }
}

/** Returns whether a shard owns a part of the ring. The others are shard 0 and the namespaces. */
export function isDataShard(shard: number): boolean {
  return shard > 0 && shard < 1_000_000;
}

/** Throws if there are violations. */
export function demand(violations: readonly string[]): void {
  if (violations.length > 0) {
    throw new Error(violations.slice(0, 20).join("\n"));
  }
}

/** Returns the record that two keys of a backup must both have. */
function sameIn(keys: ReadonlyMap<string, KvRecord>, a: string, b: string): KvRecord | null {
  if (!isDeepStrictEqual(keys.get(a), keys.get(b))) {
    throw new Error(`backup: a transaction has written ${a} and ${b}, but they differ`);
  }
  return keys.get(a) ?? null;
}
