import type { ClusterMap, MapChange, NodeRecord } from "../../../cluster/sharding/cluster-map.ts";
import {
  isActive,
  isOpen,
  type Reconfiguration,
  type ReconfigurationKind,
  newReconfiguration,
  nextId,
} from "../../../cluster/sharding/reconfiguration.ts";
import { machineOf } from "../../../cluster/sharding/machines.ts";
import { isReader } from "../../../cluster/sharding/readers.ts";
import { afterMove, planLeaving } from "../../../cluster/sharding/replacement.ts";
import { isInUse, isPublished } from "../../../cluster/sharding/shard-changes.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import { notStarted, ServiceError } from "../../base/api/errors.ts";
import type {
  ClusterOperations,
  ShardChange,
  StopAnswer,
  StopObjection,
} from "../../base/api/operations.ts";
import type { KeyedChange, MapChangeCommand } from "../../base/api/meta-changes.ts";
import { WriteTracker } from "../../base/api/writes.ts";
import type { LoadByNode } from "../../routing/node-loads.ts";
import { reconfigurationFor, sameReconfiguration, withPlan } from "./shards/plans.ts";
import { tooLateText } from "./shards/wait-reasons.ts";
import { lackOfDiskSpace } from "./shards/disk-estimate.ts";
import { inSlices } from "./shards/time-slices.ts";
import { withState } from "./dead-nodes.ts";
import { noPlaceFor } from "./replicas/move-steps.ts";
import { GroupReports } from "./replicas/group-reports.ts";
import type { LeaderLoopOptions } from "./replicas/background-loop.ts";

interface ReconfigurationRequestsOptions extends Omit<LeaderLoopOptions, "log" | "leadsMeta"> {
  readonly reconfigurations: () => readonly Reconfiguration[];
  readonly isConnected: (id: NodeId) => boolean;
  /** Resolves when this node has caught up with the meta shard, or has waited long enough. */
  readonly catchUp: () => Promise<void>;
  readonly loads: () => Promise<LoadByNode>;
  /** Resolves to the sizes in bytes of the shards that have a replica on this node. */
  readonly sizes: () => Promise<ReadonlyMap<ShardId, number>>;
}

/**
 * The decision about a request: its result, and the command that stores it. The command fails if
 * the state has changed since the decision. So a request needs a command even if it changes
 * nothing. But `command` is null if the result can no longer change.
 */
interface Decision<T> {
  readonly result: T;
  readonly command: MapChangeCommand | null;
}

/** The limits of a request: its deadline, and the key with which it applies only once. */
interface RequestOptions {
  readonly deadlineMs: number;
  readonly once?: KeyedChange | undefined;
}

/** Decides about one node of a machine. */
type NodeStep = (
  node: NodeRecord,
  map: ClusterMap,
  reconfigurations: readonly Reconfiguration[],
) => Decision<Reconfiguration | null>;

const nothing: Decision<null> = { result: null, command: null };

/** Maximum wait before a request whose command was `stale` reads the state again. */
const retryMs = 100;

/** Starts and cancels reconfigurations for clients. `Mover` carries them out. */
export class ReconfigurationRequests implements ClusterOperations {
  readonly #options: ReconfigurationRequestsOptions;
  readonly #waiting = new Set<() => void>();

  constructor(options: ReconfigurationRequestsOptions) {
    this.#options = options;
  }

  reconfigurations(): readonly Reconfiguration[] {
    return this.#options.reconfigurations();
  }

  async reconfiguration(id: number): Promise<Reconfiguration> {
    // Another node may have started the reconfiguration a moment ago.
    if (id >= nextId(this.reconfigurations())) {
      await this.#options.catchUp();
    }
    return findById(this.reconfigurations(), id);
  }

  /** Must be called when the reconfigurations have changed. Wakes those who wait for that. */
  changed(): void {
    const waiting = [...this.#waiting];
    this.#waiting.clear();
    waiting.forEach((wake) => wake());
  }

  reconfigurationsChanged(signal: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const wake = (): void => {
        signal.removeEventListener("abort", wake);
        this.#waiting.delete(wake);
        resolve();
      };
      this.#waiting.add(wake);
      signal.addEventListener("abort", wake);
      if (signal.aborted) {
        wake();
      }
    });
  }

  vacate(
    id: NodeId,
    isRemoval: boolean,
    deadlineMs: number,
    once?: KeyedChange,
  ): Promise<Reconfiguration> {
    return this.#decide({ deadlineMs, once }, (map, reconfigurations) =>
      vacating(nodeOf(map, id), map, reconfigurations, isRemoval),
    );
  }

  async vacateMachine(
    name: string,
    isRemoval: boolean,
    deadlineMs: number,
    once?: KeyedChange,
  ): Promise<readonly Reconfiguration[]> {
    await this.#options.catchUp();
    const removals = isRemoval ? endedRemovals(this.#map(), this.reconfigurations(), name) : [];
    if (removals.length > 0) {
      return removals;
    }
    return this.#forMachine(name, { deadlineMs, once }, [
      closing,
      (node, map, reconfigurations) => vacating(node, map, reconfigurations, isRemoval),
    ]);
  }

  async undrainMachine(
    name: string,
    deadlineMs: number,
    once?: KeyedChange,
  ): Promise<readonly Reconfiguration[]> {
    await this.#options.catchUp();
    return this.#forMachine(name, { deadlineMs, once }, [undraining]);
  }

  /** Makes each step for all nodes of a machine before the next step begins. */
  #forMachine(
    name: string,
    { deadlineMs, once }: RequestOptions,
    steps: readonly NodeStep[],
  ): Promise<Reconfiguration[]> {
    const ids = nodesOn(this.#map(), name).map(({ id }) => id);
    return WriteTracker.during(async (writes) => {
      const results: (Reconfiguration | null)[] = [];
      for (const [at, step] of steps.entries()) {
        for (const id of ids) {
          const requestOptions = { deadlineMs, once: once?.step(`${at} ${id}`) };
          const decided = this.#decide(requestOptions, (map, reconfigurations) => {
            // An earlier request may have removed the node meanwhile.
            const node = map.nodes.find((each) => each.id === id);
            return node === undefined ? nothing : step(node, map, reconfigurations);
          });
          results.push(await writes.track(decided));
          await this.#options.catchUp();
        }
      }
      return results.filter((it) => it !== null);
    });
  }

  preview(id: NodeId, isRemoval: boolean): Reconfiguration {
    const map = this.#map();
    nodeOf(map, id);
    return this.#preview(map, id, isRemoval);
  }

  previewMachine(name: string, isRemoval: boolean): readonly Reconfiguration[] {
    const present = this.#map();
    const own = nodesOn(present, name);
    const nodes = present.nodes.map((node) =>
      own.includes(node) ? withState(node, "draining").node : node,
    );
    let map: ClusterMap = { ...present, nodes };
    return own.map(({ id }) => {
      const reconfiguration = this.#preview(map, id, isRemoval);
      const moves = new Map(reconfiguration.moves.map((move) => [move.shard, move]));
      const shards = map.shards.map((shard) => {
        const move = moves.get(shard.id);
        return move === undefined ? shard : { ...shard, ...afterMove(present, shard, move) };
      });
      map = { ...map, shards };
      return reconfiguration;
    });
  }

  #preview(map: ClusterMap, id: NodeId, isRemoval: boolean): Reconfiguration {
    const begun = this.reconfigurations()
      .filter(isActive)
      .flatMap(({ moves }) => moves)
      .filter(({ state }) => state === "planned" || state === "moving");
    const { moves, stuck } = planLeaving(map, id, begun, this.#options.isConnected);
    const reconfiguration = newReconfiguration(0, isRemoval ? "remove" : "drain", id, moves);
    return { ...reconfiguration, waiting: stuck.length > 0 ? noPlaceFor(map, stuck) : null };
  }

  async reshape(
    change: ShardChange,
    deadlineMs: number,
    once?: KeyedChange,
  ): Promise<Reconfiguration> {
    if (once === undefined || (await once.recall()) === null) {
      await this.previewReshape(change);
    }
    const reconfiguration = await this.#storeReshape(change, deadlineMs, once);
    // The client will ask for it next, and this node may apply it later than the leader.
    while (
      nextId(this.reconfigurations()) <= reconfiguration.id &&
      this.#options.clock() < deadlineMs
    ) {
      await this.#soon();
    }
    return reconfiguration;
  }

  #storeReshape(
    change: ShardChange,
    deadlineMs: number,
    once?: KeyedChange,
  ): Promise<Reconfiguration> {
    return this.#decide({ deadlineMs, once }, (map, reconfigurations) => {
      const same = sameReconfiguration(reconfigurations, change);
      if (same !== undefined) {
        return isActive(same) ? store(same, null, map) : { result: same, command: null };
      }
      const reconfiguration = reconfigurationFor(map, reconfigurations, change);
      const replicationFactor = reconfiguration.resize?.to;
      return replicationFactor === undefined
        ? store(reconfiguration, null, map)
        : store(reconfiguration, { type: "setReplicationFactor", replicationFactor }, map);
    });
  }

  async previewReshape(change: ShardChange): Promise<Reconfiguration> {
    const options = this.#options;
    const [loads, sizes] = await Promise.all([options.loads(), options.sizes(), options.catchUp()]);
    const map = options.map() ?? this.#map();
    const reconfigurations = this.reconfigurations();
    const same = sameReconfiguration(reconfigurations, change);
    if (same !== undefined) {
      return same;
    }
    const steps = withPlan(
      map,
      reconfigurations,
      reconfigurationFor(map, reconfigurations, change),
      options.isConnected,
    );
    const reconfiguration = await inSlices(steps, options);
    const lack = await inSlices(lackOfDiskSpace(map, reconfiguration, sizes, loads), options);
    if (lack !== null) {
      throw new ServiceError("cluster_refuses", lack);
    }
    return { ...reconfiguration, id: 0 };
  }

  async canStop(nodes: readonly NodeId[]): Promise<StopAnswer> {
    const byNode = await this.#options.ask();
    const map = this.#map();
    nodes.forEach((id) => nodeOf(map, id));
    const reports = new GroupReports(map, byNode);
    const objections = (ids: readonly NodeId[]) => objectionsToStop(map, reports, new Set(ids));
    return {
      objections: objections(nodes),
      alone: [...new Set(nodes)].filter((id) => objections([id]).length === 0),
    };
  }

  undrain(id: NodeId, deadlineMs: number, once?: KeyedChange): Promise<Reconfiguration | null> {
    return this.#decide({ deadlineMs, once }, (map, reconfigurations) =>
      undraining(nodeOf(map, id), map, reconfigurations),
    );
  }

  async cancel(id: number, deadlineMs: number): Promise<Reconfiguration> {
    if (id >= nextId(this.reconfigurations())) {
      await this.#options.catchUp();
    }
    return this.#decide({ deadlineMs }, (map, reconfigurations) => {
      const reconfiguration = findById(reconfigurations, id);
      if (reconfiguration.state !== "running") {
        return { result: reconfiguration, command: null };
      }
      refuseLateCancel(map, reconfiguration);
      if (reconfiguration.resize !== undefined) {
        const replicationFactor = reconfiguration.resize.from;
        const back = { type: "setReplicationFactor", replicationFactor } as const;
        return store({ ...reconfiguration, state: "cancelling" }, back, map);
      }
      // The node that the reconfiguration would have freed becomes active again, even if it is
      // dead. In that case, the mover notices again that the node is dead, and replaces its
      // replicas.
      const node = map.nodes.find(
        ({ id: each, state }) =>
          each === reconfiguration.node && state !== "active" && reconfiguration.kind !== "replace",
      );
      const change = node === undefined ? null : withState(node, "active");
      return store({ ...reconfiguration, state: "cancelling" }, change, map);
    });
  }

  prefer(id: ShardId, leader: NodeId, deadlineMs: number, once?: KeyedChange): Promise<void> {
    return WriteTracker.during(async (writes) => {
      // Two voters need two steps; see `orderFor`.
      for (let step = 0, first: NodeId | undefined; first !== leader; step++) {
        first = await writes.track(this.#reorder(id, leader, deadlineMs, once?.step(String(step))));
      }
    });
  }

  /** Changes the order of the voters, and resolves to the first one. */
  #reorder(
    id: ShardId,
    leader: NodeId,
    deadlineMs: number,
    once?: KeyedChange,
  ): Promise<NodeId | undefined> {
    return this.#decide({ deadlineMs, once }, (map) => {
      nodeOf(map, leader);
      const shard = map.shards.find((each) => each.id === id);
      // A change of its replicas would keep a new shard from being born.
      if (shard === undefined || !isInUse(shard)) {
        throw new ServiceError("no_such_shard", `there is no shard ${id}`);
      }
      const { voters, learners } = shard;
      if (!voters.includes(leader)) {
        const detail = `${leader} has no vote in shard ${id}: choose one of ${voters.join(", ")}`;
        throw new ServiceError("cluster_refuses", detail);
      }
      const order = orderFor(leader, voters);
      const change: MapChange = {
        type: "setReplicas",
        replicas: [{ id, voters: order, learners }],
      };
      return { result: order[0], command: { type: "change", change, ifEpoch: map.epoch } };
    });
  }

  async setLeaderZones(
    zones: readonly string[],
    deadlineMs: number,
    once?: KeyedChange,
  ): Promise<void> {
    // A node of a new zone may have joined a moment ago.
    await this.#options.catchUp();
    await this.#decide({ deadlineMs, once }, (map) => {
      const known = new Set(map.nodes.filter((node) => !isReader(node)).map(({ zone }) => zone));
      const unknown = zones.find((zone) => !known.has(zone) && !map.leaderZones?.includes(zone));
      if (unknown !== undefined) {
        const advice = `choose from ${[...known].sort().join(", ")}`;
        const detail = `no voting node is in the zone ${JSON.stringify(unknown)}: ${advice}`;
        throw new ServiceError("cluster_refuses", detail);
      }
      const change: MapChange = { type: "setLeaderZones", zones };
      return { result: null, command: { type: "change", change, ifEpoch: map.epoch } };
    });
    // The client may ask this node for the zones next.
    await this.#options.catchUp();
  }

  /**
   * Calls `decide` with the state that this node knows, and proposes the resulting command. Repeats
   * both if the state has changed in the meantime.
   */
  #decide<T>(
    { deadlineMs, once }: RequestOptions,
    decide: (map: ClusterMap, reconfigurations: readonly Reconfiguration[]) => Decision<T>,
  ): Promise<T> {
    const { clock, propose } = this.#options;
    return WriteTracker.during(async (writes) => {
      for (;;) {
        const earlier = once === undefined ? null : await once.recall();
        if (earlier !== null) {
          return JSON.parse(earlier) as T;
        }
        const { result, command } = decide(this.#map(), this.reconfigurations());
        const note = JSON.stringify(result);
        if (command === null) {
          // A later attempt may find something to do.
          return once === undefined ? result : (JSON.parse(await once.keep(note)) as T);
        }
        const outcome = await writes.trackProposal(
          once?.propose(command, note) ?? propose(command),
        );
        if (outcome.type === "changed") {
          return result;
        }
        if (outcome.type === "refused") {
          throw new ServiceError("cluster_refuses", outcome.reason);
        }
        if (clock() >= deadlineMs) {
          throw new ServiceError("overloaded", "the cluster keeps changing: try again");
        }
        await this.#soon();
      }
    });
  }

  /** Resolves when the reconfigurations have changed, or after `retryMs`. */
  async #soon(): Promise<void> {
    const over = new AbortController();
    const timer = this.#options.timers.after(retryMs, () => over.abort());
    await this.reconfigurationsChanged(over.signal);
    timer.cancel();
  }

  #map(): ClusterMap {
    const map = this.#options.map();
    if (map === null) {
      throw notStarted();
    }
    return map;
  }
}

/** Keeps new replicas off a node, and starts no reconfiguration. */
function closing(node: NodeRecord, { epoch }: ClusterMap): Decision<null> {
  const change = withState(node, "draining");
  return node.state === "active"
    ? { result: null, command: { type: "change", change, ifEpoch: epoch } }
    : nothing;
}

function vacating(
  node: NodeRecord,
  map: ClusterMap,
  reconfigurations: readonly Reconfiguration[],
  isRemoval: boolean,
): Decision<Reconfiguration> {
  const own = drainOrRemovalOf(reconfigurations, node.id);
  const kind: ReconfigurationKind = isRemoval ? "remove" : "drain";
  if (own !== undefined && (own.kind === "remove" || !isRemoval)) {
    return store(own, null, map);
  }
  const reconfiguration =
    own === undefined
      ? newReconfiguration(nextId(reconfigurations), kind, node.id, [])
      : { ...own, kind };
  // A reader loses its learners only while it is draining.
  const staysDead = isRemoval && node.state === "dead" && !isReader(node);
  return store(reconfiguration, withState(node, staysDead ? "dead" : "draining"), map);
}

function undraining(
  node: NodeRecord,
  map: ClusterMap,
  reconfigurations: readonly Reconfiguration[],
): Decision<Reconfiguration | null> {
  const change = withState(node, "active");
  const own = drainOrRemovalOf(reconfigurations, node.id);
  return own === undefined
    ? { result: null, command: { type: "change", change, ifEpoch: map.epoch } }
    : store({ ...own, state: "cancelling" }, change, map);
}

/**
 * Returns the reconfigurations that have removed a machine, or none if a node of it is left.
 * Reconfigurations record no machine, so only the ids `NAME` and `NAME.k` can be recognized.
 */
function endedRemovals(
  { nodes }: ClusterMap,
  reconfigurations: readonly Reconfiguration[],
  name: string,
): readonly Reconfiguration[] {
  const isOwn = (id: string | null): boolean => id === name || id?.replace(/\.\d+$/, "") === name;
  return nodes.some((node) => machineOf(node) === name || isOwn(node.id))
    ? []
    : reconfigurations.filter(
        ({ kind, state, node }) => kind === "remove" && state === "done" && isOwn(node),
      );
}

/**
 * Returns the shards that would stop serving if these nodes were stopped together. A shard needs a
 * majority of its voters. Only voters that receive entries from its leader count: a voter that
 * answers, but still needs a snapshot, cannot acknowledge a write. Readers can always stop.
 */
function objectionsToStop(
  map: ClusterMap,
  reports: GroupReports,
  nodes: ReadonlySet<NodeId>,
): readonly StopObjection[] {
  if (nodes.size > 0 && map.nodes.every((node) => isReader(node) || !nodes.has(node.id))) {
    return [];
  }
  return map.shards.flatMap(({ id: shard }) => {
    const group = reports.group(shard);
    if (group === null) {
      return { shard, detail: "it has no leader, or its leader does not answer" };
    }
    if (group.isJoint) {
      return { shard, detail: "its voters are being changed: ask again in a moment" };
    }
    const { voters, alive, following } = group;
    const others = voters.filter((id) => !nodes.has(id));
    const staying = others.filter((id) => following.includes(id));
    const isLed = staying.length * 2 > voters.length;
    const isTouched = voters.some((id) => nodes.has(id));
    if (isLed || !isTouched) {
      return [];
    }
    const rest = staying.length === 0 ? "no voter" : `only ${staying.join(" and ")}`;
    const behind = others.filter((id) => alive.includes(id) && !following.includes(id));
    const notes = behind.map((id) => `; ${id} has not caught up yet`).join("");
    return { shard, detail: `of ${voters.join(", ")}, ${rest} would be left${notes}` };
  });
}

/**
 * Returns the next order of the voters on the way to one that begins with `leader`. Nodes recognize
 * a choice by a new order, and the first voter need not be the present leader. So the order changes
 * even if `leader` is first already. Two voters then need two steps.
 */
function orderFor(leader: NodeId, voters: readonly NodeId[]): readonly NodeId[] {
  const others = voters.filter((voter) => voter !== leader);
  if (voters[0] !== leader) {
    return [leader, ...others];
  }
  return others.length === 1 ? [...others, leader] : [leader, ...others.toReversed()];
}

function store(
  reconfiguration: Reconfiguration,
  change: MapChange | null,
  { epoch }: ClusterMap,
): Decision<Reconfiguration> {
  return {
    result: { ...reconfiguration, step: reconfiguration.step + 1 },
    command: { type: "job", job: reconfiguration, change, ifEpoch: epoch },
  };
}

/** Throws if only one arc move is left, and it is past its point of no return. */
function refuseLateCancel(map: ClusterMap, { id, ring }: Reconfiguration): void {
  const attempt = ring?.attempt ?? null;
  const isLast = ring?.transfers.filter(isOpen).length === 1;
  if (attempt !== null && isLast && (attempt.isReleased || isPublished(map, attempt.move))) {
    const detail = `${tooLateText(attempt.move)}, and job ${id} ends with it`;
    throw new ServiceError("cluster_refuses", detail);
  }
}

function findById(reconfigurations: readonly Reconfiguration[], id: number): Reconfiguration {
  const reconfiguration = reconfigurations.find((each) => each.id === id);
  if (reconfiguration === undefined) {
    throw new ServiceError("no_such_job", `there is no job ${id}, or it ended long ago`);
  }
  return reconfiguration;
}

/** Returns the reconfiguration that drains or removes the node, if one is running. */
function drainOrRemovalOf(
  reconfigurations: readonly Reconfiguration[],
  id: NodeId,
): Reconfiguration | undefined {
  return reconfigurations.find(
    ({ node, kind, state }) =>
      node === id && state === "running" && (kind === "drain" || kind === "remove"),
  );
}

function nodeOf(map: ClusterMap, id: NodeId): NodeRecord {
  const node = map.nodes.find((each) => each.id === id);
  if (node === undefined) {
    throw new ServiceError("no_such_node", `there is no node ${id} in the cluster`);
  }
  return node;
}

function nodesOn({ nodes }: ClusterMap, name: string): readonly NodeRecord[] {
  const own = nodes.filter((node) => machineOf(node) === name);
  if (own.length === 0) {
    throw new ServiceError("no_such_node", `no node of the cluster is on the machine ${name}`);
  }
  return own;
}
