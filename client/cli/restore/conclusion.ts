/**
 * The last step of `restore`, `promote` and `switchover`. A command reports success only after it
 * has read the state that its message asserts, from the cluster with which it began.
 */

import { type Caller, callJson } from "../../connection/caller.ts";
import { hasCode } from "../../base/errors.ts";
import { sleep } from "../../base/time.ts";
import { type Document, paths } from "../../connection/http/wire.ts";
import { advised } from "../base/advice.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import type { Input } from "../base/input.ts";
import { report } from "../base/output.ts";
import { readCluster } from "./pin.ts";

/** The states of a cluster, with their descriptions in messages. */
const stateTexts = {
  open: "takes writes",
  closed: "is closed for writes",
  switched: "has been replaced by another cluster",
  standby: "is a standby, and serves no keys",
  restoring: "is closed for a restore",
  /** The users that a restore has brought can end the token of its command. */
  protected: "refuses the token of this command",
} as const;

type ServingState = keyof typeof stateTexts;

/** A fact that a command's message asserts. */
interface Fact {
  /** A caller that `pin` has bound to the cluster. */
  readonly caller: Caller;
  /** The cluster is in one of these states. */
  readonly states: readonly ServingState[];
  /** Reads a further fact. Resolves to what contradicts it, or to null. */
  readonly contradiction?: () => Promise<string | null>;
}

/** The message of a command that has done its work, and the facts that make it true. */
export interface FinalReport {
  readonly document: object;
  readonly sentence: string;
  readonly facts: readonly [Fact, ...Fact[]];
}

/** The polls of a node that may not have applied the last change yet. */
const polls = { count: 10, pauseMs: 100 };

/** Prints the report of a command. Throws if one of its facts does not hold. */
export async function conclude(input: Input, outcome: FinalReport): Promise<void> {
  for (const fact of outcome.facts) {
    await confirm(fact);
  }
  report(input, outcome.document, outcome.sentence);
}

/** Throws unless a fact holds. */
export async function confirm(fact: Fact): Promise<void> {
  const contradiction = await contradictionOf(fact).catch((error: unknown) => {
    throw advised(error, "The command has made its requests, but could not read their result.");
  });
  if (contradiction !== null) {
    const advice = "Check the addresses, and see `flotilla status`.";
    throw new Exit(exitCodes.error, `${contradiction}. ${advice}`);
  }
}

async function contradictionOf({ caller, states, contradiction }: Fact): Promise<string | null> {
  for (let left = polls.count; ; left--) {
    const { state, isCertain } = await readState(caller);
    if (states.includes(state)) {
      return (await contradiction?.()) ?? null;
    }
    if (isCertain || left === 0) {
      return `the cluster ${caller.clusterId} ${stateTexts[state]}`;
    }
    await sleep(polls.pauseMs, caller.closing);
  }
}

/**
 * Reads the state from two answers. The first has all earlier changes. The second names its
 * cluster, so neither a proxy nor another cluster can give it.
 */
export async function readState(
  caller: Caller,
): Promise<{ readonly state: ServingState; readonly isCertain: boolean }> {
  let records: Document;
  try {
    records = await callJson(caller, "GET", `${paths.restores}/standby`);
  } catch (error) {
    if (hasCode(error, "unauthenticated", "forbidden")) {
      return { state: stateInRefusal(error.problem), isCertain: true };
    }
    throw error;
  }
  const cluster = await readCluster(caller);
  if (cluster.cluster_id !== caller.clusterId) {
    throw new Error(
      `the addresses now lead to the cluster ${cluster.cluster_id}, not to ${caller.clusterId}`,
    );
  }
  const recorded = stateIn(records);
  const seen = stateIn(cluster);
  // A former source keeps the record of its switchover during a restore.
  const state = seen === "restoring" || recorded === "open" ? seen : recorded;
  return { state, isCertain: state === recorded };
}

function stateIn(document: Document): ServingState {
  if (document["standby"] !== undefined) {
    return "standby";
  }
  if (document["restoring_backup_id"] !== undefined) {
    return "restoring";
  }
  const phase = (document["switchover"] as Document | undefined)?.["phase"] ?? "open";
  return phase === "open" || phase === "switched" ? phase : "closed";
}

function stateInRefusal(problem: Document): ServingState {
  if (problem["promotion"] === undefined) {
    return "protected";
  }
  return problem["is_closed"] === true ? "closed" : "open";
}
