import { assert } from "../../cluster/assert.ts";
import type { Frame } from "../../cluster/multiraft/interfaces/transport.ts";
import type { UnreachableEvidence } from "../../cluster/raft/ready.ts";
import type { NodeId } from "../../cluster/types.ts";
import type { MemoryTransport } from "./memory-transport.ts";

export interface MemoryNetworkOptions {
  /**
   * Schedules `event`, which `from` sends to `to`. Must return before the event runs. Frames arrive
   * in order if events run in the order in which they were scheduled. The network has no clock of
   * its own.
   */
  readonly schedule: (from: NodeId, to: NodeId, event: () => void) => void;
  /** Called for each frame that is sent. The network drops the frame if this returns false. */
  readonly passes?: (from: NodeId, to: NodeId, frame: Frame) => boolean;
  readonly onReset?: () => void;
}

/**
 * Connects all nodes of a cluster in one process. With the same calls and the same order of events,
 * a run always has the same result.
 */
export class MemoryNetwork {
  readonly #options: MemoryNetworkOptions;
  readonly #listeners = new Map<string, MemoryTransport>();
  readonly #cuts = new Set<string>();

  constructor(options: MemoryNetworkOptions) {
    this.#options = options;
  }

  /**
   * Drops everything that `from` sends to `to`, without an error. The other direction still works.
   */
  cut(from: NodeId, to: NodeId): void {
    this.#cuts.add(cutKey(from, to));
  }

  /** Undoes `cut` in both directions. */
  mend(one: NodeId, other: NodeId): void {
    this.#cuts.delete(cutKey(one, other));
    this.#cuts.delete(cutKey(other, one));
    this.reconsider();
  }

  /**
   * Breaks the connection between two running nodes. Each reports the other with `evidence`.
   * They connect again unless `cut` separates them.
   */
  reset(one: NodeId, other: NodeId, evidence: UnreachableEvidence = "lost"): void {
    this.#options.onReset?.();
    for (const transport of this.#listeners.values()) {
      const id = transport.identity().nodeId;
      if (id === one || id === other) {
        transport.drop(id === one ? other : one, evidence);
      }
    }
    this.reconsider();
  }

  isCut(from: NodeId, to: NodeId): boolean {
    return this.#cuts.has(cutKey(from, to));
  }

  passes(from: NodeId, to: NodeId, frame: Frame): boolean {
    return !this.isCut(from, to) && (this.#options.passes?.(from, to, frame) ?? true);
  }

  schedule(from: NodeId, to: NodeId, event: () => void): void {
    this.#options.schedule(from, to, event);
  }

  listen(address: string, transport: MemoryTransport): void {
    assert(!this.#listeners.has(address), `${address} is already in use`);
    this.#listeners.set(address, transport);
  }

  unlisten(address: string): void {
    this.#listeners.delete(address);
  }

  at(address: string): MemoryTransport | null {
    return this.#listeners.get(address) ?? null;
  }

  /**
   * Connects all pairs of nodes that can connect now. There are no automatic retries, so call this
   * when the identity of a node has changed.
   */
  reconsider(): void {
    for (const transport of [...this.#listeners.values()]) {
      for (const peer of transport.peers()) {
        if (!transport.isConnected(peer.id)) {
          this.schedule(transport.place, peer.id, () => transport.dial(peer.id));
        }
      }
    }
  }
}

function cutKey(from: NodeId, to: NodeId): string {
  return `${from} ${to}`;
}
