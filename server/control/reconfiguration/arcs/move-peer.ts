import type { Arcs } from "../../../../cluster/sharding/arcs.ts";
import type { ShardId } from "../../../../cluster/types.ts";
import {
  type ArcCommand,
  type ArcsAnswer,
  type ArcsQuery,
  type ArcStatus,
  firstCursor,
  type ArcHolding,
} from "../../../../storage/commands/arc-commands.ts";
import type { Result } from "../../../../storage/commands/commands.ts";
import type { Query, QueryResult } from "../../../../storage/commands/queries.ts";
import { ownContext, type RequestContext } from "../../../base/api/service.ts";
import { tooMuchQueued } from "../../../routing/failures.ts";
import type { Router } from "../../../routing/router.ts";

/** The part of the router that reaches shards by their id. */
export type ShardRouter = Pick<Router, "executeShard" | "queryShard">;

const stepTimeoutMs = 10_000;

/** One of the two shards of an arc move, as the mover reaches it. Throws `ServiceError`s. */
export class MovePeer {
  readonly shard: ShardId;
  readonly moveId: number;
  readonly #router: ShardRouter;
  readonly #clock: () => number;
  readonly #signal: AbortSignal;

  /** No step is sent after `signal` is aborted. */
  constructor(
    shard: ShardId,
    moveId: number,
    { router, clock }: { readonly router: ShardRouter; readonly clock: () => number },
    signal: AbortSignal,
  ) {
    this.shard = shard;
    this.moveId = moveId;
    this.#router = router;
    this.#clock = clock;
    this.#signal = signal;
  }

  async send(command: ArcCommand): Promise<Result<"arcs">> {
    const { result } = (await this.#router.executeShard(this.shard, command, this.#context()))
      .value;
    if (result.type !== "arcs") {
      // The answer to a retry was not kept. The mover begins again with the status.
      throw tooMuchQueued(this.shard);
    }
    return result;
  }

  read(wanted: ArcsQuery["wanted"], from = firstCursor): Promise<ArcsAnswer> {
    // A shard answers each query with a result of the same type.
    return this.#query({ type: "arcs", wanted, id: this.moveId, from }) as Promise<ArcsAnswer>;
  }

  holding(arcs: Arcs = [], from = firstCursor): Promise<ArcHolding> {
    return this.#query({ type: "holding", arcs, from }) as Promise<ArcHolding>;
  }

  async status(): Promise<ArcStatus> {
    return (await this.read("status")).status;
  }

  async #query(query: Query): Promise<QueryResult> {
    const consistency = { type: "linearizable" } as const;
    return (await this.#router.queryShard(this.shard, query, consistency, this.#context())).value;
  }

  #context(): RequestContext {
    const signal = this.#signal;
    signal.throwIfAborted();
    const requestId = `arc-move-${this.moveId}`;
    return ownContext(this.#clock() + stepTimeoutMs, { requestId, signal });
  }
}
