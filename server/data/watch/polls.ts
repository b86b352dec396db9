import type { ShardId } from "../../../cluster/types.ts";
import type { Timers } from "../../base/runtime/timers.ts";
import type { WatchReader } from "./reader.ts";
import { type ChangeSource, chunkBytes, readChanges, uncountedBytesMax } from "./changes.ts";
import { decodePoll, encodeAnswer, type WatchAnswer, type WatchPoll } from "./codec.ts";
import type { WatchFilter } from "../../base/api/service.ts";
import type { WatchHub } from "./hub.ts";
import { movesOf } from "./moves.ts";
import { indexNeeded, positionAt } from "./positions.ts";

interface WatchPollsOptions {
  readonly access: WatchReader;
  readonly hub: WatchHub;
  readonly timers: Timers;
  /** Maximum number of waiting polls. Further ones that would have to wait are refused. */
  readonly waitingMax: number;
}

/**
 * Answers polls from other nodes, which watch a shard through a replica on this node. A poll is
 * answered at once if there are changes or arc moves. Otherwise it waits for the first of them, for
 * a limited time.
 */
export class WatchPolls {
  readonly #options: WatchPollsOptions;
  readonly #waiting = new Map<() => void, ShardId>();

  constructor(options: WatchPollsOptions) {
    this.#options = options;
  }

  get waitingCount(): number {
    return this.#waiting.size;
  }

  /**
   * Answers a poll. Resolves to null if this node cannot serve it: it has no replica of the shard,
   * the replica gets no new changes, no quorum confirms its state, or too many polls wait. Rejects
   * with a CodecError if the poll is malformed. If `hasRoom` refuses the size of a large answer,
   * the poll gets an answer without changes after a pause, so the other node asks again.
   */
  async answer(
    shard: ShardId,
    bytes: Uint8Array,
    hasRoom: (bytes: number) => boolean,
  ): Promise<Uint8Array | null> {
    const poll = decodePoll(bytes);
    const answer = await this.#answer(shard, poll);
    const size = answer?.type === "changes" ? chunkBytes(answer.chunk) : 0;
    if (poll.after !== null && size > uncountedBytesMax && !hasRoom(size)) {
      const empty = encodeAnswer({ type: "changes", chunk: { changes: [], position: poll.after } });
      // `await` would keep the large answer alive.
      return this.#options.access.pause(shard).then(() => empty);
    }
    return answer === null ? null : encodeAnswer(answer);
  }

  /** Ends the polls that wait for a replica that no longer gets changes. */
  checkHealth(isCurrent: WatchReader["isCurrent"]): void {
    for (const [wake, shard] of this.#waiting) {
      if (!isCurrent(shard)) {
        wake();
      }
    }
  }

  /** Answers all waiting polls. */
  stop(): void {
    this.checkHealth(() => false);
  }

  async #answer(shard: ShardId, poll: WatchPoll): Promise<WatchAnswer | null> {
    const { access, waitingMax } = this.#options;
    const source = access.source(shard);
    if (source === null) {
      return null;
    }
    const { after, filter, waitMs } = poll;
    if (after === null || indexNeeded(after) > source.position) {
      const isConfirmed = access.isCurrent(shard) && (await access.confirm(shard));
      return isConfirmed ? answerFrom(shard, source, poll) : null;
    }
    const answer = answerFrom(shard, source, poll);
    const move = source.ownership.row.past.at(-1);
    const movedAt = (move?.activated ?? move?.released)?.position ?? 0;
    const isAtEnd =
      answer.type === "changes" &&
      answer.moves === undefined &&
      movedAt <= after.index &&
      answer.chunk.changes.length === 0 &&
      answer.chunk.position.index === source.position;
    if (isAtEnd && !access.isCurrent(shard)) {
      return null;
    }
    if (!isAtEnd || waitMs === 0) {
      return answer;
    }
    if (this.#waiting.size >= waitingMax) {
      return null;
    }
    await this.#changed(shard, filter, waitMs);
    return access.isCurrent(shard) ? answerFrom(shard, source, poll) : null;
  }

  /** Resolves after the next change of a matching key, the next arc move, or after `waitMs`. */
  #changed(shard: ShardId, filter: WatchFilter, waitMs: number): Promise<void> {
    const { hub, timers } = this.#options;
    return new Promise((resolve) => {
      const wake = (): void => {
        timer.cancel();
        leave();
        leaveShard();
        this.#waiting.delete(wake);
        resolve();
      };
      const wakeFor = (changed: ShardId): void => {
        if (changed === shard) {
          wake();
        }
      };
      const timer = timers.after(waitMs, wake);
      const leave = hub.add(filter, { onChange: wakeFor, onReplaced: wakeFor });
      const leaveShard = hub.awaitShard(shard);
      this.#waiting.set(wake, shard);
    });
  }
}

function answerFrom(shard: ShardId, source: ChangeSource, poll: WatchPoll): WatchAnswer {
  const { after, bytesMax, filter, lastMove = 0 } = poll;
  const { ownership } = source;
  const news = ownership.lastMove > lastMove && { moves: movesOf(shard, ownership, filter) };
  if (after === null) {
    return {
      type: "changes",
      chunk: { changes: [], position: positionAt(source.position) },
      ...news,
    };
  }
  // The replica has all committed entries, so a position after its last entry does not belong to
  // this cluster.
  const isAlien = indexNeeded(after) > source.position;
  const chunk = isAlien ? null : readChanges(source, after, poll, bytesMax);
  return chunk === null ? { type: "gone" } : { type: "changes", chunk, ...news };
}
