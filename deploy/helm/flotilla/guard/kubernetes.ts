import { type Api, bodyOf, successOf } from "./api.ts";

/** The names of the pod in which the guard runs. */
export interface PodIdentity {
  readonly namespace: string;
  /** The StatefulSet of the voters. A reader's pod belongs to another set. */
  readonly voters: string;
  readonly pod: string;
}

/** A pod of the release. */
export interface Pod {
  readonly name: string;
  readonly uid: string;
  /** Identifies one run of the node's container. */
  readonly run: string;
  readonly isReady: boolean;
  /** Whether it finds no machine, or a container crashes or cannot be started. */
  readonly isFailing: boolean;
  /** The time at which its readiness last changed, or its node started if that is later. */
  readonly changedMs: number;
  /** Whether its replacement would get other settings or another image. */
  readonly isOutdated: boolean;
  /** The time at which its grace period ends. Null unless it is being deleted. */
  readonly endMs: number | null;
}

/** The state of the release at one moment. */
export interface ReleaseState {
  /** Whether all pods are meant to stop. */
  readonly isEnding: boolean;
  /** Whether the StatefulSet has become too small for this pod. */
  readonly isSurplus: boolean;
  /** Whether a pod of this name has begun a drain that was not taken back. */
  readonly hasBegunDrain: boolean;
  readonly own: Pod | null;
  /** The other voters by name, with null for a pod that should exist and does not. */
  readonly others: ReadonlyMap<string, Pod | null>;
  /** The other pods that have got their turn to stop, and have not started again. */
  readonly stopping: readonly string[];
  /** The version of the list of turns. */
  readonly version: string;
}

interface Metadata {
  readonly uid: string;
  readonly generation?: number;
  readonly resourceVersion: string;
  readonly labels?: Readonly<Record<string, string>>;
  readonly creationTimestamp: string;
  readonly deletionTimestamp?: string;
}

interface Container {
  readonly name: string;
  readonly containerID?: string;
  readonly state?: {
    readonly waiting?: { readonly reason?: string };
    readonly running?: { readonly startedAt?: string };
  };
}

interface Resource {
  readonly metadata: Metadata;
  readonly data?: Readonly<Record<string, string>>;
  readonly spec?: {
    readonly replicas?: number;
    readonly updateStrategy?: { readonly rollingUpdate?: { readonly partition?: number } };
  };
  readonly status?: {
    readonly observedGeneration?: number;
    readonly updateRevision?: string;
    readonly conditions?: readonly Readonly<
      Record<"type" | "status" | "lastTransitionTime", string>
    >[];
    readonly initContainerStatuses?: readonly Container[];
    readonly containerStatuses?: readonly Container[];
  };
}

/** The reasons for which containers wait during every start. */
const usualWaits = ["ContainerCreating", "PodInitializing"];
const drainSuffix = ".drain";

/** Returns the name of a pod's StatefulSet. */
export function setOf(pod: string): string {
  return pod.slice(0, pod.lastIndexOf("-"));
}

/** Returns the number of a pod in its StatefulSet. */
export function ordinalOf(pod: string): number {
  return Number(pod.slice(pod.lastIndexOf("-") + 1));
}

/** The requests of one pod to the API of Kubernetes. */
export class Kubernetes {
  readonly #api: Api;
  readonly #identity: PodIdentity;
  readonly #core: string;
  /**
   * A ConfigMap. The entry POD has the unique id that the pod had when it last got its turn to
   * stop, or its run if only the container stopped. POD.drain says that it has begun a drain.
   */
  readonly #turns: string;

  constructor(api: Api, identity: PodIdentity) {
    this.#api = api;
    this.#identity = identity;
    this.#core = `/api/v1/namespaces/${identity.namespace}`;
    this.#turns = `${this.#core}/configmaps/${identity.voters}-turns`;
  }

  /** Reads the state of the release. */
  async readRelease(): Promise<ReleaseState> {
    const { namespace, voters, pod } = this.#identity;
    const sets = `/apis/apps/v1/namespaces/${namespace}/statefulsets`;
    const main = await this.#get(`${sets}/${voters}`);
    // Kubernetes deletes the pods of a namespace first, and only then its other objects.
    const count = isLive(await this.#get(this.#core)) ? countOf(main) : 0;
    if (count === 0) {
      const nothing = { own: null, others: new Map(), stopping: [], version: "" };
      return { isEnding: true, isSurplus: false, hasBegunDrain: false, ...nothing };
    }
    const set = setOf(pod) === voters ? main : await this.#get(`${sets}/${setOf(pod)}`);
    const { data: turns = {}, metadata } = successOf<Resource>(await this.#api("GET", this.#turns));
    const wanted = Array.from({ length: count }, (_, at) => `${voters}-${at}`);
    const named = Object.keys(turns).filter((key) => !key.endsWith(drainSuffix));
    const others = new Map<string, Pod | null>();
    for (const name of new Set([...wanted, ...named])) {
      const other = name === pod ? null : await this.#pod(name, main);
      if (name !== pod && (other !== null || wanted.includes(name))) {
        others.set(name, other);
      }
    }
    return {
      isEnding: false,
      isSurplus: ordinalOf(pod) >= countOf(set),
      hasBegunDrain: pod + drainSuffix in turns,
      own: await this.#pod(pod, set),
      others,
      stopping: named.filter((name) =>
        [others.get(name)?.uid, others.get(name)?.run].includes(turns[name]),
      ),
      version: metadata.resourceVersion,
    };
  }

  /** Records that a pod stops. Resolves to false if the list has changed since `version`. */
  takeTurn({ name, uid, run, endMs }: Pod, version?: string): Promise<boolean> {
    return this.#record({ [name]: endMs === null ? run : uid }, version);
  }

  /** Records that this pod begins a drain, so that a later pod can take it back. */
  async recordDrain(): Promise<void> {
    if (!(await this.#record({ [this.#identity.pod + drainSuffix]: "begun" }))) {
      throw new Error("the drain could not be recorded");
    }
  }

  /** Deletes that record. Resolves to false if the list has changed since `version`. */
  forgetDrain(version: string): Promise<boolean> {
    return this.#record({ [this.#identity.pod + drainSuffix]: null }, version);
  }

  /** Lets the StatefulSet replace a pod. The disruption budget and its own guard apply. */
  async evict({ name, uid }: Pod): Promise<void> {
    const answer = await this.#api("POST", `${this.#core}/pods/${name}/eviction`, {
      apiVersion: "policy/v1",
      kind: "Eviction",
      metadata: { name },
      deleteOptions: { preconditions: { uid } },
    });
    successOf(answer);
  }

  /** Adds an event to this pod, which `kubectl describe` shows. Ignores failures. */
  async report(own: Pod | null, message: string, nowMs: number): Promise<void> {
    const { namespace, pod: name } = this.#identity;
    const time = new Date(nowMs).toISOString();
    await this.#api("POST", `${this.#core}/events`, {
      metadata: { generateName: `${name}.guard-` },
      involvedObject: { apiVersion: "v1", kind: "Pod", namespace, name, uid: own?.uid },
      source: { component: "flotilla-guard" },
      type: "Normal",
      reason: "Guard",
      message,
      firstTimestamp: time,
      lastTimestamp: time,
    }).catch(() => {});
  }

  async #record(data: object, resourceVersion?: string): Promise<boolean> {
    const metadata = resourceVersion === undefined ? {} : { resourceVersion };
    const answer = await this.#api("PATCH", this.#turns, { metadata, data });
    return answer.status !== 409 && successOf(answer) !== null;
  }

  async #get(path: string): Promise<Resource | null> {
    return bodyOf<Resource>(await this.#api("GET", path));
  }

  async #pod(name: string, set: Resource | null): Promise<Pod | null> {
    const pod = await this.#get(`${this.#core}/pods/${name}`);
    if (pod === null) {
      return null;
    }
    const { uid, labels, creationTimestamp, deletionTimestamp } = pod.metadata;
    const ready = pod.status?.conditions?.find(({ type }) => type === "Ready");
    const isOutdated =
      set?.status?.observedGeneration === set?.metadata.generation &&
      set?.status?.updateRevision !== labels?.["controller-revision-hash"] &&
      ordinalOf(name) >= (set?.spec?.updateStrategy?.rollingUpdate?.partition ?? 0);
    const endMs = deletionTimestamp === undefined ? null : Date.parse(deletionTimestamp);
    const { initContainerStatuses = [], containerStatuses = [] } = pod.status ?? {};
    const placed = pod.status?.conditions?.find(({ type }) => type === "PodScheduled");
    const isFailing =
      placed?.status === "False" ||
      [...initContainerStatuses, ...containerStatuses].some(
        ({ state }) =>
          state?.waiting?.reason !== undefined && !usualWaits.includes(state.waiting.reason),
      );
    const node = containerStatuses.find((each) => each.name === "flotilla");
    const times = [ready?.lastTransitionTime, node?.state?.running?.startedAt];
    const changedMs = Math.max(...times.map((time) => Date.parse(time ?? creationTimestamp)));
    const run = `${uid} ${node?.containerID ?? ""}`;
    const isReady = ready?.status === "True";
    return { name, uid, run, isReady, isFailing, changedMs, isOutdated, endMs };
  }
}

function isLive(object: Resource | null): boolean {
  return object !== null && object.metadata.deletionTimestamp === undefined;
}

function countOf(set: Resource | null): number {
  return isLive(set) ? (set?.spec?.replicas ?? 0) : 0;
}
