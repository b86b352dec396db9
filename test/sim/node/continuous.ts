import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import type { Config } from "../../../server/base/config/config.ts";
import { writeBackup } from "../../../storage/backup/write.ts";
import { readBackup } from "../engine/closing.ts";
import { on } from "./going-back.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";
import { streamOf } from "./memory-archive.ts";
import { record } from "../parts/archive.ts";

/** The settings of a node with continuous backup. */
export const continuous = {
  backupTarget: "/backups",
  backupContinuous: true,
  backupSegmentInterval: 200,
} satisfies Partial<Config>;

/** Starts a cluster, and waits for its feature level. */
export async function startAt(
  count: number,
  config: (at: number) => Partial<Config>,
): Promise<ScriptedCluster> {
  const cluster = await ScriptedCluster.start(count, config);
  const isReady = () =>
    cluster.nodes.every(({ router }) => router.featureLevel === newestFeatureLevel);
  await cluster.until(isReady, 9000);
  return cluster;
}

/** Takes the base that continuous backup asks for, and waits until the chain continues it. */
export async function takeBase(cluster: ScriptedCluster, name = "base"): Promise<void> {
  await cluster.until(() => cluster.nodes.some(({ archiver }) => archiver.needsBase()), 9000);
  const records = await on(cluster, "n1", (node) => readBackup(node, new AbortController().signal));
  await writeBackup(cluster.target.below(name), streamOf(records));
  await on(cluster, "n1", (node) => record(node, name));
  await stored(cluster);
}

/** Resolves when the target restores all changes so far. */
export function stored(cluster: ScriptedCluster, node = "n1"): Promise<void> {
  const sinceMs = cluster.time.now;
  return cluster.until(() => {
    const status = cluster.node(node).archiver.status();
    return status?.hasPoint === true && status.ageMs < cluster.time.now - sinceMs - 1;
  }, 9000);
}
