import { roles } from "../../../client/cli/standby/replicator-states.ts";
import { storeRecord } from "../../../client/cli/standby/promotion-record.ts";
import { StandbySource } from "../../../client/cli/standby/source.ts";
import type { Closing, Standby } from "../../../client/cli/standby/standby-client.ts";
import {
  type SourceSide,
  type StandbySide,
  Switchover,
} from "../../../client/cli/standby/switchover.ts";
import { jsonClosure } from "../../../server/protocols/http/restore/routes.ts";
import { BackupError } from "../../../storage/backup/targets/backup-error.ts";
import { type Closure, isAfterPromotion } from "../../../storage/commands/closure.ts";
import { check } from "../violation.ts";
import { contentOf, intervalMs, type ModelCluster } from "./model-cluster.ts";
import { Site } from "./site.ts";

/** A source, and the model of its standby: a mark with a run, and the state that it has loaded. */
interface Pair {
  readonly source: ModelCluster;
  readonly next: ModelCluster;
  standby: Standby;
  content: string;
  /** The owners of its locks, by name. */
  locks: ReadonlyMap<string, string>;
  isOpen: boolean;
}

type Send = <T>(effect: () => T) => Promise<Awaited<T>>;

const rounds = 3;

/** Two clusters that switch there and back under faults, while a client writes wherever it can. */
export class Switchovers {
  readonly #site: Site;
  readonly #note: (kind: string, detail?: string) => void;
  readonly #rates: Record<"kill" | "late" | "slow" | "outage", number>;
  #isCalm = false;
  #count = 0;

  constructor(seed: number, note: (kind: string, detail?: string) => void) {
    const { random, time } = (this.#site = new Site(seed));
    this.#note = note;
    this.#rates = {
      ...{ kill: random.pick([0, 0.02, 0.1]), late: random.pick([0, 0.1, 0.3]) },
      ...{ slow: random.pick([0.05, 0.3]), outage: random.pick([0, 0, 0.02]) },
    };
    this.#site.gate = async (_kind, effect) => {
      await time.pause(random.next() * 20);
      if (this.#happens("outage")) {
        throw new BackupError("target", "the target is down");
      }
      return effect();
    };
  }

  async run(): Promise<void> {
    const site = this.#site;
    const { random } = site;
    let source = site.found();
    let next = site.found();
    source.put("k0", "0");
    source.start();
    for (let round = 0, hasCopy = false; round < rounds && !hasCopy; round++) {
      this.#isCalm = true;
      await site.run(4 * intervalMs);
      const standby = { run: roles.replicator, needs_records: true } as Standby;
      const pair: Pair = { source, next, standby, content: "", locks: new Map(), isOpen: false };
      await this.#settled(this.#load(pair));
      const copy = source.copy();
      this.#isCalm = false;
      for (let step = 0; step < 12; step++) {
        if (random.chance(0.4)) {
          void this.#command(pair, random.chance(0.4) ? "undo" : "run").catch(() => {});
        }
        if (!hasCopy && random.chance(0.015)) {
          hasCopy = true;
          this.#note("switchovers: old copies");
          copy.start().put("k0", "old copy");
        } else if (random.chance(0.05)) {
          source.stop();
          source.start();
        }
        await this.#watch(pair, random.pick([30, 300, 3000]));
      }
      this.#isCalm = true;
      await this.#end(pair, hasCopy);
      if (pair.isOpen) {
        source.stop();
        this.#open(pair);
        [source, next] = [next, source];
      }
    }
  }

  /** Waits for the commands and their late requests, and then lets an operator end the matter. */
  async #end(pair: Pair, hasCopy: boolean): Promise<void> {
    const { random } = this.#site;
    await this.#watch(pair, 6 * intervalMs);
    const action = pair.standby.needs_records && (hasCopy || random.chance(0.3)) ? "undo" : "run";
    const failure = await this.#settled(this.#command(pair, action).then(() => null, String));
    const hasEnded = action === "run" ? pair.isOpen : !pair.source.writeGate.isClosed;
    check(failure === null && hasEnded, "a switchover ends", () => `${action}: ${failure}`);
    this.#note(`switchovers: ${action === "run" ? "complete" : "undone"}`);
    await this.#watch(pair, 100);
  }

  /** Lets time pass. A client writes whenever the source lets it. */
  async #watch(pair: Pair, ms: number): Promise<void> {
    const site = this.#site;
    const { source } = pair;
    for (let part = 0; part < 6; part++) {
      await site.run(ms / 6);
      if (!source.writeGate.isClosed) {
        this.#work(source);
      }
      const { closure } = source.disk;
      const isDisturbed = source.status?.promotedStandbyId || isAfterPromotion(closure);
      check(!isDisturbed, "a switchover is no failover", () => source.events.join("\n"));
      if (!pair.standby.needs_records) {
        check(source.writeGate.isClosed, "one cluster takes writes", () => "both are open");
        const isSame = pair.content === source.content;
        check(isSame, "a switchover loses nothing", () => `${pair.content}, not ${source.content}`);
        const moved = contentOf(pair.locks);
        const held = contentOf(source.disk.locks);
        check(moved === held, "locks keep their holders", () => `${moved}, not ${held}`);
      }
    }
  }

  /** Writes a key, or acquires or releases a lock, which leaves no trace in the feed. */
  #work(source: ModelCluster): void {
    const { random } = this.#site;
    const { locks } = source.disk;
    const name = `k${random.between(1, 6)}`;
    if (random.chance(0.5)) {
      source.put(name, String(++this.#count));
    } else if (!locks.delete(name)) {
      locks.set(name, String(++this.#count));
    }
  }

  async #settled<T>(work: Promise<T>): Promise<T> {
    const { time } = this.#site;
    const state = { isOver: false };
    void work.finally(() => (state.isOver = true)).catch(() => {});
    await time.runUntil(time.now + 20 * intervalMs, () => state.isOver);
    check(state.isOver, "a switchover ends", () => "the command hangs");
    return work;
  }

  /** Does what the end of a promotion does to a cluster, which may have been a source before. */
  #open({ next, content, locks, standby }: Pair): void {
    const { disk } = next;
    disk.keys.clear();
    disk.locks = new Map(locks);
    disk.closure &&= { ...disk.closure, step: disk.closure.step + 1, phase: "open" };
    next.writeGate.open();
    next.restore(content, standby.revision ?? 0);
    next.start();
  }

  /** Brings the standby to the newest point, unless another run has taken it meanwhile. */
  async #load(pair: Pair, run = pair.standby.run): Promise<void> {
    const { target, keys } = this.#site;
    const { id } = pair.source.disk;
    const { point, content, locks } = await this.#site.restore("latest", null, id);
    const place = await new StandbySource(target, "", keys).positionOf(point, pair.standby.chain);
    if (pair.standby.run === run && pair.standby.needs_records) {
      const own = locks.flatMap(({ stamp, lock }) => (stamp === place.stamp ? lock : []));
      pair.standby = { ...pair.standby, ...place };
      pair.content = content;
      pair.locks = new Map(own.map(({ name, owner }) => [Buffer.from(name).toString(), owner]));
    }
  }

  /** Runs one command. If it is killed, it never ends. */
  async #command(pair: Pair, action: "run" | "undo"): Promise<void> {
    const { time, random } = this.#site;
    const delay = () => time.pause(random.next() * (this.#happens("slow") ? 3000 : 10));
    const send: Send = async <T>(effect: () => T): Promise<Awaited<T>> => {
      if (this.#happens("late")) {
        this.#note("switchovers: late requests");
        const late = async () => {
          await time.pause(random.next() * 8000);
          return effect();
        };
        void late().catch(() => {});
      }
      if (this.#happens("kill")) {
        this.#note("switchovers: killed commands");
        await new Promise(() => {});
      }
      await delay();
      const result = await effect();
      await delay();
      return result;
    };
    const closures = pair.source.closures(async (effect) => {
      await delay();
      return effect();
    });
    const closingOf = (it: Closure | null) => (jsonClosure(it).switchover ?? null) as Closing;
    const source: SourceSide = {
      id: pair.source.disk.id,
      check: async () => {},
      read: () => send(() => closures.read()).then(closingOf),
      change: (step, { standby_id: standbyId, number }) =>
        send(() => closures.change({ action: step, standbyId, number }, {} as never)).then(
          closingOf,
        ),
    };
    const sides = { source, standby: this.#standbyOf(pair, send) };
    await new Switchover({ ...sides, sleep: (ms) => time.pause(ms), note() {} })[action]();
  }

  #standbyOf(pair: Pair, send: Send): StandbySide {
    const claim = (previous: string | undefined, run: string) =>
      send(() => {
        pair.standby = pair.standby.run === previous ? { ...pair.standby, run } : pair.standby;
      });
    const own = (run: string): Standby =>
      pair.standby.run === run ? pair.standby : refuse("another run has the standby");
    return {
      id: pair.next.disk.id,
      check: async () => {},
      read: () =>
        send(() => {
          const { chain, applied: segment, stamp = "" } = pair.standby;
          return pair.isOpen
            ? { standby: null, promotedAt: { chain, segment, stamp } }
            : { standby: pair.standby, promotedAt: null };
        }),
      release: ({ run }) => claim(run, roles.free + ++this.#count),
      promote: async (confirm) => {
        const run = roles.promotion + ++this.#count;
        await claim(await send(() => pair.standby.run), run);
        await (pair.standby.needs_records && this.#load(pair, run));
        const { number } = await confirm(await send(() => own(run)));
        const { target, keys } = this.#site;
        const standby = { ...pair.standby, point_at: new Date(0).toJSON() };
        const source = { name: "", target, keys };
        await storeRecord({ run, clusterId: pair.next.disk.id, standby, source }, () => {}, number);
        await send(() => (pair.standby = { ...own(run), needs_records: false }));
        await send(() => {
          own(run);
          pair.isOpen = true;
          return true;
        });
      },
    };
  }

  #happens(fault: "kill" | "late" | "slow" | "outage"): boolean {
    return !this.#isCalm && this.#site.random.chance(this.#rates[fault]);
  }
}

function refuse(reason: string): never {
  throw new Error(reason);
}
