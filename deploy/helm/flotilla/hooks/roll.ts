import { type Api, bodyOf, type WantedSet } from "./api.ts";
import { type Pace, repeat, type Step } from "./steps.ts";

interface StatefulSet {
  readonly metadata: { readonly generation: number };
  readonly status: {
    readonly observedGeneration?: number;
    readonly updateRevision?: string;
    readonly availableReplicas?: number;
  };
}

interface PodJson {
  readonly metadata: {
    readonly uid: string;
    readonly labels: Readonly<Record<string, string>>;
    readonly deletionTimestamp?: string;
  };
  readonly status: { readonly conditions?: readonly { type: string; status: string }[] };
}

interface Pod {
  readonly name: string;
  readonly uid: string;
  /** Whether it still has to be evicted. */
  readonly isOutdated: boolean;
  readonly isReady: boolean;
}

/**
 * Replaces the outdated pods of a set, and resolves when all are ready. A pod that is ready stops
 * only while all others are ready. Pods that are not ready are replaced together, because the
 * change may be their repair, and none of them becomes ready without a majority.
 */
export function roll(api: Api, namespace: string, set: WantedSet, pace: Pace): Promise<void> {
  const pods = `/api/v1/namespaces/${namespace}/pods`;
  const path = `/apis/apps/v1/namespaces/${namespace}/statefulsets/${set.name}`;
  const names = Array.from({ length: set.count }, (_, at) => `${set.name}-${at}`);
  return repeat(pace, async (): Promise<Step> => {
    const live = bodyOf<StatefulSet>(await api("GET", path));
    if (live === null || live.status.observedGeneration !== live.metadata.generation) {
      return { waitsFor: `the controller of ${set.name}` };
    }
    const { updateRevision = "", availableReplicas = 0 } = live.status;
    const all = await Promise.all(
      names.map(async (name) =>
        podOf(name, bodyOf<PodJson>(await api("GET", `${pods}/${name}`)), updateRevision),
      ),
    );
    const down = all.filter((pod) => !pod.isReady);
    const next = (down.length > 0 ? down : all).findLast((pod) => pod.isOutdated);
    if (next === undefined) {
      const waitsFor = `${down.map((pod) => pod.name).join(", ")} to become ready`;
      return down.length === 0 ? "done" : { waitsFor };
    }
    // This count includes only pods that have been ready for `minReadySeconds`.
    if (next.isReady && availableReplicas < set.count) {
      return { waitsFor: `all pods of ${set.name} to stay ready` };
    }
    return evict(api, pods, next);
  });
}

function podOf(name: string, json: PodJson | null, revision: string): Pod {
  if (json === null || json.metadata.deletionTimestamp !== undefined) {
    return { name, uid: "", isOutdated: false, isReady: false };
  }
  const { metadata, status } = json;
  return {
    name,
    uid: metadata.uid,
    isOutdated: metadata.labels["controller-revision-hash"] !== revision,
    isReady: status.conditions?.find(({ type }) => type === "Ready")?.status === "True",
  };
}

/** Unlike a deletion, an eviction respects the disruption budget. */
async function evict(api: Api, pods: string, { name, uid }: Pod): Promise<Step> {
  const { status, body } = await api("POST", `${pods}/${name}/eviction`, {
    apiVersion: "policy/v1",
    kind: "Eviction",
    metadata: { name },
    deleteOptions: { preconditions: { uid } },
  });
  return status < 300
    ? { did: `Replacing ${name}` }
    : { waitsFor: `the eviction of ${name} (status ${status}: ${body})` };
}
