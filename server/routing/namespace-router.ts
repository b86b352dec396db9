import type { AppliedResult } from "../../cluster/multiraft/interfaces/state-machine.ts";
import type { NodeId, ShardId } from "../../cluster/types.ts";
import type { RequestContext } from "../base/api/service.ts";
import { type AttemptOutcome, type AttemptSender, routedTo, retryAnywhere } from "./attempts.ts";
import { tooMuchQueued } from "./failures.ts";
import type { RequestWindow } from "./request-window.ts";
import type { RetryLoop } from "./retry-loop.ts";
import { bytesHeldFor, type CommandEncoder, RoutedWrite } from "./routed-write.ts";

interface NamespaceRouterOptions {
  readonly nodeId: NodeId;
  readonly window: RequestWindow;
  readonly attempts: AttemptSender;
  readonly retries: RetryLoop;
}

/** An encoded command, which routing passes on without reading it. */
export interface OpaqueWrite<Command, T> {
  readonly command: Command;
  /** Returns the context with the client's present rights. Throws if they do not suffice. */
  readonly admit: (context: RequestContext) => RequestContext;
  readonly encode: CommandEncoder<Command>;
  /** Returns null if the shard has forgotten the request id. */
  readonly decode: (result: AppliedResult) => T | null;
}

/** An encoded query, which routing passes on without reading it. */
export interface OpaqueRead<T> {
  /** Resolves to null if the replica on this node cannot answer. */
  readonly here: () => Promise<T | null>;
  readonly encode: () => Uint8Array;
  readonly decode: (answer: Uint8Array) => T;
}

/** Routes the requests of shards with another state machine, with the retries of `Router`. */
export class NamespaceRouter {
  readonly #options: NamespaceRouterOptions;

  constructor(options: NamespaceRouterOptions) {
    this.#options = options;
  }

  /** Applies a command once. */
  async write<Command, T>(
    shard: ShardId,
    context: RequestContext,
    { command, admit, encode, decode }: OpaqueWrite<Command, T>,
  ): Promise<T> {
    const { nodeId, window, attempts, retries } = this.#options;
    const routed = { ...routedTo(shard, null, context, false) };
    const write = new RoutedWrite(window, command, encode);
    let isFirst = true;
    const attempt = (to: NodeId): Promise<AttemptOutcome<AppliedResult>> => {
      try {
        routed.context = admit(context);
      } catch (error) {
        throw routed.isUncertain ? retries.outcomeUnknown(routed) : error;
      }
      const bytes = to === nodeId ? write.localBytes(shard) : write.forwardedBytes(shard);
      const refusal = isFirst ? context.hold(bytesHeldFor(bytes.length)) : null;
      isFirst = false;
      return refusal === null ? attempts.writeBytes(routed, to, bytes) : Promise.reject(refusal);
    };
    try {
      const outcome = decode((await retries.run(routed, attempt)).value);
      if (outcome === null) {
        throw routed.isUncertain ? retries.outcomeUnknown(routed) : tooMuchQueued(shard);
      }
      return outcome;
    } finally {
      write.close();
    }
  }

  /** Asks the replica on this node, or else the leader. The caller has checked the rights. */
  async read<T>(shard: ShardId, context: RequestContext, read: OpaqueRead<T>): Promise<T> {
    const { nodeId, attempts, retries } = this.#options;
    const local = await read.here();
    if (local !== null) {
      return local;
    }
    const routed = routedTo(shard, null, context, false);
    const { value } = await retries.run(routed, async (to): Promise<AttemptOutcome<T>> => {
      if (to === nodeId) {
        const own = await read.here();
        return own === null ? retryAnywhere : { type: "done", value: own, servedBy: to };
      }
      const attempt = await attempts.readBytes(routed, to, read.encode());
      return attempt.type === "done" ? { ...attempt, value: read.decode(attempt.value) } : attempt;
    });
    return value;
  }
}
