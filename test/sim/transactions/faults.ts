import type { ShardId } from "../../../cluster/types.ts";
import type { StepCommand } from "../../../storage/commands/step-commands.ts";
import type { Prng } from "../../support/prng.ts";
import type { Machine } from "../node/machine.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";
import { type Step, type StepListener, Steps } from "./steps.ts";

/** The dependencies of `Faults`. */
export interface FaultsOptions {
  readonly cluster: ScriptedCluster;
  readonly random: Prng;
  /** Counts a fault for the summary, which has one line for each group. */
  readonly count: (group: string, kind: string) => void;
  readonly note: (what: string) => void;
  readonly onStarted: (machine: Machine) => void;
}

const stepNames = ["prepare", "decide", "finish", "forget", "inquire"] as const;
const roles = ["coordinator", "home", "participant"] as const;
const harms = ["killed", "killed", "paused", "paused", "cut off"] as const;

/** A fault that waits for a step. */
interface Trap {
  readonly step: (typeof stepNames)[number];
  readonly moment: "before" | "after";
  readonly role: (typeof roles)[number];
}

/** Harms nodes at the steps of transactions and at random times, and delays and repeats steps. */
export class Faults implements StepListener {
  readonly #options: FaultsOptions;
  readonly #steps: Steps;
  readonly #traps = new Set<Trap>();
  /** The shards of each attempt, by its id. */
  readonly #attempts = new Map<string, { home: ShardId; others: Set<ShardId> }>();
  /** Functions that end the present faults. */
  readonly #cures = new Set<() => void>();
  #lateRate = 0;
  #twiceRate = 0;
  #refusedRate = 0;
  #isOn = false;

  constructor(options: FaultsOptions) {
    this.#options = options;
    this.#steps = new Steps(options.cluster, this);
  }

  /** Plans faults for the next `forMs`. */
  start(forMs: number): void {
    const { cluster, random } = this.#options;
    const sometime = (run: () => void) =>
      cluster.time.after(random.next() * forMs * 0.8, () => this.#isOn && run());
    this.#isOn = true;
    this.#lateRate = random.pick([0, 0.02, 0.1]);
    this.#twiceRate = random.pick([0, 0.05, 0.2, 1]);
    this.#refusedRate = random.pick([0, 0, 0.02, 0.08]);
    for (const step of random.sample(stepNames, random.between(1, 4))) {
      const moment = random.pick(["before", "after"] as const);
      sometime(() => this.#traps.add({ step, moment, role: random.pick(roles) }));
    }
    if (random.chance(0.3)) {
      sometime(() => this.#part());
    }
    if (random.chance(0.25)) {
      sometime(() => this.#fillDisks());
    }
  }

  heal(): void {
    this.#isOn = false;
    this.#traps.clear();
    this.#cures.forEach((cure) => cure());
    this.#options.cluster.network.heal();
  }

  delayMs(step: Step): number | null {
    const { random, count } = this.#options;
    const name = nameOf(step.command);
    // Then others try to end the transaction while its step is still on the way.
    if (random.chance(0.4) && this.#spring(step, "before")) {
      count("late", name);
      return 100 + random.next() * 1000;
    }
    if (this.#isOn && random.chance(this.#refusedRate * (/finish|inquire/.test(name) ? 8 : 1))) {
      count("refused", name);
      return null;
    }
    if (!this.#isOn || !random.chance(this.#lateRate)) {
      return 0;
    }
    count("late", name);
    return this.#someMs();
  }

  before(step: Step): void {
    const { command, shard } = step;
    if ("attempt" in command) {
      const { id, home } = command.attempt;
      const shards = this.#attempts.get(id) ?? { home, others: new Set() };
      this.#attempts.set(id, shards);
      if (shard !== home) {
        shards.others.add(shard);
      }
    }
    this.#spring(step, "before");
  }

  after(step: Step): void {
    const { cluster, random, count, note } = this.#options;
    const { command, leader, shard } = step;
    note(`${leader.id} applies ${nameOf(command)} of ${idOf(command)} in shard ${shard}`);
    this.#spring(step, "after");
    if (this.#isOn && random.chance(this.#twiceRate / (command.type === "txn_prepare" ? 8 : 1))) {
      const repeat = () =>
        this.#isOn && this.#steps.repeat(step) && count("twice", nameOf(command));
      cluster.time.after(this.#someMs(), repeat);
    }
  }

  #someMs(): number {
    const { random } = this.#options;
    return 0.1 + random.next() * random.pick([5, 30, 300, 2500]);
  }

  /** Returns whether a trap has waited for this step. */
  #spring(step: Step, moment: Trap["moment"]): boolean {
    const { cluster, random, count } = this.#options;
    for (const trap of this.#traps) {
      const isDue = trap.step === nameOf(step.command) && trap.moment === moment;
      const victim = isDue ? this.#machineIn(trap.role, step) : null;
      if (victim?.process?.loop.isPaused === false) {
        this.#traps.delete(trap);
        const harm = random.pick(harms);
        count(`${moment} ${trap.step}`, `${trap.role} ${harm}`);
        // A little later, the step may have reached some of the logs.
        const delayMs = moment === "before" && random.chance(0.5) ? random.next() * 0.5 : 0;
        cluster.time.after(delayMs, () => this.#isOn && this.#harm(victim, harm));
        return true;
      }
    }
    return false;
  }

  #machineIn(role: Trap["role"], { command, shard, leader }: Step): Machine | null {
    const { cluster, random } = this.#options;
    const id = idOf(command);
    const shards = this.#attempts.get(id);
    if (role === "coordinator") {
      return cluster.machine(id.slice(0, id.indexOf("/")));
    }
    const wanted = role === "home" && shards ? [shards.home] : [...(shards?.others ?? [])];
    if (wanted.includes(shard)) {
      return leader;
    }
    return wanted.length === 0 ? null : this.#steps.leaderOf(random.pick(wanted));
  }

  #harm(machine: Machine, harm: (typeof harms)[number]): void {
    const { cluster, random, onStarted } = this.#options;
    if (harm === "cut off") {
      this.#cut([machine], cluster.machines);
    } else if (harm === "paused") {
      machine.pause();
      this.#cureLater(() => machine.resume(random.pick(["timer", "io"])));
    } else if (machine.isUp) {
      machine.end(random.pick(["killed", "power"]));
      this.#cureLater(() => {
        void machine.start();
        this.#steps.follow(machine);
        onStarted(machine);
      });
    }
  }

  /** Cuts one link, or divides the cluster. */
  #part(): void {
    const { cluster, random, count } = this.#options;
    const machines = random.sample(cluster.machines, random.pick([2, cluster.machines.length]));
    const side = machines.splice(0, Math.floor(machines.length / 2));
    count("other faults", "partition");
    this.#cut(side, machines);
  }

  #cut(side: readonly Machine[], rest: readonly Machine[]): void {
    const { cluster, note } = this.#options;
    const links = side.flatMap((one) =>
      rest.filter((other) => other !== one).map((other) => [one.id, other.id] as const),
    );
    note(`cut: ${links.join(" ")}`);
    for (const [one, other] of links) {
      cluster.network.cut(one, other);
      cluster.network.cut(other, one);
    }
    this.#cureLater(() => links.forEach((link) => cluster.network.mend(...link)));
  }

  #fillDisks(): void {
    const { cluster, random, count, note } = this.#options;
    count("other faults", "full disks");
    for (const machine of random.sample(cluster.machines, random.between(1, 3))) {
      machine.space = random.pick(["low", "full"]);
      note(`${machine.id} has a ${machine.space} disk`);
      this.#cureLater(() => (machine.space = "ok"));
    }
  }

  #cureLater(run: () => void): void {
    const { cluster, random } = this.#options;
    const cure = (): void => void (this.#cures.delete(cure) && run());
    this.#cures.add(cure);
    cluster.time.after(20 + random.next() * random.pick([200, 1000, 2000]), cure);
  }
}

function nameOf({ type }: StepCommand): string {
  return type.slice("txn_".length);
}

function idOf(command: StepCommand): string {
  if (command.type === "txn_forget") {
    return command.ids[0] ?? "";
  }
  return command.type === "txn_finish" ? command.id : command.attempt.id;
}
