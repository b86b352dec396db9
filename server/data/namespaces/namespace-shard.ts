import type { FeatureLevel } from "../../../cluster/feature-level.ts";
import type { AppliedResult } from "../../../cluster/multiraft/interfaces/state-machine.ts";
import type { ShardId } from "../../../cluster/types.ts";
import { encodeWithSingleCopy } from "../../../storage/codec/single-copy.ts";
import { decodeWith, encodeWith } from "../../../storage/codec/wire-codec.ts";
import { isRefusedAtGate } from "../../../storage/namespace/commands.ts";
import {
  answerField,
  envelopeField,
  outcomeField,
  questionField,
} from "../../../storage/namespace/message-codec.ts";
import type {
  AnswerTo,
  NamespaceAnswer,
  NamespaceCommand,
  NamespaceOutcome,
  NamespaceQuery,
  QueryRequest,
} from "../../../storage/namespace/messages.ts";
import { AppliedNamespaceOutcome } from "../../../storage/namespace/namespace-machine.ts";
import { Refused } from "../../../storage/namespace/requests.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { clusterClosed } from "../../base/api/restores.ts";
import type { RequestContext } from "../../base/api/service.ts";
import type { NamespaceRouter } from "../../routing/namespace-router.ts";
import type { CommandEncoder } from "../../routing/routed-write.ts";
import { pause, type Timers } from "../../base/runtime/timers.ts";
import type { NamespaceReplicas } from "./replicas.ts";

/** The dependencies of a `NamespaceShard`. */
export interface NamespaceShardOptions {
  readonly calls: NamespaceRouter;
  readonly replicas: NamespaceReplicas;
  readonly featureLevel: () => FeatureLevel;
  /** Returns whether a promotion has closed the cluster, which the shard may not know yet. */
  readonly isReplaced?: () => boolean;
  /** Runs a function after the input and output that is waiting. */
  readonly schedule: (run: () => void) => void;
  readonly clock: () => number;
  readonly timers: Timers;
}

/** The state from which a replica may answer. By default, any state. */
export type RequiredState = Partial<Omit<QueryRequest, "query">>;

/** The first and the longest pause before a request that has found no room is repeated. */
const pausesMs = { first: 10, max: 320 };

function outcomeOf(result: AppliedResult): NamespaceOutcome | null {
  const isLocal = result instanceof AppliedNamespaceOutcome;
  const outcome = isLocal ? result.outcome : decodeWith(outcomeField.read, result.encode());
  return outcome.type === "stale" ? null : outcome;
}

/** Sends commands and queries to the shard of a namespace. A refusal is thrown as `Refused`. */
export class NamespaceShard {
  readonly id: ShardId;
  readonly #options: NamespaceShardOptions;

  constructor(id: ShardId, options: NamespaceShardOptions) {
    this.id = id;
    this.#options = options;
  }

  /** @param admit returns the context with the client's present rights, or throws */
  async send<Type extends "verdict" | "done">(
    command: NamespaceCommand,
    context: RequestContext,
    admit: (context: RequestContext) => RequestContext,
  ): Promise<Extract<NamespaceOutcome, { type: Type }>> {
    if (this.#options.isReplaced?.() === true && isRefusedAtGate(command)) {
      throw new Refused("writes_closed");
    }
    const level = this.#options.featureLevel();
    const encode: CommandEncoder<NamespaceCommand> = (_, request) =>
      encodeWithSingleCopy(envelopeField.write, { level, request, command });
    const write = { command, admit, encode, decode: outcomeOf };
    let isHeld = false;
    // All attempts share the memory that the first one has got.
    const hold = (bytes: number): ServiceError | null => {
      const refusal = isHeld ? null : context.hold(bytes);
      isHeld = refusal === null;
      return refusal;
    };
    const attempt = () => this.#options.calls.write(this.id, { ...context, hold }, write);
    const outcome = await this.#withRetries(context, attempt);
    if (outcome.type === "refused") {
      throw new Refused(outcome.reason);
    }
    // Only `run` has a verdict.
    return outcome as Extract<NamespaceOutcome, { type: Type }>;
  }

  async ask<Type extends NamespaceQuery["type"]>(
    query: NamespaceQuery & { readonly type: Type },
    { isConfirmed = false, revisionMin = 0, waitMs = 0 }: RequiredState,
    context: RequestContext,
  ): Promise<AnswerTo<Type>> {
    const { calls, replicas } = this.#options;
    const question = { query, isConfirmed, revisionMin, waitMs };
    const answer = await this.#withRetries(context, () =>
      calls.read<NamespaceAnswer>(this.id, context, {
        here: () => replicas.ask(this.id, question, context.deadlineMs),
        encode: () => encodeWith(questionField.write, question),
        decode: (bytes) => decodeWith(answerField.read, bytes),
      }),
    );
    if (answer.type === "refused") {
      // A client of etcd repeats such a read, but gives up a refused write or renewal.
      const isRepeatable = answer.reason === "writes_closed" && query.type !== "renew";
      throw isRepeatable ? clusterClosed() : new Refused(answer.reason);
    }
    // A shard answers each query with an answer of the same type.
    return answer as AnswerTo<Type>;
  }

  /** Repeats a request until its deadline, if a limit or a long deletion has refused it. */
  async #withRetries<T extends NamespaceOutcome | NamespaceAnswer>(
    context: RequestContext,
    attempt: () => Promise<T>,
  ): Promise<T> {
    const { clock, timers } = this.#options;
    for (let pauseMs = pausesMs.first; ; pauseMs = Math.min(2 * pauseMs, pausesMs.max)) {
      try {
        const result = await attempt();
        if (result.type === "refused" && result.reason === "busy") {
          const detail = "the namespace is still deleting many keys; nothing was done";
          throw new ServiceError("overloaded", detail, { shard: this.id, limit: "queue" });
        }
        return result;
      } catch (error) {
        const code = error instanceof ServiceError ? error.code : null;
        const hasTime = clock() + 2 * pauseMs < context.deadlineMs && !context.signal?.aborted;
        if ((code !== "overloaded" && code !== "client_limit") || !hasTime) {
          throw error;
        }
      }
      await pause(timers, pauseMs);
    }
  }

  /** Must be awaited between the queries of a long read, so that other requests get their turn. */
  pause(): Promise<void> {
    return new Promise((resolve) => this.#options.schedule(resolve));
  }
}
