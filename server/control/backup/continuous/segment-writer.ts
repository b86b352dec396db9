import { Revision, type ShardId } from "../../../../cluster/types.ts";
import { chainName, segmentId } from "../../../../storage/backup/archive/chains.ts";
import { noRecords } from "../../../../storage/backup/records/counts.ts";
import type { Lineage, SegmentPosition } from "../../../../storage/backup/files/lineage.ts";
import { answerOfLock } from "../../../../storage/backup/records/lock-records.ts";
import {
  blockBytes,
  recordsOfAccess,
  RecordWriter,
} from "../../../../storage/backup/records/records.ts";
import {
  answerOfChange,
  answerOfJob,
  type SegmentRecord,
} from "../../../../storage/backup/records/segment-records.ts";
import { chunkKeyOf } from "../../../../storage/commands/large-commands.ts";
import { chunksOf, type LargeValue } from "../../../../storage/commands/large-manifest.ts";
import { ownContext } from "../../../base/api/service.ts";
import { pause } from "../../../base/runtime/timers.ts";
import type { NodeCore } from "../../../routing/node-core.ts";
import type { Work } from "../schedule/store.ts";
import { type FeedSource, Gap } from "./feed-reader.ts";
import { heldLocks } from "./held-locks.ts";
import { type ObservedCluster, eachShard, revisionIn, stateOf } from "./observed-cluster.ts";
import type { StoredSegment, TargetArchive } from "./target-archive.ts";

/** The inputs of one segment. Without `last`, it begins a chain, and has no changes. */
export interface SegmentPlan {
  readonly place: SegmentPosition;
  readonly last: StoredSegment | null;
  readonly observed: ObservedCluster;
  /** The lineage so far, without the changes of this segment. */
  readonly lineage: Lineage;
  /** The revision of the newest base, and one that the segment must exceed. */
  readonly baseRevision: number;
  readonly above: number;
  /** Whether the segment has the held locks, because a switchover ends with it. */
  readonly hasLocks: boolean;
}

const requestMs = 5000;
const pollMs = 20;

/**
 * Writes one segment. It closes a revision on all data shards, so that no later change gets that
 * revision or a lower one. This gives a consistent cut, up to which it copies the changes.
 */
export class SegmentWriter {
  readonly #core: NodeCore;
  readonly #feeds: FeedSource;
  readonly #plan: SegmentPlan;
  readonly #work: Work;
  readonly #revision: Revision;
  readonly #writer = new RecordWriter();
  #changes = 0;
  #answers = 0;
  #locks = 0;

  constructor(core: NodeCore, feeds: FeedSource, plan: SegmentPlan, work: Work) {
    this.#core = core;
    this.#feeds = feeds;
    this.#plan = plan;
    this.#work = work;
    const revisions = plan.observed.shards.map(({ state }) => state.revision);
    // The revision of a backup also covers shard 0, which can be ahead of all data shards.
    const known = [plan.last?.manifest.revision ?? 0, plan.above, core.replicas.multiRaft.floor];
    this.#revision = Revision(Math.max(...revisions, ...known) + 1);
  }

  /**
   * Closes the revision, and waits until all changes up to it are applied. Must precede `write`.
   */
  async close(): Promise<void> {
    const { observed } = this.#plan;
    await eachShard(observed.shards, ({ id, lastMove = 0 }) => this.#closeShard(id, lastMove));
  }

  /** Rejects with a `Gap` if a change cannot be read any more. */
  async write(store: TargetArchive): Promise<StoredSegment> {
    const { place, lineage } = this.#plan;
    const counted = ({ locks: _, ...it }: Lineage): Lineage => ({
      ...it,
      ...(this.#locks > 0 && { locks: this.#locks }),
      changes: it.changes === null ? null : it.changes + this.#changes,
    });
    const manifest = await store.append(place, this.#blocks(), () => counted(lineage), this.#work);
    return { ...place, manifest, state: this.#state() };
  }

  async #closeShard(shard: ShardId, lastMove: number): Promise<void> {
    const { env, router } = this.#core;
    const revision = this.#revision;
    const { signal } = this.#work;
    const context = ownContext(env.clock() + requestMs, { signal });
    await router.executeShard(shard, { type: "revision_close", revision }, context);
    for (;;) {
      const state = await this.#feeds.stateOf(shard, signal);
      // Keys may have moved to a shard that is not being closed, and could still change there.
      if (state.lastMove !== lastMove) {
        throw new Error(`keys of shard ${shard} are moving`);
      }
      if (state.closed >= revision) {
        return;
      }
      if (env.clock() >= context.deadlineMs) {
        throw new Error(`a transaction in shard ${shard} is not decided`);
      }
      await pause(env.timers, pollMs);
    }
  }

  async *#blocks(): AsyncGenerator<Uint8Array> {
    const { place, last, observed } = this.#plan;
    const { map, access, takenAtMs } = observed;
    const { clusterId, featureLevel } = map;
    const revision = this.#revision;
    const writer = this.#writer;
    const backupId = segmentId(chainName(clusterId, place.chain), place.number);
    writer.add({
      type: "begin",
      backupId,
      clusterId,
      takenAtMs,
      featureLevel,
      revision,
      shards: [],
    });
    for (const record of recordsOfAccess(access)) {
      writer.add(record);
      this.#answers += Number(record.type === "answer");
    }
    if (last !== null) {
      for (const { id } of observed.shards) {
        yield* this.#copy(id, 0, [last.manifest.revision, revision]);
      }
      for (const { shard, revision: until } of observed.namespaces) {
        yield* this.#copy(shard, shard, [revisionIn(last, shard), until]);
      }
    }
    if (this.#plan.hasLocks) {
      yield* this.#copyLocks();
    }
    writer.add(this.#state());
    const counts = { roles: access.roles.size, users: access.users.size, answers: this.#answers };
    writer.add({ type: "end", ...noRecords, ...counts });
    yield writer.take();
  }

  async *#copy(
    shard: ShardId,
    namespace: number,
    [after, until]: readonly [number, number],
  ): AsyncGenerator<Uint8Array> {
    const writer = this.#writer;
    for await (const rows of this.#feeds.rows(shard, after, this.#work.signal)) {
      for (const { atMs, changes } of rows) {
        for (const change of changes.filter(
          ({ revision }) => revision > after && revision <= until,
        )) {
          if (change.type === "answer") {
            writer.add({ type: "answer", ...answerOfChange(change, atMs) });
            this.#answers += 1;
            continue;
          }
          let plain = change;
          if (change.type === "key" && change.record?.job !== undefined) {
            writer.add({ type: "answer", ...answerOfJob(change.key, change.record.job) });
            this.#answers += 1;
            plain = { ...change, record: { ...change.record, job: undefined } };
          }
          if (change.type === "key" && change.record?.large !== undefined) {
            yield* this.#chunks(change.key, change.record.large, change.record.contentType);
          }
          writer.add({ type: "change", namespace, atMs, change: plain });
          this.#changes += 1;
        }
      }
      this.#work.onProgress();
      if (writer.length >= blockBytes) {
        yield writer.take();
      }
    }
  }

  async *#copyLocks(): AsyncGenerator<Uint8Array> {
    const { observed, lineage } = this.#plan;
    const { stamp } = lineage;
    for await (const locks of heldLocks(this.#core, observed, this.#work.signal)) {
      for (const lock of locks) {
        this.#writer.add({ type: "answer", ...answerOfLock({ stamp, lock }) });
      }
      this.#answers += locks.length;
      this.#locks += locks.length;
      this.#work.onProgress();
      if (this.#writer.length >= blockBytes) {
        yield this.#writer.take();
      }
    }
  }

  async *#chunks(
    key: Uint8Array,
    large: LargeValue,
    contentType: string,
  ): AsyncGenerator<Uint8Array> {
    const { env, router } = this.#core;
    this.#writer.add({ type: "upload", key, large, contentType });
    for (let index = 0; index < chunksOf(large); index++) {
      const name = { type: "chunk", key, id: large.id, index } as const;
      const context = ownContext(env.clock() + requestMs, { signal: this.#work.signal });
      const { value } = await router.query(
        chunkKeyOf(name),
        name,
        { type: "linearizable" },
        context,
      );
      if (value.type !== "chunk" || value.bytes === null) {
        throw new Gap("a large value has been collected or lost before it was stored");
      }
      this.#writer.add({ ...name, bytes: value.bytes });
      yield this.#writer.take();
    }
  }

  #state(): SegmentRecord {
    const { last, baseRevision, observed } = this.#plan;
    const earlier = last?.state.baseRevision === baseRevision ? last.state.changesSinceBase : 0;
    return {
      type: "segment",
      afterRevision: last?.manifest.revision ?? this.#revision,
      firstRevision: last?.state.firstRevision ?? this.#revision,
      baseRevision,
      changesSinceBase: earlier + this.#changes,
      ...stateOf(observed, last),
    };
  }
}
