import type { NodeId, ShardId } from "../../../cluster/types.ts";
import type { RecordBlock } from "../../../storage/backup/shards/shard-records.ts";
import { pause, type Timer } from "../../base/runtime/timers.ts";
import { closeCut, type Cut, type CutOptions, failureOf } from "./cut.ts";
import { chunksLost, errorOf, isChunkLoss, Unreadable } from "./failures.ts";
import { type BackupAnswer, type BackupRequest, leaseMs, travelMs } from "./protocol.ts";
import { noRecords } from "../../../storage/backup/records/counts.ts";
import { blockOf, encodeFailure, frameBytesAt } from "../../../storage/backup/records/records.ts";
import { chunkKeyOf, type ChunkName } from "../../../storage/commands/large-commands.ts";
import { chunksOf } from "../../../storage/commands/large-manifest.ts";

/** Interval at which the holders are told to keep their states. */
const keepMs = leaseMs / 6;
/** Time limit of one request for a block, and the time for which it is repeated. */
const pullMs = 5000;
const giveUpMs = 15_000;
const retryPauseMs = 200;
/** Number of chunks of a large value that are read ahead. */
const chunksAhead = 4;

/** Reads the states of a cut from their holders, and keeps them alive until `close`. */
export class CutReader {
  /** The keys that `blocks` has left out, because no shard has one of their chunks. */
  readonly incomplete: string[] = [];
  readonly #options: CutOptions;
  readonly #cut: Cut;
  readonly #ending: AbortController;
  /** The holders of the shards that are not read completely, or that have chunks. */
  readonly #needed: Map<ShardId, NodeId>;
  #timer: Timer;

  /**
   * Begins to keep the states alive.
   *
   * @param ending ends the reading. It is aborted when a holder has lost a state that is needed.
   */
  constructor(options: CutOptions, cut: Cut, ending: AbortController) {
    this.#options = options;
    this.#cut = cut;
    this.#ending = ending;
    this.#needed = new Map(cut.holders);
    this.#timer = options.timers.after(keepMs, () => this.#keep());
  }

  /**
   * Yields the blocks of one shard after another, with the chunks of its large values. Asks for a
   * block only when it is wanted.
   *
   * @param shardOf returns the shard in which a chunk is expected
   * @param expectsDamage whether each large value is read twice. A stream cannot take back a value
   * that it has begun, so only then is a damaged one replaced by a failure that names it, and an
   * incomplete one left out.
   */
  async *blocks(
    shardOf: (chunkKey: Uint8Array) => ShardId,
    expectsDamage: boolean,
  ): AsyncGenerator<RecordBlock> {
    let isLeftOut = false;
    for await (const whole of this.#pull()) {
      const block: RecordBlock = isLeftOut ? withoutFirstKey(whole) : whole;
      const { bytes, counts, upload } = block;
      const defect =
        upload !== null && expectsDamage ? await this.#defectOf(upload, shardOf) : null;
      isLeftOut = defect !== null;
      if (upload !== null && isLeftOut) {
        const before = bytes.subarray(0, -blockOf({ type: "upload", ...upload }).length);
        const key = Buffer.from(upload.key).toString();
        yield* before.length > 0 ? [{ bytes: before, counts, upload: null }] : [];
        if (defect === "incomplete") {
          this.incomplete.push(key);
        } else {
          const loss = `the large value ${JSON.stringify(key)}`;
          yield { bytes: encodeFailure(loss), counts: noRecords, upload: null };
        }
      } else if (bytes.length > 0) {
        yield block;
        if (upload !== null) {
          yield* this.#chunks(upload, shardOf);
        }
      }
    }
  }

  close(): void {
    this.#timer.cancel();
    closeCut(this.#options, this.#cut);
  }

  async *#pull(): AsyncGenerator<RecordBlock> {
    const { id, decisions: all } = this.#cut;
    for (const [shard, node] of this.#cut.holders) {
      for (let number = 0; ; number++) {
        const decisions = number === 0 ? all.filter(({ shards }) => shards.includes(shard)) : [];
        const request = { type: "pull", id, shard, block: number, decisions } as const;
        const { block, hasChunks } = await this.#ask(node, request, "pulled");
        if (block === null) {
          if (!hasChunks) {
            this.#needed.delete(shard);
          }
          break;
        }
        yield block;
      }
    }
  }

  async #defectOf(
    upload: NonNullable<RecordBlock["upload"]>,
    shardOf: (chunkKey: Uint8Array) => ShardId,
  ): Promise<"damaged" | "incomplete" | null> {
    try {
      for await (const _chunk of this.#chunks(upload, shardOf)) {
        // Only a failure matters.
      }
      return null;
    } catch (error) {
      if (error instanceof Unreadable || isChunkLoss(error)) {
        return isChunkLoss(error) ? "incomplete" : "damaged";
      }
      throw error;
    }
  }

  async *#chunks(
    { key, large }: NonNullable<RecordBlock["upload"]>,
    shardOf: (chunkKey: Uint8Array) => ShardId,
  ): AsyncGenerator<RecordBlock> {
    const ahead: Promise<RecordBlock>[] = [];
    for (let index = 0; index < chunksOf(large) || ahead.length > 0;) {
      for (; index < chunksOf(large) && ahead.length < chunksAhead; index++) {
        const name = { key, id: large.id, index };
        const reading = this.#chunk(name, shardOf(chunkKeyOf(name)));
        // A failure is thrown when the chunk's turn comes.
        reading.catch(() => {});
        ahead.push(reading);
      }
      yield* ahead.splice(0, 1);
    }
  }

  /** Asks the other shards, too, because the chunk may have moved before the moment of the cut. */
  async #chunk(name: ChunkName, expected: ShardId): Promise<RecordBlock> {
    const [{ id }, chunkKey] = [this.#cut, chunkKeyOf(name)];
    for (const shard of new Set([expected, ...this.#needed.keys()])) {
      const node = this.#needed.get(shard);
      const answer =
        node && (await this.#ask(node, { type: "chunk", id, shard, chunkKey }, "chunk"));
      if (answer && answer.bytes !== null) {
        const bytes = blockOf({ type: "chunk", ...name, bytes: answer.bytes });
        return { bytes, counts: noRecords, upload: null };
      }
    }
    throw chunksLost([Buffer.from(name.key).toString()]);
  }

  /** Repeats a request while its holder is silent. Throws unless the answer has this type. */
  async #ask<Type extends BackupAnswer["type"]>(node: NodeId, request: BackupRequest, type: Type) {
    const { ask, clock, timers } = this.#options;
    const { signal } = this.#ending;
    for (const deadlineMs = clock() + giveUpMs; ; await pause(timers, retryPauseMs)) {
      signal.throwIfAborted();
      const answer = await ask(node, request, pullMs);
      signal.throwIfAborted();
      if (answer?.type === type) {
        return answer as Extract<BackupAnswer, { type: Type }>;
      }
      if (answer !== null || clock() >= deadlineMs) {
        throw errorOf(failureOf(node, answer));
      }
    }
  }

  #keep(): void {
    const { ask, timers } = this.#options;
    this.#timer = timers.after(keepMs, () => this.#keep());
    for (const node of new Set(this.#needed.values())) {
      void ask(node, { type: "keep", id: this.#cut.id }, travelMs).then((answer) => {
        if (answer?.type === "refused" && [...this.#needed.values()].includes(node)) {
          this.#ending.abort(errorOf(failureOf(node, answer)));
        }
      });
    }
  }
}

/** Removes the key of a large value, which begins the block after its upload. */
function withoutFirstKey({ bytes, counts, upload }: RecordBlock): RecordBlock {
  const rest = bytes.subarray(frameBytesAt(Buffer.from(bytes), 0));
  return { bytes: rest, counts: { ...counts, keys: counts.keys - 1 }, upload };
}
