import type { Replica } from "../../../cluster/multiraft/replica/replica.ts";
import type { Frame } from "../../../cluster/multiraft/interfaces/transport.ts";
import { eraOf } from "../../../cluster/raft/force.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import { check } from "../violation.ts";
import type { Machine } from "./machine.ts";

/**
 * Checks that replicas keep what they have acknowledged. A replica may lose committed entries that
 * it has acknowledged, or its whole disk. But then it must report the loss and stop voting.
 */
export class AcknowledgedLogs {
  /** Highest commit index that any replica of a shard has shown. */
  readonly #committed = new Map<ShardId, number>();
  /** Highest committed index that each replica has acknowledged, by machine, shard and era. */
  readonly #acknowledged = new Map<string, number>();

  /** Records the acknowledgements in a frame. */
  sent(from: NodeId, { messages }: Frame): void {
    for (const { shard, message } of messages) {
      if (message.type !== "AppendEntriesResponse") {
        continue;
      }
      const { result } = message;
      const place = `${from}/${shard}/${eraOf(message.term)}`;
      if (result.type === "quarantined") {
        this.#acknowledged.delete(place);
      } else if (result.type === "accepted") {
        const index = Math.min(result.matchIndex, this.#committed.get(shard) ?? 0);
        this.#acknowledged.set(place, Math.max(index, this.#acknowledged.get(place) ?? 0));
      }
    }
  }

  /** Forgets a shard that begins a new log. */
  forget(shard: ShardId): void {
    this.#committed.delete(shard);
    this.#forget((place) => place.includes(`/${shard}/`));
  }

  /** Forgets a machine whose directory the operator has replaced. */
  forgetMachine(id: NodeId): void {
    this.#forget((place) => place.startsWith(`${id}/`));
  }

  #forget(fits: (place: string) => boolean): void {
    [...this.#acknowledged.keys()]
      .filter(fits)
      .forEach((place) => this.#acknowledged.delete(place));
  }

  /** Compares the logs of all replicas with their acknowledgements. */
  look(machines: readonly Machine[], isObserved: (replica: Replica) => boolean): void {
    for (const { id, place, process, disk } of machines) {
      for (const { shard, raft } of [...(process?.node.multiRaft.replicas() ?? [])].filter(
        isObserved,
      )) {
        const index = this.#acknowledged.get(`${place}/${shard}/${eraOf(raft.term)}`) ?? 0;
        // A recovery is about to start this shard without any data.
        const startsEmpty = raft.lastIndex === 0 && raft.configuration.learners.includes(id);
        check(
          raft.isQuarantined || startsEmpty || disk.isOldCopy || raft.lastIndex >= index,
          "keeps-acknowledged",
          () =>
            `${place} has shard ${shard} up to ${raft.lastIndex}, and had acknowledged ${index}`,
        );
        const committed = Math.max(raft.commitIndex, this.#committed.get(shard) ?? 0);
        this.#committed.set(shard, committed);
      }
    }
  }
}
