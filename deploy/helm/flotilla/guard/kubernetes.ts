import { type Api, bodyOf, successOf } from "./api.ts";

/** The names of the pod in which the guard runs. */
export interface Place {
  readonly namespace: string;
  /** The StatefulSet of the voters. A reader's pod belongs to another set. */
  readonly voters: string;
  readonly pod: string;
}

/** A pod of the release. */
export interface Pod {
  readonly name: string;
  readonly uid: string;
  readonly isReady: boolean;
  /** Whether its replacement would get other settings or another image. */
  readonly isOutdated: boolean;
  /** The time at which its grace period ends. Null unless it is being deleted. */
  readonly endMs: number | null;
}

/** The state of the release at one moment. */
export interface View {
  /** Whether all pods are meant to stop. */
  readonly isEnding: boolean;
  /** Whether the StatefulSet has become too small for this pod. */
  readonly isSurplus: boolean;
  readonly own: Pod | null;
  /** The other voters by name, with null for a pod that should exist and does not. */
  readonly others: ReadonlyMap<string, Pod | null>;
  /** The other pods that have got their turn to stop, and still exist. */
  readonly stopping: readonly string[];
  /** The version of the list of turns. */
  readonly version: string;
}

interface Metadata {
  readonly uid: string;
  readonly generation?: number;
  readonly resourceVersion: string;
  readonly labels?: Readonly<Record<string, string>>;
  readonly deletionTimestamp?: string;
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
    readonly conditions?: readonly { readonly type: string; readonly status: string }[];
  };
}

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
  readonly #place: Place;
  readonly #core: string;
  /** A ConfigMap with the unique id that each pod had when it last got its turn to stop. */
  readonly #turns: string;

  constructor(api: Api, place: Place) {
    this.#api = api;
    this.#place = place;
    this.#core = `/api/v1/namespaces/${place.namespace}`;
    this.#turns = `${this.#core}/configmaps/${place.voters}-turns`;
  }

  /** Reads the state of the release. */
  async look(): Promise<View> {
    const { namespace, voters, pod } = this.#place;
    const sets = `/apis/apps/v1/namespaces/${namespace}/statefulsets`;
    const main = await this.#get(`${sets}/${voters}`);
    // Kubernetes deletes the pods of a namespace first, and only then its other objects.
    const count = isLive(await this.#get(this.#core)) ? countOf(main) : 0;
    if (count === 0) {
      const nothing = { own: null, others: new Map(), stopping: [], version: "" };
      return { isEnding: true, isSurplus: false, ...nothing };
    }
    const set = setOf(pod) === voters ? main : await this.#get(`${sets}/${setOf(pod)}`);
    const { data: turns = {}, metadata } = successOf<Resource>(await this.#api("GET", this.#turns));
    const wanted = Array.from({ length: count }, (_, at) => `${voters}-${at}`);
    const others = new Map<string, Pod | null>();
    for (const name of new Set([...wanted, ...Object.keys(turns)])) {
      const other = name === pod ? null : await this.#pod(name, main);
      if (name !== pod && (other !== null || wanted.includes(name))) {
        others.set(name, other);
      }
    }
    return {
      isEnding: false,
      isSurplus: ordinalOf(pod) >= countOf(set),
      own: await this.#pod(pod, set),
      others,
      stopping: Object.keys(turns).filter((name) => others.get(name)?.uid === turns[name]),
      version: metadata.resourceVersion,
    };
  }

  /** Records that a pod stops now. Resolves to false if another has done so since `version`. */
  async takeTurn({ name, uid }: Pod, version: string): Promise<boolean> {
    const change = { metadata: { resourceVersion: version }, data: { [name]: uid } };
    const answer = await this.#api("PATCH", this.#turns, change);
    return answer.status !== 409 && successOf(answer) !== null;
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

  /** Adds an event to this pod, which `kubectl describe` shows. */
  async report(uid: string, message: string, nowMs: number): Promise<void> {
    const { namespace, pod: name } = this.#place;
    const time = new Date(nowMs).toISOString();
    await this.#api("POST", `${this.#core}/events`, {
      metadata: { generateName: `${name}.guard-` },
      involvedObject: { apiVersion: "v1", kind: "Pod", namespace, name, uid },
      source: { component: "flotilla-guard" },
      type: "Normal",
      reason: "Guard",
      message,
      firstTimestamp: time,
      lastTimestamp: time,
    });
  }

  async #get(path: string): Promise<Resource | null> {
    return bodyOf<Resource>(await this.#api("GET", path));
  }

  async #pod(name: string, set: Resource | null): Promise<Pod | null> {
    const pod = await this.#get(`${this.#core}/pods/${name}`);
    if (pod === null) {
      return null;
    }
    const { uid, labels, deletionTimestamp } = pod.metadata;
    const ready = pod.status?.conditions?.find(({ type }) => type === "Ready");
    const isOutdated =
      set?.status?.observedGeneration === set?.metadata.generation &&
      set?.status?.updateRevision !== labels?.["controller-revision-hash"] &&
      ordinalOf(name) >= (set?.spec?.updateStrategy?.rollingUpdate?.partition ?? 0);
    const endMs = deletionTimestamp === undefined ? null : Date.parse(deletionTimestamp);
    return { name, uid, isReady: ready?.status === "True", isOutdated, endMs };
  }
}

function isLive(object: Resource | null): boolean {
  return object !== null && object.metadata.deletionTimestamp === undefined;
}

function countOf(set: Resource | null): number {
  return isLive(set) ? (set?.spec?.replicas ?? 0) : 0;
}
