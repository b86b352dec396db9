import { randomUUID } from "node:crypto";
import type { ClusterJob } from "../../client/index.ts";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { storedPrefix } from "../chaos/stored-keys.ts";
import { clusterSeenBy } from "../support/cluster-view.ts";
import { backupPathOf, type Contents, differences, takeBackup } from "./contents.ts";
import { demand, isDataShard, type Round } from "./round.ts";
import { namespace, spareReader, spareVoter, type Stage } from "./stage.ts";

// Each operation returns the cluster to three nodes, three data shards and the factor 3. It sends
// its requests between two faults, so that none arrives late. Its jobs run while faults happen.

/** Adds a voter, drains one of the founders, and removes the new node. */
export async function joinAndDrain(stage: Stage, raisesFactor: boolean): Promise<void> {
  await join(stage, spareVoter);
  if (raisesFactor) {
    await changeFactor(stage, 4);
  }
  const id = stage.random.pick(stage.trial.ids);
  await runJob(stage, `drain ${id}`, () => send(stage, "POST", `/v1/nodes/${id}/drain`));
  await request(stage, `undrain ${id}`, () => send(stage, "POST", `/v1/nodes/${id}/undrain`));
  await remove(stage, spareVoter);
}

/** Adds a reader, lets clients use it during a fault, and removes it. */
export async function useReader(stage: Stage): Promise<void> {
  await join(stage, spareReader);
  await stage.fault();
  await remove(stage, spareReader);
}

/** Sets the replication factor, and then sets it back. */
export async function changeFactor(stage: Stage, factor: number): Promise<void> {
  for (const each of [factor, 3]) {
    await runJob(stage, `factor ${each}`, () => stage.client.cluster.setReplicationFactor(each));
  }
}

/** Adds a shard, and removes a random one. */
export async function reshard(stage: Stage): Promise<void> {
  const options = { idempotencyKey: randomUUID() };
  await runJob(stage, "add a shard", () => stage.client.cluster.addShards(1, options));
  await removeSurplusShards(stage);
}

/** Removes random data shards until three are left. */
export async function removeSurplusShards(stage: Stage): Promise<void> {
  await stage.until("the same shards on all nodes", async () => {
    const lists = await Promise.all(stage.trial.urls.map(dataShardsOf));
    return new Set(lists.map(String)).size === 1;
  });
  const shards = await stage.until("the list of shards", () => dataShardsOf(stage.elderUrl));
  for (const shard of stage.random.sample(shards, shards.length - 3)) {
    await runJob(stage, `remove shard ${shard}`, () => stage.client.cluster.removeShard(shard));
  }
}

/** Restarts the nodes one by one with this release. If all have it, one goes back if it can. */
export async function upgrade(stage: Stage): Promise<void> {
  const { outdated, trial } = stage;
  if (outdated.size === 0 && stage.holding.size > 0) {
    await stage.alone(() => {
      const id = stage.random.pick(trial.ids.filter((each) => stage.mortalIds.includes(each)));
      outdated.add(id);
      return restart(stage, id, "the previous release");
    });
    await stage.fault();
  }
  for (const id of [...outdated]) {
    await stage.alone(() => {
      outdated.delete(id);
      return restart(stage, id, "this release");
    });
  }
}

/** Restarts the nodes that hold the feature level without their flag, and waits for the rise. */
export async function raiseLevel(stage: Stage): Promise<void> {
  for (const id of [...stage.holding]) {
    await stage.alone(() => {
      stage.holding.delete(id);
      return restart(stage, id, "the newest feature level");
    });
  }
  await stage.until("the rise of the feature level", async () => {
    const views = await Promise.all(stage.urls.map(clusterSeenBy));
    return views.every((view) => view.feature_level === newestFeatureLevel);
  });
}

async function restart(stage: Stage, id: string, change: string): Promise<void> {
  stage.note(`restart ${id} with ${change}`);
  await stage.trial.cluster.stop(id);
  await stage.trial.restart([id]);
}

/** Takes a backup, deletes the heritage, and brings it back by its prefix. */
export async function restorePrefix(round: Round, prefix: string): Promise<void> {
  const { stage } = round;
  await round.backUp();
  await request(stage, `delete ${prefix}`, () => stage.client.deletePrefix(prefix));
  stage.note(`restore ${prefix}`);
  await stage.command(() => ["restore", backupPathOf(stage), "--prefix", prefix]);
}

/**
 * Empties the cluster, and restores the latest backup during a fault. A new backup must then have
 * the same values and versions. The processes stay, so that a leak of restores would show.
 */
export async function restoreAll(stage: Stage, latest: Contents): Promise<void> {
  const initials = [...latest.native.keys()].map((key) => key.slice(0, 1));
  for (const prefix of new Set([storedPrefix, ...initials])) {
    await stage.until("the deletion of all keys", () => stage.client.deletePrefix(prefix));
  }
  await request(stage, "delete the namespace", async () => {
    return { isDeleted: await stage.client.namespaces.delete(namespace) };
  });
  stage.note("restore the whole cluster");
  await Promise.all([stage.command(() => ["restore", backupPathOf(stage)]), stage.fault()]);
  await stage.settle();
  const restored = await takeBackup(stage);
  for (const side of ["native", "etcd"] as const) {
    const lasting = (contents: Contents): ReadonlyMap<string, string> =>
      new Map(
        [...contents[side]]
          .filter(([key]) => !key.startsWith("mortal-"))
          .map(([key, { value, version }]) => [key, `${value} in version ${version}`]),
      );
    demand(differences(lasting(latest), lasting(restored)).map((what) => `restore: ${what}`));
  }
}

async function join(stage: Stage, id: string): Promise<void> {
  await stage.alone(async () => {
    stage.note(`${id} joins`);
    await stage.trial.restart([id]);
    stage.note(`${id} is ready`);
    stage.urls.push(stage.urlOf(id));
  });
}

async function remove(stage: Stage, id: string): Promise<void> {
  await stage.alone(async () => stage.urls.splice(stage.urls.indexOf(stage.urlOf(id)), 1));
  await runJob(stage, `remove ${id}`, () => send(stage, "DELETE", `/v1/nodes/${id}`));
  await stage.trial.cluster.stop(id);
  await stage.wipe(id);
}

function request<T>(stage: Stage, what: string, ask: () => Promise<T>): Promise<T> {
  return stage.alone(() => {
    stage.note(what);
    return stage.until(`an answer to "${what}"`, ask);
  });
}

/** Starts a job, and waits until it is done. */
async function runJob(
  stage: Stage,
  what: string,
  start: () => Promise<Pick<ClusterJob, "id">>,
): Promise<void> {
  const { id } = await request(stage, what, start);
  const state = await stage.until(`the end of the job "${what}"`, async () => {
    const job = (await stage.client.cluster.jobs()).find((each) => each.id === id);
    const hasEnded = job?.state === "done" || job?.state === "cancelled";
    return hasEnded ? job.state : Promise.reject(new Error(JSON.stringify(job)));
  });
  demand(state === "done" ? [] : [`the job "${what}" was cancelled`]);
}

/** Sends a request for which the client has no method. */
async function send(stage: Stage, method: string, path: string): Promise<{ id: number }> {
  const response = await fetch(`${stage.elderUrl}${path}?timeout=60s`, { method });
  const text = await response.text();
  demand(response.ok ? [] : [text]);
  return { id: (JSON.parse(text) as { job_id: number }).job_id };
}

async function dataShardsOf(url: string): Promise<readonly number[]> {
  return (await clusterSeenBy(url)).shards.map(({ shard }) => shard).filter(isDataShard);
}
