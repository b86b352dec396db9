/** The state machine of the closure, as pure functions. README.md has the table of its phases. */
import { recoveryJump } from "../../../cluster/types.ts";
import {
  type Closure,
  isAfterPromotion,
  isClosedForWrites,
  isShut,
} from "../../../storage/commands/closure.ts";
import type { KnownPromotion } from "../../../storage/commands/promotion-notes.ts";
import { clusterRefuses } from "../../base/api/errors.ts";
import type { ClosureRequest, RestoreRequest } from "../../base/api/restores.ts";

/** Returns the record after a request of `flotilla switchover`, or `now` if nothing changes. */
export function closureAfter(
  now: Closure | null,
  { action, standbyId, number }: ClosureRequest,
  era: number,
): Closure {
  const next = nextNumbers(now, era);
  if (action === "force_open" || action === "overrule") {
    return { ...next, phase: "opening", standbyId: "", final: null };
  }
  // A switchover would report that the standby has every change.
  if (isAfterPromotion(now)) {
    throw clusterRefuses(
      "`flotilla promote` has replaced this cluster, and its successor may lack its last writes; see `flotilla status`",
    );
  }
  if (action === "close" && (!isClosedForWrites(now) || now.phase === "opening")) {
    return { ...next, phase: "closing", standbyId, final: null };
  }
  if (now === null || now.standbyId !== standbyId) {
    throw clusterRefuses("this cluster has not been closed for that standby");
  }
  if (action === "close" && now.number <= era && now.phase !== "switched") {
    // The recovery may have lost an undo, and with it the writes that follow the final segment.
    return { ...next, phase: "closing", standbyId, final: null };
  }
  if (action === "close") {
    // The new number keeps the undo from opening the shards. They have stayed closed so far.
    return now.phase === "undoing" ? { ...now, ...next, phase: "closing" } : now;
  }
  const { from, to, after } = moves[action];
  if (now.number === number && after.includes(now.phase)) {
    return now;
  }
  if (now.number !== number || !from.includes(now.phase) || (to === "switched" && !now.final)) {
    throw clusterRefuses(
      "another `flotilla switchover` has gone on meanwhile; see `flotilla status`",
    );
  }
  return { ...now, step: next.step, phase: to };
}

/** Returns the record of a cluster whose standby has been promoted without it. */
export function closureAfterPromotion(
  now: Closure | null,
  { successorId, closing }: Pick<KnownPromotion, "successorId" | "closing">,
  era: number,
): Closure {
  // If an operator has opened the cluster since the verdict, it stays open.
  if (now !== null && (isShut(now) || now.number !== closing)) {
    return now;
  }
  return { ...nextNumbers(now, era), phase: "switched", standbyId: successorId, final: null };
}

function nextNumbers(now: Closure | null, era: number): Pick<Closure, "step" | "number"> {
  return { step: (now?.step ?? 0) + 1, number: Math.max(now?.number ?? 0, era) + 1 };
}

type Phases = readonly Closure["phase"][];

/** The phases that each action leaves and reaches, and those that its repetition finds. */
const moves: Readonly<
  Record<"complete" | "undo" | "open", { from: Phases; to: Closure["phase"]; after: Phases }>
> = {
  complete: { from: ["closing", "closed", "undoing"], to: "switched", after: ["switched"] },
  undo: { from: ["closing", "closed"], to: "undoing", after: ["undoing", "opening", "open"] },
  open: { from: ["undoing"], to: "opening", after: ["opening", "open"] },
};

/** Returns the record after all shards have got the gate of `sent`. */
export function closureAfterGates(now: Closure | null, sent: Closure): Closure {
  const phase = sent.phase === "opening" ? "open" : "closed";
  const isDue = sent.phase === "opening" || sent.phase === "closing";
  return isDue && now?.step === sent.step ? { ...now, step: now.step + 1, phase } : (now ?? sent);
}

/**
 * Returns whether a replicator may keep the keys of a cluster, and apply a difference to them.
 * Throws if the cluster has been switched over, but the replicator's state does not descend from
 * its own.
 */
export function followsSuccessor(
  now: Closure | null,
  { outline: [begin], isAfterPromotion }: RestoreRequest,
  promotions: readonly KnownPromotion[],
): boolean {
  if (now?.phase !== "switched" || begin?.type !== "begin") {
    return false;
  }
  // A promotion raises the revisions far above those that the successor has had before.
  const promotion = promotions.findLast(({ successorId }) => successorId === now.standbyId);
  const revision = now.final?.revision ?? (promotion?.revision ?? 0) + recoveryJump;
  if (begin.clusterId !== now.standbyId || begin.revision <= revision) {
    throw clusterRefuses(
      `this cluster can follow only the cluster ${now.standbyId}, from its promotion on; nothing was changed`,
    );
  }
  if (now.final === null && isAfterPromotion !== true) {
    throw clusterRefuses(
      "this cluster may have writes that its successor lacks; nothing was changed. Save them with `flotilla export`, and then add --after-promotion to give them up",
    );
  }
  return true;
}
