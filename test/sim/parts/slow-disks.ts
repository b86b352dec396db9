import { hasKeys } from "../../../cluster/sharding/shard-changes.ts";
import type { ShardId } from "../../../cluster/types.ts";
import { make } from "../../support/shard-harness.ts";
import type { PartMaker } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { bytes } from "../node/simulated-door.ts";
import { check } from "../violation.ts";

/** Time after the other faults in which every shard must serve: a restart and two elections. */
const serveSyncs = 25;

/**
 * Makes every sync of every node take about `syncMs`. The disks stay slow after the other faults,
 * until each shard has taken a write and a read.
 *
 * @param isAlone whether there are no other faults, so that no leader has a reason to change
 */
export function slowDisks(syncMs: number, isAlone: boolean): PartMaker {
  return (stage) => {
    const random = stage.random.fork();
    const spread = random.pick([0, 0.2, 0.5]);
    const setDisks = (ms: () => number): void =>
      stage.machines.forEach(({ disk }) => (disk.syncMs = ms));
    let termsBefore = "";
    let hasServed = false;
    const serve = async (): Promise<void> => {
      const shards = stage.map?.shards.filter(hasKeys).map(({ id }) => id) ?? [];
      const withinMs = 3000 + serveSyncs * syncMs * (1 + spread);
      await Promise.all(
        shards.map((id) => stage.until("slow disks serve", () => obstacleOf(stage, id), withinMs)),
      );
      const terms = termsOf(stage);
      check(!isAlone || terms === termsBefore, "slow disks elect nobody", () => terms);
      setDisks(() => 0);
      hasServed = true;
    };
    return {
      disturb: () => {
        stage.count("faults", `syncs of ${syncMs} ms`);
        termsBefore = termsOf(stage);
        setDisks(() => syncMs * (1 + spread * (2 * random.next() - 1)));
      },
      heal: () => void serve().catch(stage.fail),
      busy: () => (hasServed ? null : "the disks are still slow"),
    };
  };
}

function termsOf({ nodes }: Stage): string {
  return nodes
    .map(({ multiRaft }) => [...multiRaft.replicas()].map(({ raft }) => raft.term).join())
    .join(" ");
}

/** Writes and reads a key of a shard. Returns why that has failed, or null. */
async function obstacleOf(stage: Stage, shard: ShardId): Promise<string | null> {
  const router = stage.informed?.router;
  if (router?.hasTable !== true) {
    return "no map";
  }
  const names = Array.from({ length: 300 }, (_, at) => `alive${at}`);
  const name = names.find((each) => router.shardOf(bytes(each)) === shard) ?? "alive";
  const ending = await stage.operate(null, async (node, call) => {
    await node.keyspace.execute(make.put(name, "v"), call);
    const query = { type: "get", key: bytes(name) } as const;
    await node.keyspace.query(query, { type: "linearizable" }, call);
  });
  return ending.type === "done" ? null : `shard ${shard}: ${ending.reason}`;
}
