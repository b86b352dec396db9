import { assert } from "../../assert.ts";
import { type ShardId, metaShard } from "../../types.ts";
import { type NewReplica, emptyShard } from "../interfaces/options.ts";
import type { RecoveredShard } from "../interfaces/store.ts";
import type { GroupsHost } from "../peers/groups-host.ts";
import { Replica } from "../replica/replica.ts";
import type { TurnLoop } from "../turn/turn-loop.ts";

interface HostedReplicasHost extends Pick<GroupsHost, "options" | "state"> {
  readonly turn: TurnLoop;
  /** Called when a replica has been opened. */
  opened(replica: Replica): void;
  /** Called when a replica is removed from this node, before it stops. */
  closed(replica: Replica): void;
  /** See `ReplicaOptions.onComparable`. */
  comparable(replica: Replica): void;
  /** Called when a replica has halted, and when it has fallen too far behind since. */
  halted(replica: Replica): void;
}

/**
 * Creates, opens and deletes the replicas of this node. A shard has at most one: it is either open,
 * or waits for the batch that creates it.
 */
export class HostedReplicas {
  readonly #host: HostedReplicasHost;
  readonly #replicas: Map<ShardId, Replica>;
  readonly #creating = new Set<ShardId>();
  readonly #whenCreated: (() => void)[] = [];

  /** @param replicas receives the open replicas. All other parts only read it. */
  constructor(host: HostedReplicasHost, replicas: Map<ShardId, Replica>) {
    this.#host = host;
    this.#replicas = replicas;
  }

  /** Creates a replica, unless it exists already. It starts when the next batch is on disk. */
  create(replica: NewReplica): void {
    if (this.#replicas.has(replica.shard) || this.#creating.has(replica.shard)) {
      return;
    }
    this.#creating.add(replica.shard);
    this.#host.turn.create(replica);
  }

  /** Resolves when all replicas that were passed to `create` are on disk. */
  created(): Promise<void> {
    return new Promise((resolve) => {
      this.#whenCreated.push(resolve);
      this.#settleCreated();
    });
  }

  /** Stops the replica of a shard, answers its waiting callers and deletes its data. */
  discard(shard: ShardId): void {
    const replica = this.#replicas.get(shard);
    if (replica !== undefined) {
      this.#replicas.delete(shard);
      this.#host.closed(replica);
      replica.stop();
      this.#host.turn.remove(replica);
      this.#host.options.terms?.set(shard, null);
    }
  }

  /** Replaces a replica by an empty one in quarantine, to which its leader sends a snapshot. */
  quarantine(shard: ShardId): void {
    const raft = this.#replicas.get(shard)?.raft;
    if (raft !== undefined) {
      const { configuration, term } = raft;
      this.replace({ shard, configuration, isQuarantined: true, term });
    }
  }

  /** Like `quarantine`, but the new replica does not keep the term, which is of another history. */
  forget(shard: ShardId): void {
    const configuration = this.#replicas.get(shard)?.raft.configuration;
    if (configuration !== undefined) {
      this.replace({ shard, configuration, isQuarantined: true });
    }
  }

  /** Creates an empty replica. The same batch deletes the present replica, if there is one. */
  replace(next: NewReplica): void {
    this.discard(next.shard);
    this.create(next);
  }

  /** Opens the replicas that a batch has created. */
  written(replicas: readonly NewReplica[]): void {
    for (const replica of replicas) {
      const wasAsked = this.#creating.delete(replica.shard);
      assert(wasAsked, "a batch creates only the replicas that were asked for, and each once");
      this.open(emptyShard(replica));
    }
    this.#settleCreated();
  }

  #settleCreated(): void {
    if (this.#creating.size === 0) {
      this.#whenCreated.splice(0).forEach((resolve) => resolve());
    }
  }

  /** Opens the replica of a shard that is on disk. */
  open(recovered: RecoveredShard): void {
    const { options } = this.#host;
    const { shard } = recovered;
    assert(!this.#replicas.has(shard), "a node has at most one replica of a shard");
    assert(!this.#creating.has(shard), "no batch creates a replica that is open");
    const { raft, nodeId, random, limits, openStateMachine, encodePayload } = options;
    const replica = new Replica({
      shard,
      raft: { ...raft, id: nodeId, random },
      limits: shard === metaShard ? { ...limits, heldBytesMax: 0 } : limits,
      openMachine: () => openStateMachine(shard),
      recovered,
      terms: options.terms,
      encodePayload,
      retainedBytes: () => limits.retainedBytes / Math.max(1, this.#replicas.size),
      onComparable: (comparable) => this.#host.comparable(comparable),
      isWatched: options.isWatched,
      onHalted: (halted, halt) => {
        options.events.onHalted?.(halted.shard, halt);
        this.#host.halted(halted);
      },
      onDueFailed: (failure) => options.events.onDueFailed?.(shard, failure),
      onTooFarBehind: (halted) => this.#host.halted(halted),
      onFailed: (error) => this.#host.turn.fail(error),
      onInstalled: () => options.events.onSnapshot(shard, "install", null, null),
    });
    replica.isHeld = this.#host.state.isHeld;
    this.#host.turn.raiseFloor(replica.machine.revision);
    this.#replicas.set(shard, replica);
    this.#host.opened(replica);
  }
}
