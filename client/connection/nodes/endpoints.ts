import {
  type ClusterBody,
  clusterBodyOf,
  type NodeBody,
} from "../../../cluster/health/cluster-body.ts";
import type { Ring } from "../../../cluster/sharding/ring.ts";
import { now } from "../../base/time.ts";
import { ConnectError } from "../transport/transport.ts";
import { paths, ringOf, type Document } from "../http/wire.ts";

/** Time for which a node is avoided after it did not answer. */
const avoidMs = 2000;
/** Minimum time between two requests for the state of the cluster. */
const learnMsMin = 500;
/**
 * After such a request, the next one waits up to this multiple of the time until the first answer.
 * Otherwise every timeout would add load to a cluster that is slow because of its load.
 */
const learnPauseFactor = 16;
/**
 * Number of answers after which the client learns the state of the cluster. A program that makes
 * only one call, such as a command, does not need to know the state.
 */
const answersBeforeLearning = 2;
/**
 * That number after a slow answer, if the client has no zone and enough addresses to fail over. The
 * cluster is then probably busy with a crowd, and learning would cost it more than a few calls.
 */
const answersBeforeLearningIfSlow = 16;
/** Interval at which a client with a watch or a claim looks for nodes that it does not know. */
const discoverMs = 30_000;
/**
 * Time for which a reader, or a node in the client's zone, is avoided after a timeout. Unlike a
 * leader, it gets no successor.
 */
const avoidNearMs = 30_000;

/** An address of a node that the client can reach. */
export interface Endpoint {
  readonly url: string;
  /** Id of the node at this address. Null until it is known. */
  nodeId: string | null;
  avoidUntilMs: number;
  /** Whether the program has named this address. The client has learned the others. */
  readonly isGiven: boolean;
  /** Id of the cluster at this address. Null until it is known. */
  clusterId: string | null;
  /** Whether that cluster is closed, because another one takes over. */
  isClosed: boolean;
}

/** The description of a cluster, with the address that it came from. */
interface Sighting {
  readonly view: ClusterBody;
  readonly endpoint: Endpoint;
}

/** Asks the node at an address for a JSON document. Rejects if the node does not answer soon. */
export type AskNode = (url: string, path: string) => Promise<Document>;

/**
 * The addresses of the cluster's nodes, and the leaders of its shards. Requests go to the leader of
 * their key, because every other node would only forward them. Any node can answer any request, so
 * outdated or missing addresses cost time but cause no errors.
 *
 * Nodes advertise their addresses, but these may be out of reach, for example inside a container
 * network. An advertised address is used only after the right node has answered there.
 *
 * The given addresses decide which cluster is meant, because their names may move to another one.
 * When they do, the client forgets the addresses that it has learned. An address that the program
 * has not named may pass to a stranger, so it serves only the cluster that is meant.
 */
export class Endpoints {
  readonly #ask: AskNode;
  #endpoints: Endpoint[];
  /** Whether any address is closed. */
  #hasClosed = false;
  readonly #leaders = new Map<number, string>();
  #first: Endpoint;
  /** Whether a search has found the first address, instead of the program naming it. */
  #isFound = false;
  /** Id of the cluster that the client works with. Null until it is known. */
  #clusterId: string | null = null;
  /** Addresses at which nodes may answer that do not advertise them. */
  #guesses: readonly string[] = [];
  /** Ids of the nodes with the role `reader`. */
  #readers: ReadonlySet<string | null> = new Set();
  readonly #zone: string | undefined;
  /** Decides which node of the zone this client uses first, so that clients spread over them. */
  readonly #share = Math.random();
  /** Ids of the working nodes in `#zone`, in the order in which this client uses them. */
  #neighbors: readonly string[] = [];
  /** Ids of those with a replica, for each shard. */
  #nearReplicas: ReadonlyMap<number, readonly string[]> = new Map();
  #current: Endpoint;
  #ring: Ring | null = null;
  #answers = 0;
  #answersBeforeLearning = answersBeforeLearning;
  /** Earliest time of the next `learn` in the background. Null before the first one. */
  #nextLearnMs: number | null = null;
  #isLearning = false;
  /** Whether the clusters at the addresses may have changed since the last `learn` has begun. */
  #isOutdated = false;
  /** The latest description of the cluster, with the address that it came from. */
  #seen: { readonly view: ClusterBody; readonly url: string; readonly atMs: number } | null = null;
  /** Resolves when the latest `learn` has the description of the cluster, or has failed. */
  #seeing: Promise<unknown> = Promise.resolve();

  /** With a zone, resolves when the `learn` that first saw the cluster has ended. */
  #firstLearning: Promise<unknown> | null = null;

  constructor(urls: readonly string[], ask: AskNode, zone?: string) {
    this.#zone = zone || undefined;
    this.#ask = ask;
    const given = urls.filter((url) => url.trim() !== "");
    this.#endpoints = [...new Set(given.map(normalUrl))].map((url) => endpointAt(url, true));
    const [first] = this.#endpoints;
    if (first === undefined) {
      throw new TypeError("a client needs the address of at least one node");
    }
    this.#first = first;
    this.#current = first;
  }

  /**
   * Replaces the given addresses, at which no request may have arrived, by one that a search has
   * found. It leads only to the present cluster or its successor, until all nodes of the present
   * one are gone. Each of `guesses` is used like an advertised address: only after a node of the
   * same cluster has answered there.
   */
  startAt(url: string, guesses: readonly string[]): void {
    this.#first = endpointAt(url, true);
    this.#current = this.#first;
    this.#endpoints = [this.#first];
    this.#guesses = guesses;
    this.#isFound = true;
  }

  /** Whether any node has answered this client. */
  get hasAnswered(): boolean {
    return this.#answers > 0 || this.#seen !== null;
  }

  /** The addresses that are known to work, the given ones first. */
  get urls(): readonly string[] {
    return this.#endpoints.map(({ url }) => url);
  }

  /**
   * Returns the best address for a request: the leader of the key, otherwise the address that has
   * answered last. Prefers addresses that are not in `tried`.
   *
   * @param isLocal whether any replica can answer by itself. Then a replica in the client's zone
   *   is best. Next, if the first given address is a reader, it counts as nearer than the leader.
   */
  choose(key: Uint8Array | null, tried: ReadonlySet<Endpoint>, isLocal = false): Endpoint {
    const leader = key === null ? null : this.#leaderOf(key);
    const timeMs = now();
    const near = isLocal
      ? this.#inZone(key).find((each) => !tried.has(each) && each.avoidUntilMs <= timeMs)
      : undefined;
    const best =
      near ??
      (isLocal && this.#readers.has(this.#first.nodeId) ? this.#first : leader) ??
      this.#current;
    const isFit = (each: Endpoint): boolean =>
      !tried.has(each) && each.avoidUntilMs <= timeMs && !each.isClosed;
    if (isFit(best)) {
      return best;
    }
    // Of closed addresses, the given ones stay first: only they can lead to the next cluster.
    const rankOf = (each: Endpoint): number =>
      each.isClosed ? Math.max(each.avoidUntilMs, timeMs) : each.avoidUntilMs;
    const others = [...this.#endpoints].sort((a, b) => rankOf(a) - rankOf(b));
    const usable = [leader, this.#current, ...others].filter((each) => each !== null);
    return (
      usable.find(isFit) ?? others.find((each) => !tried.has(each)) ?? others[0] ?? this.#current
    );
  }

  /** Returns whether the cluster at an address has said that it is closed. */
  isClosed(url: string): boolean {
    return this.#endpoints.some((each) => each.url === url && each.isClosed);
  }

  /** Returns the id of the only cluster that may serve a URL, or null if any cluster may. */
  clusterFor(requestUrl: string): string | null {
    const endpoint = this.#at(requestUrl);
    if (endpoint?.isGiven === true) {
      return (this.#isFound && this.#clusterId) || null;
    }
    return endpoint?.clusterId || null;
  }

  /** Records that another cluster than that of `clusterFor` has refused a request. */
  metStranger(): void {
    this.#learn();
  }

  #at(requestUrl: string): Endpoint | undefined {
    const matching = this.#endpoints.filter(
      ({ url }) => requestUrl[url.length] === "/" && requestUrl.startsWith(url),
    );
    // The path of one address may begin with that of another.
    return matching.sort((a, b) => b.url.length - a.url.length)[0];
  }

  /** Records whether the answer to the request for a URL has come from a closed cluster. */
  heard(requestUrl: string, isClosed: boolean): void {
    if (!isClosed && !this.#hasClosed) {
      return;
    }
    const endpoint = this.#at(requestUrl);
    if (endpoint === undefined) {
      return;
    }
    const wasClosed = this.#endpoints.some((it) => it.isClosed && (it === endpoint || !it.isGiven));
    endpoint.isClosed = isClosed;
    if (isClosed) {
      // Its other nodes may not know yet.
      this.#markLearned(endpoint.clusterId, true);
    } else if (wasClosed) {
      // Either an undo has opened the cluster, or a name leads to another one.
      this.#isOutdated = true;
      this.#learn();
    }
    this.#hasClosed = this.#endpoints.some((each) => each.isClosed);
  }

  #markLearned(clusterId: string | null, isClosed: boolean): void {
    const learned = this.#endpoints.filter((each) => !each.isGiven && each.clusterId === clusterId);
    learned.forEach((each) => (each.isClosed = isClosed));
  }

  /** Returns the shard that probably has a key. Null until the client has learned the ring. */
  shardOf(key: Uint8Array): number | null {
    return this.#ring?.shardOf(key) ?? null;
  }

  /** Records an answer. `shard` and `servedBy` are null if the answer does not contain them. */
  answered(
    endpoint: Endpoint,
    about: {
      readonly key: Uint8Array | null;
      readonly isWrite: boolean;
      readonly shard: number | null;
      readonly servedBy: string | null;
    },
  ): void {
    const { key, isWrite, shard, servedBy } = about;
    endpoint.avoidUntilMs = 0;
    if (this.#current.avoidUntilMs > 0 || (this.#current.isClosed && !endpoint.isClosed)) {
      this.#current = endpoint;
    }
    if (shard !== null && servedBy !== null && isWrite) {
      this.#leaders.set(shard, servedBy);
    }
    this.#answers++;
    const isOutdated =
      (key !== null &&
        shard !== null &&
        this.#ring !== null &&
        this.#ring.shardOf(key) !== shard) ||
      (servedBy !== null && this.#nextLearnMs !== null && this.#of(servedBy) === null);
    if (this.#answers === this.#answersBeforeLearning || isOutdated || this.#isOutdated) {
      this.#learn();
    }
  }

  /** Records that the answer to a short request has taken long. Call it before `answered`. */
  answeredSlowly(): void {
    const canWait = this.#endpoints.length >= 3 && this.#zone === undefined;
    if (canWait && this.#answers < answersBeforeLearning) {
      this.#answersBeforeLearning = answersBeforeLearningIfSlow;
    }
  }

  /** Makes a node the first choice for requests without a key, because it is known to work. */
  prefer(url: string, view: ClusterBody): void {
    const known = this.#endpoints.find((each) => each.url === url);
    this.#current = known ?? endpointAt(url, false);
    this.#current.nodeId = view.node_id;
    this.#current.clusterId ??= view.cluster_id;
    this.#clusterId ||= view.cluster_id;
    this.#current.avoidUntilMs = 0;
    if (known === undefined) {
      this.#endpoints.push(this.#current);
    }
  }

  /**
   * Records that a node has not answered, or could not serve a request. After a timeout, looks for
   * a node that answers, because a call has no time to wait for many silent nodes in turn.
   */
  failed(endpoint: Endpoint, isTimeout = false): void {
    const { nodeId } = endpoint;
    const isNear = this.#readers.has(nodeId) || this.#neighbors.some((id) => id === nodeId);
    endpoint.avoidUntilMs = now() + (isTimeout && isNear ? avoidNearMs : avoidMs);
    if (isTimeout || this.#answers >= answersBeforeLearning || this.#seen !== null) {
      this.#learn();
    }
  }

  /**
   * Learns the addresses of the other nodes unless it has done so recently. Watches and claims call
   * this at their start and from time to time, because they must outlive the node that they use.
   * Resolves when a node has named the others, or when none has answered. Never rejects.
   */
  async discover(): Promise<void> {
    // A node that is starting does not know the others yet.
    const seen = this.#seen?.view.nodes.length === 0 ? null : this.#seen;
    if (seen === null || this.#isOutdated || now() - seen.atMs > discoverMs) {
      this.#learn();
    }
    if (this.#seen === null) {
      await this.#seeing;
    }
    // A watch stays on its node, so it needs the addresses of the zone before it starts.
    await this.#firstLearning;
  }

  /** Returns the addresses in the client's zone that have a replica of the key, or all of them. */
  #inZone(key: Uint8Array | null): readonly Endpoint[] {
    if (this.#zone === undefined) {
      return [];
    }
    // Nodes of the zone may have joined or returned, and no answer from elsewhere would show that.
    if (this.#seen !== null && now() - this.#seen.atMs > discoverMs) {
      this.#learn();
    }
    const shard = key === null ? undefined : this.#ring?.shardOf(key);
    const ids = shard === undefined ? this.#neighbors : this.#nearReplicas.get(shard);
    return (ids ?? []).flatMap((id) => this.#of(id) ?? []);
  }

  #learnZone({ nodes, shards }: ClusterBody): void {
    const ids = nodes
      .filter(({ zone, state }) => zone === this.#zone && state === "active")
      .map((node) => node.node_id);
    const start = Math.floor(this.#share * ids.length);
    this.#neighbors = [...ids.slice(start), ...ids.slice(0, start)];
    this.#nearReplicas = new Map(
      shards.map(({ shard, voters, learners }) => [
        shard,
        this.#neighbors.filter((id) => voters.includes(id) || learners.includes(id)),
      ]),
    );
  }

  #leaderOf(key: Uint8Array): Endpoint | null {
    const nodeId = this.#ring === null ? undefined : this.#leaders.get(this.#ring.shardOf(key));
    return nodeId === undefined ? null : this.#of(nodeId);
  }

  #of(nodeId: string): Endpoint | null {
    // The nodes of two clusters may have the same ids.
    const clusterId = this.#seen?.view.cluster_id;
    const isOwn = (each: Endpoint): boolean => (each.clusterId ?? clusterId) === clusterId;
    return this.#endpoints.find((each) => each.nodeId === nodeId && isOwn(each)) ?? null;
  }

  /** Calls `learn` in the background, at most once per `learnMsMin`. */
  #learn(): void {
    const timeMs = now();
    if (this.#isLearning || timeMs < (this.#nextLearnMs ?? timeMs)) {
      return;
    }
    this.#isLearning = true;
    this.#isOutdated = false;
    this.#nextLearnMs = timeMs + learnMsMin;
    // Without an answer, the client keeps the known addresses. The next failure starts another
    // attempt.
    const learning = this.learn()
      .catch(() => {})
      .finally(() => (this.#isLearning = false));
    void this.#seeing.then(() => {
      const pauseMs = (now() - timeMs) * learnPauseFactor * Math.random();
      this.#nextLearnMs = timeMs + Math.max(learnMsMin, pauseMs);
    });
    if (this.#zone !== undefined && this.#seen === null) {
      this.#firstLearning = learning;
    }
  }

  /**
   * Finds the other nodes and the leaders. `answered` and `failed` start this in the background
   * when addresses may be missing or outdated.
   */
  async learn(): Promise<void> {
    const asked = this.#endpoints.map(async (endpoint) => {
      const view = clusterBodyOf(await this.#ask(endpoint.url, paths.cluster));
      if (!endpoint.isGiven && endpoint.clusterId && endpoint.clusterId !== view.cluster_id) {
        // The node may have moved, so `#add` must look for it again.
        endpoint.nodeId = null;
        throw view.cluster_id === ""
          ? new Error(`${endpoint.url} does not know its cluster yet`)
          : new ConnectError(`another cluster has taken ${endpoint.url}`);
      }
      // On a shared port, the next connection may reach another node.
      endpoint.nodeId = view.is_shared_port === true ? null : view.node_id;
      endpoint.clusterId = view.cluster_id;
      return { view, endpoint };
    });
    const first = Promise.any(asked);
    this.#seeing = first.catch(() => {});
    const earliest = await first.catch(async (error: unknown) => {
      // Nodes that could not be reached when they were named may work now.
      await this.#addNamed();
      throw error;
    });
    // Another cluster counts only after all addresses have answered or failed.
    if (this.#clusterId === null || this.#clusterId === earliest.view.cluster_id) {
      this.#adopt(earliest);
    }
    const answers = await Promise.allSettled(asked);
    const sightings = answers.flatMap((each) => (each.status === "fulfilled" ? [each.value] : []));
    const rankOf = (sighting: Sighting): number => this.#rankOf(sighting, sightings);
    const best = sightings.reduce((a, b) => (rankOf(b) > rankOf(a) ? b : a), earliest);
    const isSilent = answers.some(
      (each) => each.status === "rejected" && !(each.reason instanceof ConnectError),
    );
    if (this.#isFound && isSilent && !sightings.some((each) => this.#isPresent(each))) {
      throw new Error("the present cluster may only be slow");
    }
    if (best.view.cluster_id !== this.#seen?.view.cluster_id) {
      this.#leave(best);
      this.#adopt(best);
    }
    if (
      !sightings.some((it) => it.endpoint.isClosed && it.view.cluster_id === best.view.cluster_id)
    ) {
      // This includes the nodes that have not answered.
      this.#markLearned(best.view.cluster_id, false);
    }
    this.#hasClosed = this.#endpoints.some((each) => each.isClosed);
    await this.#addNamed();
    const { Ring } = await import("../../../cluster/sharding/ring.ts");
    const url = this.#seen?.url ?? best.endpoint.url;
    this.#ring = new Ring(ringOf(await this.#ask(url, paths.tokens)));
  }

  /** Prefers a cluster that serves clients, then a named address, and then the present cluster. */
  #rankOf(sighting: Sighting, all: readonly Sighting[]): number {
    const { view, endpoint } = sighting;
    const isActive =
      view.cluster_id !== "" &&
      view.switchover === undefined &&
      view.restoring_backup_id === undefined;
    const isPresent = this.#isPresent(sighting);
    const isNamed = endpoint.isGiven && !this.#isFound;
    const isSuccessor = all.some(
      (each) => this.#isPresent(each) && each.view.switchover?.standby_id === view.cluster_id,
    );
    const isMeant = isNamed || isPresent || isSuccessor;
    return 4 * Number(isActive && isMeant) + 2 * Number(isNamed) + Number(isPresent);
  }

  #isPresent({ view }: Sighting): boolean {
    return view.cluster_id === this.#clusterId;
  }

  /** Forgets what was learned about other clusters than this one. */
  #leave({ view, endpoint }: Sighting): void {
    const stays = (each: Endpoint): boolean => each.isGiven || each.clusterId === view.cluster_id;
    this.#endpoints = this.#endpoints.filter(stays);
    this.#current = endpoint;
    this.#leaders.clear();
    this.#ring = null;
  }

  #adopt({ view, endpoint }: Sighting): void {
    this.#clusterId = view.cluster_id;
    this.#seen = { view, url: endpoint.url, atMs: now() };
    const readers = view.nodes.filter((node) => node.role === "reader");
    this.#readers = new Set(readers.map((node) => node.node_id));
    this.#learnZone(view);
    if (this.#current.avoidUntilMs > 0 && endpoint.avoidUntilMs === 0) {
      this.#current = endpoint;
    }
    for (const { shard, leader } of view.shards) {
      if (leader !== null) {
        this.#leaders.set(shard, leader);
      }
    }
  }

  async #addNamed(): Promise<void> {
    if (this.#seen !== null) {
      const { view, url } = this.#seen;
      const { protocol } = new URL(url);
      const added = view.nodes.flatMap((node) =>
        [`${protocol}//${node.http_address}`, ...this.#guesses].map((address) =>
          this.#add(address, url, view, node),
        ),
      );
      await Promise.allSettled(added);
    }
  }

  /** Adds an address if that node answers there. `view` has come from `knownUrl`. */
  async #add(address: string, knownUrl: string, view: ClusterBody, node: NodeBody): Promise<void> {
    const nodeId = node.node_id;
    if (this.#of(nodeId) !== null) {
      return;
    }
    const url = normalUrl(address);
    const seen = clusterBodyOf(await this.#ask(url, paths.cluster));
    const isSame = seen.cluster_id === view.cluster_id && seen.node_id === nodeId;
    if (isSame && this.#of(nodeId) === null) {
      const isClosed = this.isClosed(knownUrl);
      this.#endpoints.push({
        ...endpointAt(url, false),
        nodeId,
        clusterId: seen.cluster_id,
        isClosed,
      });
    }
  }
}

/** Returns an address of which nothing is known yet. */
export function endpointAt(url: string, isGiven: boolean): Endpoint {
  return { url, nodeId: null, avoidUntilMs: 0, isGiven, clusterId: null, isClosed: false };
}

/** The Python client has the same pattern. The group is the port. */
const urlPattern = /^https?:\/\/(?:[^/]*@)?(?:\[[^\]]+\]|[^\s"'/:@[\]]+)(?::(\d+))?(?:\/.*)?$/i;

/** Accepts `host:port` as well as complete URLs, also with a path prefix. */
function normalUrl(url: string): string {
  const trimmed = url.trim();
  if (/[?#]/.test(trimmed)) {
    // The path of every request would become part of the query or the fragment.
    throw new TypeError(`the address of a node cannot contain ? or #: ${trimmed}`);
  }
  const whole = trimmed.includes("://") ? trimmed : `http://${trimmed}`;
  const match = urlPattern.exec(whole);
  if (match === null || Number(match[1] ?? 0) > 65_535) {
    const shown = trimmed.replace(/(:\/\/|^)[^/]*@/, "$1");
    throw new TypeError(`${shown} is not the address of a node: write [https://]host:port[/path]`);
  }
  return whole.replace(/^https?/i, (scheme) => scheme.toLowerCase()).replace(/\/+$/, "");
}
