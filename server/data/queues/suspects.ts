import { allLanes, lockOfLanes } from "../../../storage/commands/lock-commands.ts";
import { ignoreServiceError } from "../../base/api/errors.ts";
import { ownContext, type RequestContext } from "../../base/api/service.ts";
import type { Router } from "../../routing/router.ts";

interface LaneOptions {
  readonly node: {
    readonly router: Pick<Router, "execute" | "queryShard" | "shardsOf" | "lastMove">;
  };
  readonly clock: () => number;
}

/** A job whose claim has expired before, and which must run alone; see "Suspects" in README.md. */
export interface Suspect {
  readonly prefix: Uint8Array;
  readonly key: Uint8Array;
  /** Whether its next attempt is its last one. */
  readonly isLast: boolean;
}

/** Timeout of the first check and of the release. It is short, because other jobs wait for them. */
const shortStepMs = 800;
/** Time for each further step. */
const stepMs = 1500;
/** Time to live of the lock on a queue's lanes. It outlasts two steps and the claim. */
const lockMs = 5000;

/**
 * Calls `claim` with the lane of this request, if no suspect runs in that lane on any shard.
 * Resolves to null if one does, or if that cannot be found out.
 */
export async function inLane<T>(
  { node: { router }, clock }: LaneOptions,
  { prefix, key, isLast }: Suspect,
  context: RequestContext,
  claim: (lane: string) => Promise<T>,
): Promise<T | null> {
  const lane = isLast ? allLanes : (context.client ?? allLanes);
  const { requestId, trace } = context;
  const own = (timeMs: number): RequestContext =>
    ownContext(Math.min(context.deadlineMs, clock() + timeMs), { requestId, trace });
  const isFree = async (search: RequestContext): Promise<boolean> => {
    const { lastMove } = router;
    const query = { type: "locks", prefix, start: null, limit: 1, lane } as const;
    const answers = await Promise.all(
      router
        .shardsOf(prefix)
        .map((shard) => router.queryShard(shard, query, { type: "linearizable" }, search)),
    );
    const isEmpty = answers.every(
      ({ value }) => value.type === "locks" && value.locks.length === 0,
    );
    return isEmpty && router.lastMove === lastMove;
  };
  // Takers of the same key and lane need not exclude each other, because only one can claim it.
  const holder = {
    lock: lockOfLanes(prefix),
    owner: `${lane} ${Buffer.from(key).toString("base64url")}`,
  };
  const options = {
    value: new Uint8Array(0),
    ttlMs: lockMs,
    wait: false,
    token: null,
    served: null,
  };
  // The first check needs no write, and finds the lane busy for as long as a suspect runs.
  if (!(await isFree(own(shortStepMs)).catch(ignoreServiceError))) {
    return null;
  }
  const acquire = { type: "lock_acquire", ...holder, ...options } as const;
  const locked = await router
    .execute(holder.lock, acquire, own(stepMs), null)
    .catch(ignoreServiceError);
  const result = locked?.value.result;
  if (result?.type !== "lock_held") {
    return null;
  }
  // After an error from here on, a claim may be under way. The lock then stays until it expires.
  const isStillFree = await isFree(own(stepMs)).catch(ignoreServiceError);
  if (isStillFree === null) {
    return null;
  }
  const claimed = isStillFree ? await claim(lane) : null;
  const release = { type: "lock_release", ...holder, token: result.token } as const;
  await router.execute(holder.lock, release, own(shortStepMs), null).catch(ignoreServiceError);
  return claimed;
}
