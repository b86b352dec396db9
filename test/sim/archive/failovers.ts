import { refuseIfAlive, storeRecord } from "../../../client/cli/standby/promotion-record.ts";
import { StandbySource } from "../../../client/cli/standby/source.ts";
import type { Standby } from "../../../client/cli/standby/standby-client.ts";
import { drillRunPrefix } from "../../../storage/backup/archive/promotion-record.ts";
import { check } from "../violation.ts";
import { intervalMs, type ModelCluster } from "./model-cluster.ts";
import { Site } from "./site.ts";

/** The state of a source while its standby is promoted. */
type Fate = "drill" | "runs" | "stopped" | "down" | "hung";

const episodes = 2;
const hourMs = 3_600_000;
/** The time in which a cluster finds a record, unless it rests. */
const lookMs = 2 * intervalMs + 2000;

/** Promotes standbys of one source: in drills, while it runs, and while it is away. */
export class Failovers {
  readonly #site: Site;
  readonly #note: (kind: string, detail?: string) => void;
  readonly #source: ModelCluster;
  #count = 0;
  #isIdle = false;

  constructor(seed: number, note: (kind: string, detail?: string) => void) {
    const site = new Site(seed);
    const { random, time } = site;
    this.#site = site;
    this.#note = note;
    site.gate = async (_kind, effect) => {
      await (random.chance(0.2) ? time.pause(random.next() * 30) : null);
      return effect();
    };
    if (random.chance(0.4)) {
      site.addKey();
    }
    this.#source = site.found();
  }

  async run(): Promise<void> {
    const { random } = this.#site;
    const source = this.#source;
    source.skew(this.#skew());
    source.put("k0", "0");
    source.start();
    for (let episode = 0; episode < episodes; episode++) {
      this.#isIdle = random.chance(0.4);
      await this.#pass(this.#isIdle && random.chance(0.1) ? hourMs / 2 : 3 * intervalMs, true);
      await this.#episode(
        random.pick(["drill", "runs", "runs", "stopped", "stopped", "down", "hung"]),
      );
      // A verdict that the cluster had forgotten would close it here.
      await this.#restart();
      await this.#pass(lookMs);
      check(source.takesWrites, "a decision stays", () => source.events.join("\n"));
    }
  }

  async #episode(fate: Fate): Promise<void> {
    const { random } = this.#site;
    const source = this.#source;
    const isLate = random.chance(0.4);
    this.#note(`failovers: ${fate}${isLate ? ", without target" : ""}`);
    const lagging = isLate && random.chance(0.5) ? await this.#standby() : null;
    await this.#pass(random.between(1, 3 * intervalMs), true);
    if (fate === "stopped") {
      source.stop();
    } else if (fate === "down" || fate === "hung") {
      source.link = fate;
    }
    await this.#pass(random.between(fate === "stopped" ? 100 : lookMs, 2 * lookMs));
    const next = this.#site.found();
    const standby = lagging ?? (await this.#standby());
    await this.#watch(standby, fate === "runs" || fate === "drill");
    await this.#promote(next, standby, fate === "drill" ? drillRunPrefix : "promote-", isLate);
    if (fate === "drill") {
      next.start();
      await this.#pass(2 * lookMs, true);
      await this.#restart(this.#skew());
      await this.#pass(lookMs, true);
    } else if (fate === "runs") {
      await this.#replace(next);
    } else {
      await this.#return(next, isLate, fate === "stopped");
    }
    next.stop();
    await source.closures(async (effect) => effect()).overrule({} as never);
    await this.#pass(lookMs, true);
  }

  /** Does the check of `promote`. */
  async #watch(standby: Standby, isAlive: boolean): Promise<void> {
    const site = this.#site;
    const options = { sleep: (ms: number) => site.time.pause(ms), note() {} };
    let outcome = "";
    void site.time
      .pause(0)
      .then(() => refuseIfAlive(site, standby, options))
      .then(
        () => (outcome = "goes on"),
        (error: Error) => (outcome = error.message),
      );
    await this.#pass(2 * lookMs);
    const isRight = outcome.includes(isAlive ? "still runs" : "goes on");
    check(isRight, "only a running source stops a promotion", () => outcome);
  }

  async #replace(next: ModelCluster): Promise<void> {
    next.start();
    await this.#pass(3 * lookMs);
    this.#checkClosed(next);
  }

  #checkClosed(next: ModelCluster): void {
    const { disk, writeGate, events } = this.#source;
    const isClosed = writeGate.isClosed && disk.closure?.standbyId === next.disk.id;
    check(isClosed, "a replaced source closes", () => events.join("\n"));
  }

  async #return(next: ModelCluster, isLate: boolean, isStopped: boolean): Promise<void> {
    const { random } = this.#site;
    const source = this.#source;
    const isSourceFirst = isLate && random.chance(0.5);
    await this.#pass(random.between(1, lookMs));
    if (!isSourceFirst) {
      next.start();
      await this.#pass(5000);
    }
    if (isStopped && random.chance(0.3)) {
      source.link = random.pick(["down", "hung"] as const);
      source.start();
      await this.#site.run(5000);
      check(source.takesWrites, "production starts", () => `its target is ${source.link}`);
      await this.#pass(lookMs);
    }
    if (source.isRunning && random.chance(0.3)) {
      source.stop();
    }
    source.link = "up";
    source.skew(source.skews.holder + this.#skew());
    if (!source.isRunning) {
      source.start();
      for (let left = isSourceFirst ? 0 : 50; left > 0; left--) {
        await this.#site.run(20);
        check(!source.takesWrites, "a replaced source closes", () => "it writes before its look");
      }
    }
    if (isSourceFirst) {
      await this.#pass(lookMs);
      await (random.chance(0.5) && this.#restart());
      next.start();
      await this.#pass(lookMs);
    }
    await this.#pass(lookMs);
    next.stop();
    await (random.chance(0.3) && this.#restart());
    this.#checkClosed(next);
  }

  /** Returns a standby with the newest state of the source. */
  async #standby(): Promise<Standby> {
    const { target, keys } = this.#site;
    const { ledger, id } = this.#source.disk;
    const given = `${id.slice(0, 12)}-${ledger.segments?.pending.at(-1)?.branch}`;
    const source = new StandbySource(target, target.name, keys, given);
    const point = await source.newest();
    const place = await source.positionOf(point);
    return { ...place, target: target.name, point_at: new Date(point.atMs).toJSON() } as Standby;
  }

  /** Does what `promote` does. The cluster does not run yet, as if it were cut off. */
  async #promote(
    next: ModelCluster,
    standby: Standby,
    role: string,
    isLate: boolean,
  ): Promise<void> {
    const { target, keys, now } = this.#site;
    const run = role + ++this.#count;
    const source = isLate ? null : { name: target.name, target, keys };
    const nowMs = now + this.#skew();
    if (role !== drillRunPrefix) {
      await storeRecord({ run, clusterId: next.disk.id, standby, source }, () => {});
    }
    next.skew(nowMs - now);
    next.restore("", standby.revision ?? 0);
    const times = { pointMs: Date.parse(standby.point_at), seenMs: nowMs };
    next.disk.promotion = { run, standby: { ...standby, ...times } as never };
  }

  async #restart(skewMs = 0): Promise<void> {
    const source = this.#source;
    source.stop();
    await this.#site.run(this.#site.random.pick([1, 60_000, 7 * 24 * hourMs]));
    source.skew(source.skews.holder + skewMs);
    source.start();
    await this.#site.run(3000);
  }

  /** Lets time pass. A client writes whenever the source lets it. */
  async #pass(ms: number, mustBeOpen = false): Promise<void> {
    const source = this.#source;
    for (let part = 0; part < 3; part++) {
      await this.#site.run(ms / 3);
      const isFine = source.takesWrites || !mustBeOpen;
      check(isFine, "a drill stops nothing", () => source.events.join("\n"));
      if (source.takesWrites && !this.#isIdle) {
        source.put("k1", String(++this.#count));
      }
    }
  }

  #skew(): number {
    return this.#site.random.pick([0, 0, 1, -1, 48]) * hourMs;
  }
}
