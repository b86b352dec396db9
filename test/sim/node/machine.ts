import { type FeatureLevel, firstFeatureLevel } from "../../../cluster/feature-level.ts";
import type { SpaceState } from "../../../cluster/multiraft/interfaces/options.ts";
import { haltText } from "../../../cluster/halt.ts";
import type { Halt } from "../../../cluster/halt.ts";
import type { DueFailure, StateDifference } from "../../../cluster/multiraft/interfaces/events.ts";
import type { Hello, TransportHandlers } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import { AuditLog } from "../../../server/base/access/audit-log.ts";
import { buildNode, type ClusterNode } from "../../../server/node/cluster-node.ts";
import type { Config } from "../../../server/base/config/config.ts";
import type { Log } from "../../../server/base/runtime/log.ts";
import type { Timers } from "../../../server/base/runtime/timers.ts";
import { TargetArchive } from "../../../server/control/backup/continuous/target-archive.ts";
import type { Target } from "../../../storage/backup/targets/target.ts";
import type { ShardChanges } from "../../../server/data/watch/hub.ts";
import type { Prng } from "../../support/prng.ts";
import { MemoryTransport } from "../../support/memory-transport.ts";
import type { DatabaseLogStore } from "../../../storage/log/database-log-store.ts";
import { check } from "../violation.ts";
import { type CopyFault, withCopyFaults } from "./copy-faults.ts";
import type { Disk, EndKind } from "./disk.ts";
import type { Network } from "./network.ts";
import type { Loads } from "./loads.ts";
import { type Input, ProcessLoop } from "./process-loop.ts";
import type { VirtualTime } from "./virtual-time.ts";
import { type LargeLimits, largeLimits } from "../../../server/data/large/large-limits.ts";

/** A value of `startOfTimeMs` with which revisions jump to the clock. */
export const todayMs: number = Date.UTC(2030, 0);

export interface MachineOptions {
  readonly config: Config;
  readonly address: string;
  /**
   * Name of this machine in the simulated network. By default, it is the node id. A second machine
   * with the same node id needs another name.
   */
  readonly place?: NodeId;
  readonly time: VirtualTime;
  readonly network: Network;
  readonly disk: Disk;
  readonly random: Prng;
  readonly drift: number;
  readonly loads: Pick<Loads, "measure">;
  /** SHA-256 of the token of the first administrator. Null if clients need no token. */
  readonly bootstrapHash: string | null;
  readonly largeLimits?: LargeLimits | undefined;
  readonly events: MachineEvents;
}

/** Events that a machine reports to the simulation. */
export interface MachineEvents {
  /** Returns the target of continuous backup for a process with that setting. */
  readonly archive?: (machine: Machine, timers: Timers) => Target;
  readonly note: (what: string) => void;
  /** Called when a process exists, before it runs. */
  readonly onStarted?: (machine: Machine) => void;
  readonly onUncaught: (node: NodeId, error: unknown) => void;
  /** Called when the process must stop, because its store has failed or an invariant is broken. */
  readonly onFatal: (node: NodeId, error: Error) => void;
  readonly onChanges: (node: NodeId, changes: ShardChanges) => void;
  readonly onStatesDiffer: (node: NodeId, shard: ShardId, finding: StateDifference) => void;
  /** Called when a replica has installed a snapshot. */
  readonly onSnapshot: (node: NodeId, shard: ShardId) => void;
  /** Called when a node has accepted the identity of a peer. */
  readonly onPeerAccepted: (node: ClusterNode, peer: Hello) => void;
}

/** One process, from `start` to `end`. */
export interface Process {
  readonly loop: ProcessLoop;
  readonly node: ClusterNode;
  readonly transport: MemoryTransport;
}

/**
 * One machine of the cluster: a disk, a clock, and a server process that is started and stopped.
 */
export class Machine {
  readonly id: NodeId;
  readonly disk: Disk;
  /**
   * Feature level of the next process. A node of the previous release is simulated by this program
   * with the feature level of that release.
   */
  featureLevel: FeatureLevel;
  /** Highest feature level with which this machine has ever run. */
  agreedLevel: FeatureLevel = firstFeatureLevel;
  readonly place: NodeId;
  /** Whether the disk has enough free space, as the process measures it. */
  space: SpaceState = "ok";
  isDiskExhausted = false;
  /** Whether a test has planted an exception. Otherwise a halted replica is a failure. */
  mayHalt = false;
  /** The time of day that this machine's clock has shown when the simulation began. */
  startOfTimeMs = 0;
  /** Time for which the machine was suspended, and which its monotonic clock has not counted. */
  suspendedMs = 0;
  /** Fault of the snapshots of data shards that this machine receives, or null. */
  copyFault: CopyFault | null = null;
  /** Whether the machine is gone, so that `start` does nothing. */
  isGone = false;
  /** Whether a fault has destroyed data of this machine. */
  isDamaged = false;
  /** Returns whether the entries of a shard are lost on their way to this machine. */
  missesEntries: ((shard: ShardId) => boolean) | null = null;
  #options: MachineOptions;
  #process: Process | null = null;
  #starts = 0;
  /** Messages that wait for a paused process. */
  readonly #arrivals: (() => void)[] = [];

  constructor(options: MachineOptions) {
    this.id = options.config.nodeId;
    this.disk = options.disk;
    this.featureLevel = options.config.featureLevel;
    this.place = options.place ?? this.id;
    this.#options = options;
  }

  /**
   * Changes the peer addresses of the cluster. This machine uses the new addresses from its next
   * start on.
   */
  move(addresses: ReadonlyMap<NodeId, string>): void {
    const { config, address } = this.#options;
    this.#options = {
      ...this.#options,
      address: addresses.get(this.id) ?? address,
      config: { ...config, initialCluster: addresses },
    };
  }

  /** Changes settings. This machine uses them from its next start on. */
  configure(changes: Partial<Config>): void {
    this.#options = { ...this.#options, config: { ...this.#options.config, ...changes } };
  }

  /** Returns another machine with the same node id, but with its own disk and address. */
  double(disk: Disk, place: NodeId, events: MachineEvents): Machine {
    const { config } = this.#options;
    const address = `${place}:7080`;
    const initialCluster = new Map(config.initialCluster).set(this.id, address);
    return new Machine({
      ...this.#options,
      config: { ...config, initialCluster },
      random: this.#options.random.fork(),
      address,
      place,
      disk,
      events,
    });
  }

  /** The running process, or null. */
  get process(): Process | null {
    return this.#process;
  }

  get isUp(): boolean {
    return this.#process !== null;
  }

  /** Whether this machine runs an older release than it has run before. */
  get isDowngraded(): boolean {
    return this.featureLevel < this.agreedLevel;
  }

  /** Whether the cluster may have raised its feature level above that of this machine. */
  mayBeTooOld(machines: readonly Machine[]): boolean {
    const maps = machines.flatMap(({ process }) => process?.node.meta.map ?? []);
    const isDeadIn = ({ nodes, featureLevel }: (typeof maps)[number]): boolean =>
      featureLevel > this.featureLevel &&
      nodes.some(({ id, state }) => id === this.id && state === "dead");
    return this.isDowngraded || maps.some(isDeadIn);
  }

  /** Starts a process if none is running. */
  async start(): Promise<void> {
    if (this.#process !== null || this.isGone) {
      return;
    }
    const { time, random, disk, events } = this.#options;
    this.#starts += 1;
    this.agreedLevel = Math.max(this.agreedLevel, this.featureLevel);
    events.note(`${this.place} starts with level ${this.featureLevel}`);
    const loop = this.#newLoop();
    const { archive } = events;
    const home = disk.open(loop);
    const transport: MemoryTransport = new MemoryTransport({
      network: this.#options.network.memory,
      address: this.#options.address,
      place: this.place,
      timers: loop,
      own: (peer) => node.member.hello(peer),
      verifyPeer: (peer) => {
        const objection = node.member.objectionTo(peer);
        if (objection === null) {
          events.onPeerAccepted(node, peer);
        }
        return objection;
      },
    });
    const node = buildNode({
      config: { ...this.#options.config, featureLevel: this.featureLevel },
      home,
      transport,
      log: this.#log(),
      audit: new AuditLog({ output: null, withData: false, onDenied: () => {}, timers: loop }),
      clock: loop.clock,
      wallClock: () => Math.floor(this.startOfTimeMs + time.now),
      suspendedMs: () => this.suspendedMs,
      bootstrapHash: this.#options.bootstrapHash,
      timers: loop,
      schedule: loop.soon,
      random: () => random.next(),
      space: () => this.space,
      isDiskExhausted: () => this.isDiskExhausted,
      addresses: () => ({ peer: this.#options.address, http: this.#options.address }),
      stalenessMs: (replica): number => node.multiRaft.freshness.ageMs(replica),
      largeLimits: this.#options.largeLimits ?? largeLimits,
      archive: archive ? (id) => new TargetArchive(archive(this, loop), null, id) : null,
      load: () => this.#options.loads.measure(this.id),
      events: {
        onFatal: (error) => events.onFatal(this.id, error),
        onRemoved: () => time.after(0, () => this.end("killed")),
        onOutdated: () => time.after(0, () => this.#startAgain(loop)),
        onLeaderChange: () => {},
        onPeerFrame: () => {},
        onWrite: () => {},
        onTick: () => {},
        onHalted: (shard, halt) => this.#halted(shard, halt),
        onDueFailed: (shard, failure) => this.#dueFailed(shard, failure),
        onWrongRows: (shard) => this.#foundWrongRows(shard),
        onStatesDiffer: (shard, finding) => events.onStatesDiffer(this.id, shard, finding),
        onSnapshot: (shard, operation, error) => {
          if (operation === "install" && error === null) {
            events.onSnapshot(this.id, shard);
          }
        },
      },
    });
    this.#observe(node);
    this.#process = { loop, node, transport };
    events.onStarted?.(this);
    await transport.start(this.#withFaults(node.transportHandlers()));
    home.check(() => node.start()).catch((error: unknown) => this.#failedToStart(loop, error));
  }

  #startAgain(loop: ProcessLoop): void {
    if (!loop.isDead) {
      this.end("killed");
      void this.start();
    }
  }

  #withFaults(handlers: TransportHandlers): TransportHandlers {
    return {
      ...withCopyFaults(handlers, this.#options.time, () => this.copyFault),
      onFrame: (from, frame) => {
        const messages = frame.messages.filter(
          ({ shard, message }) => message.type !== "AppendEntries" || !this.missesEntries?.(shard),
        );
        handlers.onFrame(from, this.missesEntries === null ? frame : { ...frame, messages });
      },
    };
  }

  #failedToStart(loop: ProcessLoop, error: unknown): void {
    if (!loop.isDead) {
      const failure = error instanceof Error ? error : new Error(String(error));
      this.#options.events.onFatal(this.id, failure);
    }
  }

  #newLoop(): ProcessLoop {
    const { time, random, drift, events } = this.#options;
    return new ProcessLoop({
      time,
      rate: 1 + (random.next() * 2 - 1) * drift,
      startMs: 1000 + random.next() * 1e6,
      soonMs: () => 0.005 + random.next() * 0.05,
      onUncaught: (error) => events.onUncaught(this.id, error),
    });
  }

  #halted(shard: ShardId, halt: Halt & { readonly stack: string }): void {
    if (!this.mayHalt) {
      const error = new Error(`shard ${shard} has halted at ${haltText(halt)}\n${halt.stack}`);
      this.#options.events.onFatal(this.id, error);
    }
  }

  #dueFailed(shard: ShardId, { error, stack }: DueFailure): void {
    const failure = new Error(`the periodic work of shard ${shard} throws a ${error}\n${stack}`);
    this.#options.events.onFatal(this.id, failure);
  }

  #foundWrongRows(shard: ShardId): void {
    if (!this.disk.hasStrayRows) {
      const error = new Error(`the rows of shard ${shard} do not match its digest`);
      this.#options.events.onFatal(this.id, error);
    }
  }

  #observe(node: ClusterNode): void {
    checkRecovery(node.replicas.store, this.disk, this.place);
    node.hub.listen((changes) => this.#options.events.onChanges(this.id, changes));
  }

  /** Ends the process. `kind` decides which of its last writes survive. */
  end(kind: EndKind): void {
    const process = this.#process;
    if (process === null) {
      return;
    }
    this.#options.events.note(`${this.place} ends: ${kind}`);
    this.#process = null;
    process.loop.kill();
    process.transport.kill();
    this.disk.end(kind);
    this.#takeArrivals();
  }

  pause(): void {
    this.#options.events.note(`${this.id} is paused`);
    this.#process?.loop.pause();
  }

  /** Resumes a paused process. `first` is explained at `ProcessLoop.resume`. */
  resume(first: Input = "timer"): void {
    if (this.#process?.loop.isPaused === true) {
      this.#options.events.note(`${this.id} goes on`);
      this.#process.loop.resume(first);
      // A process may read the requests of its clients before the frames of its peers.
      this.#takeArrivals(this.#options.random.pick([0.001, 0.003]));
    }
  }

  /**
   * Delivers an event from the network. If the process is paused, the event waits until the process
   * is resumed. If no process runs, the event is lost.
   */
  arrive(run: () => void): void {
    if (this.#process?.loop.isPaused === true) {
      this.#arrivals.push(run);
      return;
    }
    this.#guard(run);
  }

  #takeArrivals(delayMs = 0): void {
    for (const run of this.#arrivals.splice(0)) {
      this.#options.time.after(delayMs, () => this.arrive(run));
    }
  }

  #guard(run: () => void): void {
    try {
      run();
    } catch (error) {
      this.#options.events.onUncaught(this.id, error);
    }
  }

  #log(): Log {
    const { events } = this.#options;
    const write = (fields: object, message: string): void => {
      const { error, ...rest } = fields as { error?: unknown };
      const text = error instanceof Error ? ` ${error.message}` : "";
      events.note(`${this.id} ${message} ${JSON.stringify(rest)}${text}`);
    };
    return { debug: () => {}, info: write, warn: write, error: write, fatal: write };
  }
}

/** Checks that a crash alone never looks like damage, although other nodes could repair it. */
function checkRecovery(store: DatabaseLogStore, disk: Disk, place: NodeId): void {
  const recover = store.recover.bind(store);
  store.recover = async () => {
    const shards = await recover();
    const isIntact = !store.hasLostTurns && shards.every(({ verdict }) => verdict.type === "ok");
    check(isIntact || disk.hasRotted, "survives-crash", () => `${place} has lost data in a crash`);
    return shards;
  };
}
