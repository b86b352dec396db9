import type { LeaderLoad } from "../../cluster/multiraft/interfaces/load.ts";
import type { HandOverReason } from "../../cluster/multiraft/interfaces/events.ts";
import type { Frame, Transport } from "../../cluster/multiraft/interfaces/transport.ts";
import type { Message } from "../../cluster/raft/message.ts";
import {
  type Configuration,
  LogIndex,
  NodeId,
  Revision,
  type ShardId,
  Term,
} from "../../cluster/types.ts";
import { type Config, defaultConfig } from "../../server/base/config/config.ts";
import { LocalReplicas } from "../../server/node/replicas/local-replicas.ts";
import { WatchHub } from "../../server/data/watch/hub.ts";
import type { Database } from "../../storage/disk/database.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { noDamage } from "../../storage/log/known-damage.ts";
import { MemoryDatabase } from "../storage/memory-database.ts";
import { emptyFrame } from "../support/frames.ts";

export const n1 = NodeId("n1");
export const n2 = NodeId("n2");
export const n3 = NodeId("n3");

/** Returns a configuration with these voters and no learners. */
export function votersOf(...voters: readonly NodeId[]): Configuration {
  return { voters, votersOutgoing: [], learners: [], learnersNext: [], autoLeave: false };
}

/**
 * A database that can also fail between two turns, for example because the disk becomes full while
 * the node receives a snapshot.
 */
export class FragileDatabase extends MemoryDatabase {
  broken: Error | null = null;

  override get failure(): Error | null {
    return this.broken ?? super.failure;
  }
}

/**
 * The groups of node n1 without any other node. Their messages are recorded, and tests send the
 * answers of the peers. Time advances and turns run only when a test asks for it.
 */
export class LoneGroups {
  readonly groups: LocalReplicas;
  readonly hub = new WatchHub();
  /** The current time in milliseconds. Tests set it. */
  nowMs = 0;
  /** The load of every node. Tests set it. */
  load: LeaderLoad | null = null;
  readonly sent: { readonly to: NodeId; readonly frame: Frame }[] = [];
  readonly fatal: Error[] = [];
  readonly dueFailures: unknown[] = [];
  readonly handOvers: HandOverReason[] = [];
  readonly snapshots: { readonly operation: string; readonly bytes: number | null }[] = [];
  #turns: (() => void)[] = [];
  /** Delayed calls. They run at the next `tick` or `wait`, whatever their delay. */
  #planned = new Set<() => void>();

  constructor(database: Database, changes: Partial<Config>, log: Database) {
    this.groups = new LocalReplicas({
      config: defaultConfig({ nodeId: n1, ...changes }),
      home: { database, log, turnMarker: null, damage: noDamage },
      transport: this.#transport(),
      hub: this.hub,
      events: {
        onFatal: (error) => this.fatal.push(error),
        onDueFailed: (_shard, failure) => this.dueFailures.push(failure),
        onLeaderChange: () => {},
        onPeerLeads: () => {},
        onPeerSilent: () => {},
        onRequest: () => {},
        onResponse: () => {},
        onPeerConnected: () => {},
        onPeerDisconnected: () => {},
        onPeerFrame: () => {},
        onWrite: () => {},
        onStatesDiffer: () => {},
        onSnapshot: (_shard, operation, _error, transfer) =>
          this.snapshots.push({ operation, bytes: transfer?.bytes ?? null }),
        onHandOver: (_shard, reason) => this.handOvers.push(reason),
      },
      onReconfigurations: () => {},
      onMap: () => {},
      clock: () => this.nowMs,
      wallClock: () => this.nowMs,
      schedule: (run) => this.#turns.push(run),
      inBackground: (begin) => this.#turns.push(() => begin(() => {})),
      after: (_delayMs, run) => {
        this.#planned.add(run);
        return { cancel: () => this.#planned.delete(run) };
      },
      space: () => "ok",
      random: () => 0,
      loadOf: () => this.load,
    });
  }

  /** Starts node n1 with one empty replica. `configuration` need not include n1. */
  static async open(
    shard: ShardId,
    configuration: Configuration,
    database: Database = new MemoryDatabase(),
  ): Promise<LoneGroups> {
    const before = new DatabaseLogStore(database, null);
    await before.recover();
    const batch = before.batch();
    batch.createShard(shard, configuration, false);
    batch.setHardState(shard, { term: Term(1), vote: null, commit: LogIndex(0) });
    await batch.write();
    return LoneGroups.reopen(database);
  }

  /** Starts node n1 with an existing database. */
  static async reopen(
    database: Database,
    changes: Partial<Config> = {},
    log = database,
  ): Promise<LoneGroups> {
    const lone = new LoneGroups(database, changes, log);
    await lone.groups.multiRaft.start();
    lone.groups.multiRaft.setPeers([n1, n2, n3]);
    return lone;
  }

  /** Advances by `count` ticks and runs all turns that follow. */
  async tick(count: number): Promise<void> {
    for (let ticks = 0; ticks < count; ticks++) {
      this.groups.multiRaft.tick(1);
      await this.wait();
    }
  }

  /** Runs the delayed calls and all turns that follow, without a tick. */
  async wait(): Promise<void> {
    this.runDelayed();
    await this.settle();
  }

  /** Runs the delayed calls, but not the turns that they schedule. */
  runDelayed(): void {
    const due = this.#planned;
    this.#planned = new Set();
    due.forEach((run) => run());
  }

  /**
   * Advances by `count` ticks. After each tick, the given peers send a heartbeat and accept
   * everything that n1 has sent them.
   */
  async answer(peers: readonly NodeId[], count: number): Promise<void> {
    for (let ticks = 0; ticks < count; ticks++) {
      await this.tick(1);
      peers.forEach((peer) => this.groups.multiRaft.inbox.onFrame(peer, heartbeat));
      for (let sent = this.sent.splice(0); sent.length > 0; sent = this.sent.splice(0)) {
        for (const { to, frame } of sent) {
          frame.messages
            .filter(() => peers.includes(to))
            .forEach(({ shard, message }) => this.#answer(shard, message));
        }
        await this.settle();
      }
    }
  }

  #answer(shard: ShardId, { type, from, to, ...message }: Message): void {
    const back = { from: to, to: from, term: message.term };
    if (type === "AppendEntries" && "entries" in message) {
      const matchIndex = LogIndex(message.prevIndex + message.entries.length);
      const result = { type: "accepted", matchIndex } as const;
      this.hear(shard, { type: "AppendEntriesResponse", ...back, result });
    } else if (type === "Heartbeat" && "round" in message) {
      this.hear(shard, { type: "HeartbeatResponse", ...back, round: message.round });
    }
  }

  /**
   * Runs the scheduled functions once. If they schedule more functions, these run in the next step.
   */
  step(): void {
    this.#turns.splice(0).forEach((run) => run());
  }

  /** Like `settle`, but no write to the database ends meanwhile. */
  runTurns(): void {
    while (this.#turns.length > 0) {
      this.step();
    }
  }

  /** Runs scheduled functions until there are no more. */
  async settle(): Promise<void> {
    while (this.#turns.length > 0) {
      this.step();
      await new Promise((resolve) => setImmediate(resolve));
    }
  }

  /** Delivers a message from a peer to the shard's replica on n1. */
  hear(shard: ShardId, message: Message): void {
    const frame = { ...emptyFrame, messages: [{ shard, message }] };
    this.groups.multiRaft.inbox.onFrame(message.from, frame);
  }

  /** Delivers an answer in which `from` refuses a pre-vote. `from` has committed nothing. */
  hearRefusal(shard: ShardId, from: NodeId): void {
    this.hear(shard, {
      type: "RequestPreVoteResponse",
      from,
      to: n1,
      term: Term(1),
      granted: false,
      commit: LogIndex(0),
      commitTerm: Term(0),
    });
  }

  /** Makes n1 the leader in term 2. The group must consist of n1 and n2. */
  async lead(shard: ShardId): Promise<void> {
    const { raft } = this.groups.multiRaft.replica(shard) ?? {};
    while (raft !== undefined && raft.role === "follower") {
      await this.tick(1);
    }
    const vote = { from: n2, to: n1, term: Term(2), granted: true } as const;
    const nothing = { commit: LogIndex(0), commitTerm: Term(0) };
    this.hear(shard, { type: "RequestPreVoteResponse", ...vote, ...nothing });
    await this.settle();
    this.hear(shard, { type: "RequestVoteResponse", ...vote });
    await this.settle();
  }

  #transport(): Transport {
    return {
      start: () => Promise.resolve(),
      stop: () => Promise.resolve(),
      setPeers: () => {},
      send: (to, frame) => this.sent.push({ to, frame }) > 0,
      sendSnapshot: () => Promise.reject(new Error("nobody is there")),
      hello: () => Promise.reject(new Error("nobody is there")),
      status: () => new Map(),
      queuedBytes: () => 0,
    };
  }
}

/** The fields of a response from a peer that could not serve a request. */
export const noAnswer = {
  payload: new Uint8Array(0),
  leader: null,
  revision: Revision(0),
};

/** Epoch of the cluster map that all other nodes have. No map in these tests is newer. */
export const peerEpoch = 9;
const heartbeat = { ...emptyFrame, epoch: peerEpoch };
