import type { Message } from "../raft/message.ts";
import { type ShardId, metaShard } from "../types.ts";
import { hasApplyBacklog } from "./long-log/catch-up.ts";
import type { HostedReplicas } from "./members/hosted-replicas.ts";
import type { GroupsHost } from "./peers/groups-host.ts";
import type { PeerView } from "./peers/peer-view.ts";
import { answerNewerEra, isObsolete, isOfOlderEra } from "./replica/eras.ts";
import type { Replica } from "./replica/replica.ts";

/** Dependencies of `mustDrop`. */
export interface MessageFilterHost extends GroupsHost {
  readonly hosted: HostedReplicas;
  readonly peerView: PeerView;
}

/**
 * Returns whether this node must drop a message. For the sender, the message is lost. If the
 * message shows that the group was restarted by force, the replica asks for a snapshot.
 *
 * @param epoch epoch of the sender's cluster map
 */
export function mustDrop(
  host: MessageFilterHost,
  replica: Replica,
  message: Message,
  epoch: number,
): boolean {
  const { shard, raft } = replica;
  if (isOfOlderEra(replica, message.term)) {
    if (isObsolete(replica, message)) {
      host.hosted.quarantine(shard);
    } else {
      answerNewerEra(replica, message);
      host.mark(replica);
    }
    return true;
  }
  if (epoch > host.state.epoch && changesMembers(shard, message)) {
    return true;
  }
  if (message.type === "TimeoutNow") {
    return host.state.isStopping;
  }
  if (message.type === "AppendEntries" && hasApplyBacklog(raft, message)) {
    return true;
  }
  // Drop entries while the disk is full. But accept them if too few voters for a majority have
  // enough disk space, because the leader then sends only entries that free space.
  return (
    message.type === "AppendEntries" &&
    message.entries.length > 0 &&
    host.options.space() === "full" &&
    !host.peerView.isDiskLow(raft.configuration.voters)
  );
}

/**
 * Returns whether a message may change the members of a shard. A node ignores such a message while
 * its cluster map is older than the sender's.
 *
 * The map says which instance (data directory) of a node is the member. Another group replicates
 * the map, so it may arrive later than a change of members. With the new members and the old map, a
 * replica could count the vote of an instance that was replaced. This cannot happen in the meta
 * shard, which has the members and the map in the same log.
 */
function changesMembers(shard: ShardId, message: Message): boolean {
  return (
    shard !== metaShard &&
    message.type === "AppendEntries" &&
    message.entries.some(({ type }) => type === "config")
  );
}
