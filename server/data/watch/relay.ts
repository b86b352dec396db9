import { isNodeId, NodeId, ShardId } from "../../../cluster/types.ts";
import { bool, list, optional, struct, text, uint } from "../../../storage/codec/fields.ts";
import { versioned } from "../../../storage/codec/fields.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { formOf } from "../../routing/peer-calls.ts";
import type { WatchReader } from "./reader.ts";

/** A client begins, continues or ends one watch of its stream with an order. */
export interface WatchOrder {
  readonly id: number;
  /** If set, the watch begins with this query. */
  readonly query: string | null;
  /** The bytes of the watch that the client has read so far. */
  readonly readBytes: number;
  readonly ends: boolean;
}

/** One request that changes a stream of watches. */
export interface StreamChange {
  /** The id of the stream's node, a slash, and a secret. */
  readonly stream: string;
  /** The user that has sent the change, or an empty string. */
  readonly user: string;
  /** Grows with each change of the stream, so that a repeated one has no effect. */
  readonly sequence: number;
  readonly orders: readonly WatchOrder[];
}

/** A stream of watches on this node. */
export interface ChangeReceiver {
  readonly id: string;
  readonly user: string;
  change(change: Pick<StreamChange, "sequence" | "orders">): void;
}

/** First byte of a change. It travels as a poll, and other polls begin with other bytes. */
const changeMark = 0x53;
/** Any shard but the meta shard, whose polls are roll calls. */
const anyShard = ShardId(1);
const answerMs = 2000;

const order = struct<WatchOrder>({ id: uint, query: optional(text), readBytes: uint, ends: bool });
const fields = { stream: text, user: text, sequence: uint, orders: list(order) };
const changeForm = formOf(versioned("a change", changeMark, struct<StreamChange>(fields)));

/** Returns whether a poll from another node is the change of a stream. */
export function isStreamChange(poll: Uint8Array): boolean {
  return poll[0] === changeMark;
}

/**
 * Brings each change to its stream of watches. A load balancer may send a change to any node, which
 * passes it on to the node of the stream.
 */
export class StreamRelay {
  readonly #peers: Pick<WatchReader, "ask" | "isReachable">;
  readonly #streams = new Map<string, ChangeReceiver>();

  constructor(peers: Pick<WatchReader, "ask" | "isReachable">) {
    this.#peers = peers;
  }

  /** Adds a stream of this node. Returns the function that removes it. */
  add(stream: ChangeReceiver): () => void {
    this.#streams.set(stream.id, stream);
    return () => this.#streams.delete(stream.id);
  }

  /** Resolves when the stream has the change. Only the user of a stream can change it. */
  async deliver(change: StreamChange): Promise<void> {
    if (this.#deliverHere(change)) {
      return;
    }
    const [node = ""] = change.stream.split("/", 1);
    if (isNodeId(node) && this.#peers.isReachable(NodeId(node))) {
      const poll = changeForm.encode(change);
      const answer = await this.#peers.ask(NodeId(node), anyShard, poll, answerMs);
      if (answer === null) {
        throw new ServiceError("outcome_unknown", `${node} has not confirmed the change`);
      }
      if (answer[0] === 1) {
        return;
      }
    }
    const detail = "the stream has ended, is of another user, or its node is out of reach";
    throw new ServiceError("no_such_stream", detail);
  }

  /** Delivers a change that another node has passed on. Throws CodecError if it is malformed. */
  answer(poll: Uint8Array): Uint8Array {
    return Uint8Array.of(Number(this.#deliverHere(changeForm.decode(poll))));
  }

  #deliverHere(change: StreamChange): boolean {
    const stream = this.#streams.get(change.stream);
    if (stream?.user !== change.user) {
      return false;
    }
    stream.change(change);
    return true;
  }
}
