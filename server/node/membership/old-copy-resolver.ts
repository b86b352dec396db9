import { clockOfNamespace } from "../../../cluster/jumps.ts";
import type { Hello, HelloResponse } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import type { ShardId } from "../../../cluster/types.ts";
import type { CopyDecision } from "../../../storage/directory/watermarks.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { MembershipRefusal } from "./refusal.ts";
import { isCopyOf, reasonToStopInMap } from "./reasons-to-stop.ts";
import { lackingText, neededText, uniqueText } from "./copies/messages.ts";
import type { OldCopy } from "./old-copy.ts";
import { planDecision } from "./copies/plan.ts";
import { sortReplicas } from "./copies/rejoin.ts";
import { copiesIn, type ReportedCopy, mapIn } from "./copies/report.ts";
import { isBetween, nextStamp, watermarkOf, stampOf } from "./copies/rewinds.ts";

/**
 * The minimum wait, in election timeouts. It lets a leader that depends on this node step down and
 * forget this node's earlier acknowledgements, and gives all running nodes time to answer.
 */
const waitTimeouts = 3;

/** Asks the node that gave an answer for a promise. Resolves to its new answer, or to null. */
export type AskPromise = (of: HelloResponse, stamp: number) => Promise<HelloResponse | null>;

/** The peers' answers to one round of hello requests. */
interface Round {
  readonly own: Hello;
  readonly answers: readonly HelloResponse[];
  readonly copies: readonly ReportedCopy[];
  /** The stamp of the newest decision that this node has heard of. */
  readonly newest: number;
  readonly decision: CopyDecision | null;
}

/**
 * Ends the wait of a node that runs on an old copy of its data directory. It takes the first of
 * these ways that is possible; copies/README.md explains why each is safe:
 *
 * 1. Follow a decision in which this node is a member.
 * 2. Rejoin the other nodes, if they have a majority of each shard without this one.
 * 3. Lead a decision, if an operator has allowed that with `--accept-old-copy`.
 */
export class OldCopyResolver {
  readonly #core: NodeCore;
  readonly #copy: OldCopy;
  readonly #ask: AskPromise;
  #isBusy = false;
  #obstacle = "";

  constructor(core: NodeCore, copy: OldCopy, ask: AskPromise) {
    this.#core = core;
    this.#copy = copy;
    this.#ask = ask;
  }

  /** Ends the wait if the answers of the peers allow it. Rejects if the node must stop. */
  async consider(answers: readonly HelloResponse[], own: Hello): Promise<void> {
    const copy = this.#copy;
    const isDouble = answers.some((answer) => isCopyOf(own, answer));
    // Peers describe their directories only to a node that has said that it waits.
    if (!copy.isWaiting || own.isOldCopy !== true || copy.isRejoining || this.#isBusy || isDouble) {
      return;
    }
    if (copy.isProcessRolledBack) {
      // The process would reuse request ids, and could mistake old responses for new ones.
      await copy.saved;
      throw new MembershipRefusal(
        `the process of ${own.nodeId} has gone back to an earlier state, as after the rollback of a virtual machine: start it again`,
      );
    }
    const copies = copiesIn(answers);
    const newest = Math.max(copy.stamp, stampOf(copy.missed ?? {}));
    const decision = copies.map(({ report }) => report.decision).find((it) => it?.stamp === newest);
    const round = { own, answers, copies, newest, decision: decision ?? null };
    this.#isBusy = true;
    await (this.#applyDecision(own, round.decision) ?? this.#rejoin(round)).finally(() => {
      this.#isBusy = false;
    });
  }

  /** Returns null unless this node is a member of the decision, and has promised no later one. */
  #applyDecision(
    { nodeId, instanceId }: Hello,
    decision: CopyDecision | null,
  ): Promise<void> | null {
    const member = decision?.members.find(({ id }) => id === nodeId);
    if (decision === null || member === undefined || decision.stamp !== this.#copy.promised?.last) {
      return null;
    }
    this.#obstacle = "";
    const missed = watermarkOf(decision.stamp, instanceId);
    const givenUp = member.emptied;
    return this.#copy.rejoin({ restorable: [], givenUp, missed, decision, map: null });
  }

  async #rejoin(round: Round): Promise<void> {
    const { own, copies, newest, decision } = round;
    const { meta, replicas } = this.#core;
    const copy = this.#copy;
    const isLate = newest > copy.stamp;
    const answers = round.answers.filter(({ hello }) => stampOf(hello) === newest);
    const trustsOwnMap = !isLate && copy.contradicted.size === 0;
    const map = newestMap([trustsOwnMap ? meta.newestMap : null, ...answers.map(mapIn)]);
    const isVoid = (shard: ShardId): boolean =>
      copy.contradicted.has(shard) ||
      (isLate && (copy.mayDecide || !this.#hasWrittenSince(shard, newest)));
    const situation = { isOld: copy.missed !== null, isLate, isVoid, map, answers, copies };
    const sorted = sortReplicas(replicas.multiRaft.replicas(), situation);
    const { restorable, void: givenUp, needed, unique } = sorted;
    const hasNoOpenPromise = (copy.promised?.last ?? 0) <= newest;
    const isBlocked = !hasNoOpenPromise || needed.length + unique.length > 0;
    const isEmpty = [...replicas.multiRaft.replicas()].every(({ raft }) => raft.isQuarantined);
    if (
      this.#isWithinMinimumWait() &&
      (isBlocked || (!isEmpty && (copy.missed !== null || !trustsOwnMap)))
    ) {
      return;
    }
    if (isBlocked && !copy.mayDecide) {
      this.#logObstacle(needed.length > 0 ? neededText(needed) : uniqueText(unique));
      return;
    }
    if (isBlocked) {
      const lacking = await this.#decide(round);
      this.#logObstacle(lacking.length === 0 ? "" : lackingText(lacking));
      return;
    }
    // The decided map may be from before this node has joined.
    const refusal = isLate && !isEmpty && map !== null ? reasonToStopInMap(own, 0, map) : null;
    if (refusal !== null) {
      throw refusal;
    }
    this.#obstacle = "";
    await copy.rejoin({ restorable, givenUp, missed: copy.missed, decision, map });
  }

  /**
   * Returns whether a replica accepted writes after a decision, with other nodes that had missed
   * it. The operator has not given those up. Their revisions follow the clock, which dates them.
   */
  #hasWrittenSince(shard: ShardId, stamp: number): boolean {
    const { replicas, env } = this.#core;
    const ofNamespace = clockOfNamespace(replicas.namespace(shard)?.ownRevision ?? 0);
    return isBetween(replicas.machine(shard)?.revision ?? ofNamespace, stamp, env.wallClock());
  }

  #isWithinMinimumWait(): boolean {
    const { clock, config } = this.#core.env;
    return clock() - this.#copy.sinceMs < waitTimeouts * config.electionTicks * config.tickMs;
  }

  /**
   * Makes a decision, unless another node is the one to make it. Resolves to the shards for which
   * too few nodes have answered.
   */
  async #decide({ own, answers, copies }: Round): Promise<readonly ShardId[]> {
    const { env } = this.#core;
    const all = [this.#ownCopy(own), ...copies];
    // Plan without promises first, so that no node is frozen for a decision that cannot succeed.
    const draft = planDecision(all);
    const members = all.filter(({ id }) => draft.members.some((member) => member.id === id));
    const [first] = members.flatMap(({ id, report }) => (report.mayDecide ? id : [])).sort();
    if (draft.lacking.length > 0 || first !== own.nodeId) {
      return draft.lacking;
    }
    const stamp = nextStamp(Math.max(...all.map(({ report }) => report.highest)), env.wallClock());
    if (!(await this.#copy.promise(stamp))) {
      return [];
    }
    const asked = members.flatMap(({ id }) => answers.find((it) => it.hello.nodeId === id) ?? []);
    const replies = await Promise.all(asked.map((answer) => this.#ask(answer, stamp)));
    const replied = copiesIn(replies.filter((reply) => reply !== null));
    const plan = planDecision([
      this.#ownCopy(own),
      ...replied.filter((it) => it.report.hasPromised),
    ]);
    const isOvertaken = stampOf(this.#copy.missed ?? {}) > stamp;
    const decision =
      plan.lacking.length > 0 || isOvertaken ? null : { stamp, members: plan.members };
    const followed = this.#applyDecision(own, decision);
    if (followed !== null) {
      const nodes = plan.members.map(({ id }) => id);
      env.log.warn(
        { nodes },
        "the cluster goes on with these copies: other nodes join as empty ones",
      );
      await followed;
    }
    return [];
  }

  #ownCopy({ nodeId: id, instanceId }: Hello): ReportedCopy {
    const { stamp } = this.#copy;
    return { id, instanceId, stamp, map: this.#core.meta.map, report: this.#copy.report(true) };
  }

  #logObstacle(obstacle: string): void {
    if (obstacle !== this.#obstacle && obstacle !== "") {
      this.#core.env.log.error({}, obstacle);
    }
    this.#obstacle = obstacle;
  }
}

function newestMap(maps: readonly (ClusterMap | null)[]): ClusterMap | null {
  return maps.reduce((a, b) => ((b?.epoch ?? -1) > (a?.epoch ?? -1) ? b : a), null);
}
