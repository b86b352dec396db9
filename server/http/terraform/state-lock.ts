import { Buffer } from "node:buffer";
import type { KeyRecord, PutCommand } from "../../../storage/commands/commands.ts";
import { ServiceError } from "../../api/errors.ts";
import type { Call } from "../../keyspace/call.ts";
import type { Keyspace } from "../../keyspace/keyspace.ts";
import { type KeyVersion, whileUnchanged } from "../../keyspace/operations.ts";

/** Refuses a request because another client holds the lock of the state. */
export class LockedByOther extends ServiceError {
  /** The JSON that the holder has sent with its LOCK. */
  readonly holder: Uint8Array;

  constructor(holder: Uint8Array) {
    super("locked", "another client holds the lock of this state");
    this.holder = holder;
  }
}

/** Returns the command that stores JSON without a time to live. */
export function putJson(key: Uint8Array, value: Uint8Array): PutCommand {
  const plain = { ttlMs: null, condition: null, fence: null, wantPrevious: false };
  return { type: "put", key, value, contentType: "application/json", ...plain };
}

/**
 * The lock of one state, as one request sees it. The lock is a key with the holder's JSON. The
 * locks of `/v1/locks` do not fit, because they expire and Terraform never renews its lock.
 */
export class StateLock {
  readonly #keyspace: Keyspace;
  readonly #key: Uint8Array;
  readonly #call: Call;

  constructor(keyspace: Keyspace, key: Uint8Array, call: Call) {
    this.#keyspace = keyspace;
    this.#key = key;
    this.#call = call;
  }

  /** Takes the lock. The holder may repeat its request, because Terraform retries after errors. */
  async acquire(info: Uint8Array): Promise<void> {
    const id = requiredId(info);
    const key = this.#key;
    const transaction = whileUnchanged({ key, revision: 0 }, putJson(key, info));
    const { value } = await this.#keyspace.execute(
      { ...transaction, failure: [{ type: "get", key }] },
      this.#call,
    );
    const [result] = value.result.results;
    if (value.result.succeeded) {
      return;
    }
    if (result?.type !== "get" || result.record === null) {
      throw new ServiceError("locked", "another client holds the lock of this state");
    }
    requireHolder(result.record, id);
  }

  /**
   * Frees the lock if it has the ID in `info`. Frees any lock if `info` is empty, because older
   * versions of the backend send no body for `force-unlock`.
   */
  async release(info: Uint8Array): Promise<void> {
    const id = info.length === 0 ? null : requiredId(info);
    const held = await this.#read();
    if (held === null) {
      return;
    }
    if (id !== null) {
      requireHolder(held, id);
    }
    // If the key has changed meanwhile, this lock is gone already, and the next one must stay.
    const key = this.#key;
    const deletion = whileUnchanged({ key, revision: held.modRevision }, deleteKey(key));
    await this.#keyspace.execute(deletion, this.#call);
  }

  /**
   * Runs a change of the state for the holder with this ID, or for a client without an ID while
   * the state is not locked.
   *
   * @param change must apply only while the lock's key has the given version, and otherwise throw
   *   `precondition_failed`
   */
  async guard(id: string | null, change: (lock: KeyVersion) => Promise<unknown>): Promise<void> {
    const held = await this.#read();
    if (held !== null) {
      requireHolder(held, id);
    } else if (id !== null) {
      throw lockLost();
    }
    try {
      await change({ key: this.#key, revision: held?.modRevision ?? 0 });
    } catch (error) {
      if (!(error instanceof ServiceError) || error.code !== "precondition_failed") {
        throw error;
      }
      throw id === null
        ? new ServiceError("locked", "another client has locked the state; nothing was changed")
        : lockLost();
    }
  }

  async #read(): Promise<KeyRecord | null> {
    const query = { type: "get", key: this.#key } as const;
    return (await this.#keyspace.query(query, { type: "linearizable" }, this.#call)).value.record;
  }
}

/** Returns the command that deletes a key. */
export function deleteKey(key: Uint8Array) {
  return { type: "delete", key, condition: null, fence: null, wantPrevious: false } as const;
}

function lockLost(): ServiceError {
  return new ServiceError("lock_lost", "the lock with this ID was released; nothing was changed");
}

function requireHolder({ value }: KeyRecord, id: string | null): void {
  if (id === null || idOf(value) !== id) {
    throw new LockedByOther(value);
  }
}

function requiredId(info: Uint8Array): string {
  const id = idOf(info);
  if (id === null) {
    throw new ServiceError("bad_request", 'the body must be a JSON object with a text in "ID"');
  }
  return id;
}

/** Returns the ID in the JSON of a lock, or null if it has none. */
function idOf(info: Uint8Array): string | null {
  try {
    const { ID: id } = JSON.parse(Buffer.from(info).toString()) as { readonly ID?: unknown };
    return typeof id === "string" && id !== "" ? id : null;
  } catch {
    return null;
  }
}
