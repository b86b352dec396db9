import type { NodeId } from "../types.ts";
import type { ForwardRequest, ForwardResponse, Transport } from "./interfaces/transport.ts";
import type { QuietLinks } from "./peers/quiet-links.ts";
import type { TurnLoop } from "./turn/turn-loop.ts";

/** Carries requests and their answers to other nodes, in the frames that Raft uses, too. */
export class Forwarding {
  readonly #turn: TurnLoop;
  readonly #links: QuietLinks;
  readonly #transport: Transport;

  constructor(turn: TurnLoop, links: QuietLinks, transport: Transport) {
    this.#turn = turn;
    this.#links = links;
    this.#transport = transport;
  }

  /** Sends a request to the node `to` with the next frame. */
  request(to: NodeId, request: ForwardRequest): void {
    // These requests have a short time limit of their own, and go to all nodes.
    if (request.kind !== "load" && request.kind !== "history" && request.kind !== "event") {
      this.#links.need(to, request.timeoutMs);
    }
    this.#turn.outbox.addRequest(to, request);
    this.#turn.schedule();
  }

  respond(to: NodeId, response: ForwardResponse): void {
    this.#turn.outbox.addResponse(to, response);
    this.#turn.schedule();
  }

  /** Returns the number of bytes that wait to be sent to this peer. */
  backlogBytes(to: NodeId): number {
    return this.#turn.outbox.forwardedBytes(to) + this.#transport.queuedBytes(to);
  }
}
