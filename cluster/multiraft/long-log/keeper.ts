import type { NodeId } from "../../types.ts";
import type { GroupsHost } from "../peers/groups-host.ts";
import type { Replica } from "../replica/replica.ts";

/** While no member needs the long log, an entry stays in it for one to two periods. */
const periodMs = 20_000;
/**
 * A larger log has shorter periods, because it could take several times the space of the data. They
 * are still longer than it takes to notice that a member is away.
 */
const large = { bytes: 32 * 1024 * 1024, periodMs: 2000 };

interface KeeperHost extends Pick<GroupsHost, "options" | "replicas"> {
  /** Returns whether a peer is connected and sends frames. */
  isInContact(peer: NodeId): boolean;
  /** Returns whether a member gets no long log, even if it is away or behind. */
  readonly isGivenUp?: (peer: NodeId) => boolean;
}

/**
 * Decides how long compacted entries stay on disk. They contain overwritten and deleted values, so
 * they stay for long only while a member is away or behind. Followers keep them, too, because any
 * of them may lead when that member returns. A nearly full disk keeps none.
 */
export class LongLogKeeper {
  readonly #host: KeeperHost;
  #leadsLaggingMember = false;
  #isNeededByPeer = false;
  /** Start of the present period in which no member needs the long log. Null while one does. */
  #unneeded: { readonly sinceMs: number; readonly position: number } | null = null;

  constructor(host: KeeperHost) {
    this.#host = host;
  }

  /** Whether this node led a member that lacked compacted entries, at the last check. */
  get leadsLaggingMember(): boolean {
    return this.#leadsLaggingMember;
  }

  /** Whether a member was away or behind, at the last check. */
  get isNeeded(): boolean {
    return this.#unneeded === null;
  }

  /** Records `Frame.needsLongLog` of a peer. */
  heard(needsLongLog: boolean): void {
    this.#isNeededByPeer ||= needsLongLog;
  }

  /** Releases the entries that have become too old. Call it several times per second. */
  check(): void {
    const { longLog, clock, space } = this.#host.options;
    if (longLog === undefined) {
      return;
    }
    const replicas = [...this.#host.replicas()];
    const counts = (id: NodeId): boolean => this.#host.isGivenUp?.(id) !== true;
    this.#leadsLaggingMember = replicas.some((replica) => hasLaggingMember(replica, counts));
    const isNeeded =
      this.#leadsLaggingMember ||
      this.#isNeededByPeer ||
      replicas.some(
        (replica) => !replica.otherMembers().filter(counts).every(this.#host.isInContact),
      );
    this.#isNeededByPeer = false;
    const now = { sinceMs: clock(), position: longLog.position };
    const keptMs = longLog.bytes >= large.bytes ? large.periodMs : periodMs;
    if (space() !== "ok") {
      longLog.release(now.position);
    } else if (isNeeded) {
      this.#unneeded = null;
    } else if (this.#unneeded === null) {
      this.#unneeded = now;
    } else if (now.sinceMs - this.#unneeded.sinceMs >= keptMs) {
      longLog.release(this.#unneeded.position);
      this.#unneeded = now;
    }
  }
}

/** Returns whether a replica leads a member that lacks compacted entries or needs a snapshot. */
function hasLaggingMember({ raft }: Replica, counts: (id: NodeId) => boolean): boolean {
  if (!raft.isLeader || raft.isQuiesced) {
    return false;
  }
  const { progress, compactedIndex } = raft.status();
  return [...progress].some(([id, { matchIndex }]) => counts(id) && matchIndex < compactedIndex);
}
