import { nextConfiguration } from "../../../cluster/multiraft/members/next-configuration.ts";
import type { Raft } from "../../../cluster/raft/raft.ts";
import type { ConfChange } from "../../../cluster/raft/ready.ts";
import type { NodeId } from "../../../cluster/types.ts";
import { haveHealthyMajority } from "./members-in-play.ts";
import type { SimNode } from "./sim-node.ts";
import type { Surroundings } from "./surroundings.ts";

/** Number of ticks between two checks of the members by a leader. */
const superviseTicks = 5;

/**
 * Does the periodic work that cluster/multiraft does on real nodes. It stops the ticks of idle
 * groups, and changes the members of a group step by step.
 */
export class Housekeeping {
  #around: Surroundings | null = null;
  /**
   * For each pair of nodes, the number of ticks since the first node last heard from the second
   * node.
   */
  readonly #silence = new Map<string, number>();
  readonly #superviseIn = new Map<NodeId, number>();
  /** Members that the group should get, or null if its members should not change. */
  #desired: ConfChange | null = null;

  /** Connects this object with the rest of the simulated world, which is created later. */
  join(around: Surroundings): void {
    this.#around = around;
  }

  /** Sets the members that the group should get. Leaders then change the members step by step. */
  want(members: ConfChange | null): void {
    this.#desired = members;
  }

  tick(node: SimNode, raft: Raft, elapsed: number): void {
    if (this.#around === null) {
      return;
    }
    this.#watchSilence(this.#around, node, raft, elapsed);
    this.#sleep(this.#around, node, raft);
    const superviseIn = (this.#superviseIn.get(node.id) ?? 0) - elapsed;
    this.#superviseIn.set(node.id, superviseIn > 0 ? superviseIn : superviseTicks);
    if (superviseIn <= 0 && raft.isLeader) {
      this.#supervise(this.#around, node, raft);
    }
  }

  /**
   * Counts for how long each peer of a node has been silent. If a peer is silent for an election
   * timeout, restarts the ticks of the node's idle group.
   */
  #watchSilence(around: Surroundings, node: SimNode, raft: Raft, elapsed: number): void {
    const limit = around.scenario.raft.electionTicks;
    for (const [id, peer] of around.nodes) {
      const key = `${node.id}<${id}`;
      const isHeard = peer.isRunning && !around.network.isCut(id, node.id);
      const before = this.#silence.get(key) ?? 0;
      const silence = isHeard ? 0 : before + elapsed;
      this.#silence.set(key, silence);
      if (raft.isQuiesced && silence >= limit && before < limit) {
        raft.wake();
      }
    }
  }

  #sleep(around: Surroundings, node: SimNode, raft: Raft): void {
    const { quiesceTicks } = around.scenario.host;
    if (quiesceTicks === 0 || !raft.isLeader || raft.isQuiesced || node.isHealed) {
      return;
    }
    const { voters, learners } = raft.configuration;
    const limit = around.scenario.raft.electionTicks;
    const areHeard = [...voters, ...learners].every(
      (id) => (this.#silence.get(`${node.id}<${id}`) ?? 0) < limit,
    );
    if (node.idleTicks >= quiesceTicks && areHeard && raft.quiesce()) {
      around.trace?.(`${node.id} lets the group sleep`);
      around.statistics.quiesced += 1;
    }
  }

  /**
   * Proposes the next membership change towards the wanted members. If a voter has lost its log,
   * the first change demotes this voter to a learner.
   */
  #supervise(around: Surroundings, node: SimNode, raft: Raft): void {
    const status = raft.status();
    const { voters, learners } = status.configuration;
    const desired = this.#desired ?? { voters, learners };
    const change = nextConfiguration(status, desired);
    if (change !== null && haveHealthyMajority(around, change.voters)) {
      const result = raft.proposeConfChange(change);
      around.trace?.(`${node.id} changes members to ${JSON.stringify(change)}: ${result.type}`);
      around.statistics.changes += result.type === "accepted" ? 1 : 0;
    }
  }
}
