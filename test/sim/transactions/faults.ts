import type { ShardId } from "../../../cluster/types.ts";
import type { StepCommand } from "../../../storage/commands/step-commands.ts";
import type { Machine } from "../node/machine.ts";
import { Harms, harms, type HarmsOptions } from "./harms.ts";
import { type Step, type StepListener, Steps, transactionSteps } from "./steps.ts";

const stepNames = ["prepare", "decide", "finish", "forget", "inquire"] as const;
const roles = ["coordinator", "home", "participant"] as const;

/** A fault that waits for a step. */
interface Trap {
  readonly step: (typeof stepNames)[number];
  readonly moment: "before" | "after";
  readonly role: (typeof roles)[number];
}

/** Harms nodes at the steps of transactions and at random times, and delays and repeats steps. */
export class Faults implements StepListener {
  readonly #options: HarmsOptions;
  readonly #steps: Steps;
  readonly #traps = new Set<Trap>();
  /** The shards of each attempt, by its id. */
  readonly #attempts = new Map<string, { home: ShardId; others: Set<ShardId> }>();
  readonly #harms: Harms;
  #lateRate = 0;
  #twiceRate = 0;
  #refusedRate = 0;
  #isOn = false;

  constructor(options: HarmsOptions) {
    this.#options = options;
    this.#steps = new Steps(options.cluster, this, transactionSteps);
    const onStarted = (machine: Machine): void => {
      this.#steps.follow(machine);
      options.onStarted(machine);
    };
    this.#harms = new Harms({ ...options, onStarted });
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
      sometime(() => this.#harms.part());
    }
    if (random.chance(0.25)) {
      sometime(() => this.#harms.fillDisks());
    }
  }

  heal(): void {
    this.#isOn = false;
    this.#traps.clear();
    this.#harms.heal();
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
        cluster.time.after(delayMs, () => this.#isOn && this.#harms.harm(victim, harm));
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
