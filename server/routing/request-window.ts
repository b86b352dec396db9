import type { ShardId } from "../../cluster/types.ts";
import type { RequestId } from "../../storage/commands/commands.ts";

interface Window {
  next: number;
  /** Smallest number that may still be open. The router never resends a smaller one. */
  low: number;
  readonly open: Set<number>;
}

/**
 * Numbers the commands that this node forwards to each shard, and tracks which of them are still
 * open. With these numbers, a state machine applies a repeated command only once, and it knows
 * which results it can delete.
 */
export class RequestWindow {
  readonly #origin: string;
  readonly #windows = new Map<ShardId, Window>();
  /** First number of a new window. It is above all numbers of the forgotten windows. */
  #first = 1;

  /** @param origin identifies this start of this node: `nodeId/incarnation/instanceId` */
  constructor(origin: string) {
    this.#origin = origin;
  }

  /** Returns a new request id for a command to the shard. */
  open(shard: ShardId): RequestId {
    let window = this.#windows.get(shard);
    if (window === undefined) {
      window = { next: this.#first, low: this.#first, open: new Set() };
      this.#windows.set(shard, window);
    }
    const sequence = window.next;
    window.next += 1;
    window.open.add(sequence);
    return { origin: this.#origin, sequence, ackedBelow: window.low };
  }

  /**
   * Forgets the windows of deleted shards, unless a request is open. A recovery can bring such a
   * shard back, so its numbers are never given out again.
   */
  forget(isDeleted: (shard: ShardId) => boolean): void {
    for (const [shard, { next, open }] of this.#windows) {
      if (open.size === 0 && isDeleted(shard)) {
        this.#first = Math.max(this.#first, next);
        this.#windows.delete(shard);
      }
    }
  }

  /** Marks a request as finished. The router must not send it again. */
  close(shard: ShardId, request: RequestId): void {
    const window = this.#windows.get(shard);
    if (window === undefined) {
      return;
    }
    window.open.delete(request.sequence);
    while (window.low < window.next && !window.open.has(window.low)) {
      window.low += 1;
    }
  }
}
