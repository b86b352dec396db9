import type { ProposalDone } from "../../../cluster/multiraft/proposals.ts";
import { metaShard, type ShardId } from "../../../cluster/types.ts";
import {
  decodeCommandEnvelope,
  encodeCommandEnvelope,
} from "../../../storage/commands/command-codec.ts";
import type { Command, CommandEnvelope } from "../../../storage/commands/commands.ts";
import type { StepCommand } from "../../../storage/commands/step-commands.ts";
import type { Machine } from "../node/machine.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";

/** A step of a transaction that has reached the leader of a shard. */
export interface Step {
  readonly leader: Machine;
  readonly shard: ShardId;
  readonly envelope: CommandEnvelope;
  readonly command: StepCommand;
}

/** Receives the steps of all transactions of a cluster. */
export interface StepListener {
  /** Returns the time by which the step is late, or 0. Null: the leader is too busy for it. */
  delayMs(step: Step): number | null;
  /** Called when the leader proposes a step. */
  before(step: Step): void;
  /** Called when the leader has applied a step, before it answers. */
  after(step: Step): void;
}

/** Shows the steps that nodes propose to a listener, and repeats steps. */
export class Steps {
  readonly #cluster: ScriptedCluster;
  readonly #listener: StepListener;
  readonly #copies = new WeakSet<Uint8Array>();

  constructor(cluster: ScriptedCluster, listener: StepListener) {
    this.#cluster = cluster;
    this.#listener = listener;
    cluster.machines.forEach((machine) => this.follow(machine));
  }

  /** Must be called for each new process of a machine. */
  follow(leader: Machine): void {
    const { node, loop } = this.#cluster.process(leader.id);
    const propose = node.multiRaft.propose.bind(node.multiRaft);
    node.multiRaft.propose = (shard, bytes, done, ...rest) => {
      const isNew = shard !== metaShard && !this.#copies.has(bytes);
      const envelope = isNew ? decodeCommandEnvelope(bytes) : null;
      if (envelope === null || !isStep(envelope.command)) {
        return propose(shard, bytes, done, ...rest);
      }
      const step = { leader, shard, envelope, command: envelope.command };
      const answer: ProposalDone = (outcome) => {
        if (outcome.type === "applied") {
          this.#listener.after(step);
        }
        done(outcome);
      };
      const now = () => {
        this.#listener.before(step);
        return propose(shard, bytes, answer, ...rest);
      };
      const delayMs = this.#listener.delayMs(step);
      if (delayMs === null) {
        return "overloaded";
      }
      if (delayMs === 0) {
        return now();
      }
      loop.after(delayMs, () => now() && done({ type: "refused", reason: "not_leader" }));
      return null;
    };
  }

  /** Returns the machine that leads a shard in the newest term, or null. */
  leaderOf(shard: ShardId): Machine | null {
    const termOf = ({ process }: Machine): number => {
      const raft = process?.node.multiRaft.replica(shard)?.raft;
      return raft?.isLeader === true ? raft.term : 0;
    };
    const leaders = this.#cluster.machines.filter((machine) => termOf(machine) > 0);
    return leaders.sort((a, b) => termOf(b) - termOf(a))[0] ?? null;
  }

  /**
   * Gives a copy of a step to the present leader. Only a decision keeps its request id, because the
   * other steps must be harmless even if the shard does not recognise the copy. Returns false if
   * the shard has no leader, or if the step is a decision that no node has forwarded.
   */
  repeat({ shard, envelope }: Step): boolean {
    const process = this.leaderOf(shard)?.process ?? null;
    const isDecision = envelope.command.type === "txn_decide";
    if (process === null || (isDecision && envelope.request === null)) {
      return false;
    }
    const copy = encodeCommandEnvelope(isDecision ? envelope : { ...envelope, request: null });
    this.#copies.add(copy);
    process.loop.enter("io", () => process.node.multiRaft.propose(shard, copy, () => {}));
    return true;
  }
}

function isStep(command: Command): command is StepCommand {
  return command.type.startsWith("txn_");
}
