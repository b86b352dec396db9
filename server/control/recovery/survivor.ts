import { lowestServedLevel } from "../../../cluster/feature-level.ts";
import type { MultiRaft } from "../../../cluster/multiraft/multi-raft.ts";
import type { Replica } from "../../../cluster/multiraft/replica/replica.ts";
import { eraOf } from "../../../cluster/raft/force.ts";
import { arcsOf } from "../../../cluster/sharding/arcs.ts";
import { attemptedMove } from "../../../cluster/sharding/reconfiguration.ts";
import { lastMoveOf } from "../../../cluster/sharding/shard-changes.ts";
import { isNamespace } from "../../../cluster/sharding/namespaces.ts";
import { metaShard, Revision, type ShardId, Term } from "../../../cluster/types.ts";
import { refillOf } from "../../../storage/arcs/holdings.ts";
import { encodeWith } from "../../../storage/codec/wire-codec.ts";
import type { FoundGateCommand } from "../../../storage/commands/closure.ts";
import { encodeCommandEnvelope } from "../../../storage/commands/command-codec.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { encodeEntryPayload } from "../../../storage/commands/entry-payload.ts";
import { encodeMetaCommand, raiseToServedLevel } from "../../../storage/commands/meta-commands.ts";
import type { Recovery, Revival } from "../../../storage/commands/recovery.ts";
import type { RestoreMark } from "../../../storage/commands/restore-commands.ts";
import { envelopeField } from "../../../storage/namespace/message-codec.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { closingMark, forgottenGate, mayHaveMissedLoads } from "../restore/forgotten.ts";
import type { SurvivorState, RecoveryRequest, ReplicaState } from "./messages.ts";
import { openOn } from "./open-transactions.ts";
import { floorAfter } from "./plan.ts";

/** The parts of a restore or a switchover that the meta shard has missed. */
interface Missed {
  /** The mark with which the meta shard starts again, or null. */
  readonly mark: RestoreMark | null;
  readonly gate: FoundGateCommand | null;
  /** Whether the map may lack the note that a namespace was loaded. */
  readonly mayMissLoads: boolean;
}

/**
 * The part of each node in a recovery: it reports its replicas, and restarts those that the
 * recovery has chosen. It checks every condition again itself, in the same step as the restart. So
 * a late or repeated request does no harm.
 */
export class Survivor {
  readonly #core: NodeCore;

  constructor(core: NodeCore) {
    this.#core = core;
  }

  /** Revives the shards that the request names, and returns the state of this node. */
  answer(request: RecoveryRequest): SurvivorState | Promise<SurvivorState> {
    const { recovery, shards } = request;
    const isMetaRevived = recovery?.shards.some(({ shard }) => shard === metaShard) === true;
    const mark = shards.includes(metaShard) ? closingMark(this.#core) : null;
    const gate = shards.includes(metaShard) ? forgottenGate(this.#core) : null;
    const missed = isMetaRevived && shards.some(isNamespace) && mayHaveMissedLoads(this.#core);
    return mark === null && missed === false
      ? this.#answer(request, { mark, gate: null, mayMissLoads: missed })
      : Promise.all([mark, gate, missed]).then((found) =>
          this.#answer(request, { mark: found[0], gate: found[1], mayMissLoads: found[2] }),
        );
  }

  /** Returns the key of the command at which a replica has halted, or null. */
  haltedKey(shard: ShardId): Uint8Array | null {
    return this.#core.replicas.multiRaft.replica(shard)?.halt?.key ?? null;
  }

  #answer({ recovery, shards, lost }: RecoveryRequest, missed: Missed): SurvivorState {
    const { env, meta, replicas } = this.#core;
    const { nodeId, instanceId } = env;
    const { multiRaft } = replicas;
    const { map } = meta;
    const objections =
      recovery?.shards
        .filter(({ shard, node }) => node === nodeId && shards.includes(shard))
        .flatMap((revival) => this.#revive(recovery, revival, missed) ?? []) ?? [];
    const known = Math.max(multiRaft.floor, meta.restore?.revision ?? 0, meta.recovery?.floor ?? 0);
    const lostShards = new Set(lost);
    const reachable =
      map?.nodes.map(({ id }) => id).filter((id) => multiRaft.peers.isReachable(id)) ?? [];
    return {
      instanceId,
      epoch: map?.epoch ?? 0,
      recoveryId: meta.recovery?.id ?? "",
      floor: floorAfter(known, env.wallClock()),
      mayStartEmpty: true,
      reachable,
      replicas: [...multiRaft.replicas()].map((replica) => ({
        ...stateOf(replica, multiRaft),
        transactions: openOn(replica, lostShards),
      })),
      objection: objections[0] ?? "",
    };
  }

  /** Makes the next step for a shard. Returns why this is not possible, or null. */
  #revive(recovery: Recovery, revival: Revival, missed: Missed): string | null {
    const { env, meta, replicas } = this.#core;
    const { nodeId } = env;
    const { shard } = revival;
    const replica = replicas.multiRaft.replica(shard);
    const state = replica && stateOf(replica, replicas.multiRaft);
    const changed = `the replica of shard ${shard} on ${nodeId} has changed`;
    if (state !== null && eraOf(state.term) >= eraOf(recovery.term)) {
      // The shard has started again already. A fault since then needs a new plan.
      return state.isIntact ? null : changed;
    }
    const objection = this.#objectionTo(recovery, shard);
    if (objection !== null) {
      return objection;
    }
    if (revival.lastIndex === 0 && state?.isIntact !== true) {
      // A shard that has moved away has started already.
      const isHere = meta.map?.shards.some(
        ({ id, voters }) => id === shard && voters.includes(nodeId),
      );
      return isHere === true ? this.#startEmpty(shard) : changed;
    }
    const isAsPlanned =
      state?.isIntact === true &&
      state.lastTerm === revival.lastTerm &&
      state.lastIndex === revival.lastIndex;
    const isBeingRebuilt = replica?.halt !== null && replica?.state.isTorn === true;
    if (replica === null || !isAsPlanned || isBeingRebuilt) {
      return changed;
    }
    this.#force(replica, recovery, missed);
    return null;
  }

  /** Returns why the lost nodes could still reach this node, or null. */
  #objectionTo(recovery: Recovery, shard: ShardId): string | null {
    const { env, meta, replicas } = this.#core;
    const { nodeId, instanceId } = env;
    if (!recovery.alive.includes(instanceId)) {
      return `${nodeId} has another data directory now`;
    }
    if (shard !== metaShard) {
      return meta.recovery?.id === recovery.id ? null : `${nodeId} does not know the ban`;
    }
    // The ban is a part of the forced write of the meta shard.
    const back = meta.map?.nodes.find(
      (node) =>
        !recovery.alive.includes(node.instanceId) && replicas.multiRaft.peers.isReachable(node.id),
    );
    return back === undefined ? null : `${back.id} is back`;
  }

  /** Creates an empty log. It has no voter, so it stays empty until the next request forces it. */
  #startEmpty(shard: ShardId): null {
    const { env, replicas } = this.#core;
    const { nodeId } = env;
    const members = { voters: [], votersOutgoing: [], learners: [nodeId], learnersNext: [] };
    const configuration = { ...members, autoLeave: false };
    // The new era replaces whatever a damaged store has promised and forgotten.
    replicas.multiRaft.hosted.replace({
      shard,
      configuration,
      isQuarantined: false,
      isFirst: true,
    });
    return null;
  }

  #force(replica: Replica, recovery: Recovery, missed: Missed): void {
    const { env, meta, replicas } = this.#core;
    const { nodeId, log, onEvent, work } = env;
    const { shard, keptIndex: lastIndex, halt } = replica;
    const commands = revivalCommands(shard, recovery, meta, missed, halt?.transaction ?? null);
    const record = meta.map?.shards.find(({ id }) => id === shard)?.namespace;
    // This closes only a namespace that has never had a change. The settlement then deletes it.
    if (record !== undefined && (record.hasLoad === true || missed.mayMissLoads) && lastIndex > 0) {
      const command = { type: "load_begin" } as const;
      commands.unshift(encodeWith(envelopeField.write, { request: null, command }));
    }
    replica.force(Term(recovery.term), encodeEntryPayload(Revision(recovery.floor), commands));
    replicas.multiRaft.wake(shard);
    const from = lastIndex === 0 ? "without any data" : `from entry ${lastIndex} of its log`;
    const detail = `recovery ${recovery.id} restarts shard ${shard} on ${nodeId} ${from}`;
    log.warn({ shard, lastIndex }, detail);
    work?.onRevived();
    onEvent({ kind: "recovered", detail, nodeId, shard });
  }
}

function stateOf(replica: Replica, multiRaft: MultiRaft): Omit<ReplicaState, "transactions"> {
  const { shard, raft, machine, keptIndex: lastIndex, halt } = replica;
  const { isLeader, term } = raft;
  const { voters, votersOutgoing } = raft.configuration;
  // A replica with damaged rows is better than none, but must not replace an intact one.
  const isLastCopy =
    replica.isSuspended && !replica.otherMembers().some((id) => multiRaft.peers.isReachable(id));
  return {
    shard,
    isIntact: !raft.isQuarantined && (!replica.isOutOfService || isLastCopy) && !raft.isInstalling,
    isLeader,
    term,
    lastTerm: raft.termAt(lastIndex) ?? 0,
    lastIndex,
    revision: machine.revision,
    voters,
    votersOutgoing,
    halt,
  };
}

/**
 * Returns the commands of the forced write, which a revived shard applies before any other.
 *
 * @param haltedPart the transaction whose part has halted the shard. It is dropped, because its
 *   home would send the decision again.
 */
function revivalCommands(
  shard: ShardId,
  recovery: Recovery,
  meta: NodeCore["meta"],
  { mark, gate }: Missed,
  haltedPart: string | null,
): Uint8Array[] {
  if (shard === metaShard) {
    const ban = { type: "ban", recovery, ifEpoch: null } as const;
    const restore = mark && ({ type: "restore", mark, access: null } as const);
    // A survivor cannot raise a lower level without a majority, so the recovery does that first.
    const raise = (meta.map?.featureLevel ?? 0) < lowestServedLevel ? raiseToServedLevel : null;
    return [raise, ban, restore, gate].filter((it) => it !== null).map(encodeMetaCommand);
  }
  const level = Math.max(lowestServedLevel, meta.map?.featureLevel ?? 0);
  const envelope = { level, request: null, idempotency: null };
  const commands: Command[] = [{ type: "revive" }, ...arcCommands(shard, meta)];
  if (haltedPart !== null) {
    commands.push({ type: "txn_finish", id: haltedPart, commit: null });
  }
  return commands.map((command) => encodeCommandEnvelope({ ...envelope, command }));
}

/**
 * The end of the survivor's log is not applied yet, so its stage in a move is unknown. Each of
 * these commands changes nothing in a shard that does not need it.
 */
function arcCommands(shard: ShardId, { map, reconfigurations }: NodeCore["meta"]): Command[] {
  const shards = map?.shards ?? [];
  const lastMove = lastMoveOf({ shards }, shard);
  const move = attemptedMove(reconfigurations);
  const open = { type: "arcs_open", routing: [] } as const;
  const commands: Command[] = [];
  // A shard that has missed its first move knows no arcs, and would answer for keys that it lacks.
  if (lastMove > 0) {
    commands.push({ ...open, move: refillOf(lastMove, shard, []), owned: [] });
  } else if (move?.to === shard) {
    commands.push({ ...open, move, owned: arcsOf(shards, shard) });
  }
  // The taker may have changes that the donor has lost, and whose numbers it will use again.
  if (move?.from === shard) {
    commands.push({ type: "arcs_cancel", id: move.id });
  }
  return commands;
}
