import type { FindingText } from "./advice.ts";
import type { ReachedLimit } from "./evidence.ts";
import type { FindingRule } from "./rule.ts";
import type { Situation } from "./situation.ts";

const moreMemory = "Raise `--memory-budget`, or spread the clients over more nodes.";

/**
 * The limits that all clients of a node or a shard share, unless another finding reports them. Each
 * has its description and the next step. Nodes send the names to each other, so never rename one.
 */
export const sharedLimits = {
  deadlines: [
    "the memory for deadlines",
    "Raise `--memory-budget`, or end some locks, claims or TTL groups.",
  ],
  memory: ["the memory for requests", moreMemory],
  forwarded: ["the room for requests from other nodes", moreMemory],
  watchers: ["the number of watches and waits", moreMemory],
  transfers: ["the number of uploads and downloads", moreMemory],
  requests: [
    "the number of requests in progress",
    "Raise `--inflight-requests-max`, or spread the clients over more nodes.",
  ],
  connections: [
    "the number of connections",
    "Raise the limit of open files (`ulimit -Hn`), or spread the clients over more nodes.",
  ],
  queue: [
    "the work that may wait for a shard",
    "Find the busy shards and keys with `flotilla top`. Send less, or add nodes and shards.",
  ],
  transactions: [
    "the number or size of open transactions",
    "Run fewer or smaller transactions at a time, or add nodes and shards. `flotilla top` shows the load.",
  ],
  leases: [
    "the number of leases in a namespace",
    "Revoke unused leases with `etcdctl lease revoke`, or let keys share leases.",
  ],
} as const satisfies Readonly<Record<string, FindingText>>;

/** The name of a limit that all clients share. */
export type SharedLimit = keyof typeof sharedLimits;

const known: ReadonlyMap<string, FindingText> = new Map(Object.entries(sharedLimits));
const newerAdvice = "Run `flotilla status` on a node with the newest release.";

/** The row of the table of findings about these limits. */
export const limitRules = {
  limit_reached: {
    level: "problem",
    meaning: "A node or a shard keeps refusing requests at a limit that all clients share",
    alert: "FlotillaLimitReached",
    find: reachedLimits,
  },
} as const satisfies Readonly<Record<string, FindingRule>>;

function reachedLimits({ state, facts }: Situation): readonly FindingText[] {
  const placeOf = (id: string, { shard }: ReachedLimit): string => {
    const leader = state.shards.find((each) => each.id === shard)?.leader;
    return leader ? `shard ${shard} on ${leader}` : id;
  };
  const reports = [...facts].flatMap(([id, { reachedLimits }]) =>
    (reachedLimits ?? []).map((each) => ({ limit: each.limit, place: placeOf(id, each) })),
  );
  return [...Map.groupBy(reports, ({ limit }) => limit)].map(([limit, ofLimit]) => {
    const [what, next] = known.get(limit) ?? [limit, newerAdvice];
    const places = [...new Set(ofLimit.map(({ place }) => place))].sort();
    return [`Requests keep being refused at a limit of ${places.join(", ")}: ${what}.`, next];
  });
}
