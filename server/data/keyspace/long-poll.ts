import type { Revision } from "../../../cluster/types.ts";
import type { LiveRecord, QueryResultOf } from "../../../storage/commands/queries.ts";
import type { Consistency, RequestContext, Served } from "../../base/api/service.ts";
import type { Call } from "./call.ts";
import type { Gatekeeper } from "./gatekeeper.ts";

/** A read that waits until the key changes. */
export interface WaitRequest {
  readonly key: Uint8Array;
  readonly consistency: Consistency;
  /** Returns whether this record ends the wait. Null: the key does not exist. */
  readonly isAwaited: (record: LiveRecord | null) => boolean;
  /** Ends the wait when it is aborted. */
  readonly signal: AbortSignal;
}

/**
 * Waits until the key has the awaited record, or until `signal` is aborted. Returns the
 * result of the last read. Throws if this node stops, or gets no changes of the key.
 *
 * A watch reports when the key changes. It begins with the current state, so it cannot miss a
 * change after the first read. The key is read again only if the watch reports a revision that
 * differs from the last read.
 */
export async function waitForKey(
  gatekeeper: Gatekeeper,
  { key, consistency, isAwaited, signal }: WaitRequest,
  call: Call,
): Promise<Served<QueryResultOf<"get">>> {
  const read = (context: RequestContext): Promise<Served<QueryResultOf<"get">>> =>
    gatekeeper.query([key], { type: "get", key }, consistency, context);
  let latest = await read(call.context());
  if (isAwaited(latest.value.record)) {
    return latest;
  }
  if (signal.aborted) {
    call.waitedInVain();
    return latest;
  }
  call.becomeWatcher();
  const filter = { type: "key", key } as const;
  const nextSlice = (): Promise<void> | null => call.nextSlice();
  const start = { after: null, initial: true, wantPrevious: false };
  const stream = await gatekeeper.watch(
    { filter, ...start, signal, nextSlice, failsIfStalled: true },
    call.step(),
  );
  /** The revision of the key according to the watch. Null if the key does not exist. */
  let shown: Revision | null = null;
  for await (const item of stream) {
    const event = item.type === "records" ? item.events[0] : item.type === "change" && item.event;
    if (event) {
      shown = event.record === null ? null : event.revision;
    } else if (item.type === "reset") {
      shown = null;
    }
    // Before the first change or `synced`, the key may only seem to be missing, because the watch
    // has not sent it yet.
    const isShown = Boolean(event) || item.type === "synced";
    const isOther = shown !== (latest.value.record?.modRevision ?? null);
    if (isShown && isOther && !signal.aborted) {
      latest = await read(call.step());
      if (isAwaited(latest.value.record)) {
        return latest;
      }
    }
  }
  call.waitedInVain();
  // The last read may be as old as the wait. A bound on the age holds for the time of the answer.
  return "maxStalenessMs" in consistency ? read(call.step()) : latest;
}
