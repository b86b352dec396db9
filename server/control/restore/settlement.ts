/**
 * A recovery revives shards from surviving replicas, which may be behind. So the shards and the
 * mark (the meta shard's record of a restore) may then disagree about the restore's phase.
 * Settlement reconciles them: it completes the restore if any shard has opened with restored keys,
 * because clients may have written there, and abandons it otherwise. README.md lists the cases.
 */
import { cutOff, isActive, isRingChange } from "../../../cluster/sharding/reconfiguration.ts";
import { isDataShard } from "../../../cluster/sharding/shard-changes.ts";
import { metaShard, Revision, type ShardId } from "../../../cluster/types.ts";
import { decodeBlock } from "../../../storage/backup/records/records.ts";
import type { Recovery } from "../../../storage/commands/recovery.ts";
import {
  awaitsRestore,
  hasRecords,
  isRestoring,
  type RestoreMark,
  type RestoreProgress,
} from "../../../storage/commands/restore-commands.ts";
import { hasAdministrator } from "../../../storage/meta/access-rules.ts";
import type { NamespaceStatus } from "../../../storage/namespace/requests.ts";
import { ignoreServiceError, ServiceError } from "../../base/api/errors.ts";
import { lacksUsers } from "../../base/api/restores.ts";
import { ownContext } from "../../base/api/service.ts";
import { pause } from "../../base/runtime/timers.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { forgottenAfter } from "./forgotten.ts";
import { lineageOf, changeMark, readMark, recoveryEra } from "./marks.ts";
import type { NamespaceLoader } from "./namespace-loader.ts";
import { fateOfIncomplete, NamespaceWork } from "./namespace-work.ts";
import { type ShardProgress, ShardWork } from "./shard-work.ts";

/**
 * The result of a round.
 *
 * - `unknown`: a shard has not reported its stage.
 * - `closed`: the restored keys wait for their users, or for an administrator.
 */
type Outcome = "settled" | "unfinished" | "unknown" | "closed";

const roundMs = 10_000;
const askMs = 2000;
const retryMs = 1000;
const waitMs = 50;

/** Each round derives its steps from the mark and the shards, so any node can run one. */
export class Settlement {
  readonly #core: NodeCore;
  readonly #loader: NamespaceLoader;
  /** The Raft term of the last recovery that is fully settled. */
  #settledTerm = 0;
  #dueMs = -Infinity;

  constructor(core: NodeCore, loader: NamespaceLoader) {
    this.#core = core;
    this.#loader = loader;
  }

  /** Runs a round on the leader of the meta shard, if one is due. Call with each tick. */
  tick(): void {
    const { log, clock } = this.#core.env;
    if (clock() < this.#dueMs) {
      return;
    }
    this.#dueMs = clock() + retryMs;
    if (this.#core.meta.isLedHere() && recoveryEra(this.#core) !== this.#settledTerm) {
      this.#dueMs = Infinity;
      this.#runRound(clock() + roundMs)
        .catch((error: unknown) => log.warn({ error }, "settling a restore has failed"))
        .finally(() => (this.#dueMs = clock() + retryMs));
    }
  }

  /** Runs rounds until no work is left, or until the deadline. */
  async settle(deadlineMs: number): Promise<Outcome> {
    const { clock, timers } = this.#core.env;
    let outcome = await this.#runRound(deadlineMs);
    while (outcome === "unfinished" && clock() + waitMs < deadlineMs) {
      await pause(timers, waitMs);
      outcome = await this.#runRound(deadlineMs);
    }
    return outcome;
  }

  async #runRound(deadlineMs: number): Promise<Outcome> {
    const { router, meta, env } = this.#core;
    let outcome: Outcome = "unknown";
    try {
      const mark = await readMark(this.#core);
      const { recovery } = meta;
      if (
        recovery === null ||
        (isRestoring(mark) && !mustSettle(mark, recovery) && !lacksUsers(mark))
      ) {
        this.#settledTerm = recovery?.term ?? 0;
        return "settled";
      }
      // Ask even shards that own no keys according to the map, which may have been rolled back.
      const born = meta.map?.shards.filter((it) => isDataShard(it) && it.bornOn === undefined);
      const ids = born?.map(({ id }) => id) ?? [];
      const soon = ownContext(Math.min(deadlineMs, env.clock() + askMs));
      const shards = await new ShardWork(router, soon, ids).progress();
      outcome = "unfinished";
      const decided = await this.#decide(mark, shards, recovery, deadlineMs);
      const mayWait = decided !== null && (decided.phase === "loading" || awaitsRestore(decided));
      const staysClosed = mayWait && !mustSettle(decided, recovery);
      outcome = staysClosed
        ? "settled"
        : await this.#carryOut(decided, shards, recovery, deadlineMs);
      if (outcome === "settled") {
        this.#settledTerm = recovery.term;
      }
    } catch (error) {
      ignoreServiceError(error);
    }
    return outcome;
  }

  /** Decides how the restore ends. Raises the mark's attempt, to fence off earlier requests. */
  async #decide(
    seen: RestoreMark | null,
    shards: readonly ShardProgress[],
    recovery: Recovery,
    deadlineMs: number,
  ) {
    const { meta } = this.#core;
    const { term } = recovery;
    const isMetaRevived = recovery.shards.some(({ shard }) => shard === metaShard);
    const known = seen?.attempt ?? 0;
    // The namespaces were empty when such a restore began to load, and only its end opens them.
    const mayHaveEnded = isMetaRevived && mayBeBehind(seen, shards);
    const states = known < term && mayHaveEnded ? await this.#namespaces(deadlineMs).states() : [];
    const hasOpenKeys = states.some(isOpenWithKeys);
    const phase =
      known < term ? phaseAfterRecovery(seen, shards, isMetaRevived, hasOpenKeys) : null;
    const ringChanges = meta.reconfigurations.filter(isActive).filter(isRingChange);
    // Unless the meta shard has gone back, these reconfigurations are newer than any restore.
    if (phase === null || (ringChanges.length > 0 && !isMetaRevived)) {
      return unchanged(await readMark(this.#core), seen);
    }
    // If one of them stays, the meta shard refuses the mark, and the next round tries again.
    for (const reconfiguration of ringChanges) {
      const ifEpoch = meta.map?.epoch ?? 0;
      await meta.propose({ type: "job", job: cutOff(reconfiguration), change: null, ifEpoch });
    }
    if (seen !== null && awaitsRestore(seen) && phase === "withdrawing") {
      return this.#advance(seen, { attempt: term + 1 });
    }
    if (phase === "discarding" && seen?.phase === "loading" && seen.standby !== undefined) {
      // The replicator applies what the standby has lost. The attempt is one after the recovery.
      const standby = { ...seen.standby, applied: 0 };
      return changeMark(this.#core, (now) => {
        unchanged(now, seen);
        return { ...seen, standby, run: "", attempt: term + 1 };
      });
    }
    // The last request may add one attempt. Later ones may have brought another backup.
    const isSame =
      seen?.standby !== undefined || shards.every(({ attempt }) => attempt <= known + 1);
    const backup =
      isRestoring(seen) && isSame && !awaitsRestore(seen) ? seen : forgottenAfter(seen);
    const stale = !isSame && meta.standbyUsers.length > 0 ? { users: new Uint8Array(0) } : {};
    // A restore that is really opening keeps its run, whose last request brings the users.
    const run = seen?.phase === "opening" && !isMetaRevived ? seen.run : "";
    const decide = (now: RestoreMark | null) => {
      unchanged(now, seen);
      return { ...backup, phase, run, attempt: term };
    };
    return changeMark(this.#core, decide, stale);
  }

  async #carryOut(
    decided: RestoreMark | null,
    shards: readonly ShardProgress[],
    { term }: Recovery,
    deadlineMs: number,
  ): Promise<Outcome> {
    const { onEvent, clock } = this.#core.env;
    const context = ownContext(deadlineMs);
    const namespaces = this.#namespaces(deadlineMs);
    const workOn = (some: readonly ShardProgress[]) =>
      new ShardWork(
        this.#core.router,
        context,
        some.map(({ shard }) => shard),
      );
    // Clients may have written to an open shard, so it stays as it is.
    const closed = shards.filter(({ stage }) => stage !== "open");
    const attempt = Math.max(decided?.attempt ?? 0, ...shards.map((each) => each.attempt));
    const command = { attempt, revision: Revision(0) };
    let mark = decided;
    if (mark?.phase === "discarding") {
      const halfwayMs = (clock() + deadlineMs) / 2;
      const hasTime = () => clock() < halfwayMs;
      // A shard that has other arcs than the map lists no keys until it is aligned.
      const { lastMoves } = this.#core.router.table;
      const work = workOn(closed.filter((it) => it.lastMove === (lastMoves.get(it.shard) ?? 0)));
      await work.stage(command, "closed");
      if (!(await work.discard(command, hasTime)) || !(await namespaces.discard(hasTime))) {
        return "unfinished";
      }
      mark = await this.#advance(mark, { phase: "withdrawing" });
    }
    const report = (detail: string, shard: ShardId) =>
      onEvent({ kind: "recovered", detail, shard });
    const isFirst = mark?.phase !== "opening" || mark.attempt <= term;
    if (isFirst) {
      for (const { shard, name, keys } of await namespaces.settle()) {
        report(
          `the load of the namespace ${name} has stopped after ${keys} keys, so it ${fateOfIncomplete(name)}`,
          shard,
        );
      }
    }
    if (mark?.phase === "opening" && !(await this.#mayOpen(mark, namespaces))) {
      // The higher attempt hands the restore back to the operator's requests.
      if (isFirst) {
        await this.#advance(mark, { attempt: term + 1 });
      }
      return lacksUsers(mark) ? "closed" : "settled";
    }
    await workOn(closed).stage(command, "open");
    if (isRestoring(mark)) {
      const done = { phase: "done", lineage: lineageOf(mark) } as const;
      await this.#advance(mark, hasRecords(mark) ? done : { phase: "withdrawn" });
    } else {
      closed.forEach(({ shard, keys }) =>
        report(`shard ${shard} was closed by a restore, and opens with ${keys} of its keys`, shard),
      );
    }
    return "settled";
  }

  /** Returns whether a restore may open without its last request. */
  async #mayOpen(mark: RestoreMark, namespaces: NamespaceWork): Promise<boolean> {
    const { access, meta, env } = this.#core;
    const kept = decodeBlock(Buffer.from(meta.standbyUsers));
    const hadNoUsers =
      kept.length > 0 &&
      kept.every((it) => it.type === "role" || (it.type === "access" && !it.isOn));
    const isSafe =
      hadNoUsers || (access.state.isOn && hasAdministrator(access.state, env.wallClock()));
    // Only that request knows which namespaces belong to the restore.
    return mark.run === "" && isSafe && !(await namespaces.states()).some((it) => it.isLoading);
  }

  #namespaces(deadlineMs: number): NamespaceWork {
    return new NamespaceWork(this.#loader, ownContext(deadlineMs));
  }

  #advance(mark: RestoreMark, change: Partial<RestoreMark>): Promise<RestoreMark> {
    return changeMark(this.#core, (now) => ({ ...mark, ...unchanged(now, mark), ...change }));
  }
}

/** Returns whether a restore began before the recovery, so that only the settlement may end it. */
export function mustSettle(mark: RestoreMark, recovery: Pick<Recovery, "term">): boolean {
  return mark.attempt <= recovery.term;
}

/** Returns whether a revived meta shard may have missed the end of a restore. */
export function mayBeBehind(mark: RestoreMark | null, shards: readonly RestoreProgress[]): boolean {
  return mark?.phase === "loading" || shards.some(({ attempt }) => attempt > (mark?.attempt ?? 0));
}

/** Returns whether a namespace serves clients, and has keys. */
export function isOpenWithKeys({ isLoading, keys }: NamespaceStatus): boolean {
  return !isLoading && keys > 0;
}

/**
 * Returns the phase in which a restore from before a recovery must end, or null to keep the mark.
 * `hasOpenKeys` says whether a namespace that the restore may have filled is open.
 */
export function phaseAfterRecovery(
  mark: RestoreMark | null,
  shards: readonly RestoreProgress[],
  isMetaRevived: boolean,
  hasOpenKeys: boolean,
): RestoreMark["phase"] | null {
  const known = mark?.attempt ?? 0;
  const newest = Math.max(known, ...shards.map(({ attempt }) => attempt));
  const latest = shards.filter(({ attempt }) => attempt === newest);
  const opened = latest.filter(({ stage }) => stage === "open");
  const isLoading =
    newest > known
      ? latest.some(({ stage }) => stage === "loading")
      : mark?.phase === "loading" || mark?.phase === "discarding";
  const hasEnded =
    hasOpenKeys &&
    (isLoading || opened.length > 0) &&
    (newest > known || mark?.phase === "loading");
  if (isLoading && opened.length === 0 && mark?.phase !== "opening" && !hasEnded) {
    return "discarding";
  }
  if (!isRestoring(mark) && !(isMetaRevived && newest > known)) {
    return null;
  }
  const isComplete = mark?.phase === "opening" || hasEnded || opened.some(({ keys }) => keys > 0);
  return isComplete ? "opening" : isRestoring(mark) ? "withdrawing" : null;
}

/** Returns the present mark. Throws unless it is the one on which a round is based. */
function unchanged(now: RestoreMark | null, seen: RestoreMark | null): RestoreMark | null {
  if (now?.step !== seen?.step) {
    throw new ServiceError("overloaded", "another request has changed the state of the restore");
  }
  return now;
}
