import type { Message } from "../../raft/message.ts";
import type { NodeId, Revision, ShardId } from "../../types.ts";
import type {
  ForwardRequest,
  ForwardResponse,
  Leadership,
  ShardDigest,
  ShardMessage,
  Transport,
} from "../interfaces/transport.ts";

interface PeerBox {
  messages: ShardMessage[];
  requests: ForwardRequest[];
  responses: ForwardResponse[];
  /** Total payload size of the requests and responses. */
  forwardedBytes: number;
  digests: ShardDigest[];
  leads: readonly Leadership[];
  suspects: readonly NodeId[];
  /** Whether the next flush sends a frame even if it is empty, as a heartbeat. */
  isDue: boolean;
  /** `sentMs` of the peer's newest frame, and the time at which that frame arrived. */
  echo: { readonly sentMs: number; readonly arrivedMs: number } | null;
}

/** Fields that are equal in all frames of a flush. */
export interface FrameHeader {
  readonly floor: Revision;
  readonly epoch: number;
  readonly nowMs: number;
  readonly isStopping: boolean;
  readonly isDiskLow: boolean;
  readonly syncMs: number;
  readonly turn: number;
}

/** Collects the messages of all shards. A flush sends them in one frame per peer. */
export class Outbox {
  /** See `Frame.needsLongLog`. */
  needsLongLog = false;
  /** The time from which `Frame.unconfirmedMs` counts. Infinity if this node leads no group. */
  confirmedMs = Infinity;
  /** Returns `Frame.mayPause` for a peer. */
  letsPause: (peer: NodeId) => boolean = () => false;
  /** Returns `ShardMessage.awaitsCommit` for a shard. */
  awaitsCommit: (shard: ShardId) => boolean = () => false;
  readonly #boxes = new Map<NodeId, PeerBox>();

  addMessage(shard: ShardId, message: Message): void {
    const awaitsCommit = message.type === "AppendEntriesResponse" && this.awaitsCommit(shard);
    const { messages } = this.#box(message.to);
    messages.push(awaitsCommit ? { shard, message, awaitsCommit } : { shard, message });
  }

  addRequest(to: NodeId, request: ForwardRequest): void {
    const box = this.#box(to);
    box.requests.push(request);
    box.forwardedBytes += request.payload.length;
  }

  addResponse(to: NodeId, response: ForwardResponse): void {
    const box = this.#box(to);
    box.responses.push(response);
    box.forwardedBytes += response.payload.length;
  }

  /** Returns the total payload size of the requests and responses that wait for the next flush. */
  forwardedBytes(to: NodeId): number {
    return this.#boxes.get(to)?.forwardedBytes ?? 0;
  }

  addDigest(to: NodeId, digest: ShardDigest): void {
    const box = this.#box(to);
    box.digests.push(digest);
    box.isDue = true;
  }

  /**
   * Makes the next flush send a frame to this peer, even an empty one. The frame says that this
   * node leads the shards `leads`.
   */
  heartbeat(to: NodeId, leads: readonly Leadership[]): void {
    const box = this.#box(to);
    box.leads = box.leads.length === 0 ? leads : [...box.leads, ...leads];
    box.isDue = true;
  }

  /** Makes the next flush send a frame to this peer, with `Frame.suspects`. */
  addSuspects(to: NodeId, suspects: readonly NodeId[]): void {
    const box = this.#box(to);
    box.suspects = [...box.suspects, ...suspects];
    box.isDue = true;
  }

  /**
   * Remembers the send time of the peer's newest frame. The next frame to the peer returns this
   * time, plus the time that has passed since the peer's frame arrived. So the peer measures the
   * network, not the pauses between frames.
   */
  echo(to: NodeId, sentMs: number, arrivedMs: number): void {
    this.#box(to).echo = { sentMs, arrivedMs };
  }

  /** Returns whether the next flush sends a frame to this peer. */
  hasFor(peer: NodeId): boolean {
    const box = this.#boxes.get(peer);
    return box !== undefined && !isIdle(box);
  }

  /**
   * Sends one frame to each peer for which there is something to send. Returns the requests that
   * the transport did not accept.
   */
  flush(transport: Transport, header: FrameHeader): { to: NodeId; request: ForwardRequest }[] {
    const dropped: { to: NodeId; request: ForwardRequest }[] = [];
    for (const [to, box] of this.#boxes) {
      if (isIdle(box)) {
        continue;
      }
      const { messages, requests, responses, digests, leads, suspects, echo } = box;
      box.messages = [];
      box.requests = [];
      box.responses = [];
      box.forwardedBytes = 0;
      box.digests = [];
      box.leads = [];
      box.suspects = [];
      box.isDue = false;
      box.echo = null;
      const isQueued = transport.send(to, {
        messages,
        requests,
        responses,
        digests,
        leads,
        floor: header.floor,
        epoch: header.epoch,
        isStopping: header.isStopping,
        isDiskLow: header.isDiskLow,
        needsLongLog: this.needsLongLog,
        turn: header.turn,
        unconfirmedMs: Math.ceil(Math.max(0, header.nowMs - this.confirmedMs)),
        sentMs: header.nowMs,
        echoMs: echo === null ? 0 : echo.sentMs + header.nowMs - echo.arrivedMs,
        ...(this.letsPause(to) && { mayPause: true }),
        ...(header.syncMs > 0 && { syncMs: header.syncMs }),
        ...(suspects.length > 0 && { suspects }),
      });
      if (!isQueued) {
        for (const request of requests) {
          dropped.push({ to, request });
        }
      }
    }
    return dropped;
  }

  #box(peer: NodeId): PeerBox {
    let box = this.#boxes.get(peer);
    if (box === undefined) {
      box = {
        messages: [],
        requests: [],
        responses: [],
        forwardedBytes: 0,
        digests: [],
        leads: [],
        suspects: [],
        isDue: false,
        echo: null,
      };
      this.#boxes.set(peer, box);
    }
    return box;
  }
}

function isIdle({ messages, requests, responses, isDue }: PeerBox): boolean {
  return messages.length === 0 && requests.length === 0 && responses.length === 0 && !isDue;
}
