import type { ForwardRequest } from "../../cluster/multiraft/interfaces/transport.ts";
import { metaShard, type NodeId } from "../../cluster/types.ts";
import { list, uint } from "../../storage/codec/fields.ts";
import { unlessMalformed } from "../../storage/codec/wire-codec.ts";
import type { Forwarder } from "./forwarder.ts";
import { formOf } from "./peer-calls.ts";

interface LostPollDetectorOptions {
  readonly forwarder: Pick<Forwarder, "call" | "waiting" | "giveUp">;
  readonly isReachable: (peer: NodeId) => boolean;
  /** A peer that answers no roll call for this time counts as unresponsive. */
  readonly patienceMs: number;
  readonly tickMs: number;
}

/** Number of rounds in `patienceMs`. */
const roundsMax = 4;
const gapsForm = formOf(list(uint));
/**
 * A roll call asks a peer which of this node's polls it holds. It is sent as a poll of the meta
 * shard, which has no keys to watch.
 */
const rollCall = {
  ...({ kind: "watch", shard: metaShard, epoch: 0 } as const),
  ...{ payload: new Uint8Array(0), trace: "", client: "" },
};

/** Returns whether a request of the kind `watch` is a roll call. */
export function isRollCall({ shard }: Pick<ForwardRequest, "shard">): boolean {
  return shard === metaShard;
}

/** Returns the answer to a roll call, given the request ids of the caller's waiting polls. */
export function encodeRoll(ids: Iterable<number>): Uint8Array {
  const sorted = [...ids].sort((a, b) => a - b);
  return gapsForm.encode(sorted.map((id, at) => id - (sorted[at - 1] ?? 0)));
}

function decodeRoll(bytes: Uint8Array): ReadonlySet<number> {
  let id = 0;
  return new Set(gapsForm.decode(bytes).map((gap) => (id += gap)));
}

/**
 * Detects long polls whose request or answer was lost. In each round, this node asks the peers that
 * it polls which of its polls they hold, and gives up the others. That is one request for each
 * peer, however many polls wait.
 */
export class LostPollDetector {
  readonly #options: LostPollDetectorOptions;
  /** For each peer that owes an answer, the number of roll calls since its last one. */
  readonly #unanswered = new Map<NodeId, number>();
  #sinceRoundMs = 0;

  constructor(options: LostPollDetectorOptions) {
    this.#options = options;
  }

  /** Returns whether a peer has stopped answering, although its own messages may still arrive. */
  isUnresponsive(peer: NodeId): boolean {
    return (this.#unanswered.get(peer) ?? 0) >= roundsMax;
  }

  /** Must be called with each tick. A pause of this process counts as one tick. */
  tick(): void {
    const { forwarder, isReachable, patienceMs, tickMs } = this.#options;
    this.#sinceRoundMs += tickMs;
    if (this.#sinceRoundMs < patienceMs / roundsMax) {
      return;
    }
    this.#sinceRoundMs = 0;
    const polls = forwarder.waiting((call) => call.kind === "watch" && !isRollCall(call));
    for (const peer of new Set([...polls.keys(), ...this.#unanswered.keys()])) {
      const ids = polls.get(peer) ?? [];
      if (!isReachable(peer)) {
        this.#unanswered.delete(peer);
        forwarder.giveUp(ids);
        continue;
      }
      this.#unanswered.set(peer, (this.#unanswered.get(peer) ?? 0) + 1);
      if (this.isUnresponsive(peer)) {
        forwarder.giveUp(ids);
      }
      void this.#call(peer, ids);
    }
  }

  async #call(peer: NodeId, ids: readonly number[]): Promise<void> {
    const { forwarder, patienceMs } = this.#options;
    // A late answer counts, too: a link with a long queue is slow, but not broken.
    const outcome = await forwarder.call(peer, { ...rollCall, timeoutMs: 3 * patienceMs });
    if (outcome.type === "answered") {
      this.#unanswered.delete(peer);
      const { status, payload } = outcome.response;
      const held = status === "ok" ? unlessMalformed(() => decodeRoll(payload)) : null;
      if (held !== null) {
        forwarder.giveUp(ids.filter((id) => !held.has(id)));
      }
    }
  }
}
