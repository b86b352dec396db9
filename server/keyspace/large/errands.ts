import type { CommandResult } from "../../../storage/commands/commands.ts";
import {
  type LargeCommand,
  routingKeyOfLarge,
  type UploadName,
  type UploadStage,
} from "../../../storage/commands/large/large-commands.ts";
import { ServiceError } from "../../api/errors.ts";
import { ownContext, type RequestContext } from "../../api/service.ts";
import type { Router } from "../../routing/router.ts";

/** Time that each errand gets. */
const errandMs = 10_000;

/**
 * Sends the commands that keep and remove uploads. It acts as the node, so that an upload is also
 * removed after its client has lost its rights. Each method resolves to null without an answer.
 */
export class Errands {
  readonly #router: Pick<Router, "execute" | "query">;
  readonly #clock: () => number;
  readonly #stop = new AbortController();

  constructor(router: Pick<Router, "execute" | "query">, clock: () => number) {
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

  /** Asks the home of an upload for its present stage. */
  stageOf({ key, id }: UploadName): Promise<UploadStage | null> {
    return this.#run(async (context) => {
      const query = { type: "upload", key, id } as const;
      const { value } = await this.#router.query(key, query, { type: "linearizable" }, context);
      return value.type === "upload" ? value.stage : null;
    });
  }

  stop(): void {
    this.#stop.abort();
  }

  async #run<T>(errand: (context: RequestContext) => Promise<T>): Promise<T | null> {
    if (this.isStopped) {
      return null;
    }
    try {
      return await errand(ownContext(this.#clock() + errandMs, { signal: this.#stop.signal }));
    } catch (error) {
      if (error instanceof ServiceError) {
        return null;
      }
      throw error;
    }
  }
}
