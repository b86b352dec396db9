import { recoveryPlanSchema, recoveryResultSchema } from "../../../cluster/documents/backups.ts";
import { resultOf } from "../../../cluster/documents/schema.ts";
import { badRequest } from "../../base/errors.ts";
import type { Caller, CallOptions } from "../../connection/caller.ts";
import { answerWith } from "../../connection/failed-attempt.ts";
import * as wire from "../../connection/http/wire.ts";

/** Time for which a node usually works on a request before it gives up. */
const workMs = 10_000;

/** A shard that has halted, or whose majority is not among the nodes that answer. */
export interface LostShard {
  readonly shard: number;
  /** The replica from which the shard would start again, or null if none is left. */
  readonly survivor: {
    readonly nodeId: string;
    readonly lastTerm: string;
    readonly lastIndex: string;
    /** Changes up to this revision are kept. */
    readonly revision: string;
  } | null;
  /** Voters that do not answer or have lost their data. */
  readonly lostVoters: readonly string[];
  /** Says what the recovery may lose. */
  readonly mayLose: string;
  /** Whether it would open without all keys of a restore, and must be named in `halfLoaded`. */
  readonly isHalfLoaded?: boolean;
  /** Present if the shard has halted. The recovery gives up this entry and all later ones. */
  readonly halt?: {
    readonly entryIndex: string;
    /** Kind of the command that throws an exception. */
    readonly commandKind: string;
    /** Its key, lock or TTL group, if that is exactly one. */
    readonly key?: string;
    /** In place of `key` if that is not UTF-8: base64url. */
    readonly key64?: string;
    readonly exception: string;
    /** Whether clients may have had answers for these entries. `mayLose` says why. */
    readonly losesAcknowledged: boolean;
  };
}

/** The effects that a recovery would have now. */
export interface RecoveryPlan {
  /** Null if every shard has a majority. */
  readonly planId: string | null;
  /** Nodes that do not answer. Their data directories would be banned. */
  readonly bans: readonly string[];
  /** Readers that would become voters, because no other node answers. */
  readonly promotes: readonly string[];
  readonly shards: readonly LostShard[];
  /** Keys that lose more than their last writes, because survivors have missed their move. */
  readonly lostKeys: readonly {
    readonly shard: number;
    /** Their part of the shard's keys, from 0 to 1. */
    readonly share: number;
    /** Their hashes, for `flotilla restore --arcs`. */
    readonly arcs?: readonly { readonly first: number; readonly last: number }[];
    readonly mayLose: string;
  }[];
  /** Number of open transactions of these shards. They can end half applied. */
  readonly openTransactions: number;
}

/** The effects of a recovery that has ended. */
export interface RecoveryResult {
  readonly planId: string;
  /** Nodes that can return only with an empty data directory. */
  readonly banned: readonly string[];
  readonly shards: readonly {
    readonly shard: number;
    readonly nodeId: string;
    readonly isEmpty: boolean;
  }[];
  /** Why the cluster still refuses clients, and how to open it. */
  readonly stillClosed?: string;
}

/** Options of `applyRecovery`. */
export interface RecoveryOptions extends CallOptions {
  /** The shards without a survivor. They start again without any keys. */
  readonly empty?: readonly number[];
  /** The shards that may open without all keys of a restore. */
  readonly halfLoaded?: readonly number[];
  /** The revisions and fencing tokens of the revived shards continue above this one. */
  readonly minRevision?: string | undefined;
}

/** Asks a node for a plan. */
export async function planRecovery(caller: Caller, options: CallOptions): Promise<RecoveryPlan> {
  const path = `${wire.paths.recovery}/plan`;
  return resultOf(recoveryPlanSchema, await ask(caller, "GET", path, options));
}

/** Asks a node to carry out a plan, or to continue it. */
export async function applyRecovery(
  caller: Caller,
  planId: string,
  options: RecoveryOptions,
): Promise<RecoveryResult> {
  const { empty = [], halfLoaded = [] } = options;
  if (typeof planId !== "string" || !/^[0-9a-f]+$/.test(planId)) {
    throw badRequest("that is no id of a plan: pass the planId of planRecovery");
  }
  for (const [name, shards] of Object.entries({ empty, halfLoaded })) {
    if (!Array.isArray(shards) || !shards.every(Number.isInteger)) {
      throw badRequest(`the option ${name} must be a list of shard numbers`);
    }
  }
  const lists = { empty: empty.map(String), half_loaded: halfLoaded.map(String) };
  const query = { ...lists, min_revision: options.minRevision };
  const path = wire.pathWith(`${wire.paths.recovery}/plans/${planId}/apply`, query);
  return resultOf(recoveryResultSchema, await ask(caller, "POST", path, options));
}

/** An attempt that ended sooner would make a second node begin the same work beside the first. */
async function ask(caller: Caller, method: "GET" | "POST", path: string, options: CallOptions) {
  const request = { method, path, kind: "repeatable", waitMs: workMs } as const;
  return answerWith(await caller.call(request, options), "plan_id");
}
