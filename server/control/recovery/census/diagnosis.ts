import type { ClusterMap, ShardRecord } from "../../../../cluster/sharding/cluster-map.ts";
import type { Reconfiguration } from "../../../../cluster/sharding/reconfiguration.ts";
import type { NodeId, ShardId } from "../../../../cluster/types.ts";
import type { ClusterEvent } from "../../../base/api/events.ts";
import type { Log } from "../../../base/runtime/log.ts";
import type { Census, CensusTaker, Copy } from "./census.ts";
import { openMoves, shardNames } from "./last-copy.ts";

/** The dependencies of `Diagnosis`. */
export interface DiagnosisOptions {
  readonly taker: CensusTaker;
  readonly map: () => ClusterMap | null;
  readonly reconfigurations: () => readonly Reconfiguration[];
  readonly hasLeader: (shard: ShardId) => boolean;
  /** Returns whether the map makes this node a voter of the shard, although it lacks the data. */
  readonly lacks: (shard: ShardRecord) => boolean;
  readonly log: Log;
  readonly onEvent: (event: ClusterEvent) => void;
  readonly clock: () => number;
}

/**
 * Interval of the checks. A shard is examined if it has no leader at two checks in a row. One check
 * is enough if this node lacks its data.
 */
const intervalMs = 1000;
/** Time after which absent nodes cause a warning. A restart takes less. */
const warnAfterMs = 10_000;

const none: readonly NodeId[] = [];

/**
 * Finds out why shards have no leader: because nodes are away, or because they run without their
 * data. Waiting helps only in the first case. Sends nothing while all shards have leaders.
 */
export class Diagnosis {
  readonly #options: DiagnosisOptions;
  #checkedMs = -Infinity;
  #isBusy = false;
  /** The time since which each shard has had no leader. */
  #sinceMs: ReadonlyMap<ShardId, number> = new Map();
  #empty: ReadonlyMap<ShardId, readonly NodeId[]> = new Map();
  /** The last findings that were logged. */
  #reported = { gone: "", away: "" };

  constructor(options: DiagnosisOptions) {
    this.#options = options;
  }

  /** Returns the voters that run without their data. Empty while the shard has a leader. */
  emptyVoters(shard: ShardId): readonly NodeId[] {
    const empty = this.#empty.get(shard);
    return empty === undefined || this.#options.hasLeader(shard) ? none : empty;
  }

  /** Examines the shards without a leader, if a check is due. Must be called with each tick. */
  check(): void {
    const { taker, clock, hasLeader, lacks, log } = this.#options;
    const map = this.#options.map();
    const nowMs = clock();
    if (map === null || this.#isBusy || nowMs - this.#checkedMs < intervalMs) {
      return;
    }
    this.#checkedMs = nowMs;
    const before = this.#sinceMs;
    // A shard that is being born has no data to lose, and its reconfiguration replaces it if it
    // gets no leader.
    const leaderless = map.shards.filter(
      ({ id, bornOn }) => bornOn === undefined && !hasLeader(id),
    );
    this.#sinceMs = new Map(leaderless.map(({ id }) => [id, before.get(id) ?? nowMs]));
    const stuck = leaderless.filter((shard) => before.has(shard.id) || lacks(shard));
    if (stuck.length === 0) {
      this.#empty = new Map();
      this.#reported = { gone: "", away: "" };
      return;
    }
    this.#isBusy = true;
    taker
      .take(map)
      .then((census) => this.#conclude(map, stuck, census))
      .catch((error: unknown) => log.warn({ error }, "the replicas could not be examined"))
      .finally(() => (this.#isBusy = false));
  }

  #conclude(map: ClusterMap, stuck: readonly ShardRecord[], census: Census): void {
    const { reconfigurations, clock, hasLeader } = this.#options;
    const moves = openMoves(reconfigurations());
    const findings = stuck
      .filter(({ id }) => !hasLeader(id))
      .map(({ id: shard, voters }) => {
        // The target of a move has lost nothing: it has not received its data yet.
        const targets = moves.flatMap((move) => (move.shard === shard ? move.to : []));
        const those = (copy: Copy): readonly NodeId[] =>
          voters.filter((id) => !targets.includes(id) && census.copyOn(map, id, shard) === copy);
        const [empty, away] = [those("empty").filter((id) => !census.isOldCopy(id)), those("away")];
        const isGone = empty.length * 2 >= voters.length;
        const isOld = clock() - (this.#sinceMs.get(shard) ?? Infinity) >= warnAfterMs;
        const isAway = !isGone && isOld && (empty.length + away.length) * 2 >= voters.length;
        return { shard, empty, away, isGone, isAway };
      });
    this.#empty = new Map(findings.map(({ shard, empty }) => [shard, empty.toSorted()]));
    this.#reportGone(findings.filter(({ isGone }) => isGone));
    this.#reportAway(findings.filter(({ isAway }) => isAway));
  }

  #reportGone(findings: readonly Finding[]): void {
    const shards = findings.map(({ shard }) => shard);
    const nodes = [...new Set(findings.flatMap(({ empty }) => empty))].sort();
    if (this.#isNews("gone", shards, nodes)) {
      const { log, onEvent } = this.#options;
      const advice =
        "If these nodes were started with the wrong directories, start them with their own. Otherwise run `flotilla recover plan`";
      log.error(
        { shards, nodes },
        `the data of a majority is gone: nodes run without it. ${advice}`,
      );
      const detail = `the data of a majority of ${shardNames(shards)} is gone from ${nodes.join(", ")}. ${advice}`;
      onEvent({ kind: "majority_lost", detail });
    }
  }

  #reportAway(findings: readonly Finding[]): void {
    const shards = findings.map(({ shard }) => shard);
    const nodes = [...new Set(findings.flatMap(({ away }) => away))].sort();
    if (this.#isNews("away", shards, nodes)) {
      this.#options.log.warn(
        { shards, nodes },
        "shards have no majority because nodes are away: start them. If their data is lost for good, run `flotilla recover plan`",
      );
    }
  }

  #isNews(kind: "gone" | "away", shards: readonly ShardId[], nodes: readonly NodeId[]): boolean {
    const before = this.#reported[kind];
    this.#reported[kind] = JSON.stringify([shards, nodes]);
    return shards.length > 0 && this.#reported[kind] !== before;
  }
}

/** The voters of a shard that cannot take part in an election. */
interface Finding {
  readonly shard: ShardId;
  readonly empty: readonly NodeId[];
  readonly away: readonly NodeId[];
}
