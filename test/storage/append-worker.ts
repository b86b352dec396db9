import { LogIndex, NodeId, ShardId, Term } from "../../cluster/types.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { StoreFailure } from "../../storage/disk/failure.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { configuration } from "./workload.ts";

/**
 * This program appends entries to a new directory, one per turn, and prints "ack n" for each. It
 * exits after five failed writes.
 */
const path = process.argv[2] ?? "";
const shard = ShardId(1);
const directory = await DataDirectory.open({
  path,
  nodeId: NodeId("n1"),
  clusterId: null,
});
const store = new DatabaseLogStore(directory.databases, directory.turnMarker);
await store.recover();
const batch = store.batch();
batch.createShard(shard, configuration, false);
batch.setHardState(shard, { term: Term(1), vote: null, commit: LogIndex(0) });
await batch.write();

let failures = 0;
for (let index = 1; failures < 5; index++) {
  try {
    const next = store.batch();
    next.append(shard, [
      { index: LogIndex(index), term: Term(1), type: "command", payload: Buffer.alloc(300) },
    ]);
    await next.write();
    process.stdout.write(`ack ${index}\n`);
  } catch (error) {
    failures++;
    index--;
    process.stdout.write(`failed ${error instanceof StoreFailure ? error.code : String(error)}\n`);
  }
}
process.exit(0);
