import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { type NodeId, ShardId } from "../../cluster/types.ts";
import { crc32c } from "../disk/checksum.ts";
import { writeDurably } from "../disk/durable-file.ts";

/** The voters of each shard with a replica on this node. */
export type ShardVoters = ReadonlyMap<ShardId, readonly NodeId[]>;

const fileName = "voters";

/**
 * Saves the voters of the cluster map. A start needs them before it can read the map, to decide
 * whether other nodes can restore damaged data.
 */
export function saveVoters(directory: string, voters: ShardVoters): Promise<void> {
  const json = JSON.stringify([...voters]);
  return writeDurably(join(directory, fileName), `${crc32c(Buffer.from(json))}\n${json}\n`);
}

/** Returns the saved voters, or null if the file is missing or damaged. */
export async function loadVoters(directory: string): Promise<ShardVoters | null> {
  const text = await readFile(join(directory, fileName), "utf8").catch(() => "");
  const [checksum, json = ""] = text.split("\n");
  if (checksum !== String(crc32c(Buffer.from(json)))) {
    return null;
  }
  const pairs = JSON.parse(json) as [number, NodeId[]][];
  return new Map(pairs.map(([shard, voters]) => [ShardId(shard), voters]));
}
