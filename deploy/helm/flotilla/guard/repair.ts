import { successOf } from "./api.ts";
import { Kubernetes, type ReleaseState } from "./kubernetes.ts";
import { failuresOf, pauses, type World } from "./world.ts";

/** Time for which a pod whose containers do not fail may be unready, as during a start. */
const startMs = 300_000;
const pausesPerRound = 5;
/** Failed rounds after which the program ends if its node works, and frees its memory. */
const failedRoundsMax = 120;

/**
 * Runs until the pod is ready, and then takes back a drain that an earlier pod began. While no
 * pod is ready, it replaces the broken ones: a rolling update would wait for this pod, which
 * needs a majority. Call this when the node has run for a while.
 */
export async function afterStart(world: World): Promise<void> {
  const kubernetes = new Kubernetes(world.kubernetes, world.identity);
  let lastLine = "";
  for (let failedRounds = 0; ; await pauses(world, pausesPerRound)) {
    try {
      if (await startRound(world, kubernetes)) {
        return;
      }
    } catch (error) {
      const line = `The repairs after the start failed (${String(error)})`;
      failedRounds += 1;
      if (failedRounds >= failedRoundsMax && (await failuresOf(world)).length === 0) {
        world.log(`${line}. Giving up: see \`flotilla status\``);
        return;
      }
      if (line !== lastLine) {
        world.log(`${line}. Trying again`);
      }
      lastLine = line;
    }
  }
}

/** Resolves to true if nothing is left to do. */
async function startRound(world: World, kubernetes: Kubernetes): Promise<boolean> {
  const release = await kubernetes.readRelease();
  const { own, others } = release;
  if (own === null || own.endMs !== null || release.isSurplus) {
    return true;
  }
  if (own.isReady) {
    return undrain(world, kubernetes, release);
  }
  const hasOpened = !(await failuresOf(world)).some((it) => it === "directory" || it === "answer");
  if (hasOpened && !own.isOutdated && ![...others.values()].some((pod) => pod?.isReady)) {
    await replaceBroken(world, kubernetes, release);
  }
  return false;
}

/** Takes back the drain that a guard began, if any. Resolves to false if its record remains. */
export async function undrain(
  world: World,
  kubernetes: Kubernetes,
  release: ReleaseState,
): Promise<boolean> {
  if (!release.hasBegunDrain) {
    return true;
  }
  successOf(await world.node("POST", `/v1/nodes/${world.identity.pod}/undrain`));
  world.log("The node may have replicas, because its pod is wanted again");
  return kubernetes.forgetDrain(release.version);
}

/** Evicts outdated pods that are broken, which a rolling update might never reach. */
export async function replaceBroken(
  world: World,
  kubernetes: Kubernetes,
  { own, others }: ReleaseState,
): Promise<void> {
  for (const pod of others.values()) {
    if (pod === null || !pod.isOutdated || pod.isReady || pod.endMs !== null) {
      continue;
    }
    if (pod.isFailing || world.now() - pod.changedMs >= startMs) {
      await kubernetes.evict(pod);
      const line = `Replacing ${pod.name}, which is outdated and broken`;
      world.log(line);
      await kubernetes.report(own, line, world.now());
    }
  }
}
