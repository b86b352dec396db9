import type { ClusterBody } from "../../cluster/health/cluster-body.ts";
import { Client, documentOf } from "./client.ts";
import { limits } from "./limits.ts";

/** Sends a GET for a JSON document. Rejects unless the status is 200. */
export async function getJson<T>(url: string): Promise<T> {
  const signal = AbortSignal.timeout(limits.stepMs);
  const answer = await new Client([url]).send(0, "", { signal });
  if (answer.status !== 200) {
    throw new Error(`${url} answered ${answer.status}: ${answer.text}`);
  }
  return documentOf(answer) as T;
}

/** Returns the state of the cluster according to one node. */
export function clusterSeenBy(url: string): Promise<ClusterBody> {
  return getJson(`${url}/v1/cluster`);
}

/** Returns whether the node is ready for clients. */
export async function isReady(url: string): Promise<boolean> {
  const signal = AbortSignal.timeout(limits.stepMs);
  const { status } = await new Client([url]).send(0, "/readyz", { signal });
  return status === 200;
}

/** Returns one key for each data shard. */
export async function keyOfEachShard(url: string): Promise<ReadonlyMap<number, string>> {
  const { shards } = await clusterSeenBy(url);
  const wanted = shards.filter(({ shard }) => shard !== 0);
  const keys = new Map<number, string>();
  for (let number = 0; keys.size < wanted.length; number += 1) {
    const key = `key-${number}`;
    const { shard } = await getJson<{ shard: number }>(`${url}/v1/cluster/ring/${key}`);
    if (!keys.has(shard)) {
      keys.set(shard, key);
    }
  }
  return keys;
}

/** Returns the node that leads most shards, and the number of shards that it leads. */
export function busiestLeader({ shards }: Pick<ClusterBody, "shards">): {
  readonly id: string;
  readonly led: number;
} {
  const led = new Map<string, number>();
  for (const { leader } of shards) {
    if (leader !== null) {
      led.set(leader, (led.get(leader) ?? 0) + 1);
    }
  }
  const [busiest] = [...led].sort(([, a], [, b]) => b - a);
  if (busiest === undefined) {
    throw new Error("nobody leads anything");
  }
  return { id: busiest[0], led: busiest[1] };
}
