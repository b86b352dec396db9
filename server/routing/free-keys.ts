import { tagOf } from "../../cluster/sharding/routing.ts";
import type { ShardId } from "../../cluster/types.ts";
import type { KvStateMachine } from "../../storage/machine/kv-state-machine.ts";
import type { FreeKey } from "../../storage/machine/queues/queues.ts";
import { bytes as bytesField, list } from "../../storage/codec/fields.ts";
import { decodeWith, encodeWith } from "../../storage/codec/wire-codec.ts";
import { endOfPrefix, latin1Of } from "../../storage/disk/key-ranges.ts";
import { DamagedRead } from "../../storage/disk/lost-ranges.ts";
import { ServiceError } from "../base/api/errors.ts";
import { firstTaken, takenKeysMax } from "../base/api/take-limits.ts";
import { clusterClosed } from "../base/api/restores.ts";
import { Semaphore } from "../base/runtime/semaphore.ts";
import { KeysLost } from "./damage.ts";
import type { LocalReads } from "./local-reads.ts";

interface FreeKeysOptions {
  readonly leads: (shard: ShardId) => boolean;
  readonly localReads: Pick<LocalReads, "confirm" | "awaitTransactions" | "hasOtherVoters">;
  readonly machine: (shard: ShardId) => KvStateMachine | null;
  readonly clock: () => number;
}

/** The result of a search for one taker. */
export interface FreeKeyChoice {
  /** In the order of the queue. Empty if no key is free. */
  readonly keys: readonly Uint8Array[];
  /** If no key is free: the last move that had changed the arcs of the shard. */
  readonly lastMove: number;
  /** If no key is free: whether one may become free without a change that watches report. */
  readonly isUnsettled: boolean;
}

/** A request for keys. `choose` gets null if no quorum confirms that this node leads. */
interface Taker {
  readonly count: number;
  readonly deadlineMs: number;
  readonly choose: (choice: FreeKeyChoice | null) => void;
  readonly fail: (error: unknown) => void;
}

interface KeySearchOptions {
  readonly deadlineMs: number;
  readonly lastMove: number;
  readonly isConfirmed: boolean;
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
const keysPerSearch = 2 * takenKeysMax;
const keyList = list(bytesField);

/**
 * Chooses the keys that takers of queues claim next. The leader of a shard chooses for all nodes.
 * So concurrent takers get different keys, in the order of the queue.
 *
 * A choice changes nothing in the shard. If the leader changes, two takers may get the same key.
 * Then only one of them can claim it.
 */
export class FreeKeys {
  readonly #options: FreeKeysOptions;
  readonly #searches = new Semaphore(searchesMax);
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
   * Resolves to the first keys with this prefix that are neither locked nor chosen for another
   * taker. The choice takes into account all writes that were acknowledged before the call, except
   * as `#maySkipQuorum` says. It is encoded for `decodeChoice`. Resolves to null if this node does
   * not lead the shard. Throws if the shard is closed.
   */
  async choose(
    shard: ShardId,
    prefix: Uint8Array,
    deadlineMs: number,
    count = 1,
  ): Promise<Uint8Array | null> {
    if (!this.#options.leads(shard)) {
      return null;
    }
    const choice = await new Promise<FreeKeyChoice | null>((choose, fail) => {
      const name = `${shard} ${latin1Of(prefix)}`;
      const waiting = this.#takers.get(name);
      const taker = { count: Math.min(count, takenKeysMax), deadlineMs, choose, fail };
      if (waiting === undefined) {
        this.#takers.set(name, [taker]);
        void this.#serve(name, shard, prefix);
      } else {
        waiting.push(taker);
      }
    });
    // The queue may have jobs in the cluster that takes over.
    if (this.#options.machine(shard)?.isClosed === true) {
      throw clusterClosed();
    }
    return choice === null || !this.#options.leads(shard) ? null : encodeChoice(choice, count);
  }

  /** Searches until all takers have a choice, including takers that arrive during a search. */
  async #serve(name: string, shard: ShardId, prefix: Uint8Array): Promise<void> {
    const takers = this.#takers.get(name) ?? [];
    while (takers.length > 0) {
      let wanted = 0;
      const tooMany = takers.findIndex(({ count }) => (wanted += count) > keysPerSearch);
      const served = takers.splice(0, tooMany < 0 ? takers.length : tooMany);
      const deadlineMs = Math.max(...served.map((taker) => taker.deadlineMs));
      try {
        const lastMove = this.#options.machine(shard)?.ownership.lastMove ?? 0;
        const search = (isConfirmed: boolean) =>
          this.#search(shard, prefix, served, { deadlineMs, lastMove, isConfirmed });
        const quick = this.#maySkipQuorum(prefix, served) ? await search(false) : null;
        const found = quick ?? (await search(true));
        served.forEach(({ choose }, at) =>
          choose(
            found && { keys: found.shares[at] ?? [], lastMove, isUnsettled: found.isUnsettled },
          ),
        );
      } catch (error) {
        served.forEach(({ fail }) => fail(error));
      }
    }
    this.#takers.delete(name);
  }

  /**
   * Returns whether to search before a quorum confirms that this node leads. A queue without a tag
   * has no common order, so only the answer that it is empty must be current.
   */
  #maySkipQuorum(prefix: Uint8Array, takers: readonly Taker[]): boolean {
    this.#forgetOld();
    const isBusy = this.#reserved.size > 0 && takers.every(({ count }) => count > 1);
    return isBusy && tagOf(prefix) === null;
  }

  /**
   * Reserves the next free keys for each taker. Resolves to null if no quorum confirms that this
   * node leads, if its replica is damaged, or if a move after `lastMove` has changed the shard.
   * Without `isConfirmed`, it asks no quorum, and resolves to null unless each taker gets a key.
   */
  async #search(
    shard: ShardId,
    prefix: Uint8Array,
    takers: readonly Taker[],
    { deadlineMs, lastMove, isConfirmed }: KeySearchOptions,
  ): Promise<{ readonly shares: readonly Uint8Array[][]; readonly isUnsettled: boolean } | null> {
    const { localReads, machine, clock } = this.#options;
    try {
      let isCurrent = !isConfirmed || (await localReads.confirm(shard, deadlineMs));
      const from = machine(shard);
      // A transaction may have added a job. Claimed jobs do not matter, whatever becomes of them.
      const isFree = (name: string): boolean => !from?.lockHolder(Buffer.from(name, "latin1"));
      const writers = from?.ledger.locks.writersIn(prefix, endOfPrefix(prefix), isFree) ?? [];
      if (isCurrent && from !== null && writers.length > 0) {
        isCurrent = await localReads.awaitTransactions(from, writers, deadlineMs);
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
      const limit = takers.reduce((sum, { count }) => sum + count, 0);
      const free = await this.#searches.run(() =>
        from.freeKeys(prefix, limit, isOpen, () => passed++),
      );
      // A search whose result is not used must reserve nothing: the next one would skip these keys.
      if (!this.#options.leads(shard) || machine(shard)?.ownership.lastMove !== lastMove) {
        return null;
      }
      const shares = sharesOf(free, takers, (key) => from.storedBytesOf(key));
      if (!isConfirmed && shares.some(({ length }) => length === 0)) {
        return null;
      }
      shares.flat().forEach((key) => this.#reserved.set(nameOf(key), clock() + reservedMs));
      return {
        shares: shares.map((share) => share.map(({ key }) => key)),
        isUnsettled: passed + free.length > 0,
      };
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

/** Divides keys among takers, in order. The first key of a taker may have any size. */
function sharesOf(
  free: readonly FreeKey[],
  takers: readonly Taker[],
  bytesOf: (key: Uint8Array) => number,
): readonly (readonly FreeKey[])[] {
  let start = 0;
  return takers.map(({ count }) => {
    const wanted = free.slice(start, start + count);
    const share = count === 1 ? wanted : firstTaken(wanted, ({ key }) => bytesOf(key));
    start += share.length;
    return share;
  });
}

/**
 * Encodes a choice as 1 and its key, as 2 and the keys for a `count` above 1, or as 0 and the
 * digits of the last move, if there was one. A space follows them if the queue is settled.
 */
function encodeChoice({ keys, lastMove, isUnsettled }: FreeKeyChoice, count: number): Uint8Array {
  if (count > 1 && keys.length > 0) {
    return Buffer.concat([Uint8Array.of(2), encodeWith(keyList.write, keys)]);
  }
  const digits = Buffer.from(`${lastMove === 0 ? "" : lastMove}${isUnsettled ? "" : " "}`);
  return Buffer.concat([Uint8Array.of(keys.length), keys[0] ?? digits]);
}

/** Decodes the result of `FreeKeys.choose`. */
export function decodeChoice(bytes: Uint8Array): FreeKeyChoice {
  const rest = bytes.subarray(1);
  if (bytes[0] === 0) {
    return { keys: [], lastMove: Number(latin1Of(rest)), isUnsettled: rest.at(-1) !== 0x20 };
  }
  const keys = bytes[0] === 1 ? [rest] : decodeWith(keyList.read, rest);
  return { keys, lastMove: 0, isUnsettled: false };
}
