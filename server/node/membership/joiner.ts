import { messageOf } from "../../../cluster/errors.ts";
import type {
  Hello,
  HelloRequest,
  HelloResponse,
} from "../../../cluster/multiraft/interfaces/transport.ts";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import type { NodeId } from "../../../cluster/types.ts";
import type { NodeEnv } from "../../routing/node-core.ts";
import { type Founding, mapOf } from "./founding.ts";
import { refuseOlderPeers } from "./level-check.ts";
import { MembershipRefusal } from "./refusal.ts";

/** How a node with a new data directory has become a member of its cluster. */
export type ClusterEntry =
  /** The node helped to found the cluster. Its first replicas start as voters without a log. */
  | { readonly type: "founder"; readonly map: ClusterMap }
  /** The cluster existed before and has admitted this instance, which now receives its data. */
  | {
      readonly type: "admitted";
      readonly clusterId: string;
      readonly founders: ReadonlyMap<NodeId, string>;
      readonly epoch: number;
      /** Peer addresses of the nodes in the cluster map. */
      readonly members: ReadonlyMap<NodeId, string>;
    };

/** The dependencies of a node with a new data directory. */
export interface JoinerOptions extends Pick<NodeEnv, "log" | "clock"> {
  readonly founding: Founding;
  readonly own: () => Hello;
  /** Peer addresses of the other nodes in `--initial-cluster`. */
  readonly others: ReadonlyMap<NodeId, string>;
  /** Peer addresses in `--join`. If there are any, this node never founds a cluster. */
  readonly joins: readonly string[];
  /** The instance in `--abandon-instance`, or null. */
  readonly abandons: string | null;
  readonly ask: (address: string, request: HelloRequest) => Promise<HelloResponse>;
  /** Waits until it is time to ask the other nodes again. */
  readonly pause: () => Promise<void>;
  readonly isStopped: () => boolean;
}

/**
 * Timeout after which a persistent obstacle ends the process. It must exceed the time for which a
 * peer still counts as connected after a power failure.
 */
const giveUpMs = 20_000;
/** Delay before missing founders are logged. Nodes that start together need a moment to meet. */
const quietMs = 3000;
/** Time after which a cluster that has neither admitted nor refused this node causes a warning. */
const admissionMs = 10_000;

const noAdmission =
  "the cluster cannot admit this empty data directory while shard 0 has no majority. If the previous " +
  "directory still exists, check --data and the mount, and start this node with it. Otherwise start " +
  "the nodes that are away. If the data of a majority is gone, run `flotilla recover plan`";

/**
 * Brings a node with a new data directory into a cluster. The node needs no option that says
 * whether the cluster exists, because it asks the nodes of `--initial-cluster`:
 *
 * - If all of them answer and none belongs to a cluster, they found a new one.
 * - If one of them belongs to a cluster that this directory helped to found, this node starts as a
 *   founder.
 * - If one of them belongs to any other cluster, this node asks to replace the lost data directory
 *   that the cluster map records for its id.
 *
 * With `--join`, this node never founds a cluster. It asks the nodes at these addresses to add it
 * to their cluster.
 */
export class Joiner {
  readonly #options: JoinerOptions;
  readonly #startedMs: number;
  /** The recorded instance that this node asks to replace, once it has learned of one. */
  #replaces: string | null = null;
  #obstacle: { readonly text: string; readonly sinceMs: number } | null = null;
  /**
   * The nodes that did not answer in the last round, with the reason. A node that this node knows
   * only from `--join` has its address as the key.
   */
  readonly #missing = new Map<string, string>();
  #absentFounders: readonly string[] = [];
  #reported = "";
  #askingSinceMs: number | null = null;

  constructor(options: JoinerOptions) {
    this.#options = options;
    this.#startedMs = options.clock();
  }

  /** The unreachable nodes that prevent this node from founding a cluster. */
  get absentFounders(): readonly string[] {
    return this.#absentFounders;
  }

  /**
   * Asks in rounds until this node belongs to a cluster. Resolves to null when the node was stopped
   * first. Rejects with a `MembershipRefusal` when an obstacle remains.
   */
  async enter(): Promise<ClusterEntry | null> {
    const { isStopped, pause } = this.#options;
    while (!isStopped()) {
      const entry = await this.#runRound();
      if (entry !== null) {
        return entry;
      }
      await pause();
    }
    return null;
  }

  async #runRound(): Promise<ClusterEntry | null> {
    const { founding, others } = this.#options;
    const responses = await this.#askAll();
    refuseOlderPeers(responses.map(({ hello }) => hello));
    const members = responses.filter(({ hello }) => hello.clusterId !== null);
    const isFounding = members.length === 0 && this.#options.joins.length === 0;
    this.#absentFounders = isFounding ? [...this.#missing.keys()].sort() : [];
    if (members.length > 0) {
      return (await this.#joinAsFounder(members)) ?? this.#joinAsMember(members);
    }
    this.#obstacle = null;
    this.#reportAbsent(responses);
    if (!this.#isProposer || responses.length < others.size) {
      return null;
    }
    const map = await founding.propose(responses);
    return map && { type: "founder", map };
  }

  get #isProposer(): boolean {
    const { others, own, joins } = this.#options;
    const { nodeId } = own();
    return joins.length === 0 && [...others.keys()].every((id) => nodeId < id);
  }

  async #askAll(): Promise<readonly HelloResponse[]> {
    const { others, joins, abandons, own, founding } = this.#options;
    const request: HelloRequest = {
      hello: own(),
      proposal: this.#isProposer ? founding.accepted : null,
      replaces: this.#replaces,
      joins: joins.length > 0 ? "named" : null,
      ...(abandons === null ? {} : { abandons }),
    };
    const responses = await Promise.all([
      ...[...others].map(([id, address]) => this.#askOne(id, address, request)),
      ...joins.map((address) => this.#askOne(null, address, request)),
    ]);
    return responses.filter((response) => response !== null);
  }

  /** Asks one node. Resolves to null if it does not answer, or if it is not the expected node. */
  async #askOne(
    id: NodeId | null,
    address: string,
    request: HelloRequest,
  ): Promise<HelloResponse | null> {
    const name = id ?? address;
    try {
      const response = await this.#options.ask(address, request);
      const { nodeId } = response.hello;
      if (id === null || nodeId === id) {
        this.#missing.delete(name);
        return response;
      }
      this.#missing.set(name, `${nodeId} answers at ${address}`);
    } catch (error) {
      // The next round asks this node again.
      this.#missing.set(name, messageOf(error));
    }
    return null;
  }

  /** Joins as a founder of the cluster that others have begun. Returns null if it is not one. */
  async #joinAsFounder(members: readonly HelloResponse[]): Promise<ClusterEntry | null> {
    const { founding, own } = this.#options;
    const present = founding.accepted;
    const map = present && mapOf(present);
    if (present === null || map === null) {
      return null;
    }
    if (members.some((member) => member.hello.clusterId === map.clusterId)) {
      const founded = await founding.found(present);
      return founded && { type: "founder", map: founded };
    }
    // No member belongs to the cluster whose map this node has accepted. If a founder in the
    // accepted map has founded another cluster instead, the accepted map can never take effect. In
    // that case, this node becomes a founder of the other cluster, provided that the map of that
    // cluster contains this instance.
    const { accepted } =
      members.find((member) =>
        map.nodes.some(({ instanceId }) => instanceId === member.hello.instanceId),
      ) ?? {};
    const theirs = accepted ? mapOf(accepted) : null;
    if (accepted && theirs?.nodes.some(({ instanceId }) => instanceId === own().instanceId)) {
      const founded = await founding.fallBack(accepted);
      return founded && { type: "founder", map: founded };
    }
    return null;
  }

  /**
   * Tries to join an existing cluster. Its map must record this instance, so this node first asks
   * to be added, or to replace the recorded instance.
   */
  #joinAsMember(members: readonly HelloResponse[]): ClusterEntry | null {
    const { nodeId, instanceId } = this.#options.own();
    const informed = members.filter(({ record }) => record !== null);
    const [newest] = informed.sort((a, b) => (b.record?.epoch ?? 0) - (a.record?.epoch ?? 0));
    const clusterId = newest?.hello.clusterId ?? null;
    if (!newest?.record || clusterId === null) {
      return null;
    }
    const { hello, record } = newest;
    if (record.instanceId === instanceId) {
      const { founders } = hello;
      const { epoch } = record;
      return { type: "admitted", clusterId, founders, epoch, members: newest.members };
    }
    if (record.instanceId === null) {
      return this.#joinAsNewNode(informed, clusterId, hello.nodeId);
    }
    const isAlive = informed.some(
      (member) => member.record?.instanceId === record.instanceId && member.record.isConnected,
    );
    if (isAlive) {
      return this.#waitOrGiveUp(takenId(nodeId, clusterId));
    }
    this.#obstacle = null;
    this.#replaces = record.instanceId;
    this.#reportWait({ clusterId, replaces: record.instanceId }, informed);
    return null;
  }

  /**
   * Logs why this node is not admitted yet. It keeps waiting, so that the others can see that it
   * runs without its data, and because a node that returns or a recovery can end the wait.
   */
  #reportWait(fields: object, members: readonly HelloResponse[]): void {
    const nowMs = this.#options.clock();
    const [objection] = members.flatMap((each) => each.objection ?? []).sort();
    this.#askingSinceMs ??= nowMs;
    if (objection !== undefined) {
      this.#report(
        fields,
        `the cluster does not admit this empty data directory: ${objection}`,
        "warn",
      );
    } else if (nowMs - this.#askingSinceMs > admissionMs) {
      this.#report(fields, noAdmission, "warn");
    } else {
      this.#report(fields, "asking the cluster to be admitted");
    }
  }

  /** Handles a cluster map that does not contain this node. With `--join`, the cluster adds it. */
  #joinAsNewNode(members: readonly HelloResponse[], clusterId: string, member: NodeId): null {
    const { own, joins } = this.#options;
    const { nodeId } = own();
    const [objection] = members.flatMap((each) => each.objection ?? []);
    if (joins.length === 0) {
      return this.#waitOrGiveUp(unknownNode(nodeId, member, clusterId));
    }
    if (objection !== undefined) {
      return this.#waitOrGiveUp(`cluster ${clusterId} does not add this node: ${objection}`);
    }
    this.#obstacle = null;
    this.#report({ clusterId }, "asking the cluster to add this node");
    return null;
  }

  /**
   * Logs an obstacle that an operator must remove, and returns null so that the next round tries
   * again. Throws a `MembershipRefusal` when the obstacle has lasted longer than `giveUpMs`.
   */
  #waitOrGiveUp(text: string): null {
    const nowMs = this.#options.clock();
    if (this.#obstacle?.text !== text) {
      this.#obstacle = { text, sinceMs: nowMs };
      this.#options.log.warn({}, text);
    } else if (nowMs - this.#obstacle.sinceMs > giveUpMs) {
      throw new MembershipRefusal(text);
    }
    return null;
  }

  #reportAbsent(responses: readonly HelloResponse[]): void {
    if (this.#options.clock() - this.#startedMs < quietMs) {
      return;
    }
    const missing = Object.fromEntries(this.#missing);
    const objections = responses.flatMap(({ objection }) => objection ?? []);
    if (this.#options.joins.length > 0) {
      this.#report({ missing }, "waiting for a node at --join that belongs to a cluster");
    } else if (this.#missing.size + objections.length > 0) {
      this.#report(
        { missing, ...(objections.length > 0 && { objections }) },
        "waiting for the other nodes of --initial-cluster: a new cluster is founded when all agree",
      );
    }
  }

  /** Logs a message, unless it is equal to the previous message. */
  #report(fields: object, message: string, level: "info" | "warn" = "info"): void {
    const state = JSON.stringify([fields, message]);
    if (state !== this.#reported) {
      this.#reported = state;
      this.#options.log[level](fields, message);
    }
  }
}

function unknownNode(id: NodeId, member: NodeId, clusterId: string): string {
  return (
    `${member} belongs to cluster ${clusterId}, which has no node ${id}: to add it, start it with --join ` +
    `instead of --initial-cluster; or correct --node-id or --initial-cluster; or, if ${member} was started alone by mistake, stop it, move its data ` +
    "directory aside and start it again with --initial-cluster"
  );
}

function takenId(id: NodeId, clusterId: string): string {
  return (
    `another process runs as ${id} in cluster ${clusterId}: start this one with another ` +
    "--node-id, or stop the other one for good"
  );
}
