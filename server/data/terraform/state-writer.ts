import { Buffer } from "node:buffer";
import type { IdempotencyKey, PutCommand } from "../../../storage/commands/commands.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { Log } from "../../base/runtime/log.ts";
import type { Call } from "../keyspace/call.ts";
import type { KeyedRequest } from "../keyspace/keyed-request.ts";
import type { Keyspace } from "../keyspace/keyspace.ts";
import type { UploadRequest } from "../keyspace/large-values.ts";
import type { Operation } from "../keyspace/operations.ts";
import { deleteKey, type KeyVersion, putJson, readKey, whileUnchanged } from "./key-access.ts";
import { StateCheck } from "./state-check.ts";
import { type StateKeys, versionKey } from "./state-keys.ts";
import type { WritePermit } from "./state-lock.ts";
import {
  type StateContent,
  contentTypeOf,
  type StateHistory,
  type VersionLabel,
  labelOfUnsaved,
  readHistory,
  summaryOf,
  versionsKept,
} from "./versions.ts";

/** Only writers without a lock can conflict, and one of them wins each time. */
const attemptsMax = 32;
/** A larger state gets its version in chunks, because a command with both could not be sent. */
const doubledBytesMax = 4 * 1024 * 1024;

/** The bytes of a state that arrive in parts. */
export type StateParts = Omit<UploadRequest, "put">;

interface WriterDependencies {
  readonly keyspace: Keyspace;
  readonly log: Log;
  /** Counts a call as an upload, with the buffers of its protocol. Throws at a limit. */
  readonly beginTransfer: (call: Call) => void;
  /** Returns the request's Idempotency-Key for the change to a state with this SHA-256, if any. */
  readonly keyedFor?: (sha256: string) => KeyedRequest | null;
}

/** The writes of a transaction. Only the client's own change has its Idempotency-Key. */
interface Change {
  readonly operations: readonly Operation[];
  readonly once?: IdempotencyKey | undefined;
}

/**
 * Changes one state for one request. A transaction checks the lock, writes the state and its
 * version, and deletes the oldest version. Each method resolves to the newest version.
 */
export class TerraformWriter {
  readonly #kit: WriterDependencies;
  readonly #keys: StateKeys;
  readonly #call: Call;
  readonly #permit: WritePermit;
  #isTransfer = false;

  constructor(kit: WriterDependencies, keys: StateKeys, call: Call, permit: WritePermit) {
    this.#kit = kit;
    this.#keys = keys;
    this.#call = call;
    this.#permit = permit;
  }

  /** Stores a state. Throws if the bytes are not a valid state. */
  store(state: Uint8Array | StateParts, request: string | null = null): Promise<number> {
    const check = new StateCheck();
    const key = this.#keys.state;
    const save = (put: PutCommand): Promise<number> => {
      const label = { ...summaryOf(put), serial: check.serial, createdAtMs: Date.now(), request };
      const change = { operations: [put], once: this.#kit.keyedFor?.(label.sha256)?.attempts };
      return this.#change(async (history) =>
        history.versions.at(-1)?.sha256 === label.sha256 || !this.#hasRoom
          ? (await this.#commit(history, trimming(change, history, 0))) && history.next - 1
          : (await this.#addVersion(history, put, label, trimming(change, history, 1))) &&
            history.next,
      );
    };
    if (state instanceof Uint8Array) {
      check.add(state).require();
      return save(putJson(key, state));
    }
    return this.#stage(key, { ...state, body: check.checked(state.body) }, save);
  }

  /** Makes a version the state. `request` identifies the request among its repetitions. */
  async restore(version: number, request: string | null): Promise<number> {
    const { keyspace } = this.#kit;
    const { versions, next, unsaved } = await readHistory(keyspace, this.#keys, this.#call);
    const done = versions.find((each) => request !== null && each.request === request);
    if (done !== undefined || (unsaved !== null && version === next)) {
      return done?.version ?? next;
    }
    const key = versionKey(this.#keys, version);
    const record = await readKey(keyspace, key, this.#call);
    if (record === null) {
      throw new ServiceError("not_found", `the state has no version ${version}`);
    }
    const isSmall =
      record.large === undefined && record.value.length <= keyspace.limits.valueBytesMax;
    return this.store(isSmall ? record.value : this.#partsOf({ ...record, key }), request);
  }

  /** Deletes the state. Its versions stay. */
  delete(): Promise<number> {
    const operations = [deleteKey(this.#keys.state)];
    const change = { operations, once: this.#kit.keyedFor?.("")?.attempts };
    return this.#change(
      async (history) =>
        (await this.#commit(history, trimming(change, history, 0))) && history.next - 1,
    );
  }

  /** False if the name is so long that only the state's own key is within the limit of keys. */
  get #hasRoom(): boolean {
    return versionKey(this.#keys, 1).length <= this.#kit.keyspace.limits.keyBytesMax;
  }

  /** Repeats `attempt` while it resolves to false. First gives the current state a version. */
  async #change(attempt: (history: StateHistory) => Promise<number | false>): Promise<number> {
    for (let attempts = 0; attempts < attemptsMax; attempts++) {
      this.#call.beginPhase();
      const history = await readHistory(this.#kit.keyspace, this.#keys, this.#call);
      const version = (await this.#savesCurrent(history)) ? false : await attempt(history);
      if (version !== false) {
        return version;
      }
    }
    const detail = "other clients keep changing this state without a lock; nothing was changed";
    throw new ServiceError("overloaded", detail);
  }

  /**
   * Saves a state that has no version. Resolves to whether the history must be read again. The list
   * of versions stays the same, so a request that is refused afterwards has changed nothing.
   */
  async #savesCurrent(history: StateHistory): Promise<boolean> {
    const { unsaved } = history;
    if (unsaved === null || !this.#hasRoom) {
      return false;
    }
    try {
      await this.#addVersion(history, unsaved, labelOfUnsaved(unsaved), { operations: [] });
    } catch (error) {
      const code = error instanceof ServiceError ? error.code : null;
      if (code === "value_incomplete" || code === "value_too_large") {
        // This must not keep a run from saving its work, nor an operator from repairing the state.
        this.#kit.log.warn({ state: this.#keys.name, code }, "replacing a state without a version");
        return false;
      }
      if (code !== "value_replaced") {
        throw error;
      }
    }
    return true;
  }

  /** Stores `content` as the next version, together with a change. */
  #addVersion(
    history: StateHistory,
    content: StateContent,
    label: VersionLabel,
    change: Change,
  ): Promise<boolean> {
    const key = versionKey(this.#keys, history.next);
    const commit = (put: PutCommand): Promise<boolean> => {
      const labelled = { ...put, contentType: contentTypeOf(label) };
      const operations = [...change.operations, labelled];
      return this.#commit(history, { ...change, operations }, [{ key, revision: 0 }]);
    };
    const bytesMax = Math.min(doubledBytesMax, this.#kit.keyspace.limits.valueBytesMax);
    return content.large === undefined && content.value.length <= bytesMax
      ? commit(putJson(key, content.value))
      : this.#stage(key, this.#partsOf(content), commit);
  }

  /** Resolves to false if the history has changed. Throws if the lock has. */
  async #commit(
    { revision }: StateHistory,
    { operations, once }: Change,
    more: readonly KeyVersion[] = [],
  ): Promise<boolean> {
    const permit = this.#permit;
    this.#call.beginPhase();
    const own = [permit.lock, { key: this.#keys.state, revision }, ...more];
    const run = (unchanged: readonly KeyVersion[]) =>
      this.#kit.keyspace.execute(whileUnchanged(unchanged, operations), this.#call, once);
    const served = await run([...own, ...permit.others]).catch(async (error: unknown) => {
      // Only a cluster below the level of `transactions_over_shards` refuses so.
      if (!(error instanceof ServiceError && error.code === "cross_shard")) {
        throw error;
      }
      await permit.confirm();
      return run(own);
    });
    const { succeeded } = served.value.result;
    if (!succeeded) {
      await permit.confirm();
    }
    return succeeded;
  }

  /** Uploads the chunks of a value, and passes the put that completes it to `commit`. */
  #stage<T>(
    key: Uint8Array,
    parts: StateParts,
    commit: (put: PutCommand) => Promise<T>,
  ): Promise<T> {
    if (!this.#isTransfer) {
      this.#kit.beginTransfer(this.#call);
      this.#isTransfer = true;
    }
    const put = putJson(key);
    return this.#kit.keyspace.large.stage({ ...parts, put }, this.#call, (large) =>
      commit({ ...put, large }),
    );
  }

  /** Reads a state for a copy. Chunks belong to one key, so two keys cannot share them. */
  #partsOf(content: StateContent): StateParts {
    const { key, value, large } = content;
    const { sizeBytes, sha256 } = summaryOf(content);
    const whole = async function* () {
      yield value;
    };
    const body =
      large === undefined
        ? whole()
        : this.#kit.keyspace.large.download({ key, large, start: 0, end: sizeBytes }, this.#call);
    return { body, announcedBytes: sizeBytes, expectedSha256: () => Buffer.from(sha256, "hex") };
  }
}

/** Makes a change also delete the oldest versions, so that `addedCount` more fit. */
function trimming(change: Change, { versions }: StateHistory, addedCount: 0 | 1): Change {
  const oldest = versions.slice(0, addedCount - versionsKept).slice(0, versionsKept);
  const deletions = oldest.map((each) => deleteKey(each.key));
  return { ...change, operations: [...change.operations, ...deletions] };
}
