import type { ShardId } from "../../../cluster/types.ts";
import {
  chunkKeyOf,
  type ChunkName,
  type UploadStage,
} from "../../../storage/commands/large-commands.ts";
import type { LargeTables } from "../../../storage/large/large-tables.ts";
import type { ListedUpload } from "../../../storage/large/uploads.ts";
import type { WorkObserver } from "../../base/api/work-observer.ts";
import { Semaphore } from "../../base/runtime/semaphore.ts";
import type { UploadCleanup } from "./upload-cleanup.ts";
import type { LargeLimits } from "./large-limits.ts";

/** The dependencies of a `ChunkCollector`. */
export interface ChunkCollectorOptions {
  /** Returns the shards that this node leads. */
  readonly leads: () => Iterable<readonly [ShardId, LargeTables]>;
  readonly shardOf: (routingKey: Uint8Array) => ShardId;
  readonly cleanup: UploadCleanup;
  readonly limits: LargeLimits;
  /** Returns whether continuous backup still needs a value that was replaced before this time. */
  readonly isNeeded: (shard: ShardId, sinceMs: number) => boolean;
  readonly work: Pick<WorkObserver, "onLarge"> | null;
  /** Called when the tables of a shard cannot be read, for example because its replica has left. */
  readonly onError: (shard: ShardId, error: unknown) => void;
  readonly clock: () => number;
}

/** The state of an upload, and the time since which this leader has seen it. */
interface UploadObservation {
  readonly stage: UploadStage;
  readonly renewals: number;
  readonly sinceMs: number;
}

/** The collector's state for one shard. A new leader starts anew, so all timers restart. */
interface ShardSweep {
  seen: ReadonlyMap<string, UploadObservation>;
  /** `Uploads.writes` when the table was last found empty. */
  emptyAt: number | null;
  lookedMs: number;
  sweptMs: number;
  /** The last chunk that the sweep has checked. */
  swept: ChunkName | null;
  readonly running: Set<"look" | "delete" | "sweep">;
}

/** Maximum number of uploads of a shard whose time a leader measures at once. */
const uploadsMax = 4096;
/** Number of chunks that one step of a sweep checks, and the most uploads that it asks about. */
const sweepStep = { chunks: 4096, uploads: 64 } as const;
/** Number of chunks that a node deletes at a time. */
const deletionsMax = 8;

/**
 * Removes the chunks that no value needs, for the shards that this node leads. It only proposes:
 * the log of an upload's home decides, so an outdated leader does no harm.
 */
export class ChunkCollector {
  /** Shared with the uploads and downloads of the node. */
  readonly cleanup: UploadCleanup;
  readonly limits: LargeLimits;
  readonly #options: ChunkCollectorOptions;
  readonly #deletions = new Semaphore(deletionsMax);
  #shards = new Map<LargeTables, ShardSweep>();
  #tickedMs = -Infinity;

  constructor(options: ChunkCollectorOptions) {
    this.cleanup = options.cleanup;
    this.limits = options.limits;
    this.#options = options;
  }

  /** Starts the work that is due. Call periodically. */
  tick(): void {
    const { leads, limits, clock } = this.#options;
    const nowMs = clock();
    if (nowMs - this.#tickedMs < limits.collectMs) {
      return;
    }
    this.#tickedMs = nowMs;
    const known = this.#shards;
    this.#shards = new Map();
    for (const [shard, tables] of leads()) {
      const progress = known.get(tables) ?? newSweep(nowMs);
      this.#shards.set(tables, progress);
      // Snapshots and arc moves bring rows without a command.
      if (
        progress.emptyAt !== tables.uploads.writes ||
        nowMs - progress.lookedMs >= limits.retiredMs
      ) {
        this.#start(shard, progress, "look", () => this.#expireUploads(shard, tables, progress));
      }
      if (nowMs - progress.sweptMs >= limits.sweepMs) {
        this.#start(shard, progress, "sweep", () => this.#sweep(shard, tables, progress));
      }
    }
  }

  #start(
    shard: ShardId,
    { running }: ShardSweep,
    name: "look" | "delete" | "sweep",
    task: () => Promise<void>,
  ): void {
    if (!running.has(name)) {
      running.add(name);
      void task()
        .catch((error: unknown) => this.#options.onError(shard, error))
        .finally(() => running.delete(name));
    }
  }

  /** Expires the uploads that nobody has renewed, and begins to delete unused chunks. */
  async #expireUploads(
    shard: ShardId,
    { uploads }: LargeTables,
    progress: ShardSweep,
  ): Promise<void> {
    const { shardOf, cleanup, limits, isNeeded, clock } = this.#options;
    const { writes } = uploads;
    const all = await uploads.list(uploadsMax);
    const nowMs = clock();
    const own = all.filter(({ key }) => shardOf(key) === shard);
    const seen = new Map<string, UploadObservation>();
    const expired: ListedUpload[] = [];
    for (const upload of own.filter(({ stage }) => stage !== "garbage")) {
      const { id, stage, renewals } = upload;
      const before = progress.seen.get(id);
      const isSame = before?.stage === stage && before.renewals === renewals;
      const sinceMs = isSame ? before.sinceMs : nowMs;
      seen.set(id, { stage, renewals, sinceMs });
      const isOver = nowMs - sinceMs >= (stage === "open" ? limits.openMs : limits.retiredMs);
      if (isOver && (stage === "open" || !isNeeded(shard, sinceMs))) {
        expired.push(upload);
      }
    }
    progress.seen = seen;
    progress.lookedMs = nowMs;
    progress.emptyAt = all.length === 0 ? writes : null;
    const garbage = own.filter(({ stage }) => stage === "garbage");
    this.#start(shard, progress, "delete", () => this.#deleteAll(garbage));
    await Promise.all(
      expired.map(({ key, id, stage, renewals }) =>
        cleanup.send({ type: "upload_expire", key, id, stage, renewals }),
      ),
    );
  }

  async #deleteAll(garbage: readonly ListedUpload[]): Promise<void> {
    const { cleanup, work } = this.#options;
    for (const upload of garbage) {
      const { key, id } = upload;
      if (
        (await this.#delete(chunksOf(upload))) &&
        (await cleanup.send({ type: "upload_forget", key, id })) === "done"
      ) {
        work?.onLarge("collected", 1);
      }
    }
  }

  /** Resolves to whether all these chunks are gone. Stops after the first that may not be. */
  async #delete(queue: Iterator<ChunkName>): Promise<boolean> {
    let isGone = true;
    const lane = async (): Promise<void> => {
      for (let next = queue.next(); isGone && next.done !== true; next = queue.next()) {
        const command = { type: "chunk_delete", ...next.value } as const;
        const result = await this.#deletions.run(() => this.#options.cleanup.send(command));
        isGone &&= result === "done";
      }
    };
    await Promise.all(Array.from({ length: deletionsMax }, lane));
    return isGone;
  }

  /** Deletes chunks that arrived after their upload had been deleted on its home shard. */
  async #sweep(shard: ShardId, { chunks }: LargeTables, progress: ShardSweep): Promise<void> {
    const { shardOf, cleanup, work, clock } = this.#options;
    progress.sweptMs = clock();
    const listed = await chunks.list(progress.swept, sweepStep.chunks);
    const uploads = [...Map.groupBy(listed, ({ id }) => id).values()].slice(0, sweepStep.uploads);
    progress.swept = uploads.at(-1)?.at(-1) ?? null;
    for (const all of uploads) {
      const own = all.filter((chunk) => shardOf(chunkKeyOf(chunk)) === shard);
      const [first] = own;
      // An upload begins before its first chunk is sent, so `unknown` is final.
      const isStray = first !== undefined && (await cleanup.stageOf(first)) === "unknown";
      if (isStray && (await this.#delete(own.values()))) {
        work?.onLarge("swept", own.length);
      }
    }
  }
}

function* chunksOf({ key, id, chunks }: ListedUpload): Generator<ChunkName> {
  for (let index = 0; index < chunks; index++) {
    yield { key, id, index };
  }
}

function newSweep(nowMs: number): ShardSweep {
  return {
    seen: new Map(),
    emptyAt: null,
    lookedMs: nowMs,
    sweptMs: nowMs,
    swept: null,
    running: new Set(),
  };
}
