import type { FeatureLevel } from "../../../cluster/feature-level.ts";
import { NodeId } from "../../../cluster/types.ts";
import { MembershipRefusal } from "../../../server/node/membership/refusal.ts";
import { Prng } from "../../support/prng.ts";
import type { Asking } from "./asking.ts";
import type { Disk, EndKind } from "./disk.ts";
import type { Machine, MachineEvents } from "./machine.ts";
import type { Network } from "./network.ts";
import type { Scenario } from "./scenario.ts";
import type { VirtualTime } from "./virtual-time.ts";

export interface IdentityFaultsOptions {
  readonly scenario: Scenario;
  readonly time: VirtualTime;
  readonly random: Prng;
  readonly machines: readonly Machine[];
  /**
   * Additional processes that use the id of an existing node. This class starts and ends them.
   * Clients can reach them like any other node.
   */
  readonly doubles: Machine[];
  readonly network: Network;
  readonly asking: Asking;
  readonly note: (what: string) => void;
  readonly restartLater: (machine: Machine) => void;
  /** Called when an additional process stops by itself, unless the cluster has refused it. */
  readonly onFatal: (node: NodeId, error: Error) => void;
  readonly events: MachineEvents;
}

/** Latest time at which a fault wipes a directory during the founding of the cluster. */
const foundingMs = 1200;

/** Faults that destroy no data, so they are always allowed. */
export type PlainIdentityFault = "drain" | "oldDirectory" | "changeAddresses";

/**
 * Injects faults that make it unclear which process is which node: lost directories that return,
 * second processes with the same node id, and changed addresses.
 */
export class IdentityFaults {
  readonly #options: IdentityFaultsOptions;
  /**
   * The machine that most recently lost its disk, with a copy of that disk and the newest release
   * that has used it. An older release would refuse this disk.
   */
  #lost: {
    readonly machine: Machine;
    readonly disk: Disk;
    readonly featureLevel: FeatureLevel;
  } | null = null;
  /** Nodes that a second process with the same id may have replaced in the cluster. */
  readonly #contested = new Set<NodeId>();
  /** The machine whose directory is wiped during the founding, or null. */
  #founder: Machine | null = null;
  readonly #moments: Prng;
  #isDrained = false;
  #isOver = false;
  #moves = 0;
  #doubles = 0;

  constructor(options: IdentityFaultsOptions) {
    this.#options = options;
    this.#moments = new Prng(options.scenario.seed ^ 0xf0de);
  }

  /** Whether two processes use the same node id now. */
  get isContested(): boolean {
    return this.#options.doubles.length > 0;
  }

  /**
   * Kills processes while the cluster is being founded. Some faults also wipe the data directory,
   * always of the same machine. Returns the machine that may lose data, or null.
   */
  disturbFounding(): Machine | null {
    const { scenario, time, random, machines } = this.#options;
    const mayLose = scenario.replicationFactor >= 3 && machines.length >= 3;
    const victim = mayLose ? random.pick(machines) : null;
    for (let fault = 0; fault < scenario.foundingFaults; fault++) {
      const isWipe = victim !== null && random.chance(0.6);
      const machine = isWipe ? victim : random.pick(machines);
      time.after(random.next() * random.pick([60, 300, foundingMs]), () => {
        this.#endFounder(machine, random.pick(["killed", "power"]), isWipe);
      });
    }
    this.#founder = scenario.foundingFaults > 0 ? victim : null;
    return victim;
  }

  /**
   * Must be called when a node has changed its identity file. While the cluster is being founded,
   * one node sometimes loses its data directory a few milliseconds after such a call. The most
   * difficult case is a loss between two changes of an identity file.
   */
  identityWritten(): void {
    const { time } = this.#options;
    const victim = this.#founder;
    if (victim !== null && time.now < foundingMs && this.#moments.chance(0.2)) {
      this.#founder = null;
      time.after(this.#moments.next() * 5, () => this.#endFounder(victim, "killed", true));
    }
  }

  #endFounder(machine: Machine, kind: EndKind, isWipe: boolean): void {
    machine.end(kind);
    if (isWipe) {
      machine.disk.wipe();
    }
    this.#options.restartLater(machine);
  }

  /**
   * Keeps a copy of the machine's disk, which is about to be wiped. The fault `oldDirectory` can
   * start a second process with this copy.
   */
  losing(machine: Machine): void {
    this.#lost = { machine, disk: machine.disk.copy(), featureLevel: machine.agreedLevel };
  }

  inject(kind: PlainIdentityFault, machine: Machine): void {
    if (kind === "drain") {
      this.#drain(machine);
    } else if (kind === "oldDirectory") {
      this.#returnLost();
    } else {
      this.#changeAddresses();
    }
  }

  /**
   * Starts a second process with a data directory that its machine has lost earlier. The machine
   * itself continues with its new directory.
   */
  #returnLost(): void {
    const { note } = this.#options;
    if (this.#lost === null || this.#options.doubles.length > 0) {
      note("no directory to return");
      return;
    }
    // The cluster accepts this directory until another directory has replaced it. It contains
    // everything that its earlier processes have acknowledged; `oldCopy` is the fault for the rest.
    const { machine, disk, featureLevel } = this.#lost;
    this.#startDouble(machine, disk, featureLevel);
  }

  /** Starts a second process with the id of this node and an empty data directory. */
  startImpostor(machine: Machine): void {
    this.#contested.add(machine.id);
    this.#startDouble(machine, machine.disk.another(), machine.featureLevel);
  }

  /**
   * Handles a node that the cluster has refused. Returns false if no second process can have taken
   * the node's place: then the refusal is a bug. Otherwise, empties the node's data directory and
   * restarts it, as the error message advises.
   */
  isReplaced(machine: Machine): boolean {
    if (!this.#contested.has(machine.id)) {
      return false;
    }
    this.#endDoubles();
    machine.end("killed");
    machine.disk.wipe();
    this.#options.restartLater(machine);
    return true;
  }

  /** Stops all nodes and restarts them with new addresses. */
  #changeAddresses(): void {
    const { machines, restartLater } = this.#options;
    this.#endDoubles();
    this.#moves += 1;
    const addresses = new Map(machines.map(({ id }) => [id, `${id}:${7080 + this.#moves}`]));
    for (const machine of machines) {
      machine.end("killed");
      machine.move(addresses);
      restartLater(machine);
    }
  }

  /** Moves all replicas away from a machine and restarts it. */
  #drain(machine: Machine): void {
    const { scenario, machines, time, random, note, restartLater, asking } = this.#options;
    if (this.#isDrained || machines.length <= Math.max(2, scenario.replicationFactor)) {
      note("no drain: too few nodes");
      return;
    }
    this.#isDrained = true;
    void asking.ask(random.pick(machines), true, (node, { deadlineMs }) =>
      node.reconfigurations.requests.vacate(machine.id, false, deadlineMs),
    );
    time.after(500 + random.next() * 3000, () => {
      if (!this.#isOver) {
        machine.end("killed");
        restartLater(machine);
      }
    });
  }

  /** Ends all faults, cancels planned faults, and ends all additional processes. */
  heal(): void {
    this.#isOver = true;
    this.#endDoubles();
  }

  #endDoubles(): void {
    this.#options.doubles.splice(0).forEach((double) => double.end("killed"));
  }

  #startDouble(machine: Machine, disk: Disk, featureLevel: FeatureLevel): void {
    const { time, random, doubles, machines, network, events, note, onFatal } = this.#options;
    this.#doubles += 1;
    const place = NodeId(`${machine.id}-${this.#doubles}`);
    const end = (): void => {
      double.end("killed");
      doubles.splice(doubles.indexOf(double), doubles.includes(double) ? 1 : 0);
    };
    const double = machine.double(disk, place, {
      ...events,
      onFatal: (id, error) => {
        note(`${place} stops: ${error.message}`);
        time.after(0, end);
        if (!(error instanceof MembershipRefusal)) {
          onFatal(id, error);
        }
      },
    });
    double.featureLevel = featureLevel;
    doubles.push(double);
    void double.start();
    time.after(300 + random.next() * 4000, end);
    // Some machines can reach only the original process, and some only the second process.
    if (random.chance(0.6)) {
      for (const other of machines.filter((each) => each !== machine)) {
        const hidden = random.chance(0.5) ? double : machine;
        network.cut(hidden.place, other.place);
        network.cut(other.place, hidden.place);
        time.after(random.next() * 3000, () => network.mend(hidden.place, other.place));
      }
    }
  }
}
