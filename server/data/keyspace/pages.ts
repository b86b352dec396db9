import { LogIndex, type ShardId } from "../../../cluster/types.ts";
import type { QueryResultOf } from "../../../storage/commands/queries.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { Router } from "../../routing/router.ts";
import type { Call } from "./call.ts";
import type { PageStart, ScanRange } from "./merged-scan.ts";
import type { Moments } from "./moments.ts";

/** The part of the router that pages use. */
export type PageRouter = Pick<Router, "shardsOf" | "lastMove" | "localPosition">;

/** The first try can fail only because this node did not know the latest entries yet. */
const triesWithoutSnapshot = 2;

/**
 * Reads each page of a list or a count at one moment.
 *
 * A try begins by noting a position in the log of each shard, which is certainly committed. With
 * each chunk, the replica says whether the chunk's keys have changed after that position. If none
 * have, the page shows the moment at which the try began, and has cost nothing more. A transaction
 * that was decided before that moment is complete, because each read waits for its prepared parts.
 *
 * If the keys keep changing, the page is read as a snapshot, which can write a log entry in each
 * shard.
 */
export class Pages {
  readonly #router: PageRouter;
  readonly #moments: Moments;
  readonly #clock: () => number;
  /** The latest position that each shard has named in a chunk. */
  readonly #positions = new Map<ShardId, LogIndex>();

  constructor(router: PageRouter, moments: Moments, clock: () => number) {
    this.#router = router;
    this.#moments = moments;
    this.#clock = clock;
  }

  /** Calls `read` until it has seen one moment, and resolves to its last result. */
  async read<Range extends ScanRange, Page>(
    range: Range,
    call: Call,
    read: (range: Range) => Promise<Page>,
  ): Promise<Page> {
    const isCurrent = ["linearizable", "lease"].includes(range.consistency.type);
    if (!isCurrent || range.moment !== undefined || range.partial !== undefined) {
      return read(range);
    }
    const { deadlineMs } = call.context();
    for (let tries = 0; tries < triesWithoutSnapshot; tries++) {
      const { lastMove } = this.#router;
      const pageStart = this.#start(range.prefix);
      const page = await read({ ...range, pageStart });
      if (!pageStart.isOutdated && this.#router.lastMove === lastMove) {
        return page;
      }
    }
    do {
      const moment = await this.#moments.now(range, call.step());
      try {
        return await read({ ...range, moment, consistency: { type: "linearizable" } });
      } catch (error) {
        if (!(error instanceof ServiceError && error.code === "snapshot_expired")) {
          throw error;
        }
      }
    } while (this.#clock() < deadlineMs);
    throw new ServiceError(
      "overloaded",
      "the shards change faster than this page can be read at one moment; lower its limit, or give the nodes a larger --memory-budget",
    );
  }

  #start(prefix: Uint8Array): PageStart {
    const positions = this.#positions;
    const known = (shard: ShardId): LogIndex =>
      LogIndex(Math.max(positions.get(shard) ?? 0, this.#router.localPosition(shard)));
    const start = {
      positions: new Map(this.#router.shardsOf(prefix).map((shard) => [shard, known(shard)])),
      isOutdated: false,
      saw(shard: ShardId, { appliedIndex, isUnchanged }: QueryResultOf<"scan">): void {
        positions.set(shard, appliedIndex);
        start.isOutdated ||= isUnchanged !== true;
      },
    };
    return start;
  }
}
