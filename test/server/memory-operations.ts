import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import type { Reconfiguration } from "../../cluster/sharding/reconfiguration.ts";
import { changeMap } from "../../cluster/sharding/map-change.ts";
import { LogIndex, NodeId } from "../../cluster/types.ts";
import type { NodeReport } from "../../server/control/reconfiguration/replicas/node-report.ts";
import { ReconfigurationRequests } from "../../server/control/reconfiguration/requests.ts";
import { systemTimers } from "../../server/base/runtime/timers.ts";
import type { MapCommand, MetaOutcome } from "../../storage/commands/meta-commands.ts";

/** Returns a report in which one node leads all groups and all voters are alive. */
function reportOf({ epoch, shards }: ClusterMap): NodeReport {
  return {
    epoch,
    held: [],
    copies: [],
    needed: [],
    led: shards.map(({ id, voters, learners }) => {
      const members = { voters, learners, alive: voters, following: voters, complete: voters };
      return {
        shard: id,
        term: 1,
        commitIndex: LogIndex(1),
        isJoint: false,
        cost: 100,
        ...members,
      };
    }),
  };
}

/** Returns the operations of a cluster in memory. It stores jobs, but does not carry them out. */
export function memoryOperations(first: ClusterMap): ReconfigurationRequests {
  let map = first;
  const reconfigurations = new Map<number, Reconfiguration>();
  const propose = (command: MapCommand): Promise<MetaOutcome> => {
    if (command.type !== "found" && command.change !== null) {
      const next = changeMap(map, command.change);
      if (next.type === "refused") {
        return Promise.resolve({ ...next, epoch: map.epoch });
      }
      map = next.map;
    }
    if (command.type === "job") {
      reconfigurations.set(command.job.id, { ...command.job, step: command.job.step + 1 });
      requests.changed();
    }
    return Promise.resolve({ type: "changed", epoch: map.epoch });
  };
  const requests = new ReconfigurationRequests({
    clock: () => performance.now(),
    timers: systemTimers,
    map: () => map,
    reconfigurations: () => [...reconfigurations.values()],
    isConnected: () => true,
    propose,
    catchUp: () => Promise.resolve(),
    loads: () => Promise.resolve(new Map()),
    sizes: () => Promise.resolve(new Map()),
    ask: () => Promise.resolve(new Map([[NodeId("n1"), reportOf(map)]])),
  });
  return requests;
}
