import type { ClusterMap, ShardRecord } from "../../../../cluster/sharding/cluster-map.ts";
import type { NodeId, ShardId } from "../../../../cluster/types.ts";
import type { NodeCore } from "../../../routing/node-core.ts";
import type { Census, CensusTaker, Copy } from "./census.ts";
import { openMoves, shardNames } from "./last-copy.ts";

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
  readonly #core: NodeCore;
  readonly #taker: CensusTaker;
  #checkedMs = -Infinity;
  #isBusy = false;
  /** The time since which each shard has had no leader. */
  #sinceMs: ReadonlyMap<ShardId, number> = new Map();
  #empty: ReadonlyMap<ShardId, readonly NodeId[]> = new Map();
  /** The last findings that were logged. */
  #reported = { gone: "", away: "" };

  constructor(core: NodeCore, taker: CensusTaker) {
    this.#core = core;
    this.#taker = taker;
  }

  /** Returns the voters that run without their data. Empty while the shard has a leader. */
  emptyVoters(shard: ShardId): readonly NodeId[] {
    const empty = this.#empty.get(shard);
    return empty === undefined || this.#core.leaderOf(shard) !== null ? none : empty;
  }

  /** Examines the shards without a leader, if a check is due. Must be called with each tick. */
  check(): void {
    const { env, meta, replicas, leaderOf } = this.#core;
    const { map } = meta;
    const nowMs = env.clock();
    if (map === null || this.#isBusy || nowMs - this.#checkedMs < intervalMs) {
      return;
    }
    this.#checkedMs = nowMs;
    const before = this.#sinceMs;
    // A shard that is being born has no data to lose, and its reconfiguration replaces it if it
    // gets no leader.
    const leaderless = map.shards.filter(
      ({ id, bornOn }) => bornOn === undefined && leaderOf(id) === null,
    );
    this.#sinceMs = new Map(leaderless.map(({ id }) => [id, before.get(id) ?? nowMs]));
    const lacksData = ({ id, voters }: ShardRecord): boolean =>
      voters.includes(env.nodeId) && !replicas.multiRaft.replica(id)?.followsGroup;
    const stuck = leaderless.filter((shard) => before.has(shard.id) || lacksData(shard));
    if (stuck.length === 0) {
      this.#empty = new Map();
      this.#reported = { gone: "", away: "" };
      return;
    }
    this.#isBusy = true;
    this.#taker
      .take(map)
      .then((census) => this.#conclude(map, stuck, census))
      .catch((error: unknown) => env.log.warn({ error }, "the replicas could not be examined"))
      .finally(() => (this.#isBusy = false));
  }

  #conclude(map: ClusterMap, stuck: readonly ShardRecord[], census: Census): void {
    const { env, meta, leaderOf } = this.#core;
    const moves = openMoves(meta.reconfigurations);
    const findings = stuck
      .filter(({ id }) => leaderOf(id) === null)
      .map(({ id: shard, voters }) => {
        // The target of a move has lost nothing: it has not received its data yet.
        const targets = moves.flatMap((move) => (move.shard === shard ? move.to : []));
        const those = (copy: Copy): readonly NodeId[] =>
          voters.filter((id) => !targets.includes(id) && census.copyOn(map, id, shard) === copy);
        const [empty, away] = [those("empty").filter((id) => !census.isOldCopy(id)), those("away")];
        const isGone = empty.length * 2 >= voters.length;
        const isOld = env.clock() - (this.#sinceMs.get(shard) ?? Infinity) >= warnAfterMs;
        const isAway = !isGone && isOld && (empty.length + away.length) * 2 >= voters.length;
        return { shard, empty, away, isGone, isAway };
      });
    this.#empty = new Map(findings.map(({ shard, empty }) => [shard, empty.toSorted()]));
    this.#reportGone(findings.filter(({ isGone }) => isGone));
    this.#reportAway(findings.filter(({ isAway }) => isAway));
  }

  #reportGone(findings: readonly MissingVoters[]): void {
    const shards = findings.map(({ shard }) => shard);
    const nodes = [...new Set(findings.flatMap(({ empty }) => empty))].sort();
    if (this.#hasChanged("gone", shards, nodes)) {
      const { log, onEvent } = this.#core.env;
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

  #reportAway(findings: readonly MissingVoters[]): void {
    const shards = findings.map(({ shard }) => shard);
    const nodes = [...new Set(findings.flatMap(({ away }) => away))].sort();
    if (this.#hasChanged("away", shards, nodes)) {
      this.#core.env.log.warn(
        { shards, nodes },
        "shards have no majority because nodes are away: start them. If their data is lost for good, run `flotilla recover plan`",
      );
    }
  }

  #hasChanged(
    kind: "gone" | "away",
    shards: readonly ShardId[],
    nodes: readonly NodeId[],
  ): boolean {
    const before = this.#reported[kind];
    this.#reported[kind] = JSON.stringify([shards, nodes]);
    return shards.length > 0 && this.#reported[kind] !== before;
  }
}

/** The voters of a shard that cannot take part in an election. */
interface MissingVoters {
  readonly shard: ShardId;
  readonly empty: readonly NodeId[];
  readonly away: readonly NodeId[];
}
