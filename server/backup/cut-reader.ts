import type { NodeId, ShardId } from "../../cluster/types.ts";
import type { RecordBlock } from "../../storage/backup/shard-records.ts";
import { pause, type Timer } from "../runtime/timers.ts";
import { closeCut, type Cut, type CutOptions, setbackOf } from "./cut.ts";
import { errorOf } from "./failures.ts";
import { leaseMs, travelMs } from "./protocol.ts";

/** Interval at which the holders are told to keep their states. */
const keepMs = leaseMs / 6;
/** Time limit of one request for a block, and the time for which it is repeated. */
const pullMs = 5000;
const patienceMs = 15_000;
const restMs = 200;

/** Reads the states of a cut from their holders, and keeps them alive until `close`. */
export class CutReader {
  readonly #options: CutOptions;
  readonly #cut: Cut;
  readonly #ending: AbortController;
  /** The holders of the shards that are not read completely. */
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

  /** Yields the blocks of one shard after another. Asks for a block only when it is wanted. */
  async *blocks(): AsyncGenerator<RecordBlock> {
    for (const [shard, node] of this.#cut.holders) {
      for (let number = 0; ; number++) {
        const block = await this.#pull(node, shard, number);
        if (block === null) {
          break;
        }
        yield block;
      }
      this.#needed.delete(shard);
    }
  }

  close(): void {
    this.#timer.cancel();
    closeCut(this.#options, this.#cut);
  }

  async #pull(node: NodeId, shard: ShardId, block: number): Promise<RecordBlock | null> {
    const { ask, clock, timers } = this.#options;
    const { signal } = this.#ending;
    const { id, decisions: all } = this.#cut;
    const decisions = block === 0 ? all.filter(({ shards }) => shards.includes(shard)) : [];
    for (const deadlineMs = clock() + patienceMs; ; await pause(timers, restMs)) {
      signal.throwIfAborted();
      const answer = await ask(node, { type: "pull", id, shard, block, decisions }, pullMs);
      signal.throwIfAborted();
      if (answer?.type === "pulled") {
        return answer.block;
      }
      if (answer !== null || clock() >= deadlineMs) {
        throw errorOf(setbackOf(node, answer));
      }
    }
  }

  #keep(): void {
    const { ask, timers } = this.#options;
    this.#timer = timers.after(keepMs, () => this.#keep());
    for (const node of new Set(this.#needed.values())) {
      void ask(node, { type: "keep", id: this.#cut.id }, travelMs).then((answer) => {
        if (answer?.type === "miss" && [...this.#needed.values()].includes(node)) {
          this.#ending.abort(errorOf(setbackOf(node, answer)));
        }
      });
    }
  }
}
