import { endOfPrefix } from "../../../storage/disk/key-ranges.ts";
import {
  type KeyAnswer,
  type NamespaceRange,
  type KeyRequest,
  type KeyValue,
  type RangeRequest,
  Refused,
  type TxnRequest,
} from "../../../storage/namespace/requests.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { nodeItself } from "../../base/api/principal.ts";
import { afterWrite } from "../../base/api/writes.ts";
import type { Call } from "../keyspace/call.ts";
import type { Namespace, WatchMessage, WatchSet } from "../keyspace/namespace-service.ts";
import { plainRange } from "./ranges.ts";
import { rangeOfKey } from "./rights.ts";

/** A call that takes part in a lock or an election, or observes one. */
export interface ContenderCall {
  readonly namespace: Namespace;
  readonly call: Call;
  /** Ends the call, because it can no longer wait for changes. */
  readonly fail: (error: unknown) => void;
}

/** A key, or the lack of one, at a revision. */
export interface KeyAtRevision {
  readonly kv: KeyValue | undefined;
  readonly revision: number;
}

type Won = KeyAtRevision & { readonly kv: KeyValue };

/** As in etcd, a contender without a lease gets one that nobody renews. */
const ownLeaseSeconds = 60;
/** Timeout for removing a contender's key. The call's own deadline may have passed. */
const leaveMs = 10_000;
const keyIsPut = "the key of the contender is stored";

/** etcd's lock and election recipe: each contender puts `NAME/LEASE`, and the oldest key wins. */
export class Contenders {
  readonly #range: NamespaceRange;
  readonly #contender: ContenderCall;

  constructor(contender: ContenderCall, name: Uint8Array) {
    const start = Buffer.concat([name, Buffer.from("/")]);
    this.#range = { start, end: endOfPrefix(start) };
    this.#contender = contender;
  }

  /** Resolves to the oldest key at a revision. 0 stands for the present. */
  async first(revision: number): Promise<KeyAtRevision> {
    const answer = await this.#run(read(this.#range, { sortOrder: "ascend", revision }));
    return { kv: kvOf(answer), revision: revision || answer.revision };
  }

  /**
   * Puts the key of a lease, and waits until it is the oldest. Removes it if the wait fails.
   * Resolves to null if the key disappears, for example with its lease.
   */
  async win(lease: bigint, value: Uint8Array): Promise<Won | null> {
    const { namespace, call } = this.#contender;
    if (lease !== 0n) {
      return this.#win(lease, value);
    }
    const { id } = await namespace.grant(0n, ownLeaseSeconds, call);
    return this.#win(id, value).catch(async (error: unknown) => {
      await this.#undo("a lease is granted", () => namespace.revoke(id, call));
      throw error;
    });
  }

  async #win(id: bigint, value: Uint8Array): Promise<Won | null> {
    const { call } = this.#contender;
    const key = Buffer.concat([this.#range.start, Buffer.from(id.toString(16))]);
    const put = { type: "put", key, value, lease: id, wantPrevious: false } as const;
    // The last read fails, before the key is written, if the client may not see other contenders.
    const [joined, own] = await this.#runAll(put, read(rangeOfKey(key)), read(this.#range));
    if (own === undefined) {
      return null;
    }
    // The call ends before its key is removed. Permission errors stay, as clients expect them.
    const fail = (error: unknown): void =>
      this.#contender.fail(isUnavailable(error) ? afterWrite(keyIsPut, error) : error);
    const changes = new ChangeWait({ ...this.#contender, fail });
    let mustLeave = own.createRevision === joined;
    try {
      for (;;) {
        const older = { sortOrder: "descend", createRevisionMax: own.createRevision - 1 } as const;
        const [revision, kv, ahead] = await this.#runAll(
          null,
          read(rangeOfKey(key)),
          read(this.#range, older),
        );
        if (kv?.createRevision !== own.createRevision) {
          return null;
        }
        if (ahead === undefined) {
          mustLeave &&= !call.isOpen;
          return { kv, revision };
        }
        mustLeave = true;
        await changes.next([rangeOfKey(ahead.key), rangeOfKey(key)], revision, false);
      }
    } catch (error) {
      // Removing the key does not restore the value that an earlier call had put.
      throw own.createRevision === joined ? error : afterWrite(keyIsPut, error);
    } finally {
      changes.close();
      if (mustLeave) {
        await this.#leave(own);
      }
    }
  }

  /**
   * Reports each leader and each of its values, in their order, until the call is over. Skips the
   * revisions that are compacted. `room` returns a promise while the client cannot take more.
   */
  async observe(
    report: (kv: KeyValue, revision: number) => void,
    room: () => Promise<void> | null,
  ): Promise<void> {
    const changes = new ChangeWait(this.#contender);
    try {
      for (let at = 0, sent = 0; this.#contender.call.isOpen; await room()) {
        const { kv, revision } = await this.first(at).catch((error: unknown) => {
          if (error instanceof Refused && error.reason === "compacted") {
            return this.first(0);
          }
          throw error;
        });
        if (kv !== undefined && kv.modRevision !== sent) {
          sent = kv.modRevision;
          report(kv, revision);
        }
        at = await changes.next([kv ? rangeOfKey(kv.key) : this.#range], revision, true);
      }
    } finally {
      changes.close();
    }
  }

  /** Deletes the key, unless a later call with the same lease rewrote it and may hold the lock. */
  #leave({ key, modRevision }: KeyValue): Promise<void> {
    return this.#undo(keyIsPut, () =>
      this.#run(onlyIf(key, "modRevision", modRevision, removal(key))),
    );
  }

  /** Undoes a change with the node's own permissions, because the client may have lost its own. */
  async #undo(changed: string, undo: () => Promise<unknown>): Promise<void> {
    const { call } = this.#contender;
    call.principal = nodeItself;
    call.timeoutMs = leaveMs;
    await undo().catch((error: unknown) => {
      // A lease that has ended needs no revocation.
      if (!(error instanceof Refused)) {
        throw afterWrite(changed, error);
      }
    });
  }

  /** Runs a write and some reads atomically. Resolves to the revision and the key of each read. */
  async #runAll(
    write: KeyRequest | null,
    ...reads: readonly RangeRequest[]
  ): Promise<readonly [number, ...(KeyValue | undefined)[]]> {
    const success = write === null ? reads : [write, ...reads];
    const answer = await this.#run({ type: "txn", compares: [], success, failure: [] });
    const answers = answer.type === "txn" ? answer.answers.slice(-reads.length) : [];
    return [answer.revision, ...answers.map(kvOf)];
  }

  #run(request: KeyRequest): Promise<KeyAnswer> {
    const { namespace, call } = this.#contender;
    // A call may last for months, so it must not keep the memory of its earlier reads.
    call.beginPhase();
    return namespace.run(request, call);
  }
}

/** Lets a call wait for changes of keys. From its first wait on, the call counts as a watcher. */
class ChangeWait {
  readonly #contender: ContenderCall;
  #watches: WatchSet | null = null;
  #lastId = 0n;
  #waiting: { readonly afterId: bigint; readonly wake: (revision: number) => void } | null = null;

  constructor(contender: ContenderCall) {
    this.#contender = contender;
  }

  /**
   * Resolves to the revision of a change after `revision`, which is the first if there is one
   * range. Resolves to 0 if the changes are compacted. Rejects when the call is over.
   */
  async next(
    ranges: readonly NamespaceRange[],
    revision: number,
    wantsPuts: boolean,
  ): Promise<number> {
    const { namespace, call, fail } = this.#contender;
    const { gone } = call;
    const { promise, resolve: wake } = Promise.withResolvers<number>();
    const onGone = (): void => wake(0);
    gone.throwIfAborted();
    this.#watches ??= namespace.watch({ send: (it) => this.#receive(it), fail }, call);
    const watches = this.#watches;
    const afterId = this.#lastId;
    this.#waiting = { afterId, wake };
    gone.addEventListener("abort", onGone);
    try {
      const wanted = { wantsPuts, wantsDeletions: true, wantPrevious: false, wantsProgress: false };
      for (const range of ranges) {
        await watches.add(++this.#lastId, { ...range, ...wanted, startRevision: revision + 1 });
      }
      const changed = await promise;
      gone.throwIfAborted();
      ranges.forEach((_, at) => watches.cancel(afterId + BigInt(at + 1)));
      return changed;
    } finally {
      gone.removeEventListener("abort", onGone);
    }
  }

  close(): void {
    this.#watches?.close();
  }

  #receive(message: WatchMessage): null {
    if (this.#waiting !== null && (message.id ?? 0n) > this.#waiting.afterId) {
      if (message.type === "compacted") {
        this.#waiting.wake(0);
      } else if (message.type === "events") {
        this.#waiting.wake(message.events[0]?.current.modRevision ?? 0);
      }
    }
    return null;
  }
}

/** Returns a transaction that runs `request` if a revision of the key is as expected. */
export function onlyIf(
  key: Uint8Array,
  target: "createRevision" | "modRevision",
  revision: number,
  request: KeyRequest,
): TxnRequest {
  const expected = { operator: "=", number: BigInt(revision), value: new Uint8Array(0) } as const;
  const compares = [{ ...rangeOfKey(key), target, ...expected }];
  return { type: "txn", compares, success: [request], failure: [] };
}

/** Returns a request that deletes one key. */
export function removal(key: Uint8Array): KeyRequest {
  return { type: "delete", ...rangeOfKey(key), wantPrevious: false };
}

/** Returns a read of one key. With a `sortOrder`, it is the oldest or the newest of the range. */
function read(range: NamespaceRange, options: Partial<RangeRequest> = {}): RangeRequest {
  const sortTarget = options.sortOrder === undefined ? "key" : "createRevision";
  return { ...plainRange(range), limit: 1, sortTarget, ...options };
}

function isUnavailable(error: unknown): boolean {
  return error instanceof ServiceError && error.status >= 429;
}

function kvOf(answer: KeyAnswer): KeyValue | undefined {
  return answer.type === "range" ? answer.kvs[0] : undefined;
}
