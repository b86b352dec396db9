import type { Revision } from "../../../cluster/types.ts";
import type { QueryResult } from "../../../storage/commands/queries.ts";
import type { RouteKit } from "../kit/route-kit.ts";
import type { RequestContext, Served } from "../../api/service.ts";

type GetResult = Extract<QueryResult, { type: "get" }>;

/** A read that waits until the key changes. */
export interface LongPoll {
  readonly kit: RouteKit;
  readonly key: Uint8Array;
  /** The result of the first read. */
  readonly present: Served<GetResult>;
  readonly hasChanged: (result: GetResult) => boolean;
  readonly read: () => Promise<Served<GetResult>>;
  readonly context: RequestContext;
  /** Ends the wait when it is aborted. */
  readonly signal: AbortSignal;
  /** See `WatchRequest.nextTurn`. */
  readonly nextTurn: () => Promise<void> | null;
}

/**
 * Waits until the key differs from the client's copy, or until `signal` is aborted. Returns the
 * result of the last read.
 *
 * A watch reports when the key changes. It begins with the current state, so it cannot miss a
 * change after the first read. The key is read again only if the watch reports a revision that
 * differs from the last read.
 */
export async function untilChanged(poll: LongPoll): Promise<Served<GetResult>> {
  const { kit, key, signal, nextTurn } = poll;
  let latest = poll.present;
  const filter = { type: "key", key } as const;
  const stream = kit.service.watch(
    { filter, after: null, initial: true, wantPrevious: false, signal, nextTurn },
    poll.context,
  );
  /** The revision of the key according to the watch. Null if the key does not exist. */
  let shown: Revision | null = null;
  for await (const item of stream) {
    if (item.type === "change") {
      shown = item.event.record === null ? null : item.event.revision;
    } else if (item.type === "reset") {
      shown = null;
    }
    // Before the first change or `synced`, the key may only seem to be missing, because the watch
    // has not sent it yet.
    const isShown = item.type === "change" || item.type === "synced";
    const isOther = shown !== (latest.value.record?.modRevision ?? null);
    if (isShown && isOther && !signal.aborted) {
      latest = await poll.read();
      if (poll.hasChanged(latest.value)) {
        return latest;
      }
    }
  }
  return latest;
}
