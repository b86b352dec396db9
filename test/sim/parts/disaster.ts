import { containsKey } from "../../../cluster/sharding/arcs.ts";
import { isBanned } from "../../../cluster/sharding/ban.ts";
import { isNamespace } from "../../../cluster/sharding/namespaces.ts";
import { metaShard, type NodeId, type ShardId } from "../../../cluster/types.ts";
import type { LostKeys, RecoveryPlan } from "../../../server/base/api/recovery.ts";
import { defaultConfig } from "../../../server/base/config/config.ts";
import { MembershipRefusal } from "../../../server/node/membership/refusal.ts";
import type { Prng } from "../../support/prng.ts";
import { make } from "../../support/shard-harness.ts";
import { agree } from "../engine/closing.ts";
import type { AppliedStep, Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { type Machine, todayMs } from "../node/machine.ts";
import { bytes } from "../node/simulated-door.ts";
import { bareShards, consentTo } from "../recovery/operator.ts";
import { check } from "../violation.ts";
import { Archiving } from "./archive.ts";
import { votersOf } from "./jobs.ts";
import { procedureOf } from "./step-faults.ts";

/** How nodes are lost: they end, continue behind a partition, or lose their disks. */
type Loss = "ended" | "parted" | "wiped";

/**
 * `alone`: no other fault disturbs the lost nodes, so a split must be noticed. `aimed`: the shard
 * of an early step goes back, while the other shards go on by a few steps or to the end.
 */
export type Manner = "alone" | "mixed" | "aimed";

/** The entries that a survivor misses. `this shard` is the one whose step begins the lag. */
const lags = [
  "none",
  "cut off",
  "all shards",
  "data shards",
  "some shards",
  "some shards",
  "this shard",
  "this shard",
  "this shard",
  "this shard",
] as const;

/** Steps that come all the time, and so say nothing about the progress of a procedure. */
const ordinary = /^(job|putNode|setReplicas|access|txn_forget|upload_keep)$/;

/**
 * Lets some nodes fall behind, loses the others, and recovers the cluster as the manual says. Both
 * the lag and the loss usually begin at a step of some procedure.
 */
export class Disaster implements Part {
  readonly #stage: Stage;
  readonly #random: Prng;
  readonly #manner: Manner;
  readonly #founders: readonly NodeId[];
  /** The steps at which the lag may begin. */
  readonly #aims: readonly string[];
  #trigger: ((step: AppliedStep) => void) | null = null;
  #kept: readonly Machine[] = [];
  #lost: readonly Machine[] = [];
  readonly #refusals = new Map<Machine, string>();
  /** The plans that the operator has applied, by their ids. */
  /** The plans that have revived a shard. */
  readonly #revived = new Set<string>();
  readonly #plans = new Map<string, RecoveryPlan>();
  readonly #givenUp = new Set<LostKeys>();
  /** The times at which shards have begun and ended to copy arcs. */
  readonly #copies: { shard: ShardId; atMs: number; begins: boolean }[] = [];
  #doing: string | null = "the loss";
  #isHealed = false;
  /** The number of plans that have wanted to ban a running node without a map. */
  #doubts = 0;

  constructor(stage: Stage, manner: Manner, aims: readonly string[]) {
    this.#founders = stage.machines.map(({ id }) => id);
    this.#aims = aims;
    this.#stage = stage;
    this.#random = stage.random.fork();
    this.#manner = manner;
  }

  disturb(): void {
    // Jumps follow the clock. In other seeds, and on later nodes, it has never been set. The checks
    // of the archive take it for the simulated time.
    const { scenario, parts, machines } = this.#stage;
    if (scenario.seed % 4 !== 0 && !parts.some((part) => part instanceof Archiving)) {
      machines.forEach((machine) => (machine.startOfTimeMs = todayMs));
    }
    this.#run().then(() => (this.#doing = null), this.#stage.fail);
  }

  heal(): void {
    this.#isHealed = true;
  }

  busy(): string | null {
    return this.#doing;
  }

  /** Waits until every shard has as many voters as the replication factor asks for. */
  async check(): Promise<void> {
    const stage = this.#stage;
    await stage.until("redundancy returns", () => {
      const wanted = Math.min(stage.map?.replicationFactor ?? 0, votersOf(stage.machines).length);
      const short = stage.map?.shards.find(
        (it) => it.id !== metaShard && it.voters.length < wanted,
      );
      return short === undefined ? null : `shard ${short.id} is on ${short.voters.join()}`;
    });
    await agree(stage);
  }

  onStep(step: AppliedStep): void {
    const { name, shard, command } = step;
    const begins = command?.type === "arcs_open" && command.move.to === shard;
    if (begins || name === "activate") {
      this.#copies.push({ shard, atMs: this.#stage.time.now, begins });
    }
    this.#trigger?.(step);
  }

  /** A taker in the middle of its copy may lack writes of the donor that are older than its own. */
  #hasWritesUntilMs(shard: ShardId): number {
    const keptMs = this.#stage.logs.keptUntilMs(shard);
    const last = this.#copies.findLast((it) => it.shard === shard && it.atMs <= keptMs);
    return last?.begins === true ? last.atMs : keptMs;
  }

  onFatal(machine: Machine, error: Error): boolean {
    // A revived map may know only an earlier directory of a survivor.
    if (/instance banned-\S+ has replaced this one/.test(error.message)) {
      this.#kept = this.#kept.filter((it) => it !== machine);
      this.#stage.time.after(0, () => this.#startEmpty(machine));
      return true;
    }
    const isExpected = error instanceof MembershipRefusal && this.#stage.outcasts.has(machine);
    if (isExpected) {
      this.#refusals.set(machine, error.message);
      this.#stage.time.after(0, () => this.#stage.outcasts.has(machine) && machine.end("killed"));
    }
    return isExpected;
  }

  /** Allows the loss that the plan has announced beyond the entries that the survivor lacks. */
  onRevival(shard: ShardId): void {
    const stage = this.#stage;
    const { chronicle, time, informed, nodes } = stage;
    // The plan of a revived meta shard is not in any map yet.
    const recovery = nodes
      .map(({ meta }) => meta.recovery)
      .find((it) => it?.term === stage.recoveryTerm);
    const plan = this.#plans.get(recovery?.id ?? "") ?? [...this.#plans.values()].at(-1);
    const announced = plan?.shards.find((each) => each.shard === shard);
    this.#revived.add(plan?.id ?? "");
    check(announced !== undefined, "losses are announced", () => `no plan names shard ${shard}`);
    const giveUp = (kind: string, sinceMs: number, isLost: (key: Uint8Array) => boolean): void => {
      for (const key of [...chronicle.changes.keys()].filter((it) => isLost(bytes(it)))) {
        chronicle.giveUp(key, sinceMs, time.now);
      }
      stage.count("announced losses", kind);
      stage.loseData();
    };
    if (announced?.survivor === null && !isNamespace(shard)) {
      giveUp("empty shard", 0, (key) => informed?.router.shardOf(key) === shard);
    }
    for (const lost of plan?.lostKeys ?? []) {
      const isDue = lost.kind === "keys" ? !this.#givenUp.has(lost) : lost.shard === shard;
      if (isDue) {
        this.#givenUp.add(lost);
        const sinceMs = lost.kind === "keys" ? 0 : this.#hasWritesUntilMs(shard);
        giveUp(`moved ${lost.kind}`, sinceMs, (key) => containsKey(lost.arcs, key));
      }
    }
    this.#checkSurvivor(shard);
  }

  /** Checks that no surviving replica has applied an entry that the recovery loses. */
  #checkSurvivor(shard: ShardId): void {
    const last = this.#stage.logs.lastOf(shard);
    // A plan cannot ask a node that has joined after the last map of its own node.
    const known = this.#stage.nodes
      .filter(
        ({ multiRaft }) => multiRaft.replica(metaShard)?.raft.term === this.#stage.recoveryTerm,
      )
      .flatMap(({ meta }) => meta.map?.nodes.map(({ id }) => id) ?? []);
    for (const { id, process } of this.#kept) {
      const replica = process?.node.multiRaft.replica(shard);
      if (
        replica &&
        (known.length === 0 || known.includes(id)) &&
        replica.canServe &&
        !replica.raft.isInstalling &&
        this.#stage.logs.isOutdated(replica)
      ) {
        const isLost = this.#stage.logs.isLost(replica);
        check(
          !isLost,
          "survived writes stay",
          () => `${id} has applied more of shard ${shard} than ${last?.index}`,
        );
      }
    }
  }

  async #run(): Promise<void> {
    const stage = this.#stage;
    const random = this.#random;
    const { time, scenario, coverage } = stage;
    for (let left = random.chance(0.12) ? 2 : 1; left > 0; left--) {
      const isAimed = this.#manner === "aimed";
      const [aim] = isAimed || random.chance(0.85) ? random.sample(this.#aims, 1) : [];
      let count = random.pick(isAimed ? [1, 2, 2] : [1, 1, 2, 2, 2, 3, 4, 6]);
      const waitMs = (aim === undefined ? random.next() : 1) * scenario.faultMs * 0.8;
      const step = await this.#moment(waitMs, ({ name }) => name === aim && --count <= 0);
      await stage.until("agreement", () => (this.#choose(step) ? null : "no node can survive"));
      stage.needsAllData = true;
      this.#lag(step?.shard ?? null);
      count = random.pick(isAimed ? [1, 2, 2, 3, 3, 100, 100] : [0, 1, 1, 1, 2, 3, 5, 8, 100, 100]);
      const isOwn = ({ name }: AppliedStep): boolean =>
        step ? procedureOf(name) === procedureOf(step.name) : !ordinary.test(name);
      await this.#moment(
        count === 0 ? 0 : random.pick([50, 400, 1200]),
        (next) => isOwn(next) && --count <= 0,
      );
      const loss = random.pick<Loss>(["ended", "ended", "parted", "wiped"]);
      const lostMs = time.now;
      this.#lose(loss);
      await time.pause(random.next() * random.pick([200, 1500]));
      const hasRecovered = await this.#recover();
      if (hasRecovered) {
        coverage.add("recovery", lostMs, time.now);
      }
      this.#doing = "the return of the lost nodes";
      await time.pause(random.next() * 400);
      await this.#returnLost(loss, hasRecovered);
      stage.needsAllData = !this.#isHealed;
    }
  }

  /** Resolves at the first step that fits, or to null after `withinMs`. */
  async #moment(
    withinMs: number,
    fits: (step: AppliedStep) => boolean,
  ): Promise<AppliedStep | null> {
    const { time } = this.#stage;
    const random = this.#random;
    const found = await new Promise<AppliedStep | null>((resolve) => {
      time.after(withinMs, () => resolve(null));
      this.#trigger = (step) => {
        if (fits(step)) {
          this.#trigger = null;
          // A little later, the followers know that the step is committed.
          time.after(random.pick([0, 0, random.next() * 3]), () => resolve(step));
        }
      };
    });
    this.#trigger = null;
    return found;
  }

  /** Chooses the survivors. One of them must have a sound replica of the meta shard. */
  #choose(step: AppliedStep | null): boolean {
    const { machines, logs } = this.#stage;
    const random = this.#random;
    const sound = votersOf(machines).filter(({ id, process }) => {
      const replica = process?.node.multiRaft.replica(metaShard);
      const isKnown = process?.node.meta.map?.nodes.some((it) => it.id === id && !isBanned(it));
      return replica?.canServe === true && isKnown === true && !logs.isOutdated(replica);
    });
    // A leader cannot lag.
    const followers = sound.filter((machine) => machine !== step?.leader);
    const [first] = random.sample(
      followers.length > 0 && random.chance(0.8) ? followers : sound,
      1,
    );
    const others = machines.filter((machine) => machine !== first);
    this.#lost = random.sample(
      others,
      votersOf(machines).length < 4
        ? others.length - Number(others.length > 2 && random.chance(0.5))
        : random.between(2, 3),
    );
    this.#kept = machines.filter((machine) => !this.#lost.includes(machine));
    return first !== undefined;
  }

  /** Each survivor keeps up, is cut off, or misses the entries of some shards. */
  #lag(aimed: ShardId | null): void {
    const { network, note, count, time } = this.#stage;
    const random = this.#random;
    for (const machine of this.#kept) {
      const kind = this.#manner === "aimed" ? "this shard" : random.pick(lags);
      const missed = new Map<ShardId, boolean>();
      const misses = (shard: ShardId): boolean => {
        missed.set(shard, missed.get(shard) ?? random.chance(0.5));
        return (
          {
            "all shards": true,
            "data shards": shard !== metaShard,
            "some shards": missed.get(shard) === true,
            "this shard": shard === (aimed ?? 1),
          }[kind as string] ?? false
        );
      };
      note(`${machine.id} will survive, and lags: ${kind}`);
      count("lags of survivors", kind);
      time.after(random.chance(0.8) ? 0 : random.next() * 100, () => {
        if (this.#doing !== "the loss") {
          return;
        } else if (kind === "cut off") {
          this.#stage.machines.forEach(
            (other) => other !== machine && network.wall(machine.id, other.id),
          );
        } else if (kind !== "none") {
          machine.missesEntries = misses;
        }
      });
    }
  }

  #lose(loss: Loss): void {
    const stage = this.#stage;
    const { machines, network } = stage;
    stage.look();
    stage.note(`lost: ${this.#lost.map(({ id }) => id).join()} ${loss}`);
    stage.count("losses", loss);
    this.#doing = "the recovery";
    network.pullDown();
    for (const machine of this.#lost) {
      if (loss === "wiped") {
        this.#startEmpty(machine);
      } else if (loss === "ended") {
        machine.end("power");
      }
    }
    stage.castOut(loss === "wiped" ? [] : this.#lost);
    // The entries that are still on their way are lost, too.
    stage.time.after(20, () => machines.forEach((machine) => (machine.missesEntries = null)));
  }

  #startEmpty(machine: Machine): void {
    machine.end("killed");
    machine.disk.wipe();
    machine.isGone = false;
    if (
      this.#kept.every(({ id, disk }) => !this.#founders.includes(id) || !disk.identity?.clusterId)
    ) {
      // Empty founders would found another cluster.
      const { initialCluster } = defaultConfig({ nodeId: machine.id });
      machine.configure({ initialCluster, join: this.#kept.map(({ id }) => `${id}:7080`) });
    }
    this.#stage.acknowledged.forgetMachine(machine.id);
    void machine.start();
  }

  /** Follows the messages until no shard is lost. Resolves to whether a plan was applied. */
  async #recover(): Promise<boolean> {
    const stage = this.#stage;
    const random = this.#random;
    const first = this.#plans.size;
    let open: RecoveryPlan | null = null;
    let isAccepted = false;
    for (let crashes = random.pick([0, 0, 1, 2]); ; await stage.time.pause(100)) {
      const via = random.pick(
        this.#kept.concat(stage.machines.filter((it) => !this.#lost.includes(it))),
      );
      const planned = await stage.operate(null, ({ recovery }) => recovery.plan(), via);
      const plan = planned.type === "done" ? planned.value : null;
      if (plan === null) {
        stage.note(`no plan through ${via.id}: ${planned.detail}`);
      } else if (plan.id === null && open === null) {
        // A refused plan bans nobody, and its lost shard may have been deleted since.
        const tried = [...this.#plans.keys()].slice(first);
        const isRecorded = stage.nodes.some(({ meta }) => tried.includes(meta.recovery?.id ?? ""));
        // The only survivor may have been killed since its answer.
        const hasRevived = tried.some((id) => this.#revived.has(id));
        return tried.length > 0 && (isAccepted || isRecorded || hasRevived);
      }
      const isRight = plan?.id && this.#mayBan(plan, via);
      const next: RecoveryPlan | null = isRight ? plan : plan?.id === null ? open : null;
      this.#doing = `the recovery: ${planned.detail || JSON.stringify(plan)}`;
      if (next?.id) {
        stage.note(`plan through ${via.id}: ${JSON.stringify(next)}`);
        if (crashes-- > 0) {
          this.#crashSoon();
        }
        const state = await this.#apply(via, next.id, next);
        isAccepted ||= state !== "refused";
        open = state === "over" ? null : state === "begun" ? next : open;
      }
    }
  }

  /**
   * The operator waits for a survivor that does not answer, and does not ban it. But one that has
   * no map may not know the other survivors, and is given up.
   */
  #mayBan({ bans }: RecoveryPlan, via: Machine): boolean {
    const stage = this.#stage;
    const records = via.process?.node.meta.map?.nodes.filter(({ id }) => bans.includes(id)) ?? [];
    const silent = stage.machines.filter(({ disk }) =>
      records.some(({ instanceId }) => instanceId === disk.identity?.instanceId),
    );
    const isHopeless = ({ process }: Machine): boolean => process?.node.meta.map === null;
    if (this.#isHealed && silent.length > 0 && silent.every(isHopeless) && ++this.#doubts > 10) {
      this.#kept = this.#kept.filter((machine) => !silent.includes(machine));
      silent.forEach((machine) => this.#startEmpty(machine));
    }
    return silent.length === 0;
  }

  async #apply(
    via: Machine,
    id: string,
    plan: RecoveryPlan,
  ): Promise<"over" | "begun" | "refused"> {
    const stage = this.#stage;
    this.#plans.set(id, this.#plans.get(id) ?? plan);
    plan.shards.forEach(({ mayLose }) => stage.announcedLosses.add(mayLose));
    const ending = await stage.operate(
      null,
      ({ recovery }, call) =>
        recovery.apply(id, bareShards(plan), call.context().deadlineMs, consentTo(plan)),
      via,
    );
    stage.note(`recovery ${id}: ${ending.type} ${ending.detail}`);
    stage.count("recovery", ending.type === "done" ? "ok" : ending.reason);
    this.#doing = `the recovery: ${ending.detail}`;
    if (ending.type === "done" || /Make a new plan|nothing to recover/.test(ending.detail ?? "")) {
      return "over";
    }
    return stage.nodes.some(({ meta }) => meta.recovery?.id === id) ? "begun" : "refused";
  }

  #crashSoon(): void {
    const { time, count } = this.#stage;
    const random = this.#random;
    time.after(random.next() * random.pick([3, 60, 120, 600]), () => {
      count("faults", "interrupted recovery");
      for (const machine of random.sample(this.#kept, random.pick([1, this.#kept.length]))) {
        machine.end(random.pick(["power", "killed"]));
        time.after(100, () => void machine.start());
      }
    });
  }

  /** The lost nodes return. Banned ones get empty disks, sometimes after a try with their data. */
  async #returnLost(loss: Loss, areBanned: boolean): Promise<void> {
    const { machines, outcasts, network } = this.#stage;
    if (areBanned && loss !== "wiped" && (this.#manner === "alone" || this.#random.chance(0.2))) {
      await this.#returnWithData(loss);
    }
    // While the survivors are down, the map of a returning node would pass for the newest.
    const { map } = this.#stage;
    for (const machine of outcasts) {
      outcasts.delete(machine);
      machines.push(machine);
      machine.isGone = false;
      machine.featureLevel = Math.max(...machines.map(({ featureLevel }) => featureLevel));
      machine.space = "ok";
      machine.disk.isFull = false;
      machine.disk.slowMs = 0;
      // A node that was lost before it had joined is not banned, and may have joined since.
      const instance = machine.disk.identity?.instanceId;
      const hasJoined = map?.nodes.some(({ instanceId }) => instanceId === instance);
      if (areBanned && hasJoined !== true) {
        this.#startEmpty(machine);
      } else {
        machine.end("killed");
        void machine.start();
      }
    }
    network.pullDown();
    this.#doing = "the loss";
  }

  async #returnWithData(loss: Loss): Promise<void> {
    const stage = this.#stage;
    const { time, network } = stage;
    await stage.until("procedures end", () => (this.#isHealed ? null : "the faults go on"));
    this.#refusals.clear();
    const members = this.#lost.filter(({ disk }) => disk.identity?.clusterId);
    for (const machine of this.#lost) {
      machine.isGone = false;
      void machine.start();
    }
    await time.pause(this.#manner === "alone" ? 2000 : this.#random.next() * 1000);
    const via = this.#random.pick(this.#lost);
    const write = () =>
      stage.operate(
        null,
        ({ keyspace }, call) => keyspace.execute(make.put("split", "v"), call),
        via,
      );
    const hasGoneOn =
      this.#manner === "alone" && (await write()).type === "done" && loss === "parted";
    network.pullDown();
    if (loss === "ended") {
      const running = () => members.find((it) => it.isUp && !this.#refusals.has(it));
      await stage.until("lost nodes stop", () => running()?.id ?? null, 6000);
    } else {
      await time.pause(hasGoneOn ? 4000 : 1000);
    }
    if (hasGoneOn) {
      stage.count("losses", "split");
      const isWhole = this.#refusals.size === 0 && (await write()).type === "done";
      check(isWhole, "a majority goes on", () => [...this.#refusals.values()].join());
    }
  }
}
