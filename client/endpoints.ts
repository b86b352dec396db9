import { type ClusterBody, clusterBodyOf, type NodeBody } from "../cluster/health/cluster-body.ts";
import type { Ring } from "../cluster/sharding/ring.ts";
import { now } from "./time.ts";
import { paths, ringOf, type Document } from "./wire.ts";

/** Time for which a node is avoided after it did not answer. */
const avoidMs = 2000;
/** Minimum time between two requests for the state of the cluster. */
const learnMsMin = 500;
/**
 * Number of answers after which the client learns the state of the cluster. A program that makes
 * only one call, such as a command, does not need to know the state.
 */
const answersBeforeLearning = 2;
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
}

/** Asks the node at an address for a JSON document. Rejects if the node does not answer soon. */
export type Ask = (url: string, path: string) => Promise<Document>;

/**
 * The addresses of the cluster's nodes, and the leaders of its shards. Requests go to the leader of
 * their key, because every other node would only forward them. Any node can answer any request, so
 * outdated or missing addresses cost time but cause no errors.
 *
 * Nodes advertise their addresses, but these may be out of reach, for example inside a container
 * network. An advertised address is used only after the right node has answered there.
 */
export class Endpoints {
  readonly #ask: Ask;
  readonly #endpoints: Endpoint[];
  readonly #leaders = new Map<number, string>();
  readonly #first: Endpoint;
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
  #learnedMs = -Infinity;
  #isLearning = false;
  /** The latest description of the cluster, with the address that it came from. */
  #seen: { readonly view: ClusterBody; readonly url: string; readonly atMs: number } | null = null;
  /** Resolves when the latest `learn` has the description of the cluster, or has failed. */
  #seeing: Promise<unknown> = Promise.resolve();

  /** With a zone, resolves when the `learn` that first saw the cluster has ended. */
  #firstLearning: Promise<unknown> | null = null;

  constructor(urls: readonly string[], ask: Ask, zone?: string) {
    this.#zone = zone || undefined;
    this.#ask = ask;
    const given = urls.filter((url) => url.trim() !== "");
    this.#endpoints = [...new Set(given.map(normalUrl))].map(endpointAt);
    const [first] = this.#endpoints;
    if (first === undefined) {
      throw new TypeError("a client needs the address of at least one node");
    }
    this.#first = first;
    this.#current = first;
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
    if (!tried.has(best) && best.avoidUntilMs <= timeMs) {
      return best;
    }
    const others = [...this.#endpoints].sort((a, b) => a.avoidUntilMs - b.avoidUntilMs);
    const usable = [leader, this.#current, ...others].filter((each) => each !== null);
    return (
      usable.find((each) => !tried.has(each) && each.avoidUntilMs <= timeMs) ??
      others.find((each) => !tried.has(each)) ??
      others[0] ??
      this.#current
    );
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
    if (this.#current.avoidUntilMs > 0) {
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
      (servedBy !== null && this.#learnedMs > 0 && this.#of(servedBy) === null);
    if (this.#answers === answersBeforeLearning || isOutdated) {
      this.#learn();
    }
  }

  /** Makes a node the first choice for requests without a key, because it is known to work. */
  prefer(url: string, nodeId: string): void {
    const known = this.#endpoints.find((each) => each.url === url);
    this.#current = known ?? endpointAt(url);
    this.#current.nodeId = nodeId;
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
    if (this.#seen === null || now() - this.#seen.atMs > discoverMs) {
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
    return this.#endpoints.find((each) => each.nodeId === nodeId) ?? null;
  }

  /** Calls `learn` in the background, at most once per `learnMsMin`. */
  #learn(): void {
    const timeMs = now();
    if (this.#isLearning || timeMs - this.#learnedMs < learnMsMin) {
      return;
    }
    this.#isLearning = true;
    this.#learnedMs = timeMs;
    // Without an answer, the client keeps the known addresses. The next failure starts another
    // attempt.
    const learning = this.learn()
      .catch(() => {})
      .finally(() => (this.#isLearning = false));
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
      // On a shared port, the next connection may reach another node.
      endpoint.nodeId = view.is_shared_port === true ? null : view.node_id;
      return { view, endpoint };
    });
    const first = Promise.any(asked);
    this.#seeing = first.catch(() => {});
    const { view, endpoint } = await first.catch(async (error: unknown) => {
      // Nodes that could not be reached when they were named may work now.
      await this.#addNamed();
      throw error;
    });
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
    await Promise.allSettled(asked);
    await this.#addNamed();
    const { Ring } = await import("../cluster/sharding/ring.ts");
    this.#ring = new Ring(ringOf(await this.#ask(endpoint.url, paths.tokens)));
  }

  async #addNamed(): Promise<void> {
    if (this.#seen !== null) {
      const { view, url } = this.#seen;
      await Promise.allSettled(view.nodes.map((node) => this.#add(url, view, node)));
    }
  }

  /** Adds the advertised address of a node if that node answers at the address. */
  async #add(knownUrl: string, view: ClusterBody, node: NodeBody): Promise<void> {
    const nodeId = node.node_id;
    if (this.#of(nodeId) !== null) {
      return;
    }
    const { protocol } = new URL(knownUrl);
    const url = normalUrl(`${protocol}//${node.http_address}`);
    const seen = clusterBodyOf(await this.#ask(url, paths.cluster));
    const isSame = seen.cluster_id === view.cluster_id && seen.node_id === nodeId;
    if (isSame && this.#of(nodeId) === null) {
      this.#endpoints.push({ ...endpointAt(url), nodeId });
    }
  }
}

function endpointAt(url: string): Endpoint {
  return { url, nodeId: null, avoidUntilMs: 0 };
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
