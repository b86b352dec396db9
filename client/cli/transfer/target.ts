import { FlotillaError, hasCode, NotDoneError, OutcomeUnknownError } from "../../errors.ts";
import type { GetOperation, PutOperation } from "../../operations.ts";
import { now, sleep } from "../../time.ts";
import { Entry } from "../../values.ts";
import * as wire from "../../wire.ts";
import type { Connection } from "../settings.ts";
import type { Item } from "./items.ts";

/** What happened to a key. `exists` means that the key was there before, and is unchanged. */
export type Outcome = "stored" | "exists" | FlotillaError;

type Operation = GetOperation | (PutOperation & { readonly value: Uint8Array });
/** The entry of a get, null for a missing key or a successful put, or the error. */
type Result = Entry | null | FlotillaError;

/** Maximum size of the keys and values in one batch. A larger value is stored by itself. */
export const bytesPerBatch = 1024 * 1024;
const pauseMs = 200;
const nothing = new Uint8Array();
/** A revision that no key has. */
const noRevision = String(Number.MAX_SAFE_INTEGER);

/**
 * The cluster that receives an import. Batches have no idempotency keys: a large import would use
 * up all that the cluster keeps for this client, and a repeated put has the same result anyway.
 */
export class Target {
  readonly #connection: Connection;
  readonly #timeoutMs: number;

  /** Failed operations are repeated until none has succeeded for `timeoutMs`. */
  constructor(connection: Connection, timeoutMs: number) {
    this.#connection = connection;
    this.#timeoutMs = timeoutMs;
  }

  /** Stores keys, whether or not they exist. */
  async put(items: readonly Item[]): Promise<readonly Outcome[]> {
    const results = await this.#run(items.map(putOf));
    return results.map((result) => (result instanceof FlotillaError ? result : "stored"));
  }

  /** Returns the outcomes that `create` would have, and changes nothing. */
  async preview(items: readonly Item[]): Promise<readonly Outcome[]> {
    const results = await this.#run(items.map(({ key }) => ({ op: "get", key })));
    return results.map((result) => (result instanceof Entry ? "exists" : (result ?? "stored")));
  }

  /**
   * Stores the keys that do not exist. It reads them first: after a lost answer, the condition of a
   * put alone cannot tell an old key from one that the first attempt has created.
   */
  async create(items: readonly Item[]): Promise<readonly Outcome[]> {
    const before = await this.preview(items);
    const missing = items.filter((_, at) => before[at] === "stored");
    const results = await this.#run(missing.map((item) => ({ ...putOf(item), ifRevision: null })));
    const outcomes = await Promise.all(
      missing.map((item, at) => this.#created(item, results[at] ?? null)),
    );
    return before.map((outcome) =>
      outcome === "stored" ? (outcomes.shift() ?? outcome) : outcome,
    );
  }

  /** Returns the error that a put would get, for example for its size. Changes nothing. */
  async probe({ key, value }: Item): Promise<FlotillaError | null> {
    const result = await this.#alone({ op: "put", key, value, ifRevision: noRevision });
    return result instanceof FlotillaError && result.code !== "precondition_failed" ? result : null;
  }

  async #created(item: Item, result: Result): Promise<Outcome> {
    if (!hasCode(result, "precondition_failed")) {
      return result instanceof FlotillaError ? result : "stored";
    }
    // The key has just appeared: from an attempt whose answer was lost, or from another client.
    const entry = await this.#alone({ op: "get", key: item.key });
    if (entry instanceof Entry) {
      return item.value.equals(entry.value) ? "stored" : "exists";
    }
    return new OutcomeUnknownError(entry ?? result, null);
  }

  async #run(operations: readonly Operation[]): Promise<readonly Result[]> {
    const results = new Map<Operation, Result>();
    let open = operations;
    let deadlineMs = now() + this.#timeoutMs;
    while (open.length > 0) {
      const answers = await this.#send(open);
      const again = open.filter((operation, at) => {
        const answer = answers[at] ?? null;
        results.set(operation, afterEarlier(operation, answer, results.get(operation)));
        return answer instanceof FlotillaError && answer.problem["retryable"] === true;
      });
      deadlineMs = again.length < open.length ? now() + this.#timeoutMs : deadlineMs;
      open = now() + pauseMs < deadlineMs ? again : [];
      if (open.length > 0) {
        await sleep(pauseMs, this.#connection.caller.closing);
      }
    }
    return operations.map((operation) => results.get(operation) ?? null);
  }

  async #send(operations: readonly Operation[]): Promise<readonly Result[]> {
    const [first] = operations;
    const isAlone = first !== undefined && operations.length === 1;
    if (isAlone && first.op === "put" && first.value.length > bytesPerBatch) {
      return [await this.#alone(first)];
    }
    const body = wire.jsonBody({ operations: operations.map(wire.operationJson) });
    const answer = await orError(
      this.#connection.caller.call({
        method: "POST",
        path: wire.paths.batch,
        kind: "repeatable",
        ...body,
      }),
    );
    if (!(answer instanceof FlotillaError)) {
      return this.#resultsOf(operations, answer.body);
    }
    if (answer.applied === "unknown" || ![400, 413, 414].includes(answer.status ?? 0)) {
      return operations.map(() => answer);
    }
    // The batch is too large for this cluster, or one of its operations is refused.
    if (isAlone) {
      return [await this.#alone(first)];
    }
    const half = Math.ceil(operations.length / 2);
    const front = await this.#send(operations.slice(0, half));
    return [...front, ...(await this.#send(operations.slice(half)))];
  }

  async #resultsOf(operations: readonly Operation[], body: Uint8Array): Promise<readonly Result[]> {
    const documents = wire.listOf(wire.parseDocument(body)["results"]);
    const results: Result[] = [];
    for (const [at, operation] of operations.entries()) {
      const document = documents[at] ?? { code: "bad_answer", detail: "a result is missing" };
      if (document["code"] === undefined) {
        const result = wire.operationResultOf(operation, document);
        results.push(result instanceof Entry ? result : null);
      } else if (document["code"] === "value_too_large") {
        // The answer had no room for this value. Only its existence matters.
        const result = await this.#alone(operation);
        results.push(result instanceof Entry ? new Entry({ ...result, value: nothing }) : result);
      } else {
        results.push(document["code"] === "not_found" ? null : wire.errorOf(document));
      }
    }
    return results;
  }

  /** Runs an operation without a batch. */
  async #alone(operation: Operation): Promise<Result> {
    const { client, caller } = this.#connection;
    if (operation.op === "get") {
      return orError(client.get(operation.key));
    }
    const { key, value, contentType, ttl, ifRevision } = operation;
    const { body, headers } = wire.valueBody(value, contentType);
    const condition = ifRevision === undefined ? {} : wire.conditionHeaders(ifRevision);
    const path = wire.keyPath(key, wire.ttlQuery(ttl));
    const request = { path, body, headers: { ...headers, ...condition } };
    return orError(caller.call({ method: "PUT", kind: "repeatable", ...request }).then(() => null));
  }
}

function putOf({ key, value, contentType, ttlMs }: Item): Operation & PutOperation {
  return { op: "put", key, value, contentType, ...(ttlMs === null ? {} : { ttl: ttlMs }) };
}

/** Returns the result of an operation, given its last answer and the result of earlier attempts. */
function afterEarlier(operation: Operation, answer: Result, earlier: Result | undefined): Result {
  if (!(answer instanceof FlotillaError) || answer.code === "precondition_failed") {
    return answer;
  }
  if (operation.op === "get") {
    return new NotDoneError(answer);
  }
  const wasUnknown = earlier instanceof OutcomeUnknownError;
  return wasUnknown ? new OutcomeUnknownError(answer, null) : answer;
}

async function orError<T>(call: Promise<T>): Promise<T | FlotillaError> {
  try {
    return await call;
  } catch (error) {
    if (error instanceof FlotillaError) {
      return error;
    }
    throw error;
  }
}
