import type { NodeId } from "../../cluster/types.ts";
import type { Config } from "../base/config/config.ts";

type TimingConfig = Pick<Config, "electionTicks" | "tickMs">;

/**
 * Returns the minimum time in milliseconds for which a node with these settings refuses to replace
 * a leader after it has heard from it. The first tick can follow the leader's message at once.
 */
export function loyaltyMs({ electionTicks, tickMs }: TimingConfig): number {
  return (electionTicks - 1) * tickMs;
}

/**
 * Shortens the leases of this node while another node may replace a silent leader earlier than this
 * node would. Nodes have different settings while an operator restarts them one by one.
 */
export class LeaseLimit {
  readonly #tickMs: number;
  readonly #ownMs: number;
  /** The last known time of each node. A node without a connection can still vote. */
  readonly #others = new Map<NodeId, number>();
  #missingTicks = 0;

  constructor(config: TimingConfig) {
    this.#tickMs = config.tickMs;
    this.#ownMs = loyaltyMs(config);
  }

  /** Number of ticks by which leases must end earlier. */
  get missingTicks(): number {
    return this.#missingTicks;
  }

  /** Records the `loyaltyMs` of a node that has connected. */
  connected(peer: NodeId, peerMs: number): void {
    this.#others.set(peer, peerMs === 0 ? this.#ownMs : peerMs);
    const missingMs = this.#ownMs - Math.min(this.#ownMs, ...this.#others.values());
    this.#missingTicks = Math.ceil(missingMs / this.#tickMs);
  }
}
