import type { AppliedResult } from "../../cluster/multiraft/state-machine.ts";
import type { NodeId, ShardId } from "../../cluster/types.ts";
import type { RequestId } from "../../storage/commands/commands.ts";
import type { RequestContext } from "../api/service.ts";
import { type Attempt, type Attempts, type Journey, retryAnywhere } from "./attempts.ts";
import { tooMuchQueued } from "./failures.ts";
import type { RequestWindow } from "./request-window.ts";
import type { Travel } from "./travel.ts";
import { bytesHeldFor } from "./write.ts";

/** The dependencies of `ShardCalls`. */
export interface ShardCallsOptions {
  readonly nodeId: NodeId;
  readonly window: RequestWindow;
  readonly attempts: Attempts;
  readonly travel: Travel;
}

/** A command whose form routing does not know. */
export interface OpaqueWrite<T> {
  /** Returns the context with the client's present rights. Throws if they do not suffice. */
  readonly admit: (context: RequestContext) => RequestContext;
  readonly encode: (request: RequestId | null) => Uint8Array;
  /** Returns null if the shard has forgotten the request id. */
  readonly decode: (result: AppliedResult) => T | null;
}

/** A query whose form routing does not know. */
export interface OpaqueRead<T> {
  /** Resolves to null if the replica on this node cannot answer. */
  readonly here: () => Promise<T | null>;
  readonly encode: () => Uint8Array;
  readonly decode: (answer: Uint8Array) => T;
}

/** Routes the requests of shards with another state machine, with the retries of `Router`. */
export class ShardCalls {
  readonly #options: ShardCallsOptions;

  constructor(options: ShardCallsOptions) {
    this.#options = options;
  }

  /** Applies a command once. As in `Write`, it gets a request id when it is forwarded. */
  async write<T>(shard: ShardId, context: RequestContext, write: OpaqueWrite<T>): Promise<T> {
    const { nodeId, window, attempts, travel } = this.#options;
    const journey = { ...journeyOf(shard, context) };
    let request: RequestId | null = null;
    let bytes: Uint8Array | null = null;
    const attempt = (to: NodeId): Promise<Attempt<AppliedResult>> => {
      try {
        journey.context = write.admit(context);
      } catch (error) {
        throw journey.isUncertain ? travel.outcomeUnknown(journey) : error;
      }
      const isFirst = bytes === null;
      if (bytes === null || (request === null && to !== nodeId)) {
        request = to === nodeId ? null : window.open(shard);
        bytes = write.encode(request);
      }
      const refusal = isFirst ? context.hold(bytesHeldFor(bytes.length)) : null;
      return refusal === null ? attempts.writeBytes(journey, to, bytes) : Promise.reject(refusal);
    };
    try {
      const outcome = write.decode((await travel.run(journey, attempt)).value);
      if (outcome === null) {
        throw journey.isUncertain ? travel.outcomeUnknown(journey) : tooMuchQueued(shard);
      }
      return outcome;
    } finally {
      if (request !== null) {
        window.close(shard, request);
      }
    }
  }

  /** Asks the replica on this node, or else the leader. The caller has checked the rights. */
  async read<T>(shard: ShardId, context: RequestContext, read: OpaqueRead<T>): Promise<T> {
    const { nodeId, attempts, travel } = this.#options;
    const local = await read.here();
    if (local !== null) {
      return local;
    }
    const journey = journeyOf(shard, context);
    const { value } = await travel.run(journey, async (to): Promise<Attempt<T>> => {
      if (to === nodeId) {
        const own = await read.here();
        return own === null ? retryAnywhere : { type: "done", value: own, servedBy: to };
      }
      const attempt = await attempts.readBytes(journey, to, read.encode());
      return attempt.type === "done" ? { ...attempt, value: read.decode(attempt.value) } : attempt;
    });
    return value;
  }
}

function journeyOf(shard: ShardId, context: RequestContext): Journey {
  return { shard, routingKey: null, context, isUncertain: false, waits: false, move: null };
}
