import type { ShardId } from "../../../cluster/types.ts";
import {
  type ArcCommand,
  type ArcsAnswer,
  type ArcsQuery,
  type ArcStatus,
  firstCursor,
} from "../../../storage/commands/arc-commands.ts";
import type { Result } from "../../../storage/commands/commands.ts";
import { ownContext, type RequestContext } from "../../api/service.ts";
import { tooMuchQueued } from "../../routing/failures.ts";
import type { Router } from "../../routing/router.ts";

/** The part of the router that reaches shards by their id. */
export type ShardRouter = Pick<Router, "executeShard" | "queryShard">;

const stepTimeoutMs = 10_000;

/** One of the two shards of an arc move, as the mover reaches it. Throws `ServiceError`s. */
export class MovePeer {
  readonly shard: ShardId;
  readonly moveId: number;
  readonly #router: ShardRouter;
  readonly #clock: () => number;

  constructor(shard: ShardId, moveId: number, router: ShardRouter, clock: () => number) {
    this.shard = shard;
    this.moveId = moveId;
    this.#router = router;
    this.#clock = clock;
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

  async read(wanted: ArcsQuery["wanted"], from = firstCursor): Promise<ArcsAnswer> {
    const query = { type: "arcs", wanted, id: this.moveId, from } as const;
    const consistency = { type: "linearizable" } as const;
    const { value } = await this.#router.queryShard(
      this.shard,
      query,
      consistency,
      this.#context(),
    );
    // A shard answers each query with a result of the same type.
    return value as ArcsAnswer;
  }

  async status(): Promise<ArcStatus> {
    return (await this.read("status")).status;
  }

  #context(): RequestContext {
    return ownContext(this.#clock() + stepTimeoutMs, { requestId: `arc-move-${this.moveId}` });
  }
}
