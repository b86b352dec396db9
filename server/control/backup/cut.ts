/**
 * A cut is a frozen state of every shard, such that all were current at one moment. The coordinator
 * asks each leader to hold back writes and freeze its state. When all have answered, it asks each
 * to confirm that nothing was committed since. If any cannot, it tries again. No clock is compared.
 */
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import { isUnfilled } from "../../../cluster/sharding/shard-changes.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import type { ShardCut } from "../../../storage/backup/records/begin-record.ts";
import type { StoredDecision } from "../../../storage/transactions/rows.ts";
import type { ServiceError } from "../../base/api/errors.ts";
import { pause } from "../../base/runtime/timers.ts";
import type { NodeEnv } from "../../routing/node-core.ts";
import { errorOf, type CutFailure } from "./failures.ts";
import {
  type BackupAnswer,
  type BackupRequest,
  confirmMs,
  openNamespacesOf,
  travelMs,
} from "./protocol.ts";

/** The parts that a coordinator needs to make a cut. */
export interface CutOptions extends Pick<NodeEnv, "clock" | "wallClock" | "random" | "timers"> {
  /** Sends a request to the holder of a node. Resolves to null if there is no answer in time. */
  readonly ask: (
    node: NodeId,
    request: BackupRequest,
    timeoutMs: number,
  ) => Promise<BackupAnswer | null>;
  readonly leaderOf: (shard: ShardId) => NodeId | null;
  /** Returns the error for a shard that has lost its majority, otherwise null. */
  readonly lossOf: (shard: ShardId) => ServiceError | null;
}

/** Frozen states of all shards that were current at one moment. */
export interface Cut {
  /** Names the states in requests to their holders. */
  readonly id: string;
  readonly takenAtMs: number;
  /** A map whose ring says which state has each key. */
  readonly map: ClusterMap;
  readonly shards: readonly ShardCut[];
  /** The node that has the state of each shard. */
  readonly holders: ReadonlyMap<ShardId, NodeId>;
  /** The decisions in the states of those shards that are the home of a prepared part. */
  readonly decisions: readonly StoredDecision[];
}

/**
 * The longest pause of writes in each attempt. The next entry applies after an attempt for which
 * the pause was too short. Without the longer ones, a cluster with slow disks or distant nodes
 * could never be backed up while clients write.
 */
const holdsMs = [80, 80, 80, 80, 80, 80, 80, 80, 160, 320, 640] as const;
const holdMsMax = 1000;
/** Time after which no further attempt begins. */
const giveUpMs = 20_000;
/** Minimum time between two attempts, so that the held writes are done before the next pause. */
const retryPauseMs = 200;

/**
 * Makes a cut of all shards. The caller must pass it to `closeCut`. Throws a ServiceError if no
 * attempt succeeds, or the reason of `signal`.
 */
export async function makeCut(
  options: CutOptions,
  backupId: string,
  newestMap: () => ClusterMap,
  signal: AbortSignal,
): Promise<Cut> {
  const { clock, lossOf, random, timers } = options;
  const deadlineMs = clock() + giveUpMs;
  for (let attempt = 0, lateAttempts = 0; ; attempt++) {
    signal.throwIfAborted();
    const map = newestMap();
    const loss = shardsOf(map)
      .map(lossOf)
      .find((each) => each !== null);
    if (loss !== undefined) {
      throw loss;
    }
    const holdMs = holdsMs[lateAttempts] ?? holdMsMax;
    const result = await tryCut(options, `${backupId}/${attempt}`, map, holdMs);
    if (!("reason" in result)) {
      return result;
    }
    if (result.reason === "disk_full" || result.reason === "restoring" || clock() >= deadlineMs) {
      throw errorOf(result);
    }
    lateAttempts += result.reason === "late" ? 1 : 0;
    await pause(timers, Math.max(retryPauseMs, holdMs) * (1 + random()));
  }
}

/** Tells the holders to free their states. A holder that does not hear it frees them later. */
export function closeCut({ ask }: CutOptions, { id, holders }: Pick<Cut, "id" | "holders">): void {
  for (const node of new Set(holders.values())) {
    void ask(node, { type: "close", id }, travelMs);
  }
}

/** Returns the failure that an unexpected answer of a node means. */
export function failureOf(node: NodeId, answer: BackupAnswer | null): CutFailure {
  return answer?.type === "refused" ? { ...answer, node } : { reason: "silent", node, shard: null };
}

/** A retired shard has no keys, but it may have decided transactions. */
function shardsOf({ shards }: ClusterMap): readonly ShardId[] {
  return shards
    .filter((shard) => shard.namespace?.isOpen ?? !isUnfilled(shard))
    .map(({ id }) => id);
}

async function tryCut(
  options: CutOptions,
  id: string,
  map: ClusterMap,
  holdMs: number,
): Promise<Cut | CutFailure> {
  const { ask, leaderOf, wallClock } = options;
  const shards = shardsOf(map);
  const namespaces = openNamespacesOf(map);
  const lastMoves = new Map(map.shards.map(({ id, lastMove = 0 }) => [id, lastMove]));
  const holders = new Map<ShardId, NodeId>();
  for (const shard of shards) {
    const leader = leaderOf(shard);
    if (leader === null) {
      return { reason: "not_leader", node: null, shard };
    }
    holders.set(shard, leader);
  }
  const nodes = [...new Set(holders.values())];
  const cuts: ShardCut[] = [];
  const homes = new Set<ShardId>();
  const decisions: StoredDecision[] = [];
  const hold = async (node: NodeId): Promise<CutFailure | null> => {
    const led = shards.filter((shard) => holders.get(shard) === node);
    const request = { type: "hold", id, shards: led, holdMs, namespaces } as const;
    const answer = await ask(node, request, holdMs + travelMs);
    if (answer?.type !== "held") {
      return failureOf(node, answer);
    }
    cuts.push(...answer.cuts);
    answer.homes.forEach((home) => homes.add(home));
    const shard = led.find((each, at) => answer.lastMoves[at] !== lastMoves.get(each));
    return shard === undefined ? null : { reason: "moving", node, shard };
  };
  const confirm = async (node: NodeId): Promise<CutFailure | null> => {
    const answer = await ask(node, { type: "confirm", id }, confirmMs + travelMs);
    return answer?.type === "ok" ? null : failureOf(node, answer);
  };
  const collect = async ([shard, node]: readonly [ShardId, NodeId]): Promise<CutFailure | null> => {
    const answer = await ask(node, { type: "decisions", id, shard }, travelMs);
    decisions.push(...(answer?.type === "decided" ? answer.decisions : []));
    return answer?.type === "decided" ? null : failureOf(node, answer);
  };
  const unheld = await firstFailure(nodes.map(hold));
  // This is the moment: every state is frozen, and none is confirmed yet.
  const takenAtMs = Math.floor(wallClock());
  const failure =
    unheld ??
    (await firstFailure(nodes.map(confirm))) ??
    (await firstFailure([...holders].filter(([shard]) => homes.has(shard)).map(collect)));
  if (failure !== null) {
    closeCut(options, { id, holders });
    return failure;
  }
  return { id, takenAtMs, map, shards: cuts.sort((a, b) => a.shard - b.shard), holders, decisions };
}

/** Resolves to the first failure at once, or to null when all steps have succeeded. */
function firstFailure(steps: readonly Promise<CutFailure | null>[]): Promise<CutFailure | null> {
  const all = Promise.all(steps).then((results) => results.find((each) => each !== null) ?? null);
  return Promise.race([all, ...steps.map(async (step) => (await step) ?? all)]);
}
