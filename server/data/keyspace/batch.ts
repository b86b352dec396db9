import type { ShardId } from "../../../cluster/types.ts";
import type { Fence, IdempotencyKey } from "../../../storage/commands/commands.ts";
import { recordIn } from "../../../storage/commands/outcome-codec.ts";
import type { LiveRecord } from "../../../storage/commands/queries.ts";
import { authorize } from "../../base/access/authorize.ts";
import { noSuchKey, ServiceError, errorForClient } from "../../base/api/errors.ts";
import { mayCreateLongKey, requireStored } from "./long-keys.ts";
import { sizeRefusal } from "../../base/api/limits.ts";
import type { Consistency } from "../../base/api/service.ts";
import type { Call } from "./call.ts";
import type { Gatekeeper } from "./gatekeeper.ts";
import type { IndependentWrite } from "./joint-command.ts";
import { executeAll, servedOf, type WriteAnswer } from "./joint-writes.ts";
import { checkOperations, type SizeLimits } from "./limits.ts";
import { commandOf, type Operation } from "./operations.ts";
import { type SuccessOf, successOf } from "./results.ts";
import { requireOneShard } from "./shard-rules.ts";

/** Independent operations of one request. */
export interface BatchRequest {
  readonly operations: readonly Operation[];
  /** Applies to the reads. */
  readonly consistency: Consistency;
  /** Applies to the writes. */
  readonly fence: Fence | null;
  /** Each write gets a key of its own, which consists of this key and the write's position. */
  readonly idempotency: IdempotencyKey | null;
  /** Set if the batch is part of a deletion by prefix, which is recorded. */
  readonly deletion?: DeletionPart | undefined;
}

/** The deletion by prefix of which a request is a part. */
export interface DeletionPart {
  readonly prefix: Uint8Array;
  /** Whether further requests follow. */
  readonly hasMore: boolean;
}

type Write = Exclude<Operation, { type: "get" }>;

/** The result of one operation of a batch. */
export type BatchResult = { readonly operation: Operation } & (
  | { readonly type: "failed"; readonly error: ServiceError }
  | { readonly type: "read"; readonly record: LiveRecord }
  | {
      readonly type: "written";
      readonly result: SuccessOf<Write["type"]>;
      /** Whether the record in the result must be left out, because it is too large. */
      readonly isAbridged: boolean;
    }
);

/** The results of a batch in the order of its operations, and the size of their values. */
export interface BatchAnswer {
  readonly results: readonly BatchResult[];
  readonly valueBytes: number;
}

interface IndexedGet {
  readonly at: number;
  readonly key: Uint8Array;
}

/** A get with its result or its error. */
interface AnsweredGet extends IndexedGet {
  readonly found: LiveRecord | ServiceError;
}

/**
 * Runs the operations of a batch at the same time. They are independent of each other. All reads of
 * a shard are one query, and its small writes are one command; see `executeAll`.
 *
 * The values in the answer may have as many bytes in total as the largest permitted body of a
 * batch, so one batch can read everything that another batch has written. If a read value does not
 * fit, the get fails. If a previous value does not fit, the write succeeds and its result leaves
 * the value out.
 */
export class Batch {
  readonly #gatekeeper: Gatekeeper;
  readonly #limits: SizeLimits;
  readonly #request: BatchRequest;
  readonly #call: Call;
  /** Number of bytes that are left for values in the answer. */
  #room: number;

  constructor(gatekeeper: Gatekeeper, limits: SizeLimits, request: BatchRequest, call: Call) {
    this.#gatekeeper = gatekeeper;
    this.#limits = limits;
    this.#request = request;
    this.#call = call;
    this.#room = limits.batchBytesMax;
  }

  /**
   * Runs the operations. Must be called only once. An operation that fails has its error as the
   * result. Throws only before the first operation has begun.
   */
  async run(): Promise<BatchAnswer> {
    const { operations, deletion, idempotency } = this.#request;
    const long = checkOperations(operations, "operation", this.#limits);
    // The keys of a deletion come from a list. One that is gone by now must not stop the others.
    const mayBeGone = deletion !== undefined || idempotency !== null;
    const mayCreate = (): boolean => operations.some((it) => mayCreateLongKey(it, this.#limits));
    if (long.length > 0 && (!mayBeGone || mayCreate())) {
      await requireStored(this.#gatekeeper, long, this.#limits, this.#call);
    }
    await this.#gatekeeper.readiness.wait(this.#call.context());
    this.#checkFence();
    const results = new Array<BatchResult>(operations.length);
    const gets = operations.flatMap(({ type, key }, at) => (type === "get" ? { at, key } : []));
    const reading = this.#readAll(gets);
    await this.#writeAll(results);
    // Add the read values only after all writes, so that previous values get the room first. The
    // client can repeat a read, but it cannot get a previous value again.
    for (const each of (await reading).toSorted((a, b) => a.at - b.at)) {
      results[each.at] = this.#readResult(each);
    }
    return { results, valueBytes: this.#limits.batchBytesMax - this.#room };
  }

  #checkFence(): void {
    const { operations, fence } = this.#request;
    if (fence === null) {
      return;
    }
    const writes = operations.filter(({ type }) => type !== "get");
    requireOneShard(this.#gatekeeper.map, [fence.lock, ...writes.map(({ key }) => key)]);
    const endsClaim = ({ type, key }: Operation): boolean =>
      type === "delete" && Buffer.compare(key, fence.lock) === 0;
    if (writes.length > 1 && writes.some(endsClaim)) {
      throw new ServiceError(
        "bad_request",
        "deleting the key of the fence ends its claim, and the other writes could fail: use /v1/txn",
      );
    }
  }

  #readAll(gets: readonly IndexedGet[]): Promise<readonly AnsweredGet[]> {
    const shards = [...Map.groupBy(gets, ({ key }) => this.#gatekeeper.map.shardOf(key))];
    const reads = shards.map(([shard, asked]) => this.#read(shard, asked));
    return Promise.all(reads).then((found) => found.flat());
  }

  /** Begins all writes. Their results are in `results` when the promise resolves. */
  async #writeAll(results: BatchResult[]): Promise<void> {
    const { operations, fence, idempotency: key } = this.#request;
    const writes: (IndependentWrite & { readonly operation: Write; readonly at: number })[] = [];
    operations.forEach((operation, at) => {
      if (operation.type !== "get") {
        const fenced = fence === null ? operation : { ...operation, fence };
        const command = commandOf(fenced, this.#limits.valueBytesMax);
        const idempotency = key === null ? null : { ...key, key: `${key.key}/${at}` };
        writes.push({ command, idempotency, operation, at });
      }
    });
    await executeAll(this.#gatekeeper, writes, this.#call, ({ operation, at }, answer) => {
      results[at] = this.#writeResult(operation, answer);
    });
  }

  #writeResult(operation: Write, answer: WriteAnswer): BatchResult {
    try {
      const served = this.#call.saw(servedOf(answer));
      const { result, isAbridged } = successOf(operation.type, served).value;
      const fits = !isAbridged && this.#takes(recordIn(result)?.value.length ?? 0);
      return { type: "written", operation, result, isAbridged: !fits };
    } catch (error) {
      return { type: "failed", operation, error: errorForClient(error) };
    }
  }

  async #read(shard: ShardId, asked: readonly IndexedGet[]): Promise<readonly AnsweredGet[]> {
    const keys = asked.map(({ key }) => key);
    const query = { type: "get_many", keys, bytesMax: this.#room } as const;
    try {
      const value = await this.#gatekeeper.queryShard(
        shard,
        query,
        this.#request.consistency,
        this.#call.context(),
      );
      this.#call.saw({ shard, lastMove: this.#gatekeeper.map.lastMove, value });
      return asked.map((each, position) => {
        const record = value.records[position];
        const found = record === undefined ? this.#noRoom() : (record ?? noSuchKey(shard));
        return { ...each, found };
      });
    } catch (thrown) {
      const error = errorForClient(thrown);
      if (
        error.code === "key_moving" &&
        asked.some(({ key }) => this.#gatekeeper.map.shardOf(key) !== shard)
      ) {
        return this.#readAll(asked);
      }
      const isDenied =
        error.code === "forbidden" || authorize(this.#call.principal, query) !== null;
      if (isDenied && asked.length > 1) {
        // The client has no right to read at least one of these keys. Read each key in a query of
        // its own, so that one forbidden key does not affect other keys of its shard.
        return (await Promise.all(asked.map((each) => this.#read(shard, [each])))).flat();
      }
      return asked.map((each) => ({ ...each, found: error }));
    }
  }

  #readResult({ key, found }: AnsweredGet): BatchResult {
    const operation = { type: "get", key } as const;
    if (found instanceof ServiceError) {
      return { type: "failed", operation, error: found };
    }
    return this.#takes(found.value.length)
      ? { type: "read", operation, record: found }
      : { type: "failed", operation, error: this.#noRoom() };
  }

  /** Reserves room for a value in the answer. Returns false when the value does not fit. */
  #takes(bytes: number): boolean {
    const fits = bytes <= this.#room;
    this.#room -= fits ? bytes : 0;
    return fits;
  }

  #noRoom(): ServiceError {
    return sizeRefusal(
      "value_too_large",
      "there is no space left for this value",
      "batchAnswer",
      this.#limits.batchBytesMax,
      "read the key by itself or in another batch",
    );
  }
}
