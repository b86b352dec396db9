import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import { isNamespace } from "../../../cluster/sharding/namespaces.ts";
import { isInUse } from "../../../cluster/sharding/shard-changes.ts";
import { Revision } from "../../../cluster/types.ts";
import { allKeysOf, noRecords, sumOf } from "../../../storage/backup/records/counts.ts";
import {
  type BackupRecord,
  blockOf,
  encodeFailure,
  isFailure,
  lengthBytes,
} from "../../../storage/backup/records/records.ts";
import { restoredRevisionOf } from "../../../storage/commands/restore-commands.ts";
import { backupUnreadMs } from "../../base/api/backups.ts";
import { notStarted, ServiceError } from "../../base/api/errors.ts";
import type { BackupSource } from "../../base/api/operations.ts";
import { lossOf } from "../../routing/failures.ts";
import type { NodeCore, NodeEnv } from "../../routing/node-core.ts";
import { formOf, type PeerCall } from "../../routing/peer-calls.ts";
import { CutReader } from "./cut-reader.ts";
import { type Cut, type CutOptions, makeCut } from "./cut.ts";
import { backupFailed, chunksLost, isChunkLoss, Unreadable } from "./failures.ts";
import { ShardHolder } from "./shard-holder.ts";
import { answerField, type BackupAnswer, type BackupRequest, requestField } from "./protocol.ts";
import { Ring } from "../../../cluster/sharding/ring.ts";

const backupCall: PeerCall<BackupRequest, BackupAnswer> = {
  kind: "backup",
  request: formOf(requestField),
  answer: formOf(answerField),
};

/** A backup that this node coordinates. */
interface Run {
  readonly id: string;
  readonly map: ClusterMap;
  readonly startedMs: number;
  /** Aborted when the backup ends without its last block. */
  readonly ending: AbortController;
  reader: CutReader | null;
}

/** Takes backups of the cluster, and takes part in the backups of other nodes. */
export class Backups implements BackupSource {
  readonly holder: ShardHolder;
  readonly #core: NodeCore;
  readonly #options: NodeEnv & CutOptions;
  #run: Run | null = null;
  /** Whether a holder has failed to read since the last complete backup of this node. */
  #hasFoundDamage = false;
  /** The id of the last recovery before that backup. A later one may have lost chunks. */
  #checkedRecovery: string | undefined;

  constructor(core: NodeCore, isDiskExhausted: () => boolean) {
    const { env, majorities, leaderOf } = core;
    this.#core = core;
    this.#options = {
      ...env,
      ask: this.#ask,
      leaderOf,
      // A halted shard still has its state.
      lossOf: (shard) => (majorities.lacksMajority(shard) ? lossOf(shard, majorities) : null),
    };
    this.holder = new ShardHolder(core, isDiskExhausted);
    core.peers.serve(backupCall, (request, from) => this.holder.answer(from, request));
  }

  async *take(signal: AbortSignal): AsyncGenerator<Uint8Array> {
    signal.throwIfAborted();
    const run = this.#begin();
    const { ending } = run;
    const cancel = (): void => ending.abort(signal.reason);
    signal.addEventListener("abort", cancel);
    const stall = (): void => ending.abort(backupFailed("the reader of the backup has stalled"));
    try {
      for await (const block of this.#blocks(run)) {
        this.#options.work?.onBackupBytes(block.length);
        const timer = this.#options.timers.after(backupUnreadMs, stall);
        try {
          yield block;
        } finally {
          timer.cancel();
        }
      }
    } catch (error) {
      this.#hasFoundDamage ||= error instanceof Unreadable || isChunkLoss(error);
      ending.abort(error);
      throw error;
    } finally {
      signal.removeEventListener("abort", cancel);
      ending.abort(backupFailed("the reader of the backup has left"));
    }
  }

  /** Ends the backup of this node, and frees the states that it keeps for any backup. */
  async stop(): Promise<void> {
    this.#run?.ending.abort(new ServiceError("shutting_down", "this node is shutting down"));
    await this.holder.stop();
  }

  #begin(): Run {
    const { nodeId, clock, wallClock, random } = this.#options;
    const map = this.#core.meta.newestMap;
    if (map === null || this.#core.router.awaitsLevel) {
      throw notStarted();
    }
    if (this.#run !== null) {
      const detail = `${nodeId} is taking the backup ${this.#run.id}: wait until it has ended`;
      throw new ServiceError("backup_running", detail, { retryAfterMs: 5000 });
    }
    const time = new Date(wallClock()).toISOString().replace(/[-:]|\.\d+/g, "");
    const id = `${time}-${Math.floor((1 + random()) * 2 ** 32)
      .toString(16)
      .slice(1)}`;
    const run = { id, map, startedMs: clock(), ending: new AbortController(), reader: null };
    const { signal } = run.ending;
    signal.addEventListener("abort", () => {
      const reason = signal.reason instanceof ServiceError ? signal.reason.message : null;
      this.#end(run, "failed", `backup ${id} has failed: ${reason ?? "it was cancelled"}`);
    });
    this.#run = run;
    return run;
  }

  async *#blocks(run: Run): AsyncGenerator<Uint8Array> {
    const { id, map, ending } = run;
    const cut = await makeCut(
      this.#options,
      id,
      () => this.#core.meta.newestMap ?? map,
      ending.signal,
    );
    run.reader = new CutReader(this.#options, cut, ending);
    if (ending.signal.aborted) {
      run.reader.close();
      throw ending.signal.reason;
    }
    yield blockOf(beginOf(run, cut, restoredRevisionOf(this.#core.meta.restore)));
    let counts = noRecords;
    const ring = new Ring(cut.map);
    const lost: string[] = [];
    const recovery = this.#core.meta.recovery?.id;
    const expectsDamage =
      this.#hasFoundDamage ||
      recovery !== this.#checkedRecovery ||
      [...this.#core.replicas.multiRaft.replicas()].some(({ isDamaged }) => isDamaged);
    for await (const block of run.reader.blocks((key) => ring.shardOf(key), expectsDamage)) {
      if (isFailure(block.bytes)) {
        lost.push(Buffer.from(block.bytes).toString("utf8", lengthBytes + 1));
        continue;
      }
      counts = sumOf(counts, block.counts);
      yield block.bytes;
    }
    const { incomplete } = run.reader;
    if (lost.length + incomplete.length > 0) {
      this.#hasFoundDamage ||= incomplete.length > 0;
      // Only a reader that expects this takes the records; see storage/backup/partial.ts.
      const hasHalted = [...cut.holders.keys()].some(
        (shard) => this.#core.majorities.haltOf(shard) !== null,
      );
      const cause = hasHalted ? "it may lack" : "damage on the disk has destroyed";
      const detail = [
        ...(lost.length > 0 ? [`${cause} ${lost.join(", ")}`] : []),
        ...(incomplete.length > 0 ? [chunksLost(incomplete).message] : []),
      ].join("; ");
      this.#end(run, "failed", `backup ${id} has failed: ${detail}`);
      yield Buffer.concat([encodeFailure(detail), blockOf({ type: "end", ...counts })]);
      throw new ServiceError(lost.length > 0 ? "damaged" : "value_incomplete", detail);
    }
    this.#hasFoundDamage = false;
    this.#checkedRecovery = recovery;
    this.#end(run, "ok", `backup ${id} has read ${allKeysOf(counts)} keys`);
    yield blockOf({ type: "end", ...counts });
  }

  /** Frees what a backup holds and reports it, once. */
  #end(run: Run, result: "ok" | "failed", detail: string): void {
    if (this.#run !== run) {
      return;
    }
    this.#run = null;
    run.reader?.close();
    const { nodeId, clock, log, work, onEvent } = this.#options;
    const durationMs = Math.round(clock() - run.startedMs);
    work?.onBackup(result);
    log[result === "ok" ? "info" : "warn"]({ durationMs }, detail);
    onEvent({
      kind: result === "ok" ? "backup_read" : "backup_aborted",
      detail,
      nodeId,
      durationMs,
    });
  }

  readonly #ask: CutOptions["ask"] = (node, request, timeoutMs) =>
    node === this.#options.nodeId
      ? // If the holder rejects, its database has stopped, which ends the node.
        this.holder.answer(node, request).catch(() => null)
      : this.#core.peers.ask(backupCall, node, request, { timeoutMs });
}

function beginOf({ id, map }: Run, cut: Cut, restoredRevision: Revision): BackupRecord {
  const { clusterId, featureLevel } = map;
  const { takenAtMs } = cut;
  const revision = Revision(Math.max(...cut.shards.map((shard) => shard.revision)));
  const used = new Set<number>(cut.map.shards.filter(isInUse).map((shard) => shard.id));
  const shards = cut.shards.filter(({ shard }) => used.has(shard) && !isNamespace(shard));
  return {
    type: "begin",
    backupId: id,
    clusterId,
    takenAtMs,
    featureLevel,
    revision,
    restoredRevision,
    shards,
  };
}
