import { metaShard, type ShardId } from "../../../cluster/types.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { chunksOf } from "../../../storage/commands/large-manifest.ts";
import { decodeMetaCommand } from "../../../storage/commands/meta-commands.ts";
import type { Prng } from "../../support/prng.ts";
import type { AppliedStep, Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { largeSteps, stepOf } from "../large/values.ts";
import type { Machine, Process } from "../node/machine.ts";
import { type Step, Steps, transactionSteps } from "../transactions/steps.ts";
import { Harms, harms } from "./harms.ts";

/** The faults of one procedure. A seed draws one of the probabilities in each list. */
interface Procedure {
  /** The steps at which nodes are harmed. Frequent ones are listed twice. */
  readonly steps: readonly string[];
  readonly late: readonly number[];
  readonly lateMs: readonly number[];
  readonly twice: readonly number[];
  readonly refused: readonly number[];
}

const procedures = {
  transactions: {
    steps: ["txn_prepare", "txn_decide", "txn_finish", "txn_forget", "txn_inquire"],
    ...{ late: [0, 0.02, 0.1], lateMs: [5, 30, 300, 2500] },
    ...{ twice: [0, 0.05, 0.2, 1], refused: [0, 0, 0.02, 0.08] },
  },
  large: {
    steps: [
      "upload_begin",
      "upload_keep",
      "chunk_put",
      "commit",
      "upload_abort",
      "upload_expire",
      "chunk_delete",
      "upload_forget",
    ],
    ...{ late: [0, 0.02, 0.1], lateMs: [5, 300, 2000] },
    ...{ twice: [0, 0.05, 0.3], refused: [0, 0, 0.05, 0.3] },
  },
  arcs: {
    steps: [
      "arcs_open",
      "arcs_store",
      "arcs_release",
      "arcs_release",
      "activate",
      "activate",
      "moveArcs",
      "moveArcs",
      "arcs_purge",
      "arcs_cancel",
      "arcs_pace",
      "arcs_align",
    ],
    ...{ late: [0.05, 0.3, 0.7], lateMs: [5, 30, 30, 200], twice: [0, 0.3, 1], refused: [0.02] },
  },
  restores: {
    steps: [
      "restore_stage",
      "restore_load",
      "restore_upload",
      "restore_discard",
      "restore_drop",
      "restore",
    ],
    ...{ late: [0, 0.1], lateMs: [5, 30, 300], twice: [0], refused: [0, 0.02] },
  },
  map: {
    steps: [
      "addNamespace",
      "openNamespace",
      "removeShard",
      "addShards",
      "setReplicas",
      "putNode",
      "raiseFeatureLevel",
      "job",
      "ban",
    ],
    ...{ late: [0], lateMs: [0], twice: [0], refused: [0] },
  },
} satisfies Record<string, Procedure>;

export type ProcedureName = keyof typeof procedures;

/** Factors for the probabilities of single steps. Late commits race with the expiry of uploads. */
const shares: Readonly<Record<string, number>> = {
  "late commit": 4,
  "refused txn_finish": 8,
  "refused txn_inquire": 8,
  "twice txn_prepare": 1 / 8,
};

/** Returns the steps of a procedure. */
export function stepsOf(name: ProcedureName): readonly string[] {
  return procedures[name].steps;
}

/** Returns the procedure to which a step belongs. */
export function procedureOf(step: string): string | undefined {
  return Object.entries(procedures).find(([, { steps }]) => steps.includes(step))?.[0];
}

function nameOf(command: Command): string {
  const isActivation = command.type === "arcs_store" && command.released !== null;
  return isActivation ? "activate" : (stepOf(command) ?? command.type);
}

/**
 * Shows the steps of all procedures to the other parts. Steps of the chosen procedures come late,
 * come twice or are refused, and nodes are harmed just before or after them.
 */
export class StepFaults implements Part {
  readonly #stage: Stage;
  readonly #random: Prng;
  readonly #chosen: readonly ProcedureName[];
  readonly #steps: Steps<Command>;
  readonly #harms: Harms;
  /** The probabilities of this seed, by fault and step, such as `late commit`. */
  readonly #rates = new Map<string, number>();
  readonly #lateMs = new Map<string, readonly number[]>();
  /** The moments at which a harm waits, such as `before commit`. */
  readonly #traps = new Set<string>();
  /** The shards that have had the latest steps. */
  #recent: readonly ShardId[] = [];
  readonly #copies = new WeakSet<Uint8Array>();
  #isOn = false;

  constructor(stage: Stage, chosen: readonly ProcedureName[]) {
    [this.#stage, this.#random, this.#chosen] = [stage, stage.random.fork(), chosen];
    this.#harms = new Harms(stage, this.#random);
    const listener = {
      delayMs: (step: Step<Command>) => this.#delayMs({ ...step, name: nameOf(step.command) }),
      before: (step: Step<Command>) =>
        this.#spring("before", { ...step, name: nameOf(step.command) }),
      after: (step: Step<Command>) => {
        this.#after({ ...step, name: nameOf(step.command) }, () => this.#repeat(step));
      },
    };
    this.#steps = new Steps(stage, listener, {
      isStep: (command): command is Command =>
        /^(txn|arcs|restore)_/.test(command.type) || largeSteps.isStep(command),
      needsId: (command) =>
        largeSteps.needsId(command) ||
        (transactionSteps.isStep(command) && transactionSteps.needsId(command)),
    });
  }

  onStarted(machine: Machine): void {
    this.#steps.follow(machine);
    this.#followMap(machine);
  }

  disturb(): void {
    const [{ scenario, plan }, random] = [this.#stage, this.#random];
    this.#isOn = true;
    for (const name of this.#chosen) {
      const { steps, lateMs, ...faults }: Procedure = procedures[name];
      for (const [fault, rates] of Object.entries(faults)) {
        const rate = random.pick(rates);
        steps.forEach((step) => this.#rates.set(`${fault} ${step}`, rate));
      }
      steps.forEach((step) => this.#lateMs.set(step, lateMs));
      const traps =
        plan.isCalm === true ? 0 : random.between(1, Math.ceil(4 / this.#chosen.length));
      for (const step of random.sample(steps, traps)) {
        const trap = `${random.pick(["before", "after"])} ${step}`;
        this.#sometime(scenario.faultMs * random.pick([0.2, 0.8]), () => this.#traps.add(trap));
      }
    }
    if (this.#chosen.includes("large") && random.chance(1 / 3)) {
      // Without renewals, slow uploads expire while their node still sends.
      this.#rates.set("refused upload_keep", 1);
    }
    if (this.#chosen.includes("arcs") && !this.#chosen.includes("transactions")) {
      // Late steps keep transactions open while their keys should move.
      for (const step of procedures.transactions.steps) {
        this.#rates.set(`late ${step}`, 0.3 * (this.#rates.get("late arcs_open") ?? 0));
        this.#lateMs.set(step, procedures.arcs.lateMs);
      }
    }
  }

  heal(): void {
    this.#isOn = false;
    this.#traps.clear();
    this.#harms.heal();
  }

  #happens(fault: string, name: string): boolean {
    const rate = (this.#rates.get(`${fault} ${name}`) ?? 0) * (shares[`${fault} ${name}`] ?? 1);
    const happens = this.#isOn && rate > 0 && this.#random.chance(rate);
    this.#stage.count(fault, name, Number(happens));
    return happens;
  }

  #someMs(name: string): number {
    return 0.1 + this.#random.next() * this.#random.pick(this.#lateMs.get(name) ?? [0]);
  }

  #delayMs(step: AppliedStep): number | null {
    // Then others try to end the procedure while this step is still on the way.
    if (this.#traps.size > 0 && this.#random.chance(0.35) && this.#spring("before", step)) {
      return 100 + this.#random.next() * 1100;
    } else if (step.command !== null && this.#happens("refused", step.name)) {
      return null;
    }
    return this.#happens("late", step.name) ? this.#someMs(step.name) : 0;
  }

  #after(step: AppliedStep, repeat: () => void): void {
    const stage = this.#stage;
    const { name, leader, shard, command } = step;
    const of =
      command &&
      ("id" in command
        ? command.id
        : "attempt" in command
          ? JSON.stringify(command.attempt)
          : "move" in command
            ? command.move.id
            : "");
    stage.note(`${leader.id} applies ${name} ${of ?? ""} in shard ${shard}`);
    this.#recent = [shard, ...this.#recent.filter((other) => other !== shard)].slice(0, 3);
    stage.onStep(step);
    this.#spring("after", step);
    if (stage.machines.includes(leader) && this.#happens("twice", name)) {
      const { generation } = stage;
      // A step of a move comes again soon, and during a later move.
      for (const withinMs of procedures.arcs.steps.includes(name)
        ? [20, 1500]
        : [2 * this.#someMs(name)]) {
        this.#sometime(withinMs, () => generation.isOver || repeat());
      }
    }
  }

  #repeat(step: Step<Command>): void {
    const { command, envelope } = step;
    this.#steps.repeat(step);
    if (command.type === "put" && command.large !== undefined) {
      // The abort of an uploader that has not learned the outcome of its commit.
      const { key, large } = command;
      const abort = { type: "upload_abort", key, id: large.id, chunks: chunksOf(large) } as const;
      this.#steps.repeat({
        ...step,
        envelope: { ...envelope, idempotency: null, command: abort },
        command: abort,
      });
    }
  }

  /** Treats the changes of the meta shard like the steps in other shards. */
  #followMap(leader: Machine): void {
    const { node, loop } = leader.process as Process;
    const propose = node.multiRaft.propose.bind(node.multiRaft);
    node.multiRaft.propose = (shard, bytes, done, ...rest) => {
      if (shard !== metaShard || this.#copies.has(bytes)) {
        return propose(shard, bytes, done, ...rest);
      }
      const meta = decodeMetaCommand(bytes);
      const name =
        ("change" in meta && typeof meta.change === "object" ? meta.change?.type : null) ??
        meta.type;
      const step = { name, leader, shard, command: null };
      const answer: typeof done = (outcome) => {
        if (outcome.type === "applied") {
          this.#after(step, () => this.#proposeAgain(bytes));
        }
        done(outcome);
      };
      const now = () => (this.#spring("before", step), propose(shard, bytes, answer, ...rest));
      const lateMs = name === "moveArcs" ? this.#delayMs(step) : 0;
      if (!lateMs) {
        return now();
      }
      const { generation } = this.#stage;
      loop.after(
        lateMs,
        () => (generation.isOver || now()) && done({ type: "refused", reason: "not_leader" }),
      );
      return null;
    };
  }

  #proposeAgain(bytes: Uint8Array): void {
    const process = this.#steps.leaderOf(metaShard)?.process;
    const copy = Buffer.from(bytes);
    this.#copies.add(copy);
    process?.loop.enter("io", () => process.node.multiRaft.propose(metaShard, copy, () => {}));
  }

  #sometime(withinMs: number, run: () => unknown): void {
    this.#stage.time.after(this.#random.next() * withinMs, () => this.#isOn && run());
  }

  /** Returns whether a harm has waited for this step. */
  #spring(moment: "before" | "after", step: AppliedStep): boolean {
    const [stage, random, trap] = [this.#stage, this.#random, `${moment} ${step.name}`];
    const victim = this.#traps.has(trap) ? this.#victimOf(step) : null;
    if (victim?.process?.loop.isPaused !== false) {
      return false;
    }
    const harm = random.pick(harms);
    this.#traps.delete(trap);
    stage.count(`harms ${moment} a step`, `${step.name} ${harm}`);
    // A little later, the step may have reached some of the logs.
    this.#sometime(random.pick([0, 0.5]), () => {
      stage.guard(() => stage.look());
      this.#harms.harm(victim, harm);
    });
    return true;
  }

  /** Returns the step's leader, the leader of another shard of the procedure, or its sender. */
  #victimOf({ leader, command }: AppliedStep): Machine | null {
    const [{ machines }, random] = [this.#stage, this.#random];
    const id = command?.type.startsWith("txn_")
      ? JSON.stringify(command).match(/"(n\d+|r\d+)\//)?.[1]
      : null;
    const mover = command?.type.startsWith("arcs_") ? this.#steps.leaderOf(metaShard) : null;
    const sender = machines.find((it) => it.id === id) ?? mover ?? random.pick(machines);
    return random.pick([
      () => leader,
      () => sender,
      () => this.#steps.leaderOf(random.pick([...this.#recent, metaShard])),
    ])();
  }
}
