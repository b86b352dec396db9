import type { ShardId } from "../../cluster/types.ts";
import type { KvStateMachine } from "../../storage/machine/kv-state-machine.ts";
import type { FreeKey } from "../../storage/machine/queues.ts";
import { endOfPrefix, latin1Of } from "../../storage/disk/key-ranges.ts";
import { DamagedRead } from "../../storage/disk/lost-ranges.ts";
import { ServiceError } from "../base/api/errors.ts";
import { Slots } from "../base/runtime/slots.ts";
import { KeysLost } from "./damage.ts";
import type { LocalReads } from "./local-reads.ts";

/** The dependencies of `FreeKeys`. */
export interface FreeKeysOptions {
  /** Returns whether the replica on this node leads the shard. */
  readonly leads: (shard: ShardId) => boolean;
  readonly localReads: Pick<LocalReads, "confirm" | "outwait" | "hasOtherVoters">;
  readonly machine: (shard: ShardId) => KvStateMachine | null;
  readonly clock: () => number;
}

/** The result of a search for one taker. */
export interface Choice {
  /** Null if no key is free. */
  readonly key: Uint8Array | null;
  /** If no key is free: the last move that had changed the arcs of the shard. */
  readonly lastMove: number;
  /** If no key is free: whether one may become free without a change that watches report. */
  readonly isUnsettled: boolean;
}

/** A request for a key. `choose` gets null if no quorum confirms that this node leads. */
interface Taker {
  readonly deadlineMs: number;
  readonly choose: (choice: Choice | null) => void;
  readonly fail: (error: unknown) => void;
}

/**
 * Time for which a chosen key is not chosen again. The taker usually claims the key within
 * milliseconds. If it has not claimed the key after this time, its node has probably failed.
 */
const reservedMs = 1000;
/**
 * Maximum number of searches that run at the same time. A search can take long, because it has to
 * skip all locked keys of the queue.
 */
const searchesMax = 4;
/** Maximum number of keys that one search returns. */
const takersPerSearch = 100;

/**
 * Chooses the keys that takers of queues claim next. The leader of a shard chooses for all nodes.
 * So concurrent takers get different keys, in the order of the queue.
 *
 * A choice changes nothing in the shard. If the leader changes, two takers may get the same key.
 * Then only one of them can claim it.
 */
export class FreeKeys {
  readonly #options: FreeKeysOptions;
  readonly #searches = new Slots(searchesMax);
  /** Takers that wait for the next search, by shard and prefix. */
  readonly #takers = new Map<string, Taker[]>();
  /**
   * The time until which each chosen key is reserved, in ascending order. An entry is identified by
   * shard, revision and key. So a key that returns to its queue is not reserved, because its
   * revision is new.
   */
  readonly #reserved = new Map<string, number>();

  constructor(options: FreeKeysOptions) {
    this.#options = options;
  }

  /**
   * Resolves to the first key with this prefix that is neither locked nor chosen for another taker.
   * The choice takes into account all writes that were acknowledged before the call. It is encoded
   * for `decodeChoice`. Resolves to null if this node does not lead the shard.
   */
  async choose(shard: ShardId, prefix: Uint8Array, deadlineMs: number): Promise<Uint8Array | null> {
    if (!this.#options.leads(shard)) {
      return null;
    }
    const choice = await new Promise<Choice | null>((choose, fail) => {
      const name = `${shard} ${latin1Of(prefix)}`;
      const waiting = this.#takers.get(name);
      if (waiting === undefined) {
        this.#takers.set(name, [{ deadlineMs, choose, fail }]);
        void this.#serve(name, shard, prefix);
      } else {
        waiting.push({ deadlineMs, choose, fail });
      }
    });
    return choice === null || !this.#options.leads(shard) ? null : encodeChoice(choice);
  }

  /** Searches until all takers have a choice, including takers that arrive during a search. */
  async #serve(name: string, shard: ShardId, prefix: Uint8Array): Promise<void> {
    const takers = this.#takers.get(name) ?? [];
    while (takers.length > 0) {
      const served = takers.splice(0, takersPerSearch);
      const deadlineMs = Math.max(...served.map((taker) => taker.deadlineMs));
      try {
        const lastMove = this.#options.machine(shard)?.ownership.lastMove ?? 0;
        const found = await this.#search(shard, prefix, served.length, { deadlineMs, lastMove });
        served.forEach(({ choose }, at) =>
          choose(
            found && { key: found.keys[at] ?? null, lastMove, isUnsettled: found.isUnsettled },
          ),
        );
      } catch (error) {
        served.forEach(({ fail }) => fail(error));
      }
    }
    this.#takers.delete(name);
  }

  /**
   * Reserves the next free keys. Resolves to null if no quorum confirms that this node leads, if
   * its replica is damaged, or if another arc move than `lastMove` has changed the shard.
   */
  async #search(
    shard: ShardId,
    prefix: Uint8Array,
    limit: number,
    { deadlineMs, lastMove }: { readonly deadlineMs: number; readonly lastMove: number },
  ): Promise<{ readonly keys: readonly Uint8Array[]; readonly isUnsettled: boolean } | null> {
    const { localReads, machine, clock } = this.#options;
    try {
      let isCurrent = await localReads.confirm(shard, deadlineMs);
      const from = machine(shard);
      // A transaction may have added a job. Claimed jobs do not matter, whatever becomes of them.
      const isFree = (name: string): boolean => !from?.lockHolder(Buffer.from(name, "latin1"));
      const writers = from?.ledger.locks.writersIn(prefix, endOfPrefix(prefix), isFree) ?? [];
      if (isCurrent && from !== null && writers.length > 0) {
        isCurrent = await localReads.outwait(from, writers, deadlineMs);
      }
      if (!isCurrent || from === null || !this.#options.leads(shard)) {
        return null;
      }
      this.#forgetOld();
      const nameOf = ({ key, revision }: FreeKey): string =>
        `${shard} ${revision} ${latin1Of(key)}`;
      let passed = 0;
      const isOpen = (key: FreeKey): boolean => {
        const isReserved = this.#reserved.has(nameOf(key));
        passed += Number(isReserved);
        return !isReserved;
      };
      const free = await this.#searches.run(() =>
        from.freeKeys(prefix, limit, isOpen, () => passed++),
      );
      // A search whose result is not used must reserve nothing: the next one would skip these keys.
      if (!this.#options.leads(shard) || machine(shard)?.ownership.lastMove !== lastMove) {
        return null;
      }
      free.forEach((key) => this.#reserved.set(nameOf(key), clock() + reservedMs));
      return { keys: free.map(({ key }) => key), isUnsettled: passed + free.length > 0 };
    } catch (error) {
      if (error instanceof DamagedRead && !localReads.hasOtherVoters(shard)) {
        throw new KeysLost(shard, error);
      }
      const isRefusal = error instanceof ServiceError && error.code !== "key_locked";
      if (isRefusal || error instanceof DamagedRead) {
        return null;
      }
      throw error;
    }
  }

  #forgetOld(): void {
    const nowMs = this.#options.clock();
    for (const [name, untilMs] of this.#reserved) {
      if (untilMs > nowMs) {
        return;
      }
      this.#reserved.delete(name);
    }
  }
}

/**
 * Encodes a choice as 1 and the key, or as 0 and the digits of the last move, if there was one. A
 * space follows them if the queue is settled. Earlier releases ignore it, and never send it.
 */
function encodeChoice({ key, lastMove, isUnsettled }: Choice): Uint8Array {
  const digits = Buffer.from(`${lastMove === 0 ? "" : lastMove}${isUnsettled ? "" : " "}`);
  return Buffer.concat([Uint8Array.of(key === null ? 0 : 1), key ?? digits]);
}

/** Decodes the result of `FreeKeys.choose`. */
export function decodeChoice(bytes: Uint8Array): Choice {
  const rest = bytes.subarray(1);
  return bytes[0] === 1
    ? { key: rest, lastMove: 0, isUnsettled: false }
    : { key: null, lastMove: Number(latin1Of(rest)), isUnsettled: rest.at(-1) !== 0x20 };
}
