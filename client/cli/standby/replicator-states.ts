/**
 * Decides what the replicator does next, as pure functions. One command at a time holds a standby,
 * and the name of its run says which. A replicator displaces another one only when it starts. Later
 * it waits until the other command gives up or is silent. It never displaces a running promotion.
 */

import { drillRunPrefix } from "../../../storage/backup/archive/promotion-record.ts";
import type { PreparedStep } from "./source.ts";
import { isWhole, type Standby } from "./standby-client.ts";

/** The beginnings of the names of runs. Any replicator takes a standby that is `free`. */
export const roles = { replicator: "follow-", promotion: "promote-", free: "free-" } as const;

/** Returns whether a run, or the name of a command, belongs to `flotilla promote --drill`. */
export function isDrill(run: string | undefined): boolean {
  return run?.startsWith(drillRunPrefix) === true;
}

/** Time after which a replicator takes a silent promotion or replicator for dead. */
const silenceMs = 20_000;

/**
 * The contents of a standby.
 *
 * - `whole`: exactly one state of its source.
 * - `partial`: such a state, and a part of the next segments. These make it whole.
 * - `unknown`: anything. Only a difference makes it whole.
 * - `opening`: a whole state, which a promotion has begun to open.
 */
export type StandbyContent = "whole" | "partial" | "unknown" | "opening";

/**
 * The holder of a standby, as one command sees it.
 *
 * - `self`: this command, and all shards take its records.
 * - `unconfirmed`: this command, but its last step may have missed some shards.
 * - `promotion`: another command that promotes it, and is alive.
 * - `replicator`: another replicator that is alive.
 * - `nobody`: its last holder has left it, or is silent.
 */
export type StandbyHolder = "self" | "unconfirmed" | "promotion" | "replicator" | "nobody";

/** The stored record of a standby, decoded. */
export interface DecodedStandby {
  readonly content: StandbyContent;
  readonly holder: StandbyHolder;
}

/**
 * How far a command has come.
 *
 * - `starting`: it has never had the standby. A failure ends it.
 * - `following`: it has had the standby. It tries again after most failures.
 * - `failing`: the same, but its last round has failed.
 */
export type ReplicatorPhase = "starting" | "following" | "failing";

/** Why a replicator does not work on a standby. With `yield` it waits, and with `end` it exits. */
export interface StepAside {
  readonly type: "yield" | "end";
  readonly reason: string;
}

/** The action that a replicator takes for a plan. */
export type ReplicatorAction =
  /** It ends, because its target is probably the wrong one. */
  | { readonly type: "refuse"; readonly reason: string }
  | { readonly type: "wait"; readonly reason: string }
  /** It keeps the state of the standby, and tells the cluster that an operator must choose. */
  | { readonly type: "hold"; readonly reason: string }
  | { readonly type: "takeOver" }
  | { readonly type: "confirm"; readonly atMs: number | null }
  | { readonly type: "apply"; readonly plan: Extract<PreparedStep, { type: "segments" | "gap" }> };

/** Returns what a standby has. */
export function contentOf(standby: Standby): StandbyContent {
  if (!standby.needs_records) {
    return "opening";
  }
  return isWhole(standby) ? "whole" : standby.applied > 0 ? "partial" : "unknown";
}

/** Decodes a standby for the command with this name, whose last complete step had this run. */
export function stateOf(standby: Standby, name: string, ownRun: string): DecodedStandby {
  return { content: contentOf(standby), holder: holderOf(standby, name, ownRun) };
}

function holderOf(standby: Standby, name: string, ownRun: string): StandbyHolder {
  const { run, follower_silent_ms: silentMs } = standby;
  if (run === ownRun) {
    return "self";
  }
  if (run.startsWith(`${name}.`)) {
    return "unconfirmed";
  }
  if (run.startsWith(roles.promotion)) {
    return silentMs < silenceMs ? "promotion" : "nobody";
  }
  if (run === "none" || run.startsWith(roles.free)) {
    return "nobody";
  }
  // A replicator is also silent while it waits for the operator's choice.
  return silentMs < silenceMs || standby.has_diverged ? "replicator" : "nobody";
}

/** Returns whether the command has begun the present step of the standby. */
export function isOwn({ holder }: DecodedStandby): boolean {
  return holder === "self" || holder === "unconfirmed";
}

/** Returns null if a replicator may work on the standby. This needs no poll of the target. */
export function reasonToStepAside(
  { content, holder }: DecodedStandby,
  phase: ReplicatorPhase,
): StepAside | null {
  if (holder === "self") {
    return null;
  }
  if (holder === "promotion") {
    return { type: "yield", reason: "`flotilla promote` has the standby" };
  }
  if (content === "opening") {
    const reason = "a promotion has begun: run `flotilla promote` again to complete it";
    return { type: "end", reason };
  }
  // A replicator that ended here would be restarted by its service, and displace the other one.
  if (holder === "replicator" && phase !== "starting") {
    return { type: "yield", reason: "another replicator has the standby" };
  }
  return null;
}

/** Returns the next action of a replicator. `isMoved`: the standby had another target. */
export function nextAction(
  { holder }: DecodedStandby,
  phase: ReplicatorPhase,
  plan: PreparedStep,
  isMoved = false,
): ReplicatorAction {
  if (plan.type === "blocked") {
    const mayBeMistaken = phase === "starting" && !plan.isNewest;
    return { type: mayBeMistaken ? "refuse" : "wait", reason: plan.reason };
  }
  if (plan.type === "diverged" && phase === "starting" && isMoved) {
    return { type: "refuse", reason: plan.reason };
  }
  if (holder !== "self") {
    return { type: "takeOver" };
  }
  if (plan.type === "diverged") {
    return { type: "hold", reason: plan.reason };
  }
  return plan.type === "current" ? { type: "confirm", atMs: plan.atMs } : { type: "apply", plan };
}
