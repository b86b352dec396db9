import * as field from "../../codec/fields.ts";
import type { Command, ResultOf } from "../../commands/commands.ts";
import {
  factsOfJob,
  progressFields,
  type RestoreDiscardCommand,
  type RestoreDropCommand,
  type RestoredKey,
  type RestoredTime,
  type RestoreLoadCommand,
  restoreReadBytesMax,
  type RestoreProgress,
  type RestoreStageCommand,
  restoreStages,
  type RestoreUploadCommand,
} from "../../commands/restore-commands.ts";
import { soleRow, stateTable } from "../../state/state-tables.ts";
import type { Idempotency } from "../../retries/idempotency.ts";
import { groupOf, type StoredRecord } from "../keys/key-record.ts";
import type { FoundKey } from "../keys/key-table.ts";
import type { ShardFeatures } from "../../state/shard-features.ts";
import type { TtlGroups } from "../keys/ttl-groups.ts";
import { chunksOf } from "../../commands/large-manifest.ts";
import type { LargeTables } from "../../large/large-tables.ts";
import type { RestoreLocksCommand } from "../../commands/moved-locks.ts";
import { MovedLocks, type MovedLocksOptions } from "./moved-locks.ts";
import { WriteGate } from "../../state/write-gate.ts";

interface ShardRestoreOptions extends MovedLocksOptions {
  readonly features: ShardFeatures;
  readonly groups: TtlGroups;
  readonly large: LargeTables;
  readonly idempotency: Idempotency;
}

type Content = Pick<RestoredKey, "value" | "contentType" | "large">;
type LoadOptions = Pick<RestoreLoadCommand, "overwrites" | "incomplete">;

const progressField = field.versioned("the stage of a restore", 1, field.struct(progressFields));

const neverRestored: RestoreProgress = { attempt: 0, stage: "open", keys: 0 };

/** The commands that a shard applies although it is closed to clients. */
const ownCommands: ReadonlySet<Command["type"]> = new Set([
  "restore_stage",
  "write_gate",
  "restore_load",
  "restore_upload",
  "restore_discard",
  "restore_drop",
  "restore_locks",
  // Chunks change no key. The put that would make them visible is refused.
  "chunk_put",
  "upload_keep",
  "txn_finish",
  "txn_inquire",
  "txn_forget",
  "expire",
  "ttl_checkpoint",
  "expiry_clock",
  "time_passed",
]);

/** The commands that delete the large values which a standby has replaced. */
const collection: ReadonlySet<Command["type"]> = new Set([
  "upload_expire",
  "chunk_delete",
  "upload_forget",
]);

/**
 * The further commands that a shard applies while a switchover has closed it. They change nothing
 * that a backup contains.
 */
const passingGate: ReadonlySet<Command["type"]> = new Set([
  "write_gate",
  "restore_stage",
  "revision_close",
  "revive",
  // The home shard has decided this transaction before it was closed.
  "txn_finish",
  "txn_inquire",
  "txn_forget",
  "ttl_checkpoint",
  "expiry_clock",
  "time_passed",
]);

/** Returns whether a shard applies a command although a switchover has closed it. */
export function passesGate(type: Command["type"]): boolean {
  return passingGate.has(type) || collection.has(type) || type.startsWith("arcs_");
}

/** Closes a data shard for a restore, stores the records of a backup, and opens the shard again. */
export class ShardRestore {
  readonly gate: WriteGate;
  readonly #options: ShardRestoreOptions;
  readonly #movedLocks: MovedLocks;
  #progress = neverRestored;

  constructor(options: ShardRestoreOptions) {
    this.#options = options;
    this.gate = new WriteGate(options.store);
    this.#movedLocks = new MovedLocks(options);
    this.reload();
  }

  get progress(): RestoreProgress {
    return this.#progress;
  }

  /** Whether the shard has only a part of its records. */
  get isLoading(): boolean {
    return this.#progress.stage === "loading";
  }

  /** Whether a whole restore has begun here, and has not opened the shard. */
  get isRunning(): boolean {
    return this.#progress.stage !== "open";
  }

  /** Whether a switchover has closed the shard, and it is no standby yet. */
  get isSwitchedOver(): boolean {
    return this.gate.isClosed && this.#progress.stage === "open";
  }

  /** Reads the stage from the current state. */
  reload(): void {
    this.gate.reload();
    this.#movedLocks.reload();
    this.#progress =
      this.#options.store.read(stateTable.restoreStage, soleRow, progressField.read) ??
      neverRestored;
    this.#options.store.stored.useCache(!this.isLoading);
  }

  /** Returns whether the shard must refuse a command, because it is closed to clients. */
  refuses({ type }: Command): boolean {
    if (this.#progress.stage === "open" || ownCommands.has(type)) {
      return false;
    }
    const { features } = this.#options;
    // No arc moves during a restore, but a recovery aligns the shards of a standby with the map.
    if (type.startsWith("arcs_")) {
      return features.predates("standby_steps");
    }
    return type === "revive"
      ? features.predates("closed_revivals")
      : !collection.has(type) || features.predates("standby");
  }

  /** Returns whether the shard must refuse a command, because a switchover has closed it. */
  refusesWrite({ type }: Command): boolean {
    const mayBeHidden = type === "expire" && !this.#options.features.predates("stamped_time");
    return this.isSwitchedOver && !passesGate(type) && !mayBeHidden;
  }

  stage({ attempt, stage, revision }: RestoreStageCommand): ResultOf<"restore_stage"> {
    const before = this.#progress;
    if (attempt < before.attempt) {
      return { type: "restore_superseded" };
    }
    const isLater = restoreStages.indexOf(stage) > restoreStages.indexOf(before.stage);
    if (attempt > before.attempt || isLater) {
      if (stage === "loading") {
        this.#options.store.nextRevision(revision);
      }
      // The former source of a switchover has become a standby, and is promoted now.
      if (this.gate.isClosed && this.isLoading && stage === "open") {
        this.gate.open();
      }
      if (stage === "open") {
        this.#movedLocks.keep();
      } else if (stage === "closed") {
        this.#movedLocks.end();
      }
      this.#put({ attempt, stage, keys: stage === "closed" ? 0 : before.keys });
      // Nobody reads the loaded rows soon.
      this.#options.store.stored.useCache(!this.isLoading);
    }
    return { type: "restore_staged", keys: this.#progress.keys };
  }

  upload(command: RestoreUploadCommand): ResultOf<"restore_upload"> {
    const refusal = this.#refusalOf(command);
    if (refusal !== null) {
      return refusal;
    }
    const { key, large } = command;
    const isNeeded = this.#needsChunks({ ...command, value: new Uint8Array(0) }, command);
    if (isNeeded) {
      this.#options.large.uploads.begin({ key, id: large.id, chunks: chunksOf(large) });
    }
    return {
      type: "restored",
      written: Number(isNeeded),
      unchanged: 0,
      conflicts: 0,
      ungrouped: 0,
    };
  }

  load(command: RestoreLoadCommand): ResultOf<"restore_load"> {
    const { attempt, stage } = this.#progress;
    const refusal = this.#refusalOf(command);
    if (refusal !== null) {
      return refusal;
    }
    // A whole restore replaces the time of a group that an abandoned restore has left.
    command.groups.forEach((group) => this.#keepGroup(group.name, group, command.attempt !== null));
    command.answers.forEach((answer) => this.#options.idempotency.restore(answer, this.isLoading));
    const { isLost, ...counts } = this.#loadKeys(command);
    if (command.attempt !== null && counts.written > 0) {
      this.#put({ attempt, stage, keys: this.#progress.keys + counts.written });
    }
    return isLost ? { type: "upload_lost" } : { type: "restored", ...counts };
  }

  loadLocks(command: RestoreLocksCommand): ResultOf<"restore_locks"> {
    const refusal = this.#refusalOf(command);
    if (refusal !== null) {
      return refusal;
    }
    this.#movedLocks.load(command);
    return { type: "done" };
  }

  discard(command: RestoreDiscardCommand): ResultOf<"restore_discard"> {
    const { keys, idempotency, features, nextRevision } = this.#options;
    const isOfStandby =
      this.isLoading && command.keys.length === 0 && !features.predates("fed_answers");
    const mayDiscard = this.#progress.stage === "closed" || isOfStandby;
    if (command.attempt !== this.#progress.attempt || !mayDiscard) {
      return { type: "restore_superseded" };
    }
    let count = idempotency.discard();
    let readBytes = 0;
    for (const key of command.keys) {
      if (readBytes >= restoreReadBytesMax) {
        break;
      }
      const found = keys.find(key);
      if (found.record !== null) {
        readBytes += found.record.value.length;
        count += 1;
        keys.delete(found, "delete", nextRevision());
      }
    }
    return { type: "restore_staged", keys: count };
  }

  drop(command: RestoreDropCommand): ResultOf<"restore_drop"> {
    const { keys, groups, nextRevision } = this.#options;
    const refusal = this.#refusalOf(command);
    if (refusal !== null) {
      return refusal;
    }
    let handled = 0;
    let deleted = 0;
    let readBytes = 0;
    for (const [at, name] of [...command.keys, ...command.groups].entries()) {
      if (readBytes >= restoreReadBytesMax) {
        break;
      }
      const found = at < command.keys.length ? keys.find(name) : null;
      if (found === null) {
        groups.end({ type: "group_end", group: name });
      } else if (found.record !== null) {
        readBytes += found.record.value.length;
        deleted += 1;
        keys.delete(found, "delete", nextRevision());
      }
      handled += 1;
    }
    this.#put({ ...this.#progress, keys: Math.max(0, this.#progress.keys - deleted) });
    return { type: "restore_staged", keys: handled };
  }

  #refusalOf(command: Pick<RestoreLoadCommand, "attempt">) {
    const { attempt, stage } = this.#progress;
    if (command.attempt === null) {
      return stage === "open" ? null : ({ type: "restoring" } as const);
    }
    const isCurrent = command.attempt === attempt && stage === "loading";
    return isCurrent ? null : ({ type: "restore_superseded" } as const);
  }

  /** Returns whether a load would store a value that the key does not have. */
  #needsChunks(restored: Content & Pick<RestoredKey, "key">, options: LoadOptions): boolean {
    const { record } = this.#options.keys.find(restored.key);
    return (
      record === null ||
      (hasContent(record, restored) ? isIncomplete(record, options) : options.overwrites)
    );
  }

  /** Returns whether a key cannot be loaded, because the upload of its large value is not open. */
  #isLost(restored: RestoredKey, options: LoadOptions): boolean {
    const { key, large } = restored;
    return (
      large !== undefined &&
      this.#needsChunks(restored, options) &&
      !this.#options.large.uploads.admits(key, large)
    );
  }

  #loadKeys(command: RestoreLoadCommand) {
    const { keys, overwrites } = command;
    const counts = { written: 0, unchanged: 0, conflicts: 0, ungrouped: 0 };
    let readBytes = 0;
    for (const each of keys) {
      if (readBytes >= restoreReadBytesMax) {
        break;
      }
      if (this.#isLost(each, command)) {
        return { ...counts, isLost: true };
      }
      const found = this.#options.keys.findToWrite(each.key);
      const { record } = found;
      readBytes += record?.value.length ?? 0;
      const mends = record !== null && isIncomplete(record, command) && hasContent(record, each);
      if (record === null || (overwrites && !this.#isEqual(record, each))) {
        counts.ungrouped += Number(!this.#write(found, each, mends));
        counts.written += 1;
      } else if (mends) {
        const { value, contentType, large } = each;
        const revision = this.#options.nextRevision();
        const { job } = record;
        this.#options.keys.put(found, { value, contentType, large, job, ttlMs: "keep", revision });
        counts.written += 1;
      } else if (hasContent(record, each)) {
        counts.unchanged += 1;
      } else {
        counts.conflicts += 1;
      }
    }
    return { ...counts, isLost: false };
  }

  /** Returns whether a key has the content, kind of expiry and job state of the backup. */
  #isEqual(record: StoredRecord, restored: RestoredKey): boolean {
    const id = groupOf(record);
    const group = id === null ? null : this.#options.groups.nameOf(id);
    const expiresAlike =
      group !== null && restored.group !== null
        ? Buffer.compare(group, restored.group) === 0
        : record.ttlMs === (restored.time?.ttlMs ?? null);
    const isSameJob = JSON.stringify(factsOfJob(record)) === JSON.stringify(factsOfJob(restored));
    return expiresAlike && isSameJob && hasContent(record, restored);
  }

  /** Writes a key. Returns false if its TTL group is full or ending. */
  #write(found: FoundKey, restored: RestoredKey, mends: boolean): boolean {
    const { keys, groups, nextRevision } = this.#options;
    const { key, value, contentType, version: firstVersion, time, group, job } = restored;
    if (group !== null && time !== null) {
      this.#keepGroup(group, time, false);
    }
    const joins = group !== null && groups.refusal(group, found.record) === null;
    const ttlMs = joins ? { groupId: groups.join(group, key) } : (time?.ttlMs ?? null);
    const revision = nextRevision();
    // If only the time to live differs, the chunks of the backup were not sent.
    const { record } = found;
    const { large } = record !== null && !mends && hasContent(record, restored) ? record : restored;
    const remainingMs = time?.remainingMs;
    keys.put(found, { value, contentType, large, job, ttlMs, remainingMs, revision, firstVersion });
    this.#movedLocks.loaded(key, revision);
    return joins || group === null;
  }

  /** Creates a TTL group. An existing group gets the time only if `replaces` is true. */
  #keepGroup(group: Uint8Array, { ttlMs, remainingMs }: RestoredTime, replaces: boolean): void {
    const { groups } = this.#options;
    if (replaces || !groups.has(group)) {
      groups.keep({ type: "group_keep", group, ttlMs }, remainingMs);
    }
  }

  #put(progress: RestoreProgress): void {
    const { store } = this.#options;
    this.#progress = progress;
    store.write(stateTable.restoreStage, soleRow, progressField.write, progress);
  }
}

function isIncomplete({ large }: Content, { incomplete }: LoadOptions): boolean {
  return large !== undefined && incomplete?.includes(large.id) === true;
}

/** Returns whether two versions of a key have the same value and the same content type. */
export function hasContent(a: Content, b: Content): boolean {
  return (
    a.contentType === b.contentType &&
    (a.large === undefined) === (b.large === undefined) &&
    Buffer.compare(a.large?.sha256 ?? a.value, b.large?.sha256 ?? b.value) === 0
  );
}
