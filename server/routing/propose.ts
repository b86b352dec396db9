import type { MultiRaft } from "../../cluster/multiraft/multi-raft.ts";
import type { ProposalOutcome } from "../../cluster/multiraft/replica/proposals.ts";
import type { AppliedResult } from "../../cluster/multiraft/interfaces/state-machine.ts";
import type { ShardId } from "../../cluster/types.ts";
import type { WorkObserver } from "../base/api/work-observer.ts";
import type { EntryTracing } from "../base/tracing/entry-tracing.ts";
import type { Majorities } from "./majorities.ts";

/** The dependencies of a proposal. */
export interface ProposeOptions {
  readonly multiRaft: MultiRaft;
  readonly majorities: Majorities;
  readonly clock: () => number;
  readonly work: WorkObserver | null;
  /** Traces log entries. Null while tracing is off. */
  readonly tracing: EntryTracing | null;
}

/** A command for a shard that this node leads, and the data for its span. */
export interface Proposal {
  readonly shard: ShardId;
  readonly command: Uint8Array;
  /** Number of bytes that applying the command reads and writes. */
  readonly weight: number;
  /**
   * Kind of the span: `internal` for a request that this node received from a client, `server` for
   * a request that another node has forwarded.
   */
  readonly span: "internal" | "server";
  /** The traceparent header of the request, or an empty string. */
  readonly trace: string;
}

/**
 * The outcome of a proposal. `overloaded` and `not_applied` mean that the command will never be
 * applied. After `not_applied`, the router may try another node.
 */
export type ProposalResult =
  | { readonly type: "applied"; readonly result: AppliedResult }
  | { readonly type: "overloaded" | "not_applied" | "unknown" };

/**
 * Proposes a command on this node, and records its span and its metrics. Calls `done` exactly once,
 * synchronously if the command is not queued. Refuses commands for a shard without a majority,
 * because they would only enter this node's log, and their outcome would be unknown.
 */
export function propose(
  { multiRaft, majorities, clock, work, tracing }: ProposeOptions,
  { shard, command, weight, span: kind, trace }: Proposal,
  done: (proposed: ProposalResult) => void,
): void {
  if (majorities.isLost(shard)) {
    done({ type: "not_applied" });
    return;
  }
  const startedMs = clock();
  const span = tracing?.begin("raft.propose", kind, trace) ?? null;
  const logged =
    span === null ? null : (index: number): void => tracing?.logged(shard, index, span.traceparent);
  const finish = (outcome: ProposalOutcome): void => {
    work?.onProposal(outcome.type, clock() - startedMs);
    span?.end(outcome.type === "applied" ? null : outcome.type);
    done(proposedOf(outcome));
  };
  const refusal = multiRaft.propose(shard, command, finish, logged, weight);
  if (refusal !== null) {
    span?.end(refusal);
    done({ type: refusal === "overloaded" ? "overloaded" : "not_applied" });
  }
}

function proposedOf(outcome: ProposalOutcome): ProposalResult {
  switch (outcome.type) {
    case "applied":
      return outcome;
    case "dropped":
      return { type: "not_applied" };
    case "refused":
      return { type: outcome.reason === "overloaded" ? "overloaded" : "not_applied" };
    case "unknown":
      return { type: "unknown" };
  }
}
