import type { ProposalDone } from "../../../cluster/multiraft/replica/proposals.ts";
import { eraOf } from "../../../cluster/raft/force.ts";
import { isNamespace } from "../../../cluster/sharding/namespaces.ts";
import { metaShard, type ShardId } from "../../../cluster/types.ts";
import {
  decodeCommandEnvelope,
  encodeCommandEnvelope,
} from "../../../storage/commands/command-codec.ts";
import type { Command, CommandEnvelope } from "../../../storage/commands/commands.ts";
import type { StepCommand } from "../../../storage/commands/transaction-commands.ts";
import type { Machine } from "../node/machine.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";

/** A step of a transaction, or of another protocol, that has reached the leader of a shard. */
export interface Step<C = StepCommand> {
  readonly leader: Machine;
  readonly shard: ShardId;
  readonly envelope: CommandEnvelope;
  readonly command: C;
}

/** Receives the steps of all transactions of a cluster. */
export interface StepListener<C = StepCommand> {
  /** Returns the time by which the step is late, or 0. Null: the leader is too busy for it. */
  delayMs(step: Step<C>): number | null;
  /** Called when the leader proposes a step. */
  before(step: Step<C>): void;
  /** Called when the leader has applied a step, before it answers. */
  after(step: Step<C>): void;
}

/** The commands that are the steps of a protocol. */
export interface Protocol<C extends Command> {
  readonly isStep: (command: Command) => command is C;
  /** Returns whether a step relies on its request id to be applied only once. */
  readonly needsId: (command: C) => boolean;
}

/** The steps of transactions over shards. */
export const transactionSteps: Protocol<StepCommand> = {
  isStep: (command): command is StepCommand => command.type.startsWith("txn_"),
  needsId: ({ type }) => type === "txn_decide",
};

type Cluster = Pick<ScriptedCluster, "machines">;

/** Shows the steps that nodes propose to a listener, and repeats steps. */
export class Steps<C extends Command = StepCommand> {
  readonly #cluster: Cluster;
  readonly #listener: StepListener<C>;
  readonly #protocol: Protocol<C>;
  readonly #copies = new WeakSet<Uint8Array>();

  constructor(cluster: Cluster, listener: StepListener<C>, protocol: Protocol<C>) {
    this.#protocol = protocol;
    this.#cluster = cluster;
    this.#listener = listener;
    cluster.machines.forEach((machine) => this.follow(machine));
  }

  /** Must be called for each new process of a machine. */
  follow(leader: Machine): void {
    if (leader.process === null) {
      return;
    }
    const { node, loop } = leader.process;
    const eraIn = (shard: ShardId) => eraOf(node.multiRaft.replica(shard)?.raft.term ?? 0);
    const propose = node.multiRaft.propose.bind(node.multiRaft);
    node.multiRaft.propose = (shard, bytes, done, ...rest) => {
      const isNew = shard !== metaShard && !isNamespace(shard) && !this.#copies.has(bytes);
      const envelope = isNew ? decodeCommandEnvelope(bytes) : null;
      if (envelope === null || !this.#protocol.isStep(envelope.command)) {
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
      // The leader has checked the step for this era only.
      const era = eraIn(shard);
      const refuse = () => done({ type: "refused", reason: "not_leader" });
      loop.after(delayMs, () => (eraIn(shard) !== era || now()) && refuse());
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
   * Gives a copy of a step to the present leader. It keeps its request id only if it needs one,
   * because the other steps must be harmless even if the shard does not recognise the copy. Returns
   * false if the shard has no leader, or if the step needs an id and no node has forwarded it.
   */
  repeat({ shard, envelope, command }: Step<C>): boolean {
    const process = this.leaderOf(shard)?.process ?? null;
    const needsId = this.#protocol.needsId(command);
    if (process === null || (needsId && envelope.request === null)) {
      return false;
    }
    const copy = encodeCommandEnvelope(needsId ? envelope : { ...envelope, request: null });
    this.#copies.add(copy);
    process.loop.enter("io", () => process.node.multiRaft.propose(shard, copy, () => {}));
    return true;
  }
}
