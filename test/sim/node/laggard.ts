import type { ShardId } from "../../../cluster/types.ts";
import { nodeItself } from "../../../server/base/api/principal.ts";
import { holdFreely } from "../../../server/base/api/service.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { make } from "../../support/shard-harness.ts";
import { Violation } from "../violation.ts";
import type { Machine } from "./machine.ts";
import type { Network } from "./network.ts";
import { text } from "./simulated-door.ts";
import type { VirtualTime } from "./virtual-time.ts";
import { StageTimes } from "../../../server/base/api/stage-times.ts";

export interface LaggardOptions {
  readonly time: VirtualTime;
  readonly network: Network;
  readonly machines: readonly Machine[];
}

const key = Buffer.from("laggard");
const writesMax = 60;
const writeMs = 3000;
const readMs = 3000;

/**
 * Checks that a node can serve a linearizable read while its own replica is far behind. One replica
 * misses so many entries that it needs a snapshot, and its disk hangs before it can install the
 * snapshot. The disk hangs from then on, so this must be the last step of a simulation.
 *
 * Does nothing if the replica cannot fall behind, because logs are kept for too long or the shard
 * has fewer than three voters.
 */
export async function readThroughLaggard(options: LaggardOptions): Promise<void> {
  const { machines, network, time } = options;
  const routers = machines.flatMap(({ process }) => process?.node.router ?? []);
  if (!routers.every((router) => router.hasTable)) {
    // Some node has not received the cluster map yet, so it cannot route requests.
    return;
  }
  const shard = routers[0]?.shardOf(key);
  const leader = machines.find((machine) => replicaOf(machine, shard)?.raft.isLeader);
  const laggard = machines.find((each) => each !== leader && replicaOf(each, shard)?.canServe);
  if (leader === undefined || laggard === undefined || votersOf(leader, shard) < 3) {
    return;
  }
  const others = machines.filter((machine) => machine !== laggard);
  for (const { id } of others) {
    network.cut(id, laggard.id);
    network.cut(laggard.id, id);
  }
  let written = 0;
  const isBehind = (): boolean =>
    (replicaOf(leader, shard)?.raft.compactedIndex ?? 0) >
    (replicaOf(laggard, shard)?.raft.lastIndex ?? Infinity);
  while (!isBehind()) {
    if (written === writesMax) {
      return;
    }
    written += 1;
    const command = make.put("laggard", `${written}`);
    await ask(leader, (node, context) => node.router.execute(key, command, context, null), writeMs);
    await time.pause(10);
  }
  laggard.disk.isHanging = true;
  for (const { id } of others) {
    network.memory.reset(id, laggard.id);
    network.mend(id, laggard.id);
  }
  while (!others.every(({ id }) => laggard.process?.node.multiRaft.peers.isConnected(id))) {
    await time.pause(1);
  }
  const { value } = await ask(
    laggard,
    (node, context) =>
      node.router.query(key, { type: "get", key }, { type: "linearizable" }, context),
    readMs,
  );
  const found =
    value.type === "get" && value.record !== null ? text(value.record.value) : "nothing";
  if (found !== `${written}`) {
    throw new Violation("laggards-serve", `${laggard.id} read ${found}, not ${written}`);
  }
}

function replicaOf({ process }: Machine, shard: ShardId | undefined) {
  return shard === undefined ? null : (process?.node.multiRaft.replica(shard) ?? null);
}

function votersOf(machine: Machine, shard: ShardId | undefined): number {
  return replicaOf(machine, shard)?.raft.configuration.voters.length ?? 0;
}

/** Runs a request on a node's event loop. Rejects when the node answers with an error. */
function ask<T>(
  { id, process }: Machine,
  run: (node: ClusterNode, context: Parameters<ClusterNode["router"]["query"]>[3]) => Promise<T>,
  timeoutMs: number,
): Promise<T> {
  return new Promise((resolve, reject) => {
    process?.loop.enter("io", () => {
      const deadlineMs = process.loop.clock() + timeoutMs;
      const context = {
        requestId: "r",
        principal: nodeItself,
        deadlineMs,
        signal: null,
        trace: "",
        timings: new StageTimes(),
        hold: holdFreely,
      };
      run(process.node, context).then(resolve, (error: unknown) =>
        reject(new Violation("laggards-serve", `${id} answered ${String(error)}`)),
      );
    });
  });
}
