import { Revision } from "../../../cluster/types.ts";
import { type ErrorCode, ServiceError } from "../../../server/base/api/errors.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Keyspace } from "../../../server/data/keyspace/keyspace.ts";
import type { QueueService } from "../../../server/data/queues/queues.ts";
import type { CommandRequest } from "../../../server/data/keyspace/operations.ts";
import type { SuccessOf } from "../../../server/data/keyspace/results.ts";
import type {
  Condition,
  IdempotencyKey,
  KeyRecord,
  PutCommand,
} from "../../../storage/commands/commands.ts";
import type { KvCondition, KvOutput, KvRecord } from "../../checkers/kv-model.ts";
import type { Door, Doors, HeldLock, KvWrite, Pair } from "../../workload/door.ts";
import type { Ending } from "../../workload/history.ts";
import type { Asker } from "./asking.ts";
import { withCall } from "./calls.ts";

/** Maximum time that clients wait for a lock. It is shorter than all timeouts of clients. */
const lockWaitMs = 60;

/** The user that has first sent each idempotency key. */
export type Senders = Map<string, string | null>;

type WriteRequest = Extract<CommandRequest, { type: KvWrite["type"] }>;

/** Connects clients to a simulated cluster. Each request goes to a random node. */
export class SimulatedDoors implements Doors {
  readonly #asking: Asker;
  readonly #senders: Senders;

  constructor(asking: Asker, senders: Senders) {
    this.#senders = senders;
    this.#asking = asking;
  }

  ask<T>(writes: boolean, run: (door: Door) => Promise<T>): Promise<Ending<T>> {
    return this.#asking.ask(this.#asking.pickMachine(), writes, (node, context, gone) =>
      withCall(node, context, gone, (call) => run(new SimulatedDoor(node, call, this.#senders))),
    );
  }
}

/** Sends one request to the keyspace of one simulated node. */
class SimulatedDoor implements Door {
  readonly #keyspace: Keyspace;
  readonly #queues: QueueService;
  readonly #call: Call;
  readonly #senders: Senders;

  constructor(
    { keyspace, queues }: { keyspace: Keyspace; queues: QueueService },
    call: Call,
    senders: Senders,
  ) {
    this.#senders = senders;
    this.#keyspace = keyspace;
    this.#queues = queues;
    this.#call = call;
  }

  async read(key: string, type: "linearizable" | "lease"): Promise<KvRecord | null> {
    const query = { type: "get", key: bytes(key) } as const;
    return shown((await this.#keyspace.query(query, { type }, this.#call)).value.record);
  }

  async write(key: string, input: KvWrite, idempotencyKey: string | null): Promise<KvOutput> {
    const idempotency = idempotencyKey === null ? null : this.#idempotency(idempotencyKey, input);
    try {
      const request = commandOf(key, input);
      // Every other request goes in a batch, so retries also change between the two ways.
      const { value } = await (/[02468]$/.test(this.#call.id)
        ? this.#inBatch(key, request, idempotency)
        : this.#keyspace.execute(request, this.#call, idempotency));
      return outputOf(value.result);
    } catch (error) {
      return failedCondition(error);
    }
  }

  /** Sends a write between two writes whose conditions never hold. */
  async #inBatch(key: string, request: WriteRequest, idempotency: IdempotencyKey | null) {
    const condition = { type: "revision_in", revisions: [] } as const;
    const futile = { request: { ...putOf(key, "never"), condition }, idempotency: null };
    const writes = [futile, { request, idempotency }, futile];
    const coalescer = this.#keyspace.coalescer();
    const results = writes.map((each) =>
      coalescer.execute<WriteRequest>(each.request, this.#call, each.idempotency),
    );
    coalescer.send();
    const [first, , last] = await Promise.allSettled(results);
    if (first?.status !== "rejected" || last?.status !== "rejected" || results[1] === undefined) {
      throw new Error("a write of a batch was answered with the result of another");
    }
    return results[1];
  }

  /**
   * Idempotency keys are separate for each user. Simulated clients get their token in the middle of
   * a run, and must not repeat a request from before as another user.
   */
  #idempotency(key: string, input: KvWrite) {
    const { user } = this.#call.principal;
    if (!this.#senders.has(key)) {
      this.#senders.set(key, user);
    } else if (this.#senders.get(key) !== user) {
      throw new ServiceError("forbidden", "the first attempt was made by another user");
    }
    return { key, fingerprint: input.type, client: "c1" };
  }

  async writeMortal(key: string, ttlMs: number): Promise<void> {
    await this.#execute({ ...putOf(key, "v"), ttlMs });
  }

  async writeMember(key: string, ttlMs: number): Promise<void> {
    // The names of the group and of the key are equal, so both are on one shard.
    const group = bytes(key);
    await this.#execute({ type: "group_keep", group, ttlMs });
    await this.#execute({ ...putOf(key, "v"), ttlMs: { group } });
  }

  async writeFenced(key: string, value: string, held: HeldLock): Promise<number | null> {
    const fence = { lock: bytes(held.lock), token: Revision(held.token) };
    const result = await unless("lock_lost", this.#execute({ ...putOf(key, value), fence }));
    return result?.revision ?? null;
  }

  async readPair({ first, second }: Pair): Promise<KvRecord | null> {
    const keys = [bytes(first), bytes(second)];
    const query = { type: "get_many", keys, bytesMax: 1_000_000 } as const;
    const { value } = await this.#keyspace.query(query, linearizable, this.#call);
    const [a = null, b = null] = value.records;
    return same(shown(a), shown(b));
  }

  async writePair({ first, second }: Pair, value: string, seen: number | null): Promise<KvOutput> {
    const key = bytes(first);
    const result = await this.#execute({
      type: "transaction",
      compares:
        seen === null ? [] : [{ key, target: "mod_revision", operator: "equal", operand: seen }],
      success: [putOf(first, value), putOf(second, value)],
      failure: [
        { type: "get", key },
        { type: "get", key: bytes(second) },
      ],
      fence: null,
    });
    return pairOutput(result);
  }

  async acquire(
    lock: string,
    owner: string,
    ttlMs: number,
    waits: boolean,
  ): Promise<number | null> {
    const waitMs = waits ? lockWaitMs : null;
    const request = { lock: bytes(lock), owner, value: bytes("v"), ttlMs, token: null, waitMs };
    const held = this.#keyspace.acquireLock({ ...request, stays: false }, this.#call);
    return (await unless("locked", held))?.token ?? null;
  }

  async contends(lock: string, owner: string): Promise<boolean> {
    const query = { type: "lock", lock: bytes(lock) } as const;
    const { value } = await this.#keyspace.query(query, linearizable, this.#call);
    const { holder, waiters } = value.lock;
    return holder?.owner === owner || waiters.some((waiter) => waiter.owner === owner);
  }

  async addJob(job: string): Promise<void> {
    await this.#execute(putOf(job, "job"));
  }

  async takeJob(
    queue: string,
    owner: string,
    ttlMs: number,
    waits: boolean,
  ): Promise<{ readonly job: string; readonly token: number } | null> {
    const request = { prefix: bytes(queue), owner, ttlMs, waitMs: waits ? lockWaitMs : 0 };
    const taken = await this.#queues.take(request, this.#call);
    return taken === null ? null : { job: text(taken.key), token: taken.token };
  }

  async finishJob(job: string, token: number): Promise<boolean> {
    const key = bytes(job);
    const fence = { lock: key, token: Revision(token) };
    const command = { type: "delete", key, condition: null, fence, wantPrevious: false } as const;
    return (await unless("lock_lost", this.#execute(command)))?.deleted ?? false;
  }

  async keep({ lock, owner, token }: HeldLock, ttlMs: number): Promise<void> {
    const held = { lock: bytes(lock), owner, token: Revision(token), ttlMs };
    await unless("lock_lost", this.#execute({ ...held, type: "lock_keep_alive" }));
  }

  async release({ lock, owner, token }: HeldLock): Promise<void> {
    const held = { lock: bytes(lock), owner, token: Revision(token) };
    await unless("lock_lost", this.#execute({ ...held, type: "lock_release" }));
  }

  async #execute<Request extends CommandRequest>(request: Request) {
    return (await this.#keyspace.execute(request, this.#call)).value.result;
  }
}

const linearizable = { type: "linearizable" } as const;

/** Returns the result of an operation, or null if it is refused with this code. */
function unless<T>(code: ErrorCode, operation: Promise<T>): Promise<T | null> {
  return operation.catch((error: unknown) => {
    if (error instanceof ServiceError && error.code === code) {
      return null;
    }
    throw error;
  });
}

/** Converts a text to bytes, one byte per character. */
export function bytes(of: string): Uint8Array {
  return Buffer.from(of, "latin1");
}

/** Converts bytes to a text, one character per byte. */
export function text(of: Uint8Array): string {
  return Buffer.from(of).toString("latin1");
}

/** Converts a request of the checkers' model to a command. */
function commandOf(key: string, input: KvWrite): WriteRequest {
  const common = { key: bytes(key), fence: null, condition: null } as const;
  const forever = { ttlMs: null, contentType: "text/plain" } as const;
  switch (input.type) {
    case "put":
      return {
        ...common,
        ...forever,
        type: "put",
        value: bytes(input.value),
        condition: conditionOf(input.condition),
        wantPrevious: false,
      };
    case "delete":
      return {
        ...common,
        type: "delete",
        condition: conditionOf(input.condition),
        wantPrevious: false,
      };
    case "increment":
      return { ...common, type: "increment", by: BigInt(input.by), ttlMs: null };
    case "append":
      return {
        ...common,
        ...forever,
        type: "append",
        value: bytes(input.value),
      };
  }
}

/** Converts the result of a command to the checkers' model. */
function outputOf(result: SuccessOf<KvWrite["type"]>): KvOutput {
  switch (result.type) {
    case "put":
      return { ...result, type: "written", value: null };
    case "update":
      return { ...result, type: "written", value: text(result.value) };
    case "delete":
      return { type: "deleted", deleted: result.deleted, revision: result.revision };
  }
}

/**
 * Converts the error of a failed condition to the checkers' model, and throws any other error. The
 * model has no other refusal by a shard, so such a refusal becomes an unexpected error.
 */
function failedCondition(error: unknown): KvOutput {
  if (!(error instanceof ServiceError)) {
    throw error;
  }
  const { current } = error.options;
  if (current === undefined) {
    throw outsideOfModel.has(error.code) ? new Error(`a write was refused: ${error.code}`) : error;
  }
  return {
    type: "condition_failed",
    current: current && { revision: current.modRevision, version: current.version },
  };
}

const outsideOfModel = new Set<ErrorCode>([
  "not_a_number",
  "value_too_large",
  "idempotency_mismatch",
  "too_many_idempotency_keys",
  "answer_not_kept",
]);

/** Converts the result of a read to the checkers' model. */
function shown(record: KeyRecord | null): KvRecord | null {
  return record === null
    ? null
    : { value: text(record.value), revision: record.modRevision, version: record.version };
}

function conditionOf(condition: KvCondition | null): Condition | null {
  if (condition === null) {
    return null;
  }
  return condition === "absent"
    ? { type: "absent" }
    : { type: "revision_in", revisions: [Revision(condition)] };
}

function putOf(key: string, value: string): PutCommand {
  return {
    type: "put",
    key: bytes(key),
    value: bytes(value),
    contentType: "text/plain",
    ttlMs: null,
    condition: null,
    fence: null,
    wantPrevious: false,
  };
}

function pairOutput({
  succeeded,
  revision,
  results: [first, second],
}: SuccessOf<"transaction">): KvOutput {
  if (first?.type === "put" && second?.type === "put" && succeeded) {
    if (first.version !== second.version) {
      throw new Error(`a pair has versions ${first.version} and ${second.version}`);
    }
    const { created, version } = first;
    return { type: "written", created, revision, version, value: null };
  }
  if (first?.type === "get" && second?.type === "get" && !succeeded) {
    return { type: "condition_failed", current: same(shown(first.record), shown(second.record)) };
  }
  throw new Error("a transaction was answered with the results of another");
}

/** Returns the common value of the two keys of a pair. Throws if their values differ. */
function same<T>(first: T, second: T): T {
  const a = JSON.stringify(first);
  const b = JSON.stringify(second);
  if (a !== b) {
    throw new Error(`a pair was torn: ${a} and ${b}`);
  }
  return first;
}
