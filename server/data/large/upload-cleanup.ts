import type { ShardId } from "../../../cluster/types.ts";
import type { CommandResult } from "../../../storage/commands/commands.ts";
import {
  chunkKeyOf,
  type ChunkName,
  type LargeCommand,
  routingKeyOfLarge,
  type UploadName,
  type UploadStage,
} from "../../../storage/commands/large-commands.ts";
import { ignoreServiceError } from "../../base/api/errors.ts";
import { ownContext, type RequestContext } from "../../base/api/service.ts";
import type { Router } from "../../routing/router.ts";

/** Timeout of each request. */
const requestMs = 10_000;
const linearizable = { type: "linearizable" } as const;

/**
 * Sends the commands that keep and remove uploads. It acts as the node, so that an upload is also
 * removed after its client has lost its rights. Each method resolves to null without an answer.
 */
export class UploadCleanup {
  readonly #router: Pick<Router, "execute" | "query">;
  readonly #lastMoveOf: (shard: ShardId) => number;
  readonly #clock: () => number;
  readonly #stop = new AbortController();

  /** `lastMoveOf` returns the last arc move of a shard according to the map. */
  constructor(
    router: Pick<Router, "execute" | "query">,
    lastMoveOf: (shard: ShardId) => number,
    clock: () => number,
  ) {
    this.#lastMoveOf = lastMoveOf;
    this.#router = router;
    this.#clock = clock;
  }

  get isStopped(): boolean {
    return this.#stop.signal.aborted;
  }

  send(command: LargeCommand): Promise<CommandResult["type"] | null> {
    return this.#run(async (context) => {
      const served = await this.#router.execute(routingKeyOfLarge(command), command, context, null);
      return served.value.result.type;
    });
  }

  /** Asks the upload's home shard, which has its key, for the stage of the upload. */
  stageOf({ key, id }: UploadName): Promise<UploadStage | null> {
    return this.#run(async (context) => {
      const query = { type: "upload", key, id } as const;
      const { value, shard } = await this.#router.query(key, query, linearizable, context);
      // A home shard that a recovery took back to before an arc move may still receive the key.
      const isBehind = (value.lastMove ?? 0) < this.#lastMoveOf(shard);
      return value.type === "upload" && !isBehind ? value.stage : null;
    });
  }

  hasChunk(name: ChunkName): Promise<boolean | null> {
    return this.#run(async (context) => {
      const query = { type: "chunk", ...name } as const;
      const { value } = await this.#router.query(chunkKeyOf(name), query, linearizable, context);
      return value.type === "chunk" && value.bytes !== null;
    });
  }

  stop(): void {
    this.#stop.abort();
  }

  async #run<T>(request: (context: RequestContext) => Promise<T>): Promise<T | null> {
    if (this.isStopped) {
      return null;
    }
    try {
      return await request(ownContext(this.#clock() + requestMs, { signal: this.#stop.signal }));
    } catch (error) {
      return ignoreServiceError(error);
    }
  }
}
