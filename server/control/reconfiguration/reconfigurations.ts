import type { HelloRequest } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { ArcMove } from "../../../cluster/sharding/arcs.ts";
import { deletedIn } from "../../../cluster/sharding/shard-changes.ts";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import {
  attemptedMove,
  isActive,
  isOpen,
  isRingChange,
} from "../../../cluster/sharding/reconfiguration.ts";
import { isReader } from "../../../cluster/sharding/readers.ts";
import { metaShard, type NodeId, type ShardId } from "../../../cluster/types.ts";
import { notStarted } from "../../base/api/errors.ts";
import type { WorkObserver } from "../../base/api/work-observer.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import type { PeerCall } from "../../routing/peer-calls.ts";
import { Alignment } from "./arcs/alignment.ts";
import {
  type ArcMoveControl,
  type ArcMoveEnd,
  type ArcMoverOptions,
  runArcMove,
} from "./arcs/arc-mover.ts";
import { ReconfigurationEvents } from "./events.ts";
import { Balancer } from "./balancer.ts";
import { ReconfigurationRequests } from "./requests.ts";
import { ReplacedReplicas } from "./replaced-replicas.ts";
import { Mover } from "./mover.ts";
import { type NamespaceArchive, NamespaceRequests } from "./namespaces/requests.ts";
import { namespaceEvents } from "./namespaces/events.ts";
import { NamespaceOpener } from "./namespaces/opener.ts";
import {
  decodeNodeReport,
  encodeNodeReport,
  type NodeReport,
  reportOf,
} from "./replicas/node-report.ts";
import { ShardCosts } from "./shard-costs.ts";
import { LocalShards } from "./shards/local-shards.ts";
import { DeadNodeDetector } from "./dead-nodes.ts";

type ReconfigurationsOptions = ReturnType<typeof optionsOf>;

/** The request says whether the report should have outlines. */
const groupsCall: PeerCall<boolean, NodeReport> = {
  kind: "groups",
  request: { encode: (wants) => new Uint8Array(Number(wants)), decode: ({ length }) => length > 0 },
  answer: { encode: encodeNodeReport, decode: decodeNodeReport },
};
const reportTimeoutMs = 1000;

/** Moves replicas and arcs: accepts reconfigurations, carries them out, and replaces dead nodes. */
export class Reconfigurations {
  readonly requests: ReconfigurationRequests;
  readonly namespaces: NamespaceRequests;
  readonly alignment: Alignment;
  readonly #opener: NamespaceOpener;
  readonly #options: ReconfigurationsOptions;
  readonly #onRemoved: () => void;
  readonly #deadNodes: DeadNodeDetector;
  readonly #mover: Mover;
  readonly #replaced: ReplacedReplicas;
  readonly #events: ReconfigurationEvents;
  readonly #balancer: Balancer;
  readonly #costs: ShardCosts;
  readonly #local: LocalShards;
  #lastSeenId = 0;
  #isLeaving = false;
  /** The map whose namespaces this node has reported last. */
  #reported: ClusterMap | null = null;

  /** `onRemoved` is called when this node is being removed, and no group needs it any more. */
  constructor(core: NodeCore, archive: NamespaceArchive, onRemoved: () => void) {
    const options = optionsOf(core);
    this.#options = options;
    this.#onRemoved = onRemoved;
    this.alignment = options.alignment;
    const { nodeId, multiRaft } = options;
    const isConnected = (id: NodeId): boolean => id === nodeId || multiRaft.peers.isConnected(id);
    const shared = { ...options, isConnected, ask: () => this.#ask() };
    const catchUp = (): Promise<void> => this.#catchUp();
    this.#deadNodes = new DeadNodeDetector(shared);
    this.#mover = new Mover({ ...shared, deadNodes: this.#deadNodes });
    this.#replaced = new ReplacedReplicas({
      ...options,
      ask: () => this.#ask(true),
      onContradicted: (shard, leader) => core.signals.emit("contradicted", shard, leader),
    });
    this.#events = new ReconfigurationEvents(options.clock, options.onEvent);
    this.#costs = new ShardCosts(options);
    this.#balancer = new Balancer(shared);
    this.requests = new ReconfigurationRequests({ ...shared, sizes: () => this.#sizes(), catchUp });
    const isDiskLow = (id: NodeId): boolean => multiRaft.peers.isDiskLow([id]);
    const mayTake = (id: NodeId): boolean => isConnected(id) && !isDiskLow(id);
    const confirm = (): Promise<void> => core.access.confirm();
    this.namespaces = new NamespaceRequests({
      ...options,
      mayTake,
      isDiskLow,
      archive,
      catchUp,
      confirm,
    });
    this.#opener = new NamespaceOpener({ ...shared, mayTake });
    this.#local = new LocalShards(options);
    core.peers.serve(groupsCall, (withOutlines) => this.#ownReport(withOutlines));
    core.signals.on("reconfigurations", () => this.#onChange());
    core.signals.on("map", ({ epoch }) => this.alignment.follow(epoch));
    core.signals.on("map", (newer) => this.#costs.forget(deletedIn(newer)));
  }

  /** Stops the mover. Another node continues the reconfigurations. */
  stop(): void {
    this.#mover.stop();
    this.alignment.stop();
    this.namespaces.stop();
  }

  #onChange(): void {
    this.requests.changed();
    const last = this.#options.reconfigurations().at(-1);
    if (last !== undefined && last.id > this.#lastSeenId && isActive(last) && isRingChange(last)) {
      this.#lastSeenId = last.id;
      this.#mover.wake();
    }
    this.#events.update(this.#options.reconfigurations());
  }

  /** Must be called with each hello, which may report the progress of a node's check. */
  heard({ hello, checkedBytes }: HelloRequest): void {
    const record = this.#options.map()?.nodes.find(({ id }) => id === hello.nodeId);
    if (checkedBytes !== undefined && record?.instanceId === hello.instanceId) {
      this.#deadNodes.checking(hello.nodeId, checkedBytes);
    }
  }

  /** Makes the next step, if one is due. Must be called with each tick. */
  tick(): void {
    this.#deadNodes.tick(this.#options.map());
    this.#mover.check();
    this.#local.check();
    this.#opener.check();
    this.#reportNamespaces();
    this.#replaced.check();
    if (this.#options.map() !== null) {
      this.#events.update(this.#options.reconfigurations());
    }
    this.#balancer.check();
    if (!this.#isLeaving && this.#isFree()) {
      this.#isLeaving = true;
      this.#onRemoved();
    }
  }

  #reportNamespaces(): void {
    const map = this.#options.map();
    if (map !== null && this.#reported !== null && map !== this.#reported) {
      namespaceEvents(this.#reported, map).forEach((event) => this.#options.onEvent(event));
    }
    this.#reported = map;
  }

  /** Returns whether a reconfiguration removes this node, and no group needs it any more. */
  #isFree(): boolean {
    const { reconfigurations, multiRaft, nodeId } = this.#options;
    const isRemoved = reconfigurations().some(
      ({ kind, node, state, moves }) =>
        kind === "remove" && node === nodeId && state === "running" && !moves.some(isOpen),
    );
    return (
      isRemoved &&
      [...multiRaft.replicas()].every(
        ({ shard, raft }) =>
          shard === metaShard &&
          !raft.configuration.voters.includes(nodeId) &&
          raft.configuration.votersOutgoing.length === 0,
      )
    );
  }

  #ownReport(withOutlines = false): NodeReport {
    const { multiRaft, map } = this.#options;
    return reportOf(multiRaft, map(), (replica) => this.#costs.of(replica), withOutlines);
  }

  async #catchUp(): Promise<void> {
    const { multiRaft, timers } = this.#options;
    const { promise, resolve } = Promise.withResolvers<void>();
    if (multiRaft.read(metaShard, () => resolve()) === null) {
      const timer = timers.after(reportTimeoutMs, resolve);
      await promise;
      timer.cancel();
    }
  }

  async #sizes(): Promise<ReadonlyMap<ShardId, number>> {
    const { multiRaft, sizeOf } = this.#options;
    const sizes = new Map<ShardId, number>();
    for (const { shard, raft } of [...multiRaft.replicas()]) {
      if (shard !== metaShard && !raft.isQuarantined) {
        sizes.set(shard, await sizeOf(shard));
      }
    }
    return sizes;
  }

  async #ask(withOutlines = false): Promise<ReadonlyMap<NodeId, NodeReport>> {
    const { nodeId, multiRaft, map, peers } = this.#options;
    // A reader leads no group, and may be slow. Only a drain needs to know its replicas.
    const others = (map()?.nodes ?? [])
      .filter((node) => !isReader(node) || node.state === "draining")
      .filter(({ id }) => id !== nodeId && multiRaft.peers.isConnected(id));
    const reports = new Map([[nodeId, this.#ownReport()]]);
    await Promise.all(
      others.map(async ({ id }) => {
        const epoch = map()?.epoch ?? 0;
        const report = await peers.ask(groupsCall, id, withOutlines, {
          timeoutMs: reportTimeoutMs,
          epoch,
        });
        if (report !== null) {
          reports.set(id, report);
        }
      }),
    );
    return reports;
  }
}

function optionsOf({ env, meta, router, replicas, peers, loads }: NodeCore) {
  const map = (): ClusterMap => {
    // A replica of the meta shard that is being repaired has no map.
    if (meta.map === null) {
      throw notStarted();
    }
    return meta.map;
  };
  const { propose } = meta;
  const mover = { ...env, router, map, recoveryFloor: () => meta.recovery?.floor ?? 0 };
  const attempt = (): ArcMove | null => attemptedMove(meta.reconfigurations);
  return {
    ...env,
    peers,
    propose,
    alignment: new Alignment({ ...mover, attempt, recovery: () => meta.recovery, propose }),
    multiRaft: replicas.multiRaft,
    leadsMeta: meta.isLedHere,
    map: () => meta.map,
    reconfigurations: () => meta.reconfigurations,
    loads: () => loads.all(),
    runArcMove: (move: ArcMove, control: ArcMoveControl) =>
      runMeasuredArcMove(mover, env.work, move, control),
    sizeOf: async (shard: ShardId) =>
      (replicas.machine(shard) ?? replicas.namespace(shard))?.sizeOnDisk() ?? 0,
    replaceAfterMs: env.config.replaceAfterMs,
  };
}

/** Runs an arc move, and reports its pause and its end to `work`. */
async function runMeasuredArcMove(
  options: ArcMoverOptions,
  work: Pick<WorkObserver, "onArcMove" | "onArcPause"> | null,
  move: ArcMove,
  control: ArcMoveControl,
): Promise<ArcMoveEnd> {
  let copied = { rows: 0, bytes: 0 };
  const end = await runArcMove({ ...options, onPause: (ms) => work?.onArcPause(ms) }, move, {
    ...control,
    onProgress: (progress) => {
      copied = progress;
      control.onProgress(progress);
    },
  });
  work?.onArcMove(end.type, copied.rows, copied.bytes);
  return end;
}
