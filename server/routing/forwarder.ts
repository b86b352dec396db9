import { InFlight } from "../../cluster/in-flight.ts";
import type { NodeId, ShardId } from "../../cluster/types.ts";
import type {
  ForwardRequest,
  ForwardResponse,
} from "../../cluster/multiraft/interfaces/transport.ts";
import { crc32c } from "../../storage/disk/checksum.ts";
import type { Identity } from "../../storage/directory/identity-file.ts";
import type { Timer, Timers } from "../base/runtime/timers.ts";
import type { Majorities } from "./majorities.ts";

/**
 * The outcome of a request to another node. `lost` means that no answer arrived, so the other node
 * may or may not have executed the request.
 */
export type ForwardOutcome =
  | { readonly type: "answered"; readonly response: ForwardResponse }
  | {
      readonly type: "lost";
      readonly reason: "timeout" | "disconnected" | "superseded" | "stopped";
    };

/** One request to another node. `timeoutMs` counts from the call of `Forwarder.call`. */
export type ForwardCall = Omit<ForwardRequest, "id">;

interface Pending {
  readonly to: NodeId;
  readonly call: ForwardCall;
  readonly done: (outcome: ForwardOutcome) => void;
  readonly timer: Timer;
}

/**
 * Sends requests to other nodes and waits for their answers until a timeout. When the connection to
 * a node breaks, all requests to that node end at once.
 */
export class Forwarder {
  readonly #send: (to: NodeId, request: ForwardRequest) => void;
  readonly #timers: Timers;
  readonly #limit: Majorities["limit"];
  readonly #pending = new InFlight<Pending>();
  #lastId: number;

  /**
   * @param limit ends reads and writes at their timeout, or when their shard loses its majority
   * @param idsAfter the first request id is the next number after this one, see `idsOfStart`
   */
  constructor(
    timers: Timers,
    limit: Majorities["limit"],
    send: (to: NodeId, request: ForwardRequest) => void,
    idsAfter = 0,
  ) {
    this.#timers = timers;
    this.#limit = limit;
    this.#send = send;
    this.#lastId = idsAfter;
  }

  get pendingCount(): number {
    return this.#pending.size;
  }

  /** Sends a request and resolves to its outcome. Never rejects. */
  call(
    to: NodeId,
    call: ForwardCall,
    needsMajority = needsLeader(call.kind),
  ): Promise<ForwardOutcome> {
    return new Promise((done) => {
      this.#lastId += 1;
      const id = this.#lastId;
      const { shard, timeoutMs } = call;
      const end = (): void => this.#finish(id, lostByTimeout);
      const timer = needsMajority
        ? this.#limit(shard, timeoutMs, end)
        : this.#timers.after(timeoutMs, end);
      this.#pending.set(id, { to, call, done, timer });
      this.#send(to, { id, ...call });
    });
  }

  onResponse(response: ForwardResponse): void {
    this.#finish(response.id, { type: "answered", response });
  }

  /** Returns the ids of the selected requests that have no answer yet, for each node. */
  waiting(selects: (call: ForwardCall) => boolean): ReadonlyMap<NodeId, readonly number[]> {
    const ids = new Map<NodeId, number[]>();
    for (const [id, { to, call }] of this.#pending.entries()) {
      if (selects(call)) {
        const own = ids.get(to) ?? [];
        own.push(id);
        ids.set(to, own);
      }
    }
    return ids;
  }

  /** Ends these requests before their time limit, unless they have ended. */
  giveUp(ids: readonly number[]): void {
    ids.forEach((id) => this.#finish(id, lostByTimeout));
  }

  /** Ends all requests to a node that is disconnected or silent. */
  onPeerLost(peer: NodeId): void {
    for (const [id, pending] of this.#pending.entries()) {
      if (pending.to === peer) {
        this.#finish(id, { type: "lost", reason: "disconnected" });
      }
    }
  }

  /**
   * Ends the reads and writes of a shard that wait for a node other than its new leader. The former
   * leader may be unreachable, so the router should ask the new leader while there is time.
   */
  onLeaderChange(shard: ShardId, leader: NodeId | null): void {
    if (leader === null) {
      return;
    }
    for (const [id, { to, call }] of this.#pending.entries()) {
      if (call.shard === shard && to !== leader && needsLeader(call.kind)) {
        this.#finish(id, { type: "lost", reason: "superseded" });
      }
    }
  }

  /** Ends all waiting requests as `lost`. */
  stop(): void {
    for (const [id] of this.#pending.entries()) {
      this.#finish(id, { type: "lost", reason: "stopped" });
    }
  }

  #finish(id: number, outcome: ForwardOutcome): void {
    const pending = this.#pending.take(id);
    pending?.timer.cancel();
    pending?.done(outcome);
  }
}

/**
 * Returns whether a request cannot succeed once its shard has lost its leader or its majority. Any
 * replica can answer the poll of a watch or a read of its feed, and a former leader can still send
 * its part of a backup. A recovery expects the loss.
 */
function needsLeader(kind: ForwardRequest["kind"]): boolean {
  return kind !== "watch" && kind !== "feed" && kind !== "backup" && kind !== "recover";
}

const lostByTimeout: ForwardOutcome = { type: "lost", reason: "timeout" };

const startsMax = 2 ** 20;
const idsPerStart = 2 ** 32;

/**
 * Returns the number after which the request ids of this start of the node begin. Each start has
 * its own range of ids, so a late answer to a request from before a restart does not match a new
 * request. Ranges can only collide after the data directory was wiped, which is very unlikely.
 */
export function idsOfStart({ instanceId, incarnation }: Identity): number {
  const start = (crc32c(Buffer.from(instanceId)) + incarnation) % startsMax;
  return start * idsPerStart;
}
