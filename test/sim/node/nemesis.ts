import { lowestServedLevel, newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { metaShard, type NodeId, type ShardId } from "../../../cluster/types.ts";
import { hasPassed } from "../../../server/node/membership/copies/rewinds.ts";
import { encodeMetaCommand } from "../../../storage/commands/meta-commands.ts";
import type { Prng } from "../../support/prng.ts";
import type { Asking } from "./asking.ts";
import type { IdentityFaults, PlainIdentityFault } from "./identity-faults.ts";
import { isJobFault, type JobFault, type JobFaults } from "./job-faults.ts";
import type { Machine } from "./machine.ts";
import type { Network } from "./network.ts";
import type { FaultKind, Scenario } from "./scenario.ts";
import { strand } from "./strand.ts";
import type { VirtualTime } from "./virtual-time.ts";

export interface NemesisOptions {
  readonly scenario: Scenario;
  readonly time: VirtualTime;
  readonly random: Prng;
  readonly machines: readonly Machine[];
  readonly network: Network;
  readonly asking: Asking;
  readonly note: (what: string) => void;
  readonly count: (group: string, kind: string) => void;
  /** Returns whether a machine may lose data, as far as other faults are concerned. */
  readonly mayDamage: () => boolean;
  /**
   * Called when a replica was changed on purpose. It differs from the other replicas until it
   * receives a snapshot.
   */
  readonly onDiverged: (node: NodeId, shard: ShardId) => void;
  /** Called when a fault moves the leadership of a shard, regardless of the loads of the nodes. */
  readonly onChosen: (shard: ShardId) => void;
  readonly onError: (error: unknown) => void;
  readonly identityFaults: IdentityFaults;
  readonly jobFaults: JobFaults;
}

/** Faults that this class injects itself. */
type NodeFault = Exclude<FaultKind, PlainIdentityFault | JobFault | "rejectLeader" | "oldCopy">;

/**
 * Injects one random fault after another, until `heal` is called. The weights of the scenario
 * decide how frequent each kind of fault is.
 */
export class Nemesis {
  readonly #options: NemesisOptions;
  readonly #bag: readonly FaultKind[];
  /**
   * The last machine that has lost data. No other machine may lose data before this machine has
   * recovered.
   */
  #damaged: Machine | null = null;
  /**
   * Whether a replica was changed on purpose. Only one replica is changed in each run, because this
   * class cannot know whether the replica has recovered.
   */
  #hasDiverged = false;
  #isOver = false;

  constructor(options: NemesisOptions) {
    this.#options = options;
    const weights = Object.entries(options.scenario.weights) as [FaultKind, number][];
    this.#bag = weights.flatMap(([kind, weight]) => Array<FaultKind>(Math.ceil(weight)).fill(kind));
  }

  start(): void {
    this.#plan();
  }

  /**
   * Injects faults while the cluster is being founded. Must be called before any machine starts.
   */
  disturbFounding(): void {
    this.#damaged = this.#options.identityFaults.disturbFounding();
  }

  /** Ends all faults and starts all machines. */
  async heal(): Promise<void> {
    this.#isOver = true;
    const { network, machines } = this.#options;
    for (const machine of machines) {
      if (machine.featureLevel < newestFeatureLevel) {
        machine.featureLevel = newestFeatureLevel;
        machine.end("killed");
      }
    }
    for (const machine of machines) {
      machine.disk.isFull = false;
      machine.disk.slowMs = 0;
      machine.resume();
    }
    network.heal();
    for (const machine of machines) {
      await machine.start();
    }
    network.memory.reconsider();
    this.#options.identityFaults.heal();
    await this.#options.jobFaults.heal();
  }

  /** Restarts a machine whose process has stopped by itself. */
  restartLater(machine: Machine): void {
    const { time, random } = this.#options;
    time.after(20 + random.next() * 600, () => {
      if (!machine.isUp) {
        this.#start(machine);
      }
    });
  }

  #plan(): void {
    const { time, random, scenario } = this.#options;
    time.after(random.next() * 2 * scenario.faultEveryMs, () => {
      if (!this.#isOver && this.#bag.length > 0) {
        this.#do(random.pick(this.#bag));
        this.#plan();
      }
    });
  }

  #do(kind: FaultKind): void {
    const { random, machines, note, identityFaults } = this.#options;
    const machine = kind.endsWith("Leader") ? this.#leader() : random.pick(machines);
    const other = random.pick(machines);
    this.#options.count("faults", kind);
    note(`fault ${kind} ${machine.id}`);
    if (kind === "drain" || kind === "oldDirectory" || kind === "changeAddresses") {
      identityFaults.inject(kind, machine);
    } else if (kind === "rejectLeader") {
      this.#reject(machine);
    } else if (kind === "oldCopy") {
      this.#rollBackLater(machine);
    } else if (isJobFault(kind)) {
      this.#options.jobFaults.inject(kind, machine);
    } else {
      this.#inject(kind, machine, other);
    }
  }

  #inject(kind: NodeFault, machine: Machine, other: Machine): void {
    const { random, machines, network, time } = this.#options;
    switch (kind) {
      case "kill":
      case "killLeader":
        this.#kill(machine);
        break;
      case "power":
      case "powerAll":
        (kind === "power" ? [machine] : machines).forEach((each) => this.#powerOff(each));
        break;
      case "restart":
      case "upgrade":
      case "downgrade":
        this.#restart(this.#withRelease(kind, machine));
        break;
      case "stopTogether":
        this.#stopTogether();
        break;
      case "pause":
      case "pauseLeader":
      case "stallLeader":
        this.#pause(machine, kind);
        break;
      case "isolate":
      case "isolateLeader":
        this.#separate([machine]);
        break;
      case "partition":
        this.#separate(random.sample(machines, Math.ceil(machines.length / 2)));
        break;
      case "strand":
        strand(this.#options);
        break;
      case "oneWay":
      case "link":
        this.#part(machine, other, kind);
        break;
      case "heal":
        network.cuts.forEach(([from, to]) => network.mend(from, to));
        break;
      case "resetLink":
        this.#reset(machine, other);
        break;
      case "slowDisk":
      case "fullDisk":
        this.#hinder(machine, kind);
        break;
      case "rot":
      case "wipe":
      case "impostor":
        this.#damage(machine, kind);
        break;
      case "diverge":
        this.#diverge(machine);
        break;
      case "transfer":
        this.#transfer(machine);
        break;
      case "storm":
        network.storm(time.now + random.next() * 1500);
        break;
      case "move":
        this.#move();
        break;
    }
  }

  /**
   * Pauses a process for a random time. When a real process continues after SIGSTOP, it runs its
   * timers before it reads its input. When a callback has blocked the event loop (`stallLeader`),
   * the process reads its input first.
   */
  #pause(machine: Machine, kind: "pause" | "pauseLeader" | "stallLeader"): void {
    const { time, random } = this.#options;
    const pauseMs = random.next() * random.pick([100, 800, 3000]);
    machine.pause();
    time.after(pauseMs, () => machine.resume(kind === "stallLeader" ? "io" : "timer"));
  }

  /** Stops several machines at the same moment. They start again later. */
  #stopTogether(): void {
    const { machines, random } = this.#options;
    const count = random.between(Math.min(2, machines.length), machines.length);
    random.sample(machines, count).forEach((each) => this.#restart(each));
  }

  #part(one: Machine, other: Machine, kind: "oneWay" | "link"): void {
    this.#cut(one, other);
    if (kind === "link") {
      this.#cut(other, one);
    }
  }

  #reset(one: Machine, other: Machine): void {
    if (one !== other) {
      this.#options.network.memory.reset(one.id, other.id);
    }
  }

  /** Makes the disk slow or full for a while. */
  #hinder({ disk }: Machine, kind: "slowDisk" | "fullDisk"): void {
    const { random, time } = this.#options;
    if (kind === "fullDisk") {
      disk.isFull = true;
      time.after(random.next() * 1500, () => (disk.isFull = false));
    } else {
      disk.slowMs = random.pick([20, 300, 1500]);
      time.after(random.next() * 2000, () => (disk.slowMs = 0));
    }
  }

  #start(machine: Machine): void {
    machine.start().catch(this.#options.onError);
  }

  /**
   * Cuts the power of a machine for a moment. The other nodes do not notice the failure until their
   * keepalive timeout closes the connections.
   */
  #powerOff(machine: Machine): void {
    const { machines, network, time, random } = this.#options;
    const others = machines.filter((other) => other !== machine);
    others.forEach((other) => network.cut(machine.id, other.id));
    machine.end("power");
    time.after(100 + random.next() * 900, () => {
      for (const other of others) {
        other.process?.transport.drop(machine.id, "lost");
        network.mend(machine.id, other.id);
      }
      this.#start(machine);
    });
  }

  #restart(machine: Machine): void {
    const process = machine.process;
    if (process === null || process.loop.isPaused) {
      return;
    }
    const end = async (): Promise<void> => {
      await process.node.handOver(process.loop.clock() + 500);
      await process.node.stop();
      if (machine.process === process) {
        machine.end("killed");
        this.restartLater(machine);
      }
    };
    process.loop.enter("io", () => void end().catch(this.#options.onError));
  }

  #kill(machine: Machine): void {
    machine.end("killed");
    this.restartLater(machine);
  }

  /**
   * Chooses a machine for an upgrade or downgrade, and changes its release. Returns the machine to
   * restart. This is `machine` if all machines already have the wanted release.
   */
  #withRelease(kind: "restart" | "upgrade" | "downgrade", machine: Machine): Machine {
    const { machines, random } = this.#options;
    const level = kind === "upgrade" ? newestFeatureLevel : lowestServedLevel;
    // Do not choose a paused machine. Its process cannot be restarted now, so it would continue
    // with the old value of `featureLevel`.
    const others = machines.filter(
      ({ featureLevel, process }) => featureLevel !== level && process?.loop.isPaused !== true,
    );
    if (kind === "restart" || others.length === 0) {
      return machine;
    }
    const changed = random.pick(others);
    changed.featureLevel = level;
    return changed;
  }

  #separate(group: readonly Machine[]): void {
    const { machines } = this.#options;
    for (const inside of group) {
      for (const outside of machines.filter((machine) => !group.includes(machine))) {
        this.#cut(inside, outside);
        this.#cut(outside, inside);
      }
    }
  }

  /** Puts a machine behind a firewall that rejects packets, so that it seems to be dead. */
  #reject(machine: Machine): void {
    const { machines, network, time, random } = this.#options;
    const forMs = random.next() * random.pick([300, 2000]);
    for (const { id } of machines.filter((other) => other !== machine)) {
      network.reject(machine.id, id);
      time.after(forMs, () => network.mend(machine.id, id));
    }
  }

  /**
   * Copies a disk, and puts the copy back later. A majority of nodes that cannot tell the copy
   * apart may lose writes, so each other node must have seen a later state.
   */
  #rollBackLater(machine: Machine): void {
    const { machines, time, random, count } = this.#options;
    const { disk, id, process } = machine;
    if (process === null || disk.isOldCopy) {
      return;
    }
    const copy = disk.copy();
    const { durableTurn } = process.node.replicas.store;
    time.after(200 + random.next() * 1500, () => {
      const isKnown = machines.every((other) => {
        const seen = other.disk.seen.get(id);
        const isLater = seen && copy.starts && !hasPassed(copy.starts, durableTurn + 1, seen);
        return other === machine || isLater === true;
      });
      const isSame = disk.identity?.instanceId === copy.identity?.instanceId;
      if (!this.#isOver && isKnown && isSame && this.#mayLoseData(machine, "oldCopy")) {
        count("faults", "oldCopy put back");
        machine.end("killed");
        disk.rollBack(copy);
        this.restartLater(machine);
      }
    });
  }

  /**
   * Cuts one direction between two machines for a random time. Sometimes the connection is also
   * closed, as by a keepalive timeout.
   */
  #cut(from: Machine, to: Machine): void {
    const { network, time, random } = this.#options;
    if (from === to) {
      return;
    }
    network.cut(from.id, to.id);
    const cutMs = random.next() * random.pick([200, 1000, 4000]);
    if (random.chance(0.5)) {
      time.after(random.next() * cutMs, () => network.memory.reset(from.id, to.id));
    }
    time.after(cutMs, () => network.mend(from.id, to.id));
  }

  /**
   * Returns whether a machine may lose data now, and notes that it does. The cluster promises to
   * survive the loss of a minority. So no other machine may lose data until all replicas of this
   * machine have recovered and vote again. None may if a shard has fewer than three voters.
   */
  #mayLoseData(machine: Machine, kind: FaultKind): boolean {
    const { scenario, machines, note, identityFaults, mayDamage } = this.#options;
    const mayLose = scenario.replicationFactor >= 3 && machines.length >= 3 && mayDamage();
    const isSound =
      !identityFaults.isContested && (!this.#damaged || this.#hasRecovered(this.#damaged));
    if (!mayLose || !isSound || !machines.every((each) => each.isUp) || !this.#areAllVoting()) {
      note(`no ${kind}: somebody may not afford it`);
      return false;
    }
    this.#damaged = machine;
    machine.isDamaged = true;
    return true;
  }

  /** Destroys the data of one machine, if the cluster can afford that. */
  #damage(machine: Machine, kind: "rot" | "wipe" | "impostor"): void {
    const { identityFaults } = this.#options;
    if (!this.#mayLoseData(machine, kind)) {
      return;
    }
    if (kind === "impostor") {
      identityFaults.startImpostor(machine);
      return;
    }
    machine.end("killed");
    if (kind === "wipe") {
      identityFaults.losing(machine);
      machine.disk.wipe();
    } else {
      machine.disk.rot();
    }
    this.restartLater(machine);
  }

  /**
   * Changes the stored state of one replica. Happens at most once, and only while all replicas are
   * intact.
   */
  #diverge(machine: Machine): void {
    const { machines, note, onDiverged } = this.#options;
    if (this.#hasDiverged || !machines.every((each) => each.isUp) || !this.#areAllVoting()) {
      note("no diverge: somebody may not afford it");
      return;
    }
    machine.end("killed");
    const shard = machine.disk.diverge();
    if (shard !== null) {
      this.#hasDiverged = true;
      onDiverged(machine.id, shard);
    }
    this.restartLater(machine);
  }

  #hasRecovered(machine: Machine): boolean {
    const node = machine.process?.node;
    const map = node?.meta.map;
    if (node === undefined || map === null || map === undefined || machine.disk.isOldCopy) {
      return false;
    }
    return map.shards
      .filter((shard) => shard.voters.includes(machine.id))
      .every(({ id }) => {
        const raft = node.multiRaft.replica(id)?.raft;
        return (
          raft !== undefined &&
          !raft.isQuarantined &&
          raft.configuration.voters.includes(machine.id)
        );
      });
  }

  /**
   * Returns whether all replicas are intact, and every group has at least three voters and no
   * membership change in progress.
   */
  #areAllVoting(): boolean {
    return this.#options.machines.every((machine) => {
      const replicas = [...(machine.process?.node.multiRaft.replicas() ?? [])];
      return replicas.every(({ raft, shard }) => {
        const { voters, votersOutgoing, learners } = raft.configuration;
        // Readers, and learners of the meta shard, are no sign of a membership change.
        const isSettled =
          votersOutgoing.length === 0 &&
          (learners.every((id) => id.startsWith("r")) || shard === metaShard);
        // If the leader considers a member lost, it is about to demote this member to a learner.
        // Only two of three voters would remain.
        const isNobodyLost = [...raft.status().progress.values()].every((m) => !m.isQuarantined);
        const isSound = !raft.isQuarantined && isNobodyLost && raft.leader !== null;
        return isSound && isSettled && voters.length >= 3;
      });
    });
  }

  #leader(): Machine {
    const { machines, random } = this.#options;
    const leading = machines.filter(({ process }) =>
      [...(process?.node.multiRaft.replicas() ?? [])].some(({ raft }) => raft.isLeader),
    );
    return random.pick(leading.length > 0 ? leading : machines);
  }

  #transfer(machine: Machine): void {
    const { random } = this.#options;
    const process = machine.process;
    const led = [...(process?.node.multiRaft.replicas() ?? [])].filter(({ raft }) => raft.isLeader);
    if (process === null || led.length === 0) {
      return;
    }
    const replica = random.pick(led);
    const others = replica.otherMembers();
    if (others.length > 0) {
      process.loop.enter("io", () => {
        // The transfer begins at the group's next tick. A read makes an idle group tick again.
        if (replica.raft.isQuiesced) {
          process.node.multiRaft.read(replica.shard, () => {});
        }
        replica.raft.transferLeader(random.pick(others));
      });
    }
  }

  /**
   * Changes the placement of one random shard in the cluster map. The Raft groups then change their
   * members.
   */
  #move(): void {
    const { asking, machines, random } = this.#options;
    const map = machines.find(({ process }) => process?.node.meta.map)?.process?.node.meta.map;
    const shard = map?.shards.filter((each) => each.id !== metaShard);
    if (map === null || map === undefined || shard === undefined || shard.length === 0) {
      return;
    }
    const { id, voters } = random.pick(shard);
    const places = random.sample(
      machines.map((machine) => machine.id),
      voters.length,
    );
    if (places.every((place) => voters.includes(place))) {
      this.#options.onChosen(id);
    }
    const change = {
      type: "setReplicas",
      replicas: [{ id, voters: places, learners: [] as NodeId[] }],
    } as const;
    const command = encodeMetaCommand({ type: "change", change, ifEpoch: null });
    void asking.ask(random.pick(machines), true, (node, context) =>
      node.router.executeEncoded(metaShard, command, context),
    );
  }
}
