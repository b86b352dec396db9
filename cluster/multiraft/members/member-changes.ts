import { assert } from "../../assert.ts";
import type { ConfChange } from "../../raft/ready.ts";
import { type NodeId, metaShard } from "../../types.ts";
import type { DesiredReplicas } from "../interfaces/desired-replicas.ts";
import type { HandOvers } from "../leadership/hand-overs.ts";
import { bestSuccessor } from "../leadership/successors.ts";
import type { GroupsHost } from "../peers/groups-host.ts";
import type { Replica } from "../replica/replica.ts";
import type { HostedReplicas } from "./hosted-replicas.ts";
import { nextConfiguration } from "./next-configuration.ts";

interface MemberChangesHost extends GroupsHost {
  readonly handOvers: HandOvers;
  readonly hosted: HostedReplicas;
}

/**
 * Gives groups the members that the cluster map wants. A leader proposes the changes, one at a
 * time. A replica that has left its group is deleted by its own node.
 */
export class MemberChanges {
  readonly #host: MemberChangesHost;

  constructor(host: MemberChangesHost) {
    this.#host = host;
  }

  /** Takes the next step for one replica, if there is one. Called every few ticks. */
  check(replica: Replica): void {
    const desired = this.#host.desired(replica);
    if (desired === null || !replica.raft.isLeader) {
      this.#deleteIfRemoved(replica, desired);
      return;
    }
    if (replica.halt !== null) {
      // A new member needs a snapshot that has its membership, and this state never will.
      return;
    }
    const change = nextConfiguration(replica.raft.status(), desired);
    if (change !== null && this.#majorityHasMap(replica)) {
      this.#changeMembers(replica, change);
    }
  }

  /**
   * Proposes a change of members. If the change removes this leader, another voter takes over
   * first, so that the group has a leader during the whole change.
   */
  #changeMembers(replica: Replica, change: ConfChange): void {
    const { peers, mark } = this.#host;
    const { raft } = replica;
    assert(raft.isLeader, "only a leader changes members");
    assert(change.voters.length > 0, "a change of members leaves a voter");
    const status = raft.status();
    const mayLead = (id: NodeId): boolean => change.voters.includes(id) && peers.mayLead(id);
    const successor = change.voters.includes(raft.id) ? null : bestSuccessor(status, mayLead);
    if (successor === null) {
      raft.proposeConfChange(change);
    } else if (status.transferTarget === null) {
      this.#host.handOvers.start(replica, successor, "leaving");
    }
    mark(replica);
  }

  /**
   * Returns whether the cluster map on this node is the newest that its peers know, and a majority
   * of the voters has it.
   *
   * With an older map, this leader would undo changes of members. Voters with an older map ignore
   * changes of members. If a majority ignored a change, the writes behind it would be blocked.
   */
  #majorityHasMap({ shard, raft }: Replica): boolean {
    const { voters } = raft.configuration;
    const { peers } = this.#host;
    const { epoch } = this.#host.state;
    const aware = voters.filter((id) => id === raft.id || peers.hasEpoch(id, epoch));
    const isOutdated = peers.hasAnyEpoch(epoch + 1);
    return shard === metaShard || (aware.length * 2 > voters.length && !isOutdated);
  }

  /**
   * Deletes a replica that the cluster map does not want on this node. Does nothing until the
   * replica has left its group and no other member needs it. A replica in quarantine can be deleted
   * at once: it has no log and does not vote. It may not know that it has left, because nobody
   * sends to it.
   */
  #deleteIfRemoved(replica: Replica, desired: DesiredReplicas | null): void {
    const { raft, successors } = replica;
    if (desired === null || replica.isWanted) {
      replica.successors = null;
      return;
    }
    if (replica.needsSuccessors && !raft.isQuarantined && successors === null) {
      return;
    }
    const { voters, commitIndex } = successors ?? { voters: desired.voters };
    if (!raft.isQuarantined && !raft.mayBeDeleted(voters, commitIndex)) {
      this.#host.mark(replica);
    } else if (replica.shard !== metaShard || desired.leaving?.includes(raft.id) !== true) {
      // A node that counts as dead needs the meta shard to learn that it is wanted again.
      this.#host.hosted.discard(replica.shard);
    }
  }
}
