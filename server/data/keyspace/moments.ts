import { Revision, type ShardId } from "../../../cluster/types.ts";
import { ownContext, type RequestContext } from "../../base/api/service.ts";
import { noLeader } from "../../routing/failures.ts";
import type { Router } from "../../routing/router.ts";
import { isUnknown } from "./deletion-log.ts";

/** A state of all shards: every change up to a revision, and no other. */
export interface ListMoment {
  readonly revision: Revision;
  /** The last arc move before it. A shard cannot undo the changes from before a later move. */
  readonly lastMove: number;
}

/** Returns the moment that a client has passed on from an earlier page. */
export function momentOf(revision: number, lastMove: number): ListMoment {
  return { revision: Revision(revision), lastMove };
}

/** The keys from `start` on and before `end`, all of which have the prefix. */
interface ListRange {
  readonly prefix: Uint8Array;
  readonly start: Uint8Array;
  readonly end: Uint8Array | null;
}

/** The part of the router that chooses moments. */
export type MomentRouter = Pick<Router, "shardsOf" | "lastMove" | "queryShard" | "executeShard">;

/** Chooses the moments of lists; see storage/transactions/README.md. */
export class Moments {
  readonly #router: MomentRouter;
  /** The commands in flight, which lists at the same time share. */
  readonly #closing = new Map<ShardId, { revision: Revision; done: Promise<unknown> }>();

  constructor(router: MomentRouter) {
    this.#router = router;
  }

  /** Returns a moment after all acknowledged writes of a range, closed in the range's shards. */
  async now(
    { prefix, start, end }: ListRange,
    { deadlineMs }: RequestContext,
  ): Promise<ListMoment> {
    const router = this.#router;
    const { lastMove } = router;
    const context = ownContext(deadlineMs);
    // A scan waits for the transactions in its range, whose revision only their home may know yet.
    const query = { type: "scan", start, end, limit: 1, bytesMax: 0, keysOnly: true } as const;
    const answers = await Promise.all(
      router
        .shardsOf(prefix)
        .map((shard) => router.queryShard(shard, query, { type: "linearizable" }, context)),
    );
    const revision = Revision(Math.max(...answers.map(({ value }) => value.revision)));
    const open = answers.filter(({ value }) => value.revision < revision);
    await Promise.all(open.map(({ shard }) => this.#close(shard, revision, context)));
    return { revision, lastMove };
  }

  #close(shard: ShardId, revision: Revision, context: RequestContext): Promise<unknown> {
    const running = this.#closing.get(shard);
    const send = () =>
      this.#router
        .executeShard(shard, { type: "revision_close", revision }, context)
        // A list changes no key, whatever has happened to its command.
        .catch((error: unknown) =>
          Promise.reject(isUnknown(error) ? noLeader(shard, null) : error),
        );
    if (running !== undefined && running.revision >= revision) {
      // The other list may have had less time.
      return running.done.catch(send);
    }
    const done: Promise<unknown> = send().finally(
      () => this.#closing.get(shard)?.done === done && this.#closing.delete(shard),
    );
    this.#closing.set(shard, { revision, done });
    return done;
  }
}
