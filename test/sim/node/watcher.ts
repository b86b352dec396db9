import type { ShardId } from "../../../cluster/types.ts";
import type { WatchPositions } from "../../../server/base/api/service.ts";
import type { Place, WatchSpan } from "../../checkers/watches.ts";
import type { Prng } from "../../support/prng.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { nodeItself } from "../../../server/base/api/principal.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { KeysWatch } from "../../../server/data/keyspace/keyspace.ts";
import { withCall } from "./calls.ts";
import type { Machine, Process } from "./machine.ts";
import { bytes } from "./simulated-door.ts";
import { describeChange } from "./oracle.ts";
import type { VirtualTime } from "./virtual-time.ts";
import { type SingleItem, singleItems } from "../../support/watch-items.ts";

export interface WatcherOptions {
  readonly name: string;
  /**
   * Prefix of the watched keys. If `isExact` is true, the watcher watches only the key `prefix`.
   */
  readonly prefix: string;
  readonly isExact: boolean;
  readonly time: VirtualTime;
  readonly random: Prng;
  readonly machines: readonly Machine[];
  readonly note: (what: string) => void;
  readonly onItem?: (item: SingleItem) => void;
}

interface OpenSpan {
  readonly after: Place;
  upTo: Place;
  readonly seen: string[];
}

/** Maximum time without any item before a watcher continues with another node. */
const patienceMs = 2500;

/**
 * Watches keys through one node. If this node fails or is silent, the watcher continues through
 * another node. Records each part of the log (`span`) in which it must have received all changes.
 */
export class Watcher {
  readonly #options: WatcherOptions;
  readonly #closed: WatchSpan[] = [];
  #open = new Map<ShardId, OpenSpan>();
  /** Last position in the log of each shard, or null before the first position. */
  #positions: WatchPositions | null = null;
  #heardMs = 0;
  /** The current connection. Items of earlier connections are ignored. */
  #current: KeysWatch | null = null;
  #isStopped = false;

  constructor(options: WatcherOptions) {
    this.#options = options;
  }

  start(): void {
    void this.#work();
  }

  stop(): void {
    this.#isStopped = true;
    this.#closeSpans();
  }

  /** Whether a node has a watch of this client. */
  get isConnected(): boolean {
    return this.#current !== null;
  }

  /** The completed parts of the log in which this watcher must have received all changes. */
  get spans(): readonly WatchSpan[] {
    return this.#closed;
  }

  async #work(): Promise<void> {
    const { time, random, machines } = this.#options;
    while (!this.#isStopped) {
      await time.pause(5 + random.next() * 50);
      const { process } = random.pick(machines);
      if (process !== null && process.node.router.hasTable) {
        await this.#connect(process);
      }
    }
  }

  /** Resolves when the connection has ended. */
  #connect(process: Process): Promise<void> {
    const { prefix, isExact, time, random } = this.#options;
    const abort = new AbortController();
    const request: KeysWatch = {
      selectors: [
        isExact ? { type: "key", key: bytes(prefix) } : { type: "prefix", prefix: bytes(prefix) },
      ],
      after: this.#positions,
      initial: random.chance(0.3),
      wantPrevious: random.chance(0.3),
      signal: abort.signal,
    };
    this.#current = request;
    const leaveAtMs = time.now + random.next() * 4000;
    this.#heardMs = time.now;
    return new Promise((resolve) => {
      const leave = (): void => {
        resolve();
        if (this.#current === request) {
          this.#current = null;
        }
        process.loop.enter("io", () => abort.abort());
      };
      const check = (): void => {
        const isSilent = time.now - this.#heardMs > patienceMs;
        if (process.loop.isDead || isSilent || time.now > leaveAtMs || this.#isStopped) {
          leave();
        } else if (!abort.signal.aborted) {
          time.after(50, check);
        }
      };
      check();
      process.loop.enter("io", () => {
        const context = { requestId: "watch", principal: nodeItself, deadlineMs: Infinity };
        void withCall(process.node, context, abort.signal, (call) =>
          this.#read(process, request, call),
        )
          .catch(passIfTemporary)
          .finally(leave);
      });
    });
  }

  async #read(process: Process, request: KeysWatch, call: Call): Promise<void> {
    const { time, random, machines } = this.#options;
    for await (const item of singleItems(await process.node.keyspace.watch(request, call))) {
      const isReachable = machines.some((machine) => machine.process === process);
      if (this.#current !== request || !isReachable || this.#isStopped) {
        return;
      }
      this.#heardMs = time.now;
      this.#take(process, item);
      if (random.chance(0.05)) {
        await time.pause(random.next() * 200);
      }
    }
  }

  #take(process: Process, item: SingleItem): void {
    const { note, name, onItem } = this.#options;
    onItem?.(item);
    switch (item.type) {
      case "filler":
        return;
      case "reset":
        note(`${name} starts again`);
        this.#closeSpans();
        break;
      case "change": {
        const shard = process.node.router.shardOf(item.event.key);
        this.#open.get(shard)?.seen.push(describeChange(item.event));
        this.#moveTo(item.positions);
        break;
      }
      case "synced":
      case "progress":
        this.#moveTo(item.positions);
        break;
    }
  }

  /**
   * Moves the end of the current spans to `positions`. If `positions` is empty, the node is sending
   * the current state instead of changes, so the spans end here.
   */
  #moveTo(positions: WatchPositions): void {
    if (positions.size === 0) {
      this.#closeSpans();
      return;
    }
    this.#positions = positions;
    for (const [shard, at] of positions) {
      const span = this.#open.get(shard);
      if (span === undefined) {
        this.#open.set(shard, { after: at, upTo: at, seen: [] });
      } else {
        span.upTo = at;
      }
    }
  }

  #closeSpans(): void {
    const { prefix, isExact } = this.#options;
    const wants = (key: string): boolean => (isExact ? key === prefix : key.startsWith(prefix));
    for (const [shard, span] of this.#open) {
      this.#closed.push({ shard, ...span, wants });
    }
    this.#open = new Map();
    this.#positions = null;
  }
}

/**
 * Prefixes for most watchers. An empty prefix selects all keys, and the others select keys of one
 * kind.
 */
export const watchedPrefixes = ["", "", "register", "{", "register1", "counter1"];

/**
 * A node refuses watches until it knows whether its clients need a token, and during a restore. It
 * ends them while it gets no changes of a shard.
 */
export function passIfTemporary(error: unknown): void {
  if (!(error instanceof ServiceError && /^(starting|restoring|no_leader)$/.test(error.code))) {
    throw error;
  }
}
