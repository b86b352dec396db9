import type { Command } from "../../../storage/commands/commands.ts";
import { chunksOf, type LargeValue } from "../../../storage/commands/large/manifest.ts";
import type { Machine } from "../node/machine.ts";
import { Harms, harms, type HarmsOptions } from "../transactions/harms.ts";
import { type Step, type StepListener, Steps } from "../transactions/steps.ts";
import { largeSteps, stepOf } from "./values.ts";

/** The dependencies of `Faults`. */
export interface FaultsOptions extends HarmsOptions {
  readonly onApplied: (command: Command) => void;
}

const trappedSteps = [
  "upload_begin",
  "upload_keep",
  "chunk_put",
  "commit",
  "upload_abort",
  "upload_expire",
  "chunk_delete",
  "upload_forget",
] as const;

/** Harms nodes at the steps of large values and at random times, and delays and repeats steps. */
export class Faults implements StepListener<Command> {
  readonly #options: FaultsOptions;
  readonly #steps: Steps<Command>;
  readonly #harms: Harms;
  /** The moments at which a fault waits, such as `before commit`. */
  readonly #traps = new Set<string>();
  #rates = { late: 0, twice: 0, refused: 0, starved: 0 };
  #isOn = false;

  constructor(options: FaultsOptions) {
    this.#options = options;
    this.#steps = new Steps(options.cluster, this, largeSteps);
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
    this.#rates = {
      late: random.pick([0, 0.02, 0.1]),
      twice: random.pick([0, 0.05, 0.3]),
      refused: random.pick([0, 0, 0.05, 0.3]),
      // Without renewals, slow uploads expire while their node still sends.
      starved: random.pick([0, 0, 1]),
    };
    for (const step of random.sample(trappedSteps, random.between(1, 4))) {
      sometime(() => this.#traps.add(`${random.pick(["before", "after"])} ${step}`));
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

  delayMs({ command }: Step<Command>): number | null {
    const { random, count } = this.#options;
    const name = stepOf(command) ?? "";
    const { refused, starved } = this.#rates;
    if (this.#isOn && random.chance(refused + (name === "upload_keep" ? starved : 0))) {
      count("refused", name);
      return null;
    }
    // Late commits race with the expiry of their uploads.
    if (this.#isOn && random.chance(this.#rates.late * (name === "commit" ? 4 : 1))) {
      count("late", name);
      return this.#someMs();
    }
    return 0;
  }

  before(step: Step<Command>): void {
    this.#spring("before", step);
  }

  after(step: Step<Command>): void {
    const { cluster, random, count, note, onApplied } = this.#options;
    const { command, leader, shard } = step;
    const name = stepOf(command) ?? "";
    const of = "id" in command ? ` of ${command.id}` : "";
    note(`${leader.id} applies ${name}${of} in shard ${shard}`);
    onApplied(command);
    this.#spring("after", step);
    if (this.#isOn && random.chance(this.#rates.twice)) {
      const repeat = () => this.#isOn && this.#steps.repeat(step) && count("twice", name);
      cluster.time.after(this.#someMs(), repeat);
      if (command.type === "put" && command.large !== undefined) {
        this.#abortLater(step, command.key, command.large);
      }
    }
  }

  /** Sends the abort of an uploader that has not learned the outcome of its commit. */
  #abortLater(commit: Step<Command>, key: Uint8Array, large: LargeValue): void {
    const { cluster, count } = this.#options;
    const command = { type: "upload_abort", key, id: large.id, chunks: chunksOf(large) } as const;
    const envelope = { ...commit.envelope, idempotency: null, command };
    const abort = () =>
      this.#isOn && this.#steps.repeat({ ...commit, envelope, command }) && count("late", "abort");
    cluster.time.after(1, abort);
  }

  #someMs(): number {
    const { random } = this.#options;
    return 0.1 + random.next() * random.pick([5, 300, 2000]);
  }

  #spring(moment: "before" | "after", { command, leader }: Step<Command>): void {
    const { cluster, random, count } = this.#options;
    const trap = `${moment} ${stepOf(command)}`;
    if (this.#traps.delete(trap)) {
      const victim = random.chance(0.5) ? leader : random.pick(cluster.machines);
      const harm = random.pick(harms);
      count(trap, harm);
      const isWell = () => this.#isOn && victim.process?.loop.isPaused === false;
      // A little later, the step may have reached some of the logs.
      const delayMs = random.pick([0, random.next() * 0.5]);
      cluster.time.after(delayMs, () => isWell() && this.#harms.harm(victim, harm));
    }
  }
}
