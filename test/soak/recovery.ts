import { randomUUID } from "node:crypto";
import { setTimeout as delay } from "node:timers/promises";
import { Flotilla, type RecoveryPlan } from "../../client/index.ts";
import { jumpMin } from "../../cluster/jumps.ts";
import { Ring } from "../../cluster/sharding/ring.ts";
import type { ShardId } from "../../cluster/types.ts";
import { getJson } from "../support/cluster-view.ts";
import { limits } from "../support/limits.ts";
import { adminToken } from "./access.ts";
import { heritageEntries, putAll } from "./contents.ts";
import type { Loss } from "./loss.ts";
import { removeSurplusShards } from "./operations.ts";
import type { Round } from "./round.ts";
import { elder, namespace, type Stage } from "./stage.ts";
import { timeoutMs } from "./workloads.ts";

/**
 * Loses all nodes but the elder while clients work, recovers, and replaces the lost nodes. Tells
 * the round which loss the plan has announced.
 *
 * @param movesArcs whether a shard is being added at the moment of the loss
 */
export async function loseAndRecover(round: Round, movesArcs: boolean): Promise<void> {
  const { stage, workloads } = round;
  const lost = stage.trial.ids.filter((id) => id !== elder);
  await stage.settle();
  await loseNodes(stage, lost, movesArcs);
  const atMs = performance.now();
  const ticks = { native: workloads.native.tick(), etcd: workloads.etcd.tick() };
  const { largeKey } = workloads;
  workloads.renewKeys();
  // No client may still wait for a transaction on the old keys, which it could see half applied.
  await delay(timeoutMs + 500);
  const rings = [await ringOf(stage)];
  const namespaceRevision = await namespaceRevisionOf(stage);
  const plan = await recover(stage);
  rings.push(await ringOf(stage));

  const kept = new Map(plan.shards.map((it) => [it.shard, Number(it.survivor?.revision ?? 0)]));
  plan.lostKeys.forEach(({ shard }) => kept.set(shard, 0));
  const keptUpTo = (key: string): number =>
    Math.min(...rings.map((ring) => kept.get(ring.shardOf(Buffer.from(key))) ?? Infinity));
  const native: Loss = {
    tick: ticks.native,
    atMs,
    keptUpTo,
    gap: Math.max(...plan.shards.map((it) => Number(it.survivor?.revision ?? 0))) + jumpMin / 2,
  };
  // The plan names no revision for a namespace, but promises all that the survivor has received.
  const etcd = { keptUpTo: () => namespaceRevision, gap: namespaceRevision + jumpMin / 2 };
  round.loss = { native, etcd: { ...etcd, tick: ticks.etcd, atMs } };

  // A large value has chunks on all shards. The manual says to delete one that may have lost some.
  const owners = rings.flatMap((ring) => [...ring.shares()].filter(([, share]) => share > 0));
  const keptByAll = Math.min(...owners.map(([shard]) => kept.get(shard) ?? Infinity));
  const isInDoubt = workloads.native
    .of(largeKey)
    .some(
      ({ output }) => output === null || (output.type === "written" && output.revision > keptByAll),
    );
  if (isInDoubt) {
    await workloads.writeSurely(largeKey, { type: "delete", condition: null });
  }
  // The plan announces the loss of older keys separately. Their chunks can be in any shard.
  const mayBeLost = (key: string): boolean =>
    plan.lostKeys.some(({ shard }) => rings.some((it) => it.shardOf(Buffer.from(key)) === shard));
  if (plan.lostKeys.length > 0) {
    await putAll(
      stage,
      heritageEntries.filter(([key], at) => at === 0 || mayBeLost(key)),
    );
    await stage.stored.load(mayBeLost);
  }
  for (const id of lost) {
    await stage.wipe(id);
  }
  stage.note(`${lost.join(", ")} return with empty directories`);
  await stage.trial.restart(lost);
  await stage.settle();
  await removeSurplusShards(stage);
}

/** Cuts the elder off for a moment, so that it misses acknowledged writes, and kills the others. */
async function loseNodes(stage: Stage, lost: readonly string[], movesArcs: boolean): Promise<void> {
  const { trial, random, client } = stage;
  if (movesArcs) {
    stage.note("add a shard");
    const options = { idempotencyKey: randomUUID() };
    await stage.until("the job that adds a shard", () => client.cluster.addShards(1, options));
    await delay(random.between(0, 2000));
  }
  const aloneMs = random.pick([0, 2000, 5000]);
  stage.note(`${elder} is cut off for ${aloneMs} ms, and then ${lost.join(", ")} are lost`);
  for (const id of lost) {
    trial.network?.change(id, elder, { isCut: true });
    trial.network?.change(elder, id, { isCut: true });
  }
  await delay(aloneMs);
  await Promise.all(lost.map((id) => trial.cluster.kill(id)));
  // Otherwise the proxies would still deliver the messages that they have held back.
  trial.network?.cutConnections(elder);
  trial.network?.heal();
}

/** Makes a plan and applies it. Makes a new plan if the survivor's log has changed in between. */
async function recover(stage: Stage): Promise<RecoveryPlan> {
  await using client = new Flotilla({
    endpoints: stage.elderUrl,
    token: adminToken,
    timeout: limits.settleMs,
  });
  let plan: RecoveryPlan | null = null;
  return await stage.until("the recovery", async () => {
    const current = (plan ??= await client.planRecovery());
    const empty = current.shards.filter((it) => it.survivor === null).map(({ shard }) => shard);
    try {
      const halfLoaded = current.shards.filter((it) => it.isHalfLoaded).map(({ shard }) => shard);
      await client.applyRecovery(current.planId ?? "", { empty, halfLoaded });
    } catch (error) {
      plan = current.planId === null || /has changed since/.test(String(error)) ? null : plan;
      throw error;
    }
    for (const { shard, mayLose } of [...current.shards, ...current.lostKeys]) {
      stage.note(`recovered shard ${shard}, which may lose: ${mayLose}`);
    }
    return current;
  });
}

async function ringOf(stage: Stage): Promise<Ring> {
  const { shards } = await stage.until("the elder's ring", () =>
    getJson<{ shards: { shard: ShardId; tokens: number[] }[] }>(
      `${stage.elderUrl}/v1/cluster/tokens`,
    ),
  );
  return new Ring({
    shards: shards.map(({ shard, tokens }) => ({ id: shard, weight: 1, tokens })),
  });
}

function namespaceRevisionOf(stage: Stage): Promise<number> {
  const line = new RegExp(`^flotilla_namespace_revision\\{name="${namespace}"\\} (.+)$`, "m");
  return stage.until("the elder's revision of the namespace", async () => {
    const found = line.exec(await (await fetch(`${stage.elderUrl}/metrics`)).text());
    return found && Number(found[1]);
  });
}
