import type { ClusterMap, ShardRecord } from "../../../cluster/sharding/cluster-map.ts";
import type { NodeId } from "../../../cluster/types.ts";
import { Prng } from "../../support/prng.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";

/**
 * Puts one node far away, and sometimes names leader zones. Leaders move while the other parts
 * work. At the end, every leader must be in the best zone and near its majority.
 */
export function leaders(stage: Stage): Part {
  const random = new Prng(stage.scenario.seed ^ 0xfa2);
  const { machines, network, time } = stage;
  const far = random.pick([machines[0] ?? random.pick(machines), random.pick(machines)]).id;
  network.distances.set(far, random.between(6, 12));
  const zones = machines.map((_, at) => `z${at % 3}`);
  const preferred = random.sample([...new Set(zones)], random.pick([0, 1, 2]));
  if (preferred.length > 0) {
    machines.forEach((machine, at) => machine.configure({ zone: zones[at] ?? "" }));
  }
  const misplaced = (): string | null => {
    const { map } = stage;
    const wrong = map?.shards.find((shard) => {
      const replicas = stage.nodes.flatMap(({ multiRaft }) => multiRaft.replica(shard.id) ?? []);
      const leader = replicas.find(({ raft }) => raft.isLeader)?.raft.id;
      const isRight = leader !== undefined && bestLeaders(map, shard, far).includes(leader);
      return !isRight && !stage.loads.isIgnored(shard.id);
    });
    return wrong === undefined ? null : `shard ${wrong.id} is not; ${far} is far`;
  };
  return {
    prepare: async () => {
      // A cluster with old nodes refuses this.
      const { type } = await stage.operate(null, ({ reconfigurations }, call) =>
        reconfigurations.requests.setLeaderZones(preferred, call.context().deadlineMs),
      );
      stage.count("operator", "leader zones", Number(type === "done" && preferred.length > 0));
      // Leaders move after about three seconds.
      await time.pause(random.between(1800, 3000));
      stage.count("leaders", "misplaced when the faults begin", Number(misplaced() !== null));
    },
    check: () => stage.until("leaders-are-near", misplaced),
  };
}

function bestLeaders(map: ClusterMap, { voters }: ShardRecord, far: NodeId): readonly NodeId[] {
  const active = map.nodes.filter(({ id, state }) => voters.includes(id) && state === "active");
  const inZone = (map.leaderZones ?? [])
    .map((zone) => active.filter((node) => node.zone === zone))
    .find((nodes) => nodes.length > 0);
  const ids = (inZone ?? active).map(({ id }) => id);
  const near = ids.filter((id) => id !== far || voters.length < 3);
  return [near, ids, voters].find((each) => each.length > 0) ?? [];
}
