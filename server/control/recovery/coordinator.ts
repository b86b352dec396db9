/**
 * A recovery has a fixed order: check the plan, ban the lost data directories, wait until every
 * node knows the ban, and only then restart each lost shard on its survivor. README.md explains why
 * that is safe.
 */
import { haltManual, haltText } from "../../../cluster/halt.ts";
import { isBanned } from "../../../cluster/sharding/ban.ts";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import { metaShard, type NodeId, type ShardId } from "../../../cluster/types.ts";
import type { Recovery, Revival } from "../../../storage/commands/recovery.ts";
import { clusterRefuses, ServiceError } from "../../base/api/errors.ts";
import type {
  RecoveryPlan,
  RecoveryResult,
  RecoveryService,
  RecoveryChoices,
  LostShard,
} from "../../base/api/recovery.ts";
import { lackOfUsersText, lacksUsers } from "../../base/api/restores.ts";
import { WriteTracker } from "../../base/api/writes.ts";
import type { Alignment } from "../reconfiguration/arcs/alignment.ts";
import { withRestoreLosses } from "../restore/losses.ts";
import type { Restorer } from "../restore/restorer.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { pause } from "../../base/runtime/timers.ts";
import { findLostKeys } from "./lost-keys.ts";
import {
  haltedKeyCall,
  recoverCall,
  type SurvivorState,
  type RecoveryRequest,
} from "./messages.ts";
import { countOpen, locksFromBefore } from "./open-transactions.ts";
import {
  absentNodes,
  again,
  holdersOf,
  type NodeStates,
  intactReplicas,
  planOf,
  type PlanCore,
  recoveryOf,
  refuseHalfLoaded,
} from "./plan.ts";
import { Survivor } from "./survivor.ts";

const answerMs = 3000;
const roundPauseMs = 50;

/**
 * Plans a recovery and carries it out, on the node that an operator has asked. It keeps nothing in
 * memory: each round asks all nodes for their state, and derives the next step from the answers.
 */
export class MajorityRecovery implements RecoveryService {
  readonly #core: NodeCore;
  readonly #alignment: Alignment;
  readonly #restorer: Restorer;
  readonly #survivor: Survivor;

  constructor(core: NodeCore, alignment: Alignment, restorer: Restorer) {
    this.#core = core;
    this.#alignment = alignment;
    this.#restorer = restorer;
    this.#survivor = new Survivor(core);
    core.peers.serve(recoverCall, (request) => this.#survivor.answer(request));
    core.peers.serve(haltedKeyCall, (shard) => this.#survivor.haltedKey(shard));
  }

  async plan(): Promise<RecoveryPlan> {
    const map = this.#map();
    // The request names the shards whose open transactions it wants. This node usually knows which
    // shards are lost. If the answers show otherwise, it must ask again.
    const expected = map.shards
      .map(({ id }) => id)
      .filter((id) => this.#core.majorities.isLost(id));
    const census = await this.#census(map, expected);
    this.#checkAgreement(census);
    const plan = await this.#planOf(census);
    const lost = plan.shards.map(({ shard }) => shard);
    const isExpected = lost.join() === expected.join();
    const openTransactions = countOpen(isExpected ? census : await this.#census(map, lost));
    const shards = await Promise.all(plan.shards.map((each) => this.#withHaltedKey(each)));
    return {
      ...plan,
      shards: await withRestoreLosses(this.#core, shards, holdersOf(census)),
      openTransactions,
    };
  }

  async #withHaltedKey(lost: LostShard): Promise<LostShard> {
    const { env, peers } = this.#core;
    const { shard, survivor, halt } = lost;
    if (survivor === null || halt === undefined) {
      return lost;
    }
    const key =
      survivor.node === env.nodeId
        ? this.#survivor.haltedKey(shard)
        : await peers.ask(haltedKeyCall, survivor.node, shard, { timeoutMs: answerMs });
    return key === null ? lost : { ...lost, halt: { ...halt, key } };
  }

  apply(
    id: string,
    empty: readonly ShardId[],
    deadlineMs: number,
    { minRevision = 0, halfLoaded = [] }: RecoveryChoices = {},
  ): Promise<RecoveryResult> {
    return WriteTracker.during(async (writes) => {
      const { recovery } = this.#core.meta;
      const isNew = recovery?.id !== id;
      if (isNew) {
        await this.#ban(id, empty, { minRevision, halfLoaded }, writes);
      } else if (minRevision > recovery.floor) {
        throw clusterRefuses(
          `recovery ${id} has begun with the revision ${recovery.floor}, so it is too late for a higher --min-revision: repeat the command without it`,
        );
      }
      return this.#carryOut(id, isNew, deadlineMs, writes);
    });
  }

  async #carryOut(
    id: string,
    isNew: boolean,
    deadlineMs: number,
    writes: WriteTracker,
  ): Promise<RecoveryResult> {
    const { meta } = this.#core;
    for (;;) {
      // If the meta shard starts again on another node, this node must first receive its snapshot.
      const { map, recovery } = meta;
      if (map !== null && recovery?.id === id) {
        if (await this.#continue(await this.#census(map), recovery, deadlineMs, writes)) {
          writes.markWritten();
          const result = this.#finish(map, recovery, isNew);
          const isClosed = await this.#settle(map, recovery, deadlineMs);
          const { restore } = meta;
          return isClosed && lacksUsers(restore)
            ? { ...result, stillClosed: lackOfUsersText(restore) }
            : result;
        }
      }
      isNew = true;
      const detail = `recovery ${id} has not ended yet: repeat flotilla recover apply ${id}`;
      await this.#nextRound(deadlineMs, detail);
    }
  }

  /** Pauses between two rounds. After the deadline, throws an error with this text instead. */
  #nextRound(deadlineMs: number, detail: string): Promise<void> {
    const { clock, timers } = this.#core.env;
    if (clock() >= deadlineMs) {
      throw new ServiceError("outcome_unknown", detail);
    }
    return pause(timers, roundPauseMs);
  }

  /**
   * Waits for what the loss has left open: transactions, a restore, and moves of arcs. Resolves to
   * true if the keys of that restore stay closed.
   */
  async #settle(map: ClusterMap, recovery: Recovery, deadlineMs: number): Promise<boolean> {
    const repeat = `repeat flotilla recover apply ${recovery.id}`;
    const lost = recovery.shards.map(({ shard }) => shard);
    // If a shard does not answer yet, the leader of the meta shard goes on.
    await this.#restorer.closures
      .settle(Math.min(deadlineMs, this.#core.env.clock() + answerMs))
      .catch((error: unknown) =>
        this.#core.env.log.debug({ error }, "the gates may differ from the record"),
      );
    while (locksFromBefore(unlessHaltedAgain(await this.#census(map, lost), recovery), recovery)) {
      const detail = `the shards work again, but open transactions still lock keys: ${repeat}`;
      await this.#nextRound(deadlineMs, detail);
    }
    const outcome = await this.#restorer.settlement.settle(deadlineMs);
    if (outcome === "unfinished") {
      const detail = `the shards are revived, but a restore still keeps some closed: ${repeat}`;
      throw new ServiceError("outcome_unknown", detail);
    }
    // The alignment goes on after the deadline, and the leader of the meta shard runs it too.
    while (outcome !== "closed" && !this.#alignment.ensureStarted()) {
      const detail = `the shards work again, but do not agree on their keys yet: ${repeat}`;
      await this.#nextRound(deadlineMs, detail);
    }
    return outcome === "closed";
  }

  async #planOf(census: NodeStates): Promise<PlanCore> {
    const plan = planOf(census, []);
    return plan.id === null
      ? plan
      : planOf(census, await findLostKeys(census, plan.shards, this.#core));
  }

  /** Checks the plan, and bans the lost data directories. No data shard changes before that. */
  async #ban(
    id: string,
    empty: readonly ShardId[],
    { minRevision, halfLoaded }: Required<RecoveryChoices>,
    writes: WriteTracker,
  ): Promise<void> {
    const census = await this.#census(this.#map());
    if ([...census.nodes.values()].some(({ recoveryId }) => recoveryId === id)) {
      return;
    }
    this.#checkAgreement(census);
    const plan = await this.#planOf(census);
    const floor = Math.max(minRevision, ...[...census.nodes.values()].map((it) => it.floor));
    const recovery = recoveryOf(census, plan, id, empty, this.#core.meta.recovery, floor);
    refuseHalfLoaded(
      id,
      await withRestoreLosses(this.#core, plan.shards, holdersOf(census)),
      halfLoaded,
    );
    const meta = recovery.shards.find(({ shard }) => shard === metaShard);
    if (meta !== undefined) {
      return this.#revive(recovery, [meta], writes);
    }
    const ifEpoch = census.map.epoch;
    const outcome = await writes.trackProposal(
      this.#core.meta.propose({ type: "ban", recovery, ifEpoch }),
    );
    if (outcome.type === "refused") {
      throw clusterRefuses(outcome.reason);
    }
    // A repeated proposal finds the map that it has changed itself.
    if (outcome.type === "stale" && this.#core.meta.recovery?.id !== id) {
      throw clusterRefuses(`the cluster map has just changed: repeat flotilla recover apply ${id}`);
    }
  }

  /** Makes the next step after the ban. Resolves to true if the recovery has ended. */
  async #continue(
    census: NodeStates,
    recovery: Recovery,
    deadlineMs: number,
    writes: WriteTracker,
  ): Promise<boolean> {
    const revived = ({ shard }: Revival) =>
      intactReplicas(census, shard).filter(({ lastTerm }) => lastTerm >= recovery.term);
    // A reconfiguration may have deleted a shard without keys since the plan.
    const existing = new Set(census.map.shards.map(({ id }) => id));
    const revivals = recovery.shards.filter(({ shard }) => existing.has(shard));
    const open = revivals.filter((revival) => revived(revival).length === 0);
    const states = [...census.nodes.values()];
    if (open.length > 0 && absentNodes(census).length > 0) {
      // A node that waited with an empty directory is admitted after the ban, and connects later.
      const areSurvivorsHere = census.map.nodes.every(
        ({ id, instanceId }) => census.nodes.has(id) || !recovery.alive.includes(instanceId),
      );
      if (areSurvivorsHere && this.#core.env.clock() < deadlineMs) {
        return false;
      }
      // An absent node may have revived a shard already. A second start would split the shard.
      throw clusterRefuses(
        `recovery ${recovery.id} has begun, but ${absentNodes(census).join(", ")} does not answer: ` +
          `start it and repeat this command. If it is lost, too, make a new plan: flotilla recover plan`,
      );
    }
    if (states.some(({ recoveryId }) => recoveryId !== recovery.id)) {
      return false;
    }
    for (const { shard, lastTerm, lastIndex } of open) {
      const [best] = intactReplicas(census, shard);
      const hasStarted = states.some(({ replicas }) =>
        replicas.some((each) => each.shard === shard && each.term >= recovery.term),
      );
      const differs = best && (best.lastTerm !== lastTerm || best.lastIndex !== lastIndex);
      if (hasStarted || differs === true) {
        throw clusterRefuses(`shard ${shard} has changed since plan ${recovery.id}. ${again}`);
      }
    }
    await this.#revive(recovery, open, writes);
    return revivals.every((revival) => revived(revival).some(({ isLeader }) => isLeader));
  }

  async #revive(
    recovery: Recovery,
    revivals: readonly Revival[],
    writes: WriteTracker,
  ): Promise<void> {
    const states = await Promise.all(
      [...Map.groupBy(revivals, ({ node }) => node)].map(([node, own]) =>
        this.#ask(node, { recovery, shards: own.map(({ shard }) => shard), lost: [] }),
      ),
    );
    const objection = states.find((state) => state !== null && state.objection !== "")?.objection;
    // A node that objects to one shard may have revived another.
    if (revivals.length > Number(objection !== undefined)) {
      writes.markWritten();
    }
    if (objection !== undefined) {
      throw clusterRefuses(`${objection}. ${again}`);
    }
  }

  #finish(map: ClusterMap, { id, shards }: Recovery, isNew: boolean): RecoveryResult {
    const banned = map.nodes.filter(isBanned).map((node) => node.id);
    if (isNew) {
      const revived = shards.map(({ shard }) => shard).join(", ");
      const bans = banned.length > 0 ? `, and banned the data of ${banned.join(", ")}` : "";
      const detail = `recovery ${id} has revived shards ${revived}${bans}`;
      this.#core.env.log.warn({}, detail);
      this.#core.env.onEvent({ kind: "recovered", detail });
    }
    return {
      id,
      banned,
      shards: shards.map(({ shard, node, lastIndex }) => ({
        shard,
        node,
        isEmpty: lastIndex === 0,
      })),
    };
  }

  #map(): ClusterMap {
    const { nodeId } = this.#core.env;
    const { map, newestMap } = this.#core.meta;
    if (newestMap === null) {
      const advice = "if it has lost its data, ask another node";
      throw new ServiceError("starting", `${nodeId} does not know the cluster map yet: ${advice}`);
    }
    if (map === null) {
      throw clusterRefuses(
        `${nodeId} has no replica of shard 0: ask a node that has kept its data`,
      );
    }
    return map;
  }

  /** Throws unless the nodes that answer agree on the members, and on which of them are absent. */
  #checkAgreement(census: NodeStates): void {
    const { nodeId } = this.#core.env;
    const { map } = census;
    const absent = absentNodes(census);
    for (const [id, { reachable, epoch }] of census.nodes) {
      const alive = absent.find((other) => reachable.includes(other));
      if (alive !== undefined) {
        throw clusterRefuses(
          `${alive} does not answer ${nodeId}, but it runs and is connected to ${id}: ` +
            "repair the network or stop that node, then try again",
        );
      }
      if (epoch > map.epoch) {
        const address = map.nodes.find((node) => node.id === id)?.httpAddress;
        throw clusterRefuses(
          `${id} has a newer cluster map than ${nodeId}: use --endpoints ${address}`,
        );
      }
    }
  }

  async #census(map: ClusterMap, lost: readonly ShardId[] = []): Promise<NodeStates> {
    const states = await Promise.all(
      map.nodes.map(async ({ id, instanceId }) => {
        const state = await this.#ask(id, { recovery: null, shards: [], lost });
        return state?.instanceId === instanceId ? [[id, state] as const] : [];
      }),
    );
    return { map, nodes: new Map(states.flat()) };
  }

  /** Resolves to null if the node does not answer. */
  async #ask(id: NodeId, request: RecoveryRequest): Promise<SurvivorState | null> {
    const { env, meta, replicas, peers, isConnected } = this.#core;
    const { nodeId } = env;
    // The Raft groups learn later than the transport that a connection has ended.
    if (!isConnected(id) || (id !== nodeId && !replicas.multiRaft.peers.isConnected(id))) {
      return null;
    }
    if (id === nodeId) {
      return this.#survivor.answer(request);
    }
    return peers.ask(recoverCall, id, request, {
      timeoutMs: answerMs,
      epoch: meta.map?.epoch ?? 0,
    });
  }
}

/** Returns the states, or throws if a revived shard has halted since its forced write. */
function unlessHaltedAgain(census: NodeStates, { id, shards }: Recovery): NodeStates {
  for (const { shard } of shards) {
    const halt = intactReplicas(census, shard)[0]?.halt ?? null;
    if (halt !== null) {
      throw clusterRefuses(
        `recovery ${id} has restarted shard ${shard}, but it has halted at ${haltText(halt)}: see ${haltManual}`,
      );
    }
  }
  return census;
}
