import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { isRingChange, type Reconfiguration } from "../../../cluster/sharding/reconfiguration.ts";
import { isRestoring } from "../../../storage/commands/restore-commands.ts";
import type { Machine } from "../node/machine.ts";
import type { Feature } from "./coverage.ts";
import type { Part } from "./part.ts";
import type { Stage } from "./stage.ts";

/** Samples the features that are states of the cluster. Requests are recorded where they end. */
export function activity(stage: Stage): Part {
  const { machines, coverage, time, network, scenario } = stage;
  let isOn = false;
  const look = (): void => {
    const { meta, restorer } = stage.informed ?? {};
    const runs = (fits: (job: Reconfiguration) => boolean): boolean =>
      meta?.reconfigurations.some((job) => job.state === "running" && fits(job)) === true;
    const joined = machines.find(({ id }) => id === `n${scenario.nodes + 1}`);
    const states: Partial<Record<Feature, boolean>> = {
      joins:
        joined !== undefined &&
        (joined.process?.node.meta.map === null || runs(({ kind }) => kind === "balance")),
      drains: runs(({ kind }) => kind === "drain" || kind === "remove"),
      shards: runs(isRingChange),
      factor: runs(({ kind }) => kind === "resize"),
      readers: machines.some((it) => it.id.startsWith("r") && replicasOf(it).length > 0),
      restore: isRestoring(restorer?.mark ?? null),
      upgrade: scenario.oldNodes > 0 && (meta?.map?.featureLevel ?? Infinity) < newestFeatureLevel,
      crashes: machines.some(({ process }) => process?.loop.isPaused ?? true),
      partitions: network.cuts.length > 0,
      "full disks": machines.some(({ space, disk }) => space !== "ok" || disk.isFull),
      damage: machines.some(
        (it) => it.isDamaged && replicasOf(it).some(({ raft }) => raft.isQuarantined),
      ),
    };
    for (const [feature, isActive] of Object.entries(states)) {
      coverage.sample(feature as Feature, isActive, time.now);
    }
  };
  // The checks at the end do not count.
  return {
    disturb: () => (isOn = true),
    stop: () => void (isOn = false),
    look: () => isOn && look(),
  };
}

function replicasOf({ process }: Machine) {
  return [...(process?.node.multiRaft.replicas() ?? [])];
}
