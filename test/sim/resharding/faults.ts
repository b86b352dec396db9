import type { ArcMove } from "../../../cluster/sharding/arcs.ts";
import { metaShard } from "../../../cluster/types.ts";
import type { ArcCommand } from "../../../storage/commands/arc-commands.ts";
import { decodeMetaCommand } from "../../../storage/commands/meta-commands.ts";
import type { Machine } from "../node/machine.ts";
import { Harms, harms, type HarmsOptions } from "../transactions/harms.ts";
import { type Step, type StepListener, Steps, transactionSteps } from "../transactions/steps.ts";
import { arcSteps, moveOf, nameOf, type StepName, usualSteps } from "./steps.ts";

/** The dependencies of `Faults`. */
export interface FaultsOptions extends HarmsOptions {
  /** Called at each step, and before a node is harmed. */
  readonly look: () => void;
  /** Called when a donor has opened a move. */
  readonly onOpened: () => void;
}

const roles = ["donor", "taker", "mover"] as const;
const trapped = [...usualSteps, "release", "activate", "publish", "publish", "cancel"] as const;

/** A fault that waits for a step. */
interface Trap {
  readonly step: StepName;
  readonly moment: "before" | "after";
  readonly role: (typeof roles)[number];
}

/** Harms nodes at the steps of arc moves and at random times, and delays and repeats steps. */
export class Faults implements StepListener<ArcCommand> {
  readonly #options: FaultsOptions;
  readonly #steps: Steps<ArcCommand>;
  readonly #transactions: Steps;
  readonly #harms: Harms;
  readonly #traps = new Set<Trap>();
  readonly #moves = new Map<number, ArcMove>();
  readonly #copies = new WeakSet<Uint8Array>();
  #lateRate = 0;
  #twiceRate = 0;
  #isOn = false;

  constructor(options: FaultsOptions) {
    const { cluster } = options;
    this.#options = options;
    this.#steps = new Steps(cluster, this, arcSteps);
    // Late steps keep transactions open while their keys should move.
    const slow = { delayMs: () => this.#lateMs(0.3), before: () => {}, after: () => {} };
    this.#transactions = new Steps(cluster, slow, transactionSteps);
    this.#harms = new Harms({ ...options, onStarted: (machine) => this.#follow(machine) });
    cluster.machines.forEach((machine) => this.#followMap(machine));
  }

  /** Begins to delay and repeat steps. */
  start(): void {
    const { random } = this.#options;
    this.#isOn = true;
    this.#lateRate = random.pick([0.05, 0.3, 0.7]);
    this.#twiceRate = random.pick([0, 0.3, 1]);
  }

  /** Plans harms for the next `forMs`. */
  harmFor(forMs: number): void {
    const { random } = this.#options;
    for (const step of random.sample(trapped, random.between(1, 4))) {
      const moment = random.pick(["before", "after"] as const);
      this.#sometime(forMs / 4, () => this.#traps.add({ step, moment, role: random.pick(roles) }));
    }
    if (random.chance(0.25)) {
      this.#sometime(forMs, () => this.#harms.part());
    }
    if (random.chance(0.15)) {
      this.#sometime(forMs, () => this.#harms.fillDisks());
    }
  }

  /** Kills a node soon. It stays dead until `heal`. */
  killOne(onDead: (machine: Machine) => void): void {
    const { cluster, random, count, look } = this.#options;
    this.#sometime(500, () => {
      const machine = random.pick(cluster.machines.filter(({ isUp }) => isUp));
      count("other faults", "dead node");
      look();
      machine.end("killed");
      onDead(machine);
    });
  }

  heal(): void {
    this.#isOn = false;
    this.#traps.clear();
    this.#harms.heal();
    for (const machine of this.#options.cluster.machines.filter(({ isUp }) => !isUp)) {
      void machine.start();
      this.#follow(machine);
    }
  }

  delayMs({ command }: Step<ArcCommand>): number | null {
    const { random, count } = this.#options;
    const name = nameOf(command);
    // Then the next mover works while this step is still on the way.
    if (random.chance(0.3) && this.#spring(name, "before", moveOf(command))) {
      count("late", name);
      return 100 + random.next() * 1200;
    }
    if (this.#isOn && random.chance(0.02)) {
      count("refused", name);
      return null;
    }
    const lateMs = this.#lateMs(1);
    if (lateMs > 0) {
      count("late", name);
    }
    return lateMs;
  }

  before({ command }: Step<ArcCommand>): void {
    if (command.type === "arcs_open") {
      this.#moves.set(command.move.id, command.move);
    }
    this.#spring(nameOf(command), "before", moveOf(command));
  }

  after(step: Step<ArcCommand>): void {
    const { note, look, onOpened } = this.#options;
    const { command, leader, shard } = step;
    const name = nameOf(command);
    note(`${leader.id} applies ${name} of move ${moveOf(command)} in shard ${shard}`);
    look();
    if (command.type === "arcs_open" && command.move.from === shard) {
      onOpened();
    }
    this.#spring(name, "after", moveOf(command));
    this.#repeatLater(name, () => this.#steps.repeat(step));
  }

  #follow(machine: Machine): void {
    this.#steps.follow(machine);
    this.#transactions.follow(machine);
    this.#followMap(machine);
    this.#options.onStarted(machine);
  }

  /** Treats the publication of a move like the steps in its shards. */
  #followMap(machine: Machine): void {
    const { cluster, note } = this.#options;
    const { node, loop } = cluster.process(machine.id);
    const propose = node.multiRaft.propose.bind(node.multiRaft);
    node.multiRaft.propose = (shard, bytes, done, ...rest) => {
      const id = shard === metaShard && !this.#copies.has(bytes) ? publishedBy(bytes) : null;
      if (id === null) {
        return propose(shard, bytes, done, ...rest);
      }
      const answer: typeof done = (outcome) => {
        if (outcome.type === "applied") {
          note(`${machine.id} publishes move ${id}`);
          this.#spring("publish", "after", id);
          this.#repeatLater("publish", () => this.#publishAgain(bytes));
        }
        done(outcome);
      };
      const now = () => propose(shard, bytes, answer, ...rest);
      this.#spring("publish", "before", id);
      const lateMs = this.#lateMs(1);
      if (lateMs === 0) {
        return now();
      }
      loop.after(lateMs, () => now() && done({ type: "refused", reason: "not_leader" }));
      return null;
    };
  }

  #publishAgain(bytes: Uint8Array): boolean {
    const process = this.#steps.leaderOf(metaShard)?.process ?? null;
    const copy = Buffer.from(bytes);
    this.#copies.add(copy);
    process?.loop.enter("io", () => process.node.multiRaft.propose(metaShard, copy, () => {}));
    return process !== null;
  }

  /** Repeats a step twice: soon, and during a later move. */
  #repeatLater(name: StepName, repeat: () => boolean): void {
    const { random, count } = this.#options;
    for (const withinMs of this.#isOn && random.chance(this.#twiceRate) ? [20, 1500] : []) {
      this.#sometime(withinMs, () => repeat() && count("repeated", name));
    }
  }

  #lateMs(share: number): number {
    const { random } = this.#options;
    const isLate = this.#isOn && random.chance(this.#lateRate * share);
    return isLate ? 0.1 + random.next() * random.pick([5, 30, 30, 200]) : 0;
  }

  #sometime(withinMs: number, run: () => unknown): void {
    const { cluster, random } = this.#options;
    cluster.time.after(random.next() * withinMs, () => this.#isOn && run());
  }

  /** Returns whether a trap has waited for this step. */
  #spring(step: StepName, moment: Trap["moment"], id: number): boolean {
    const { random, count, look } = this.#options;
    const move = this.#moves.get(id);
    for (const trap of this.#traps) {
      const shard = { donor: move?.from, taker: move?.to, mover: metaShard }[trap.role];
      const isDue = trap.step === step && trap.moment === moment && shard !== undefined;
      const victim = isDue ? this.#steps.leaderOf(shard) : null;
      if (victim?.process?.loop.isPaused === false) {
        this.#traps.delete(trap);
        const harm = random.pick(harms);
        count(`${moment} ${step}`, `${trap.role} ${harm}`);
        // A little later, the step may have reached some of the logs.
        this.#sometime(moment === "before" && random.chance(0.5) ? 0.5 : 0, () => {
          look();
          this.#harms.harm(victim, harm);
        });
        return true;
      }
    }
    return false;
  }
}

/** Returns the id of the move that a command of the meta shard publishes, or null. */
function publishedBy(bytes: Uint8Array): number | null {
  const command = decodeMetaCommand(bytes);
  return command.type === "change" && command.change.type === "moveArcs"
    ? command.change.move.id
    : null;
}
