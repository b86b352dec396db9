import type { Frame } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { NodeId } from "../../../cluster/types.ts";
import type { Prng } from "../../support/prng.ts";
import { MemoryNetwork } from "../../support/memory-network.ts";
import type { NetworkScenario } from "./scenario.ts";
import type { VirtualTime } from "./virtual-time.ts";

export interface NetworkOptions {
  readonly scenario: NetworkScenario;
  readonly time: VirtualTime;
  readonly random: Prng;
  /** Delivers a message to a node. A paused node handles it later. */
  readonly arrive: (at: NodeId, run: () => void) => void;
  /** Called with every frame that a node sends. */
  readonly onFrame?: (from: NodeId, frame: Frame) => void;
}

/**
 * Connects every two nodes by a link in each direction. Links delay, lose, repeat and reorder
 * frames, and can be cut.
 */
export class Network {
  readonly memory: MemoryNetwork;
  readonly #options: NetworkOptions;
  readonly #latest = new Map<string, number>();
  readonly #cuts = new Set<string>();
  /** Additional delay of the messages from and to these nodes, in milliseconds. */
  readonly distances = new Map<NodeId, number>();
  /** The times at which connections were broken. */
  readonly resetsMs: number[] = [];
  /** Returns whether a frame is lost. */
  drops: (to: NodeId, frame: Frame) => boolean = () => false;
  /** Links that stay cut until `pullDown`, whatever else is mended. */
  readonly #walls = new Map<string, readonly [NodeId, NodeId]>();
  #isHealed = false;
  #stormUntilMs = 0;
  /** Whether the next scheduled frame may be delivered twice. */
  #mayRepeat = false;
  #digests = 0;

  constructor(options: NetworkOptions) {
    this.#options = options;
    this.memory = new MemoryNetwork({
      schedule: (from, to, event) => this.#schedule(from, to, event),
      onReset: () => this.resetsMs.push(options.time.now),
      passes: (from, to, frame) => {
        this.#options.onFrame?.(from, frame);
        // A real connection delivers every frame once. Frames without requests may be repeated,
        // because the Raft messages in them must tolerate repetition.
        this.#mayRepeat = frame.requests.length === 0;
        this.#digests += frame.digests.length;
        return this.#passes() && !this.drops(to, frame);
      },
    });
  }

  /** Number of digests that nodes exchanged. */
  get digests(): number {
    return this.#digests;
  }

  cut(from: NodeId, to: NodeId): void {
    this.#cuts.add(`${from} ${to}`);
    this.memory.cut(from, to);
  }

  /**
   * Separates two running nodes like a firewall that rejects packets. Each takes the other's
   * process for dead.
   */
  reject(one: NodeId, other: NodeId): void {
    this.cut(one, other);
    this.cut(other, one);
    this.memory.reset(one, other, "gone");
  }

  mend(one: NodeId, other: NodeId): void {
    this.#cuts.delete(`${one} ${other}`);
    this.#cuts.delete(`${other} ${one}`);
    if (!this.#walls.has([one, other].sort().join())) {
      this.memory.mend(one, other);
    }
  }

  /** Separates two machines until `pullDown`. */
  wall(one: NodeId, other: NodeId): void {
    this.#walls.set([one, other].sort().join(), [one, other]);
    this.memory.cut(one, other);
    this.memory.cut(other, one);
    this.memory.reset(one, other);
  }

  pullDown(): void {
    const links = [...this.#walls.values()];
    this.#walls.clear();
    links.forEach((link) => this.mend(...link));
  }

  /** Every cut direction, as a pair of sender and receiver. */
  get cuts(): readonly (readonly [NodeId, NodeId])[] {
    return [...this.#cuts].map((cut) => {
      const [from = "", to = ""] = cut.split(" ");
      return [from as NodeId, to as NodeId];
    });
  }

  /** Loses a third of all frames until `untilMs`. */
  storm(untilMs: number): void {
    this.#stormUntilMs = untilMs;
  }

  /** Repairs all links. From now on, they lose, repeat and delay no frames. */
  heal(): void {
    this.#isHealed = true;
    this.#stormUntilMs = 0;
    for (const [from, to] of this.cuts) {
      this.mend(from, to);
    }
  }

  #passes(): boolean {
    const { random, scenario, time } = this.#options;
    if (time.now < this.#stormUntilMs) {
      return !random.chance(0.35);
    }
    return this.#isHealed || scenario.lossRate === 0 || !random.chance(scenario.lossRate);
  }

  #schedule(from: NodeId, to: NodeId, event: () => void): void {
    const { random, scenario, time, arrive } = this.#options;
    const run = (): void => arrive(to, event);
    time.after(this.#delay(from, to), run);
    const { duplicateRate } = scenario;
    const isRepeated = this.#mayRepeat && duplicateRate > 0 && random.chance(duplicateRate);
    this.#mayRepeat = false;
    if (isRepeated && !this.#isHealed) {
      time.after(this.#delay(from, to), run);
    }
  }

  #delay(from: NodeId, to: NodeId): number {
    const { random, scenario, time } = this.#options;
    const isSlow = !this.#isHealed && scenario.slowRate > 0 && random.chance(scenario.slowRate);
    const distance = (this.distances.get(from) ?? 0) + (this.distances.get(to) ?? 0);
    const delay = distance + 0.05 + random.next() * (isSlow ? scenario.slowMs : scenario.delayMs);
    if (!scenario.isOrdered && !this.#isHealed) {
      return delay;
    }
    const link = `${from} ${to}`;
    const arrival = Math.max(time.now + delay, this.#latest.get(link) ?? 0);
    this.#latest.set(link, arrival);
    return arrival - time.now;
  }
}
