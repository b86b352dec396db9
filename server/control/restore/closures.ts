/**
 * A cluster closes for writes when its standby takes over. The closure, a record in the meta shard,
 * changes first. Then each shard gets a gate, with which it refuses writes itself. Each closing has
 * a higher number, and gates ignore lower ones, so a late request opens nothing.
 */
import { namespacesOf } from "../../../cluster/sharding/namespace-changes.ts";
import { isDataShard, isUnfilled } from "../../../cluster/sharding/shard-changes.ts";
import {
  type Closure,
  gateOf,
  isClosedForWrites,
  isAfterPromotion,
  isReplaced,
  isShut,
} from "../../../storage/commands/closure.ts";
import type { KnownPromotion } from "../../../storage/commands/promotion-notes.ts";
import { isRestoring } from "../../../storage/commands/restore-commands.ts";
import { clusterRefuses, notStarted, ServiceError } from "../../base/api/errors.ts";
import type { ClosureRequest } from "../../base/api/restores.ts";
import { ownContext } from "../../base/api/service.ts";
import type { WritingContext } from "../../base/api/writes.ts";
import { lossOf } from "../../routing/failures.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { eachShard } from "../backup/continuous/observed-cluster.ts";
import { recoveryEra } from "./marks.ts";
import { forgottenGate } from "./forgotten.ts";
import type { NamespaceLoader } from "./namespace-loader.ts";
import { closureAfter, closureAfterGates, closureAfterPromotion } from "./next-closure.ts";
import { ShardWork } from "./shard-work.ts";

/** Number of times that a change is tried while other requests change the record. */
const triesMax = 20;
/** Time for one attempt to settle a recovery, and the pause before the next one. */
const settlingMs = 5000;
const retryMs = 1000;

/** Changes the closure and the gates, and keeps them in agreement. README.md lists the phases. */
export class Closures {
  readonly #core: NodeCore;
  readonly #namespaces: NamespaceLoader;
  /** The term of the last recovery that this node has settled. */
  #settledEra = 0;
  /** Names the last closing after a promotion whose gates this node has set; see `#gatesOf`. */
  #gated = "";
  #dueMs = -Infinity;

  constructor(core: NodeCore, namespaces: NamespaceLoader) {
    this.#core = core;
    this.#namespaces = namespaces;
  }

  /** Returns the record with all changes that were made before the call. */
  async read(): Promise<Closure | null> {
    if (!(await this.#core.meta.confirm())) {
      throw (
        this.#core.meta.loss() ?? new ServiceError("no_leader", "the meta shard does not answer")
      );
    }
    return this.#core.meta.closure;
  }

  /** Changes the record first, and then the shards. */
  async change(request: ClosureRequest, context: WritingContext): Promise<Closure> {
    const closure = await this.#replace((now) => {
      const next = closureAfter(now, request, recoveryEra(this.#core));
      if (!isClosedForWrites(now) && isClosedForWrites(next)) {
        this.#requireAllShards();
      }
      return next;
    }, context);
    if (closure.phase !== "closing" && closure.phase !== "opening") {
      return closure;
    }
    context.writes?.markWritten();
    await this.#setGates(closure, context);
    return this.#replace((now) => closureAfterGates(now, closure), context);
  }

  /**
   * Closes this cluster, because its standby has been promoted. Does nothing if it is closed
   * already. If the call is interrupted after the record, `tick` closes the shards.
   */
  async closeAsReplaced(
    promotion: Pick<KnownPromotion, "successorId" | "closing">,
  ): Promise<Closure> {
    const context = ownContext(this.#core.env.clock() + settlingMs);
    const closure = await this.#replace(
      (now) => closureAfterPromotion(now, promotion, recoveryEra(this.#core)),
      context,
    );
    await this.#gateAfterPromotion(closure, context);
    return closure;
  }

  /** Overrules the promotions that this cluster knows, and opens it if one has closed it. */
  async overrule(context: WritingContext): Promise<Closure> {
    const { meta } = this.#core;
    const found = await this.read();
    if (isRestoring(meta.restore) || (isShut(found) && !isAfterPromotion(found))) {
      const detail = "a switchover or a restore has closed this cluster; see `flotilla status`";
      throw clusterRefuses(detail);
    }
    const { id } = meta.backups.promotions?.known.findLast((it) => it.verdict !== "settled") ?? {};
    if (id !== undefined) {
      const proposal = meta.propose({
        type: "backup",
        ifStep: 0,
        change: { type: "overrule", id },
      });
      await (context.writes?.trackProposal(proposal) ?? proposal);
    }
    // The verdict may have closed the cluster just now.
    const closure = await this.read();
    return isAfterPromotion(closure) || closure?.phase === "opening"
      ? this.change({ action: "overrule", standbyId: "", number: 0 }, context)
      : (closure ?? { step: 0, number: 0, phase: "open", standbyId: "", final: null });
  }

  /** Lets the leader of the meta shard align the gates with the record. Call with each tick. */
  tick(): void {
    const { meta, env } = this.#core;
    const isDue = recoveryEra(this.#core) !== this.#settledEra || this.#lacksGates(meta.closure);
    if (isDue && env.clock() >= this.#dueMs && meta.isLedHere()) {
      this.#dueMs = Infinity;
      const deadlineMs = env.clock() + settlingMs;
      const work = this.#lacksGates(meta.closure)
        ? this.#gateAfterPromotion(meta.closure, ownContext(deadlineMs))
        : this.settle(deadlineMs);
      void work
        .catch((error: unknown) => env.log.debug({ error }, "the gates may differ from the record"))
        .finally(() => (this.#dueMs = env.clock() + retryMs));
    }
  }

  #lacksGates(closure: Closure | null): boolean {
    // The namespaces that a standby loads must have no gates.
    const { restore } = this.#core.meta;
    return isReplaced({ closure, restore }) && this.#gatesOf(closure) !== this.#gated;
  }

  /** A promotion waits for no reconfiguration, so shards and namespaces may open after it. */
  #gatesOf(closure: Closure | null): string {
    return `${closure?.number}/${this.#core.meta.map?.epoch}`;
  }

  async #gateAfterPromotion(closure: Closure | null, context: WritingContext): Promise<void> {
    if (closure !== null && this.#lacksGates(closure)) {
      const gates = this.#gatesOf(closure);
      await this.#setGates(closure, context);
      this.#gated = gates;
    }
  }

  /** Makes the record and the gates agree after a recovery, which may have taken either back. */
  async settle(deadlineMs: number): Promise<void> {
    const { meta, router } = this.#core;
    const era = recoveryEra(this.#core);
    if (!router.hasTable) {
      return;
    }
    const context = ownContext(deadlineMs);
    if (((await this.read())?.number ?? 0) <= era) {
      // After these reads, a replica of each shard has applied the log with which it was revived.
      const { shards, namespaces } = this.#shardsWithGates();
      await new ShardWork(router, context, shards).progress();
      await eachShard(namespaces, (id) => this.#namespaces.status(id, context));
      const gate = await forgottenGate(this.#core);
      if (gate !== null) {
        await meta.propose(gate);
      }
      const closure = await this.read();
      if (closure && closure.number <= era && ["open", "closing"].includes(closure.phase)) {
        await this.#setGates(closure, context);
      }
    }
    this.#settledEra = era;
  }

  /** Gives all shards the gate of a record, unless another record has replaced it. */
  async #setGates(closure: Closure, context: WritingContext): Promise<void> {
    // After this read, the map is as new as the record, which keeps the shards as they are.
    if ((await this.read())?.step !== closure.step) {
      return;
    }
    const gate = gateOf(closure);
    const { shards, namespaces } = this.#shardsWithGates();
    const own = ownContext(context.deadlineMs);
    await eachShard(shards, (id) => this.#core.router.executeShard(id, gate, own));
    await eachShard(namespaces, (id) => this.#namespaces.load(id, gate, context));
  }

  /** A step that cannot reach all gates would leave the working shards closed. */
  #requireAllShards(): void {
    const { shards, namespaces } = this.#shardsWithGates();
    for (const shard of [...shards, ...namespaces]) {
      const loss = lossOf(shard, this.#core.majorities);
      if (loss !== null) {
        throw loss;
      }
    }
  }

  #shardsWithGates() {
    const { map } = this.#core.meta;
    if (map === null) {
      throw notStarted();
    }
    const shards = map.shards.filter((it) => isDataShard(it) && !isUnfilled(it) && !it.retired);
    const namespaces = namespacesOf(map).filter(({ namespace }) => namespace.isOpen);
    return { shards: shards.map(({ id }) => id), namespaces: namespaces.map(({ id }) => id) };
  }

  async #replace(decide: (now: Closure | null) => Closure, { writes }: WritingContext) {
    for (let tries = 0; tries < triesMax; tries++) {
      const now = await this.read();
      const closure = decide(now);
      if (closure === now) {
        return closure;
      }
      const proposal = this.#core.meta.propose({ type: "closure", closure });
      const outcome = await (writes?.trackProposal(proposal) ?? proposal);
      if (outcome.type === "refused") {
        throw clusterRefuses(outcome.reason);
      }
      if (outcome.type === "changed") {
        return closure;
      }
    }
    throw new ServiceError("overloaded", "other requests keep changing the switchover");
  }
}
