import type { ForwardRequest } from "../../cluster/multiraft/interfaces/transport.ts";
import { metaShard, type NodeId, type ShardId } from "../../cluster/types.ts";
import type { Field } from "../../storage/codec/fields.ts";
import { decodeWith, encodeWith, unlessMalformed } from "../../storage/codec/wire-codec.ts";
import type { Forwarder } from "./forwarder.ts";

/** The bytes of a request or of an answer. `decode` throws CodecError. */
export interface CallForm<T> {
  encode(value: T): Uint8Array;
  decode(bytes: Uint8Array): T;
}

/** A call from one node to a chosen other node. The feature that needs it declares it once. */
export interface PeerCall<Request, Answer> {
  readonly kind: ForwardRequest["kind"];
  readonly request: CallForm<Request>;
  /** `decode` may return null for an answer that it does not understand. */
  readonly answer: Omit<CallForm<Answer>, "decode"> & Pick<CallForm<Answer | null>, "decode">;
}

/** The envelope of one call. By default, it names the meta shard and the epoch 0. */
export interface CallEnvelope {
  readonly timeoutMs: number;
  readonly shard?: ShardId;
  readonly epoch?: number;
}

/** An encoded answer, or null if this node cannot answer. */
type Reply = Uint8Array | null | Promise<Uint8Array | null>;

type Handler = (from: NodeId, payload: Uint8Array) => Reply;

/** The form of bytes that the caller encodes itself. */
export const bytesForm: CallForm<Uint8Array> = { encode: (it) => it, decode: (it) => it };

/** Returns the form of a declared field. */
export function formOf<T>(field: Field<T>): CallForm<T> {
  return {
    encode: (value) => encodeWith(field.write, value),
    decode: (bytes) => decodeWith(field.read, bytes),
  };
}

/** Sends and answers the calls that nodes make for themselves, not for a client. */
export class PeerCalls {
  readonly #forwarder: Pick<Forwarder, "call">;
  readonly #handlers = new Map<string, readonly Handler[]>();

  constructor(forwarder: Pick<Forwarder, "call">) {
    this.#forwarder = forwarder;
  }

  /** Resolves to null if the node cannot serve the call, or its answer is late or malformed. */
  async ask<Request, Answer>(
    call: PeerCall<Request, Answer>,
    node: NodeId,
    request: Request,
    { timeoutMs, shard = metaShard, epoch = 0 }: CallEnvelope,
  ): Promise<Answer | null> {
    const payload = call.request.encode(request);
    const message = { shard, kind: call.kind, epoch, payload, timeoutMs, trace: "", client: "" };
    const outcome = await this.#forwarder.call(node, message);
    const isOk = outcome.type === "answered" && outcome.response.status === "ok";
    return isOk ? unlessMalformed(() => call.answer.decode(outcome.response.payload)) : null;
  }

  /**
   * Answers a call from now on. If `handle` rejects, the caller gets null. Calls can share a kind
   * if none decodes the requests of another.
   */
  serve<Request, Answer>(
    call: PeerCall<Request, Answer>,
    handle: (request: Request, from: NodeId) => Answer | Promise<Answer>,
  ): void {
    const handler: Handler = (from, payload) => {
      const request = unlessMalformed(() => ({ decoded: call.request.decode(payload) }));
      if (request === null) {
        return null;
      }
      const answer = handle(request.decoded, from);
      return answer instanceof Promise
        ? answer.then(call.answer.encode).catch(() => null)
        : call.answer.encode(answer);
    };
    this.#handlers.set(call.kind, [...(this.#handlers.get(call.kind) ?? []), handler]);
  }

  /** Returns the reply to a request, or undefined if no feature serves its kind. */
  reply(from: NodeId, { kind, payload }: ForwardRequest): Reply | undefined {
    const handlers = this.#handlers.get(kind);
    return handlers?.reduce<Reply>((reply, handler) => reply ?? handler(from, payload), null);
  }
}
