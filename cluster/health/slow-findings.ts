import { waitCommand, type FindingText } from "./advice.ts";
import { isDown, type ShardState } from "./evidence.ts";
import { contentOf, shardNames, sizeText } from "./format.ts";
import { type FindingRule, when } from "./rule.ts";
import type { Situation } from "./situation.ts";

/** Maximum number of entries by which a replica lags in normal operation. */
const lagMax = 1000;
/** The same in bytes, for all replicas of a node together. */
const lagBytesMax = 64 * 2 ** 20;
const namedUsersMax = 5;
/** Duration of a sync from which a disk hangs, and nodes refuse the writes that need it. */
const hangMs = 10_000;

/** The rows of the table of findings about parts that work, but do not keep up. */
export const slowRules = {
  writes_stalled: {
    level: "outage",
    meaning: "Hanging disks leave a shard no majority that can store a write",
    alert: "FlotillaWritesStalled",
    find: stalledWrites,
  },
  link_unstable: {
    level: "problem",
    meaning: "The link between two nodes keeps breaking, stalling or losing packets",
    alert: "FlotillaLinkUnstable",
    find: unstableLinks,
  },
  disk_slow: {
    level: "problem",
    meaning: "Syncs of a node keep taking a quarter of a second or more, or one hangs",
    alert: "FlotillaDiskSlow",
    find: ({ state, facts }) =>
      state.nodes.flatMap(({ id }) => {
        const ms = facts.get(id)?.slowSyncMs ?? 0;
        return when(ms > 0, [
          `The disk of ${id} is slow: a sync takes ${(ms / 1000).toFixed(1)} s.`,
          "Check it with `iostat -x 1`. Give the data directory a disk of its own, or replace the disk.",
        ]);
      }),
  },
  replicas_behind: {
    level: "problem",
    meaning: `A replica lacks more than ${lagMax} entries, or a node more than ${sizeText(lagBytesMax)}`,
    alert: "FlotillaReplicationImpaired",
    find: (situation) =>
      situation.state.nodes.flatMap(({ id, isUp, role }) =>
        isUp ? describeLag(id, role === "reader", situation) : [],
      ),
  },
  user_limited: {
    level: "risk",
    meaning: "A user has exceeded its rate limit during the last minute",
    find: ({ facts }) => {
      const users = [...new Set([...facts.values()].flatMap((it) => it.limitedUsers ?? []))].sort();
      const more = users.length > namedUsersMax ? ` and ${users.length - namedUsersMax} more` : "";
      return when(users.length > 0, [
        `Requests of ${users.slice(0, namedUsersMax).join(", ")}${more} have exceeded a rate limit.`,
        "`flotilla usage` shows the rates, and `flotilla user limit` changes a limit.",
      ]);
    },
  },
} as const satisfies Readonly<Record<string, FindingRule>>;

function stalledWrites({ state, facts, working }: Situation): readonly FindingText[] {
  const hangs = (id: string): boolean => (facts.get(id)?.slowSyncMs ?? 0) > hangMs;
  const cannotStore = (id: string): boolean => hangs(id) || isDown(id, state.nodes);
  const shards = working.filter(
    ({ voters }) => 2 * voters.filter(cannotStore).length >= voters.length,
  );
  const nodes = [...new Set(shards.flatMap(({ voters }) => voters.filter(hangs)))].sort();
  return when(nodes.length > 0, [
    `${contentOf(shards)} cannot be changed, because syncs hang on ${nodes.join(", ")}.`,
    "Check these disks with `iostat -x 1`, and start any node that is down. Stop no node, because reads still work.",
  ]);
}

/** Returns what to check if these shards take long to elect their leaders. */
export function slowElectionAdvice(
  shards: readonly ShardState[],
  facts: Situation["facts"],
): string {
  const voters = [...new Set(shards.flatMap((shard) => shard.voters))].sort();
  const slow = voters.filter((id) => (facts.get(id)?.slowSyncMs ?? 0) > 0);
  return slow.length > 0
    ? `The election waits for the slow syncs of ${slow.join(", ")}.`
    : "If this lasts, check whether syncs are slow (`iostat -x 1`), and the network between the nodes.";
}

function describeLag(
  id: string,
  isReader: boolean,
  { state, facts }: Situation,
): readonly FindingText[] {
  const next = `Run ${waitCommand}. If it does not catch up, \`flotilla top\` shows its load.`;
  // A replica that a reconfiguration is creating has no vote yet, and starts from nothing.
  const held = state.shards.filter(({ voters }) => isReader || voters.includes(id));
  const entriesOf = ({ lag }: ShardState): number => lag.get(id) ?? 0;
  const behind = held.filter((shard) => entriesOf(shard) > lagMax);
  if (behind.length > 0) {
    const entries = Math.max(...behind.map(entriesOf));
    return [[`${id} is up to ${entries} entries behind in ${shardNames(behind)}.`, next]];
  }
  // Other findings describe replicas that have no data yet.
  const whole = held.filter(
    (shard) =>
      !shard.emptyVoters.includes(id) && !facts.get(id)?.incompleteShards.includes(shard.id),
  );
  const bytesOf = ({ lagBytes }: ShardState): number => lagBytes?.[id] ?? 0;
  const bytes = whole.reduce((sum, shard) => sum + bytesOf(shard), 0);
  if (bytes > lagBytesMax) {
    const shards = shardNames(whole.filter((shard) => bytesOf(shard) > 0));
    return [[`${id} is about ${sizeText(bytes)} behind in ${shards}.`, next]];
  }
  const old = whole.filter(({ lagBytes }) => lagBytes?.[id] === null);
  return old.length === 0 ? [] : [[`${id} lacks old entries of ${shardNames(old)}.`, next]];
}

/**
 * Names the nodes that explain the unstable links: first the one with most of them. Of the two ends
 * of a single link, it names the one that leads less, because a leader cannot work with bad links.
 */
function unstableLinks({
  state: { views = [], nodes, shards },
}: Situation): readonly FindingText[] {
  const left = new Set(nodes.map(({ id }) => id));
  const says = (a: string, b: string): boolean =>
    views.some(({ nodeId, unstable = [] }) => nodeId === a && unstable.includes(b));
  const led = (id: string): number => shards.filter(({ leader }) => leader === id).length;
  const ends = [...left].map((id) => ({
    id,
    peers: [...left].filter((other) => says(id, other) || says(other, id)),
  }));
  const sorted = ends
    .filter(({ peers }) => peers.length > 0)
    .sort((a, b) => b.peers.length - a.peers.length || led(a.id) - led(b.id));
  return sorted.flatMap(({ id, peers: all }) => {
    const peers = all.filter((peer) => left.has(peer));
    left.delete(id);
    const links = peers.length === 1 ? "an unstable link" : "unstable links";
    return when(peers.length > 0, [
      `${id} has ${links} to ${peers.join(", ")}: packets get lost, or connections keep breaking.`,
      `Check the network of ${id} and the way between these nodes, also for large packets: \`ping -M do -s 1472 HOST\`. Then run ${waitCommand}.`,
    ]);
  });
}
