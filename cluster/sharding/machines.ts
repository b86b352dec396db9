import type { NodeId } from "../types.ts";
import type { NodeRecord } from "./cluster-map.ts";
import { isReader } from "./readers.ts";

/** Returns whether `name` can be the name of a machine. Kubernetes allows 253 characters. */
export function isMachineName(name: string): boolean {
  return /^[A-Za-z0-9._-]{1,253}$/.test(name);
}

/** Returns the machine of a node. A node that names none is on a machine with its id as name. */
export function machineOf({ id, machine }: Pick<NodeRecord, "id" | "machine">): string {
  return machine ?? id;
}

/** Returns the id of process 1 if a node is a further process, such as `n1.2`. Otherwise null. */
export function firstProcessOf(
  { id, machine }: { readonly id: string; readonly machine?: string },
  nodes: readonly { readonly id: string; readonly machine?: string }[],
): string | null {
  const [, first] = /^(.+)\.\d+$/.exec(id) ?? [];
  const isBeside = machine === first || nodes.some((n) => n.id === first && n.machine === machine);
  return first !== undefined && machine !== undefined && isBeside ? first : null;
}

/** Returns the record of a node on `machine`. It omits the default, which is the node's id. */
export function onMachine<T extends Pick<NodeRecord, "id" | "machine">>(
  node: T,
  machine: string | undefined,
): Omit<T, "machine"> & Pick<NodeRecord, "machine"> {
  const { machine: _, ...rest } = node;
  const isStored = machine !== undefined && machine !== node.id;
  return isStored ? { ...rest, machine } : rest;
}

/**
 * The machines of the nodes that can vote. Dead and draining nodes count: otherwise the death of a
 * machine would allow two voters on another, and an acknowledged write could be on one disk only.
 */
export class Machines {
  readonly #machines = new Map<NodeId, string>();
  readonly #ranks = new Map<NodeId, number>();
  readonly #lanes = new Map<NodeId, number>();
  /** The number of nodes with each rank. */
  readonly #rankSizes: number[] = [];

  constructor({ nodes }: { nodes: readonly Pick<NodeRecord, "id" | "machine" | "role">[] }) {
    // Shorter ids come first, so that n1.10 follows n1.9.
    const voting = nodes
      .filter((node) => !isReader(node))
      .sort((a, b) => a.id.length - b.id.length || (a.id < b.id ? -1 : 1));
    const counts = new Map<string, number>();
    const processes = new Map<string, number>();
    for (const node of voting) {
      const machine = machineOf(node);
      const rank = counts.get(machine) ?? 0;
      counts.set(machine, rank + 1);
      this.#machines.set(node.id, machine);
      this.#ranks.set(node.id, rank);
      this.#rankSizes[rank] = (this.#rankSizes[rank] ?? 0) + 1;
      // The id of process 1 may itself end with a number, as in db.1 and db.1.2.
      const own = `${machine} ${node.id}`;
      const command = own.replace(/\.\d+$/, "");
      const lane = processes.get(command) ?? 0;
      processes.set(own, 1).set(command, lane + 1);
      this.#lanes.set(node.id, lane);
    }
  }

  /** Whether any machine has several nodes. */
  get areShared(): boolean {
    return this.#rankSizes.length > 1;
  }

  /** Returns the position of a node among the nodes of its machine, from 0. */
  rankOf(id: NodeId): number {
    return this.#ranks.get(id) ?? 0;
  }

  /**
   * Returns the lane of a node: its position among the processes `ID`, `ID.2`, … of one command,
   * from 0. Other nodes are in lane 0, because their ranks change whenever one of them moves.
   */
  laneOf(id: NodeId): number {
    return this.#lanes.get(id) ?? 0;
  }

  /** Returns how many of `voters` are on the machine of the node `id`. */
  countOnMachine(voters: readonly NodeId[], id: NodeId): number {
    const machine = this.#machines.get(id);
    return voters.reduce((sum, voter) => sum + Number(this.#machines.get(voter) === machine), 0);
  }

  /** Returns how many of `voters` are in the lane of the node `id`. */
  countInLane(voters: readonly NodeId[], id: NodeId): number {
    const lane = this.laneOf(id);
    return voters.reduce((sum, voter) => sum + Number(this.laneOf(voter) === lane), 0);
  }

  /**
   * Returns how many voters the fullest machine must have in a group of `size` voters. That is
   * `ceil(size / machines)`, or more if some machines have too few nodes for their share.
   */
  limit(size: number): number {
    let limit = 0;
    for (let capacity = 0; capacity < size; limit++) {
      capacity += this.#rankSizes[limit] ?? Infinity;
    }
    return limit;
  }

  /** Returns the voters whose machine has more of them than it must. */
  crowded(voters: readonly NodeId[]): readonly NodeId[] {
    const limit = this.limit(voters.length);
    return voters.filter((id) => this.countOnMachine(voters, id) > limit);
  }

  /**
   * The machine rule: returns whether every machine that gains voters by a move stays within the
   * limit. `size` is the final size of the group, if the move is only a part of its growth.
   */
  allows(
    voters: readonly NodeId[],
    { from, to }: Readonly<Record<"from" | "to", readonly NodeId[]>>,
    size: number = voters.length + to.length - from.length,
  ): boolean {
    return (
      !this.areShared ||
      to.every((id) => {
        const gain = this.countOnMachine(to, id) - this.countOnMachine(from, id);
        return gain <= 0 || this.countOnMachine(voters, id) + gain <= this.limit(size);
      })
    );
  }
}
