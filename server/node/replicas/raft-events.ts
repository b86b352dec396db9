import { type Halt, haltManual } from "../../../cluster/halt.ts";
import type {
  MultiRaftEvents,
  LeadershipPlan,
  StateDifference,
} from "../../../cluster/multiraft/interfaces/events.ts";
import { ReceiverBusy } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import { LastingFailures } from "../../base/runtime/lasting-failures.ts";
import type { Log } from "../../base/runtime/log.ts";
import type { EntryTracing } from "../../base/tracing/entry-tracing.ts";
import type { Forwarder } from "../../routing/forwarder.ts";
import type { LeaseLimit } from "../../routing/lease-limit.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import type { ClusterNodeOptions } from "./node-options.ts";

/** The parts of a node that handle the events of its Raft groups. */
export interface RaftListeners extends Pick<NodeCore, "signals" | "leaders"> {
  readonly leaseLimit: LeaseLimit;
  readonly tracing: EntryTracing | null;
  /** The forwarder sends through the groups, so it is built after them. */
  readonly forwarder: () => Forwarder;
}

/** Returns the handlers for the events of the Raft groups. They also inform the node's caller. */
export function raftEventsOf(options: ClusterNodeOptions, parts: RaftListeners): MultiRaftEvents {
  const { config, transport, log, events } = options;
  const { signals, leaders, leaseLimit, tracing, forwarder } = parts;
  const report = (
    shard: ShardId,
    leader: NodeId | null,
    term: number,
    halt?: Halt | null,
  ): void => {
    const known = leaders.leader(shard);
    if (leaders.report(shard, leader, term, halt) && leader !== known) {
      forwarder().onLeaderChange(shard, leader);
    }
  };
  return {
    onFatal: (error) => events.onFatal(error),
    onLeaderChange: (shard, leader, term) => {
      report(shard, leader, term);
      events.onLeaderChange(shard, leader, term);
      log.debug({ shard, leader, term }, "shard leader changed");
    },
    onPeerLeads: (peer, leads) =>
      leads.forEach(({ shard, term, halt = null }) => report(shard, peer, term, halt)),
    onRequest: (from, request) => signals.emit("request", from, request),
    onResponse: (_from, response) => forwarder().onResponse(response),
    onPeerConnected: (peer) => {
      const { loyaltyMs, start } = transport.status().get(peer) ?? {};
      leaseLimit.connected(peer, loyaltyMs ?? 0);
      if (start !== undefined) {
        signals.emit("connected", peer, start);
      }
      events.onPeerConnected?.(peer);
      log.debug({ peer }, "peer connected");
    },
    onPeerDisconnected: (peer, evidence) => {
      forwarder().onPeerLost(peer);
      events.onPeerDisconnected?.(peer, evidence);
      log.debug({ peer, evidence }, "peer disconnected");
    },
    onPeerSilent: (peer) => forwarder().onPeerLost(peer),
    onContradicted: (shard, leader) => signals.emit("contradicted", shard, leader),
    onPeerFrame: (peer, roundTripMs, turn) => {
      signals.emit("heard", peer, turn);
      events.onPeerFrame(peer, roundTripMs);
    },
    onProgress: (shard) => tracing?.progressed(shard),
    onWrite: (durationMs, entries) => {
      tracing?.written();
      events.onWrite(durationMs, entries);
    },
    onStatesDiffer: (shard, finding) => {
      events.onStatesDiffer?.(shard, finding);
      reportDifference(log, shard, finding);
      if (finding.odd.includes(config.nodeId)) {
        signals.emit("wrongReplica");
      }
    },
    ...reportedEvents(options),
  };
}

function reportDifference(
  log: Log,
  shard: ShardId,
  { type, index, digests, odd }: StateDifference,
): void {
  const found = { shard, index, digests: Object.fromEntries(digests) };
  switch (type) {
    case "differ":
      log.error(found, "replicas of a shard have different states");
      break;
    case "split":
      log.error(found, "replicas of a shard have different states and no majority agrees");
      break;
    case "odd":
      log.error(
        { ...found, odd },
        "replica state differs from the majority; taking it out of service",
      );
  }
}

/** Returns what a plan does and why, as a sentence. */
function describePlan({ reason, transfers, loads }: LeadershipPlan): string {
  const targets = [...new Set(transfers.map(({ to }) => to))];
  const shards = transfers.map(({ shard }) => shard).join(", ");
  const because = {
    near: "they are in a preferred leader zone, or reach a majority sooner",
    gather: "one node can do the work of all leaders",
    spread:
      "the event loop of this node is saturated, and they have idle processor time; flotilla hot-keys shows the keys with most requests",
  }[reason];
  const busy = Object.entries(loads).map(
    ([node, { eventLoop }]) => `${node} ${Math.round(100 * eventLoop)} %`,
  );
  return `handing over shards ${shards} to ${targets.join(", ")}: ${because} (busy: ${busy.join(", ")})`;
}

/** Warns at most once a minute, because a hand-over that fails is repeated every second. */
function stuckWriteWarner({
  log,
  clock,
}: Pick<ClusterNodeOptions, "log" | "clock">): NonNullable<MultiRaftEvents["onStuckWrite"]> {
  let quietUntilMs = -Infinity;
  return (waitingMs, shards) => {
    if (clock() >= quietUntilMs) {
      quietUntilMs = clock() + 60_000;
      log.warn(
        { waitingMs, shards },
        "a sync of this node's disk is slow, so it hands its shards to nodes with faster disks",
      );
    }
  };
}

/** Returns the handlers for the events of the Raft groups that a node only logs and passes on. */
function reportedEvents({
  config,
  log,
  events,
  clock,
}: ClusterNodeOptions): Pick<
  MultiRaftEvents,
  | "onHalted"
  | "onDueFailed"
  | "onLeadershipPlan"
  | "onElectionDelay"
  | "onStuckWrite"
  | "onHandOver"
  | "onSnapshot"
  | "onOldEntries"
> {
  const failures = new LastingFailures({ log, clock });
  return {
    onHalted: (shard, halt) => {
      const { index, command, error, stack } = halt;
      log.error(
        { shard, entry: index, command, problem: error, stack },
        `a log entry has thrown an exception, so this replica has halted: see ${haltManual}`,
      );
      events.onHalted?.(shard, halt);
    },
    onDueFailed: (shard, failure) => {
      log.error(
        { shard, problem: failure.error, stack: failure.stack },
        "the periodic work of a shard has thrown an exception, so some records may not expire",
      );
      events.onDueFailed?.(shard, failure);
    },
    onLeadershipPlan: (plan) => {
      const detail = describePlan(plan);
      log.info({ loads: plan.loads }, detail);
      events.onEvent?.({ kind: "leaderships_moved", detail });
    },
    onElectionDelay: (delayMs, roundTripMs) => {
      const { electionTicks, tickMs } = config;
      const timeoutMs = electionTicks * tickMs + delayMs;
      log.debug(
        { timeoutMs, roundTripMs },
        "changed the election timeout, because the round trips between nodes have changed",
      );
    },
    onStuckWrite: stuckWriteWarner({ log, clock }),
    onHandOver: (shard, reason) => {
      events.onHandOver?.(shard, reason);
      log.debug({ shard, reason }, "handing over the leadership of a shard");
    },
    onOldEntries: (entries, bytes) => events.onOldEntries?.(entries, bytes),
    onSnapshot: (shard, operation, error, transfer) => {
      events.onSnapshot?.(shard, operation, error, transfer);
      const work = `${operation} ${shard}`;
      if (error === null) {
        failures.succeeded(work);
        log.debug({ shard, operation }, "snapshot transfer ended");
      } else if (error instanceof ReceiverBusy) {
        log.debug({ shard, problem: error.message }, "a snapshot waits for other transfers");
      } else {
        const fields = { shard, operation, problem: error.message };
        failures.failed(work, fields, "snapshot transfer failed", transfer?.durationMs);
      }
    },
  };
}
