import type { NodeId, ShardId } from "../../../cluster/types.ts";
import type { Replica } from "../../../cluster/multiraft/replica/replica.ts";
import type { NodeLoad } from "../../../server/base/api/node-load.ts";
import type { Prng } from "../../support/prng.ts";
import { idleLoad } from "../../support/loads.ts";
import type { Machine } from "./machine.ts";
import type { VirtualTime } from "./virtual-time.ts";

/** How busy a machine is. */
interface Use {
  /** Share of the time in which the event loop of the process is busy. */
  readonly eventLoop: number;
  readonly idleProcessors: number;
}

const calm: Use = { eventLoop: 0.05, idleProcessors: 1.5 };
const uses: readonly Use[] = [
  calm,
  { eventLoop: 0.3, idleProcessors: 1 },
  { eventLoop: 0.95, idleProcessors: 1 },
  { eventLoop: 0.95, idleProcessors: 0 },
];

/**
 * The loads of all machines. Simulated processes need no processor time, so the simulation decides
 * how busy they are.
 */
export class Loads {
  readonly #time: VirtualTime;
  readonly #machines: () => readonly Machine[];
  readonly #uses = new Map<NodeId, { readonly use: Use; readonly total: NodeLoad }>();
  readonly #ignored = new Set<ShardId>();
  #isCalm = false;

  constructor(time: VirtualTime, machines: () => readonly Machine[]) {
    this.#time = time;
    this.#machines = machines;
  }

  /** Changes the loads of random machines until `calmDown` is called. */
  disturb(random: Prng): void {
    this.#time.after(random.next() * 4000, () => {
      if (!this.#isCalm) {
        this.set(random.pick(this.#machines()).id, random.pick(uses));
        this.disturb(random);
      }
    });
  }

  set(id: NodeId, use: Use): void {
    this.#uses.set(id, { use, total: this.measure(id) });
  }

  calmDown(): void {
    this.#isCalm = true;
    this.#machines().forEach(({ id }) => this.set(id, calm));
  }

  /** Returns what the process of a machine has used so far. */
  readonly measure = (id: NodeId): NodeLoad => {
    const { use, total } = this.#uses.get(id) ?? { use: calm, total: idleLoad };
    const uptimeMs = idleLoad.uptimeMs + this.#time.now;
    const elapsedMs = uptimeMs - total.uptimeMs;
    return {
      ...total,
      uptimeMs,
      loopBusyMs: total.loopBusyMs + use.eventLoop * elapsedMs,
      machineIdleMs: total.machineIdleMs + use.idleProcessors * elapsedMs,
    };
  };

  /** Excludes a shard from `isGathered`, because a fault has chosen its leader. */
  ignore(shard: ShardId): void {
    this.#ignored.add(shard);
  }

  isIgnored(shard: ShardId): boolean {
    return this.#ignored.has(shard);
  }

  /** Whether all groups with the same voters have the same leader. */
  get isGathered(): boolean {
    const leaders = new Map<string, NodeId | null>();
    const replicas = this.#machines()
      .flatMap(replicasOf)
      .filter(({ shard }) => !this.#ignored.has(shard));
    return replicas.every(({ raft }) => {
      const voters = [...raft.configuration.voters].sort().join();
      const leader = leaders.get(voters) ?? raft.leader;
      leaders.set(voters, leader);
      return leader !== null && raft.leader === leader;
    });
  }
}

function replicasOf({ process }: Machine): readonly Replica[] {
  return [...(process?.node.multiRaft.replicas() ?? [])];
}
