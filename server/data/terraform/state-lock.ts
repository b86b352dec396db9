import { Buffer } from "node:buffer";
import type { KeyRecord } from "../../../storage/commands/commands.ts";
import { startsWith } from "../../../storage/disk/key-ranges.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { Call } from "../keyspace/call.ts";
import type { KeyedRequest } from "../keyspace/keyed-request.ts";
import type { Keyspace } from "../keyspace/keyspace.ts";
import {
  deleteKey,
  keysBelow,
  type KeyVersion,
  mayUse,
  putJson,
  readKey,
  whileUnchanged,
} from "./key-access.ts";
import { lockIdOf } from "./state-check.ts";
import { siblingOf, type StateKeys } from "./state-keys.ts";

/** Number of keys after which the search for a lock ends. */
const searchedKeysMax = 100_000;
const statesPrefix = Buffer.from("terraform/{");

interface HeldLock {
  readonly key: Uint8Array;
  readonly record: KeyRecord;
}

/** The right to change a state. */
export interface WritePermit {
  /** The state's own lock. A change must apply only while its key has this version. */
  readonly lock: KeyVersion;
  /** The locks of other names for which the same holds. They may be on other shards. */
  readonly others: readonly KeyVersion[];
  /** Throws if the right has ended. */
  confirm(): Promise<void>;
}

/** Refuses a request because another client holds the lock of the state. */
export class LockedByOther extends ServiceError {
  /** The JSON that the holder has sent with its LOCK. */
  readonly holder: Uint8Array;

  constructor(holder: Uint8Array) {
    const id = JSON.stringify(lockIdOf(holder));
    super("locked", `another client holds the lock of this state, with the ID ${id}`);
    this.holder = holder;
  }
}

/**
 * The lock of one state, as one request sees it. The lock is a key with the holder's JSON. The
 * locks of `/v1/locks` do not fit, because they expire and Terraform never renews its lock.
 * Its changes resolve to whether an earlier request with the same Idempotency-Key has made them.
 */
export class StateLock {
  readonly #keyspace: Keyspace;
  readonly #keys: StateKeys;
  readonly #call: Call;
  readonly #keyed: KeyedRequest | null;

  constructor(keyspace: Keyspace, keys: StateKeys, call: Call, keyed: KeyedRequest | null = null) {
    this.#keyed = keyed;
    this.#keyspace = keyspace;
    this.#keys = keys;
    this.#call = call;
  }

  /** Takes the lock. The holder may repeat its request, because Terraform retries after errors. */
  async acquire(info: Uint8Array): Promise<boolean> {
    const isRepeated = await this.#once(() => this.#acquire(info));
    if (isRepeated) {
      // The lock may have been freed since the first attempt.
      const held = await this.#read(this.#keys.lock);
      if (held === null) {
        throw lockLost();
      }
      requireHolder(held.record, requiredId(info));
    }
    return isRepeated;
  }

  /**
   * Frees the lock if it has the ID in `info`. Frees any lock if `info` is empty, because Terraform
   * sends no ID for `force-unlock`.
   */
  release(info: Uint8Array): Promise<boolean> {
    return this.#once(() => this.#release(info));
  }

  /** Runs a change, unless an earlier attempt has made it. Resolves to whether one has. */
  async #once(change: () => Promise<void>): Promise<boolean> {
    const keyed = this.#keyed;
    const key = this.#keys.lock;
    const run = async (): Promise<boolean> => {
      const isDone = (await keyed?.hasSucceeded(key)) === true;
      if (!isDone) {
        await change();
      }
      return isDone;
    };
    if (keyed === null) {
      return run();
    }
    const { answer, replayed } = await keyed.answerOnce(key, run);
    return answer || replayed;
  }

  async #acquire(info: Uint8Array): Promise<void> {
    const id = requiredId(info);
    const key = this.#keys.lock;
    const transaction = whileUnchanged([{ key, revision: 0 }], [putJson(key, info)]);
    const { value } = await this.#keyspace.execute(
      { ...transaction, failure: [{ type: "get", key }] },
      this.#call,
      this.#keyed?.attempts,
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

  async #release(info: Uint8Array): Promise<void> {
    const id = info.length === 0 ? null : requiredId(info);
    const held = (await this.#read(this.#keys.lock)) ?? (await this.#search(id));
    if (held === null) {
      return;
    }
    const { key, record } = held;
    if (id !== null) {
      requireHolder(record, id);
    }
    // If the key has changed meanwhile, this lock is gone already, and the next one must stay.
    const deletion = whileUnchanged([{ key, revision: record.modRevision }], [deleteKey(key)]);
    await this.#keyspace.execute(deletion, this.#call, this.#keyed?.attempts);
  }

  /** Lets the holder with this ID change the state, or a client without an ID while it is free. */
  async permit(id: string | null): Promise<WritePermit> {
    const key = this.#keys.lock;
    const own = await this.#read(key);
    const held = own ?? (await this.#search(id));
    if (held !== null) {
      requireHolder(held.record, id);
    } else if (id !== null) {
      throw lockLost();
    }
    const lock = { key, revision: own?.record.modRevision ?? 0 };
    const others =
      own === null && held !== null ? [{ key: held.key, revision: held.record.modRevision }] : [];
    return this.#permitOf(lock, others, id);
  }

  /** Like `permit`. Without an ID, it also refuses while the usual other name is locked. */
  async permitRestore(id: string | null): Promise<WritePermit> {
    const permit = await this.permit(id);
    const key = id === null ? this.#siblingKey : null;
    const held = key && (await this.#read(key));
    if (held !== null) {
      throw new LockedByOther(held.record.value);
    }
    return key === null ? permit : this.#permitOf(permit.lock, [{ key, revision: 0 }], id);
  }

  #permitOf(lock: KeyVersion, others: readonly KeyVersion[], id: string | null): WritePermit {
    const confirm = async (): Promise<void> => {
      for (const each of [lock, ...others]) {
        if (((await this.#read(each.key))?.record.modRevision ?? 0) !== each.revision) {
          throw id === null
            ? new ServiceError("locked", "another client has locked the state; nothing was changed")
            : lockLost();
        }
      }
    };
    return { lock, others, confirm };
  }

  /**
   * Finds the lock with an ID under any name that the client may read. A backend whose addresses
   * name different states has created its resources before a request shows the difference.
   */
  async #search(id: string | null): Promise<HeldLock | null> {
    if (id === null) {
      return null;
    }
    const sibling = this.#siblingKey && (await this.#read(this.#siblingKey));
    if (sibling !== null && lockIdOf(sibling.record.value) === id) {
      return sibling;
    }
    const grants = this.#call.principal.rights.read;
    const prefixes = mayUse(this.#call, "read", statesPrefix)
      ? [statesPrefix]
      : grants.filter((each) => startsWith(each, statesPrefix));
    let left = searchedKeysMax;
    for (const prefix of prefixes) {
      for await (const { key } of keysBelow(this.#keyspace, prefix, this.#call)) {
        this.#call.beginPhase();
        const held = Buffer.from(key).toString().endsWith("}/lock") ? await this.#read(key) : null;
        if (held !== null && lockIdOf(held.record.value) === id) {
          return held;
        }
        if (--left === 0) {
          return null;
        }
      }
    }
    return null;
  }

  /** The key of the lock with the usual other name, if the client may read it. */
  get #siblingKey(): Uint8Array | null {
    const key = siblingOf(this.#keys)?.lock;
    return key !== undefined && mayUse(this.#call, "read", key) ? key : null;
  }

  async #read(key: Uint8Array): Promise<HeldLock | null> {
    const record = await readKey(this.#keyspace, key, this.#call);
    return record && { key, record };
  }
}

function lockLost(): ServiceError {
  return new ServiceError("lock_lost", "the lock with this ID was released; nothing was changed");
}

function requireHolder({ value }: KeyRecord, id: string | null): void {
  if (id === null || lockIdOf(value) !== id) {
    throw new LockedByOther(value);
  }
}

function requiredId(info: Uint8Array): string {
  const id = lockIdOf(info);
  if (id === null) {
    throw new ServiceError("bad_request", 'the body must be a JSON object with a text in "ID"');
  }
  return id;
}
