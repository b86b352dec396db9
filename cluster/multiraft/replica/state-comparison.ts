import { LogIndex, type NodeId } from "../../types.ts";
import type { StateDifference } from "../interfaces/events.ts";

/** Digest of a replica's state right after the entry at `index` was applied. */
export interface DigestAtIndex {
  readonly index: LogIndex;
  readonly digest: string;
}

/** Digest that another member has sent. */
export interface ReceivedDigest {
  readonly from: NodeId;
  readonly reported: DigestAtIndex;
  /** Whether the member also asks for this replica's digest. */
  readonly isQuestion: boolean;
}

/** Result of handling a digest: an answer to send, and differences to report. */
export interface ComparisonResult {
  /** Digest that this replica has to send now, or null. */
  readonly tell: DigestAtIndex | null;
  /** Receiver of `tell`, or null for all members. */
  readonly to: NodeId | null;
  readonly findings: readonly StateDifference[];
}

/** All digests that are known for one index. */
interface Round {
  readonly index: LogIndex;
  readonly digests: Map<NodeId, string>;
  /** Member that has asked for this replica's digest and has no answer yet, or null. */
  asker: NodeId | null;
  /** Whether this replica's digest was sent to all members. */
  isBroadcast: boolean;
  isReported: boolean;
  /** Last verdict about this index as text, so that the same verdict is not reported twice. */
  verdict: string;
}

/**
 * Maximum number of indexes for which digests are kept. A replica that is behind by fewer
 * comparisons can still take part.
 */
const roundsMax = 4;

/**
 * Compares the state of this replica with the other replicas of its shard.
 *
 * The leader periodically sends the digest of its state, with the index of the last applied entry.
 * Every other member computes its digest right after it has applied the same entry, and answers. A
 * replica that notices a difference sends its digest to all members. So all members know all
 * digests, and agree on which replica is wrong. The leader asks again until all members have
 * answered and agree.
 */
export class StateComparison {
  readonly #id: NodeId;
  readonly #rounds = new Map<LogIndex, Round>();
  #wantedIndex = LogIndex(0);

  constructor(id: NodeId) {
    this.#id = id;
  }

  /** Next index at which this replica must compute its digest, or 0. */
  get wantedIndex(): LogIndex {
    return this.#wantedIndex;
  }

  /** Returns whether to ask for digests at `index`: false if all members are known to agree. */
  isDue(index: LogIndex, members: readonly NodeId[]): boolean {
    const digests = this.#rounds.get(index)?.digests;
    const areHeard = members.every((member) => digests?.has(member));
    return index > 0 && (digests === undefined || !areHeard || differ(digests));
  }

  /** Deletes the digests of a member, because the member may have been restarted. */
  forget(member: NodeId): void {
    for (const { digests } of this.#rounds.values()) {
      digests.delete(member);
    }
  }

  /** Deletes all digests, because the state was replaced. */
  clear(): void {
    this.#rounds.clear();
    this.#wantedIndex = LogIndex(0);
  }

  /** Starts a comparison as the leader. Returns the digest to send to all members. */
  ask(reported: DigestAtIndex, voters: readonly NodeId[]): ComparisonResult {
    const round = this.#round(reported.index);
    if (round !== null) {
      round.isBroadcast = true;
    }
    return { ...this.reached(reported, voters), tell: reported, to: null };
  }

  /** Handles the digest that this replica has computed. */
  reached(reported: DigestAtIndex, voters: readonly NodeId[]): ComparisonResult {
    return this.#add(this.#id, reported, voters);
  }

  /**
   * Handles the digest of another member. Ignores it if this replica has already passed its index
   * without computing a digest there.
   */
  heard(
    received: ReceivedDigest,
    appliedIndex: LogIndex,
    voters: readonly NodeId[],
  ): ComparisonResult {
    const { from, reported, isQuestion } = received;
    const isComparable = reported.index >= appliedIndex || this.#rounds.has(reported.index);
    const round = isComparable ? this.#round(reported.index) : null;
    if (round !== null && isQuestion) {
      round.asker = from;
    }
    return isComparable ? this.#add(from, reported, voters) : nothing;
  }

  #add(
    from: NodeId,
    { index, digest }: DigestAtIndex,
    voters: readonly NodeId[],
  ): ComparisonResult {
    const round = this.#round(index);
    if (round === null) {
      return nothing;
    }
    round.digests.set(from, digest);
    this.#findWanted();
    const findings = differ(round.digests) ? find(round, voters) : [];
    return { ...this.#answer(round), findings };
  }

  /**
   * Returns this replica's digest if it has to be sent: to a member that has asked for it, or to
   * all members if digests differ.
   */
  #answer(round: Round): Omit<ComparisonResult, "findings"> {
    const { index, digests, asker } = round;
    const own = digests.get(this.#id);
    const isForAll = differ(digests);
    if (own === undefined || (asker === null && (!isForAll || round.isBroadcast))) {
      return nothing;
    }
    round.asker = null;
    round.isBroadcast ||= isForAll;
    return { tell: { index, digest: own }, to: isForAll ? null : asker };
  }

  /**
   * Returns the digests for an index. If too many indexes are kept, deletes the oldest one for
   * which this replica has computed its digest. Returns null if this replica's digest is still
   * missing for all of them.
   */
  #round(index: LogIndex): Round | null {
    const known = this.#rounds.get(index);
    if (known !== undefined) {
      return known;
    }
    if (this.#rounds.size >= roundsMax) {
      const done = [...this.#rounds.values()].filter(({ digests }) => digests.has(this.#id));
      if (done.length === 0) {
        return null;
      }
      this.#rounds.delete(LogIndex(Math.min(...done.map((round) => round.index))));
    }
    const round: Round = {
      index,
      digests: new Map(),
      asker: null,
      isBroadcast: false,
      isReported: false,
      verdict: "",
    };
    this.#rounds.set(index, round);
    return round;
  }

  #findWanted(): void {
    const open = [...this.#rounds.values()].filter(({ digests }) => !digests.has(this.#id));
    this.#wantedIndex = LogIndex(
      open.length === 0 ? 0 : Math.min(...open.map(({ index }) => index)),
    );
  }
}

const nothing: ComparisonResult = { tell: null, to: null, findings: [] };

function differ(digests: ReadonlyMap<NodeId, string>): boolean {
  return new Set(digests.values()).size > 1;
}

/** Returns differences that were not reported yet. */
function find(round: Round, voters: readonly NodeId[]): readonly StateDifference[] {
  const { index } = round;
  const digests = new Map(round.digests);
  const findings: StateDifference[] = [];
  if (!round.isReported) {
    round.isReported = true;
    findings.push({ type: "differ", index, digests, odd: [] });
  }
  const verdict = judge(digests, voters);
  if (verdict !== null && verdictKey(verdict) !== round.verdict) {
    round.verdict = verdictKey(verdict);
    findings.push({ ...verdict, index, digests });
  }
  return findings;
}

type Verdict = Pick<StateDifference, "type" | "odd">;

/** Compares the voters' digests. Returns null while no majority agrees and some are missing. */
function judge(digests: ReadonlyMap<NodeId, string>, voters: readonly NodeId[]): Verdict | null {
  const counts = new Map<string, number>();
  for (const voter of voters) {
    const digest = digests.get(voter);
    if (digest !== undefined) {
      counts.set(digest, (counts.get(digest) ?? 0) + 1);
    }
  }
  for (const [right, count] of counts) {
    if (2 * count > voters.length) {
      const odd = [...digests].filter(([, digest]) => digest !== right).map(([id]) => id);
      return { type: "odd", odd: odd.sort() };
    }
  }
  return voters.every((voter) => digests.has(voter)) ? { type: "split", odd: [] } : null;
}

function verdictKey({ type, odd }: Verdict): string {
  return `${type} ${odd.join()}`;
}
