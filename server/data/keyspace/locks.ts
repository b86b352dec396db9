import type { CommandOutcome, LockParty } from "../../../storage/commands/commands.ts";
import { lockListBytes, locksBytes, type NamedLock } from "../../../storage/commands/queries.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { lockQueueBytesMax, lockWaitersMax } from "../../../storage/machine/locks/lock-table.ts";
import type { Consistency, Served } from "../../base/api/service.ts";
import type { Call } from "./call.ts";
import type { Gatekeeper } from "./gatekeeper.ts";
import { type SuccessOf, successOf } from "./results.ts";

/** A lock that its client holds. */
export type HeldLock = Extract<SuccessOf<"lock_acquire">, { type: "lock_held" }> & {
  readonly replayed: boolean;
};

/** Returns the lock that `owner` has acquired. Throws `locked` if another client holds it. */
export function acquired(
  owner: string,
  served: Served<CommandOutcome>,
  isQueueFull: boolean,
): HeldLock {
  if (served.value.result.type === "lock_lost") {
    throw locked(
      `${owner} has lost its place in the queue: a later request of the same owner has taken it, or a client has released it`,
      served.value.result.holder,
      null,
    );
  }
  const { result, replayed } = successOf("lock_acquire", served).value;
  if (result.type === "lock_held") {
    return { ...result, replayed };
  }
  const position = result.type === "lock_queued" ? result.position : null;
  const place = position === null ? "" : `; ${owner} is number ${position} in the queue`;
  const full = isQueueFull
    ? `; its queue is full, and may have up to ${lockWaitersMax} places, whose owners and values have up to ${lockQueueBytesMax} bytes together`
    : "";
  throw locked(`${result.holder.owner} holds the lock${place}${full}`, result.holder, position);
}

function locked(detail: string, holder: LockParty | null, position: number | null): ServiceError {
  const extra = position === null ? {} : { position };
  return new ServiceError("locked", detail, { retryAfterMs: 1000, holder, extra });
}

/** The locks to list. */
export interface LockListRequest {
  readonly prefix: Uint8Array;
  /** The name at which the page begins. Null: the first name with the prefix. */
  readonly start: Uint8Array | null;
  readonly limit: number;
  readonly consistency: Consistency;
}

/** Some locks in the order of their names. */
export interface LockPage {
  readonly locks: readonly NamedLock[];
  readonly more: boolean;
  /** The `start` of the next page. Null at the end, or if some nodes cannot continue lists. */
  readonly next: Uint8Array | null;
}

/**
 * Merges the lists of all shards into a page. If a shard has ended its list early, the page ends
 * before the last lock of that list.
 */
export async function listLocks(
  gatekeeper: Gatekeeper,
  { prefix, start, limit, consistency }: LockListRequest,
  call: Call,
): Promise<LockPage> {
  const query = { type: "locks", prefix, start: start ?? prefix, limit: limit + 1 } as const;
  const { lastMove } = gatekeeper.map;
  const answers = await Promise.all(
    gatekeeper.map.shardsOf(prefix).map(async (shard) => {
      const value = await gatekeeper.queryShard(shard, query, consistency, call.step());
      return call.saw({ shard, lastMove, value }).value;
    }),
  );
  if (gatekeeper.map.lastMove !== lastMove) {
    // A lock that has moved may be in two answers, or in none.
    return listLocks(gatekeeper, { prefix, start, limit, consistency }, call);
  }
  const lists = answers.map(({ locks }) => locks);
  const shortened = lists.filter((list) => locksBytes(list.slice(0, -1)) >= lockListBytes);
  const ends = new Set(shortened.map((list) => list.at(-1)));
  const all = lists.flat().sort((a, b) => Buffer.compare(a.name, b.name));
  const count = all.findIndex((lock, at) => at === limit || ends.has(lock));
  const next = all[count]?.name ?? null;
  return { locks: count < 0 ? all : all.slice(0, count), more: count >= 0, next };
}
