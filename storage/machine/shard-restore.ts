import type { Revision } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import { decodeWith } from "../codec/wire-codec.ts";
import type { Command, ResultOf } from "../commands/commands.ts";
import {
  type RestoreDiscardCommand,
  type RestoredKey,
  type RestoredTime,
  type RestoreLoadCommand,
  restoreReadBytesMax,
  type RestoreStage,
  type RestoreStageCommand,
  restoreStages,
  stageField,
} from "../commands/restore-commands.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import type { Idempotency } from "../retries/idempotency.ts";
import { type FoundKey, groupOf, type KeyTable, type StoredRecord } from "./key-table.ts";
import type { TtlGroups } from "./ttl-groups.ts";

/** The parts of a shard's state machine that a restore uses. */
export interface ShardRestoreOptions {
  readonly store: StateStore;
  readonly keys: KeyTable;
  readonly groups: TtlGroups;
  readonly idempotency: Idempotency;
  /** Returns a new revision for a change by the current command. */
  readonly nextRevision: () => Revision;
}

interface Progress {
  readonly attempt: number;
  readonly stage: RestoreStage;
  /** Number of keys that were stored since loading began. */
  readonly keys: number;
}

const progressField = field.versioned(
  "the stage of a restore",
  1,
  field.struct<Progress>({ attempt: field.uint, stage: stageField, keys: field.uint }),
);

const neverRestored: Progress = { attempt: 0, stage: "open", keys: 0 };

/** The commands that a shard applies although it is closed to clients. */
const ownCommands: ReadonlySet<Command["type"]> = new Set([
  "restore_stage",
  "restore_load",
  "restore_discard",
  "txn_finish",
  "txn_inquire",
  "txn_forget",
  "expire",
  "ttl_checkpoint",
  "expiry_clock",
  "time_passed",
]);

/** Closes a data shard for a restore, stores the records of a backup, and opens the shard again. */
export class ShardRestore {
  readonly #options: ShardRestoreOptions;
  #progress = neverRestored;

  constructor(options: ShardRestoreOptions) {
    this.#options = options;
    this.reload();
  }

  /** Whether the shard has only a part of its records. */
  get isLoading(): boolean {
    return this.#progress.stage === "loading";
  }

  /** Reads the stage from the current state. */
  reload(): void {
    const body = this.#options.store.get(stateTable.restoreStage, soleRow);
    this.#progress = body === null ? neverRestored : decodeWith(progressField.read, body);
    this.#options.store.useCache(!this.isLoading);
  }

  /** Returns whether the shard must refuse a command, because it is closed to clients. */
  refuses({ type }: Command): boolean {
    return this.#progress.stage !== "open" && !ownCommands.has(type);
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
      this.#put({ attempt, stage, keys: stage === "closed" ? 0 : before.keys });
      // Nobody reads the loaded rows soon.
      this.#options.store.useCache(!this.isLoading);
    }
    return { type: "restore_staged", keys: this.#progress.keys };
  }

  load(command: RestoreLoadCommand): ResultOf<"restore_load"> {
    const { attempt, stage } = this.#progress;
    if (command.attempt === null && stage !== "open") {
      return { type: "restoring" };
    }
    if (command.attempt !== null && (command.attempt !== attempt || stage !== "loading")) {
      return { type: "restore_superseded" };
    }
    // A whole restore replaces the time of a group that an abandoned restore has left.
    command.groups.forEach((group) => this.#keepGroup(group.name, group, command.attempt !== null));
    command.answers.forEach((answer) => this.#options.idempotency.restore(answer));
    const counts = this.#loadKeys(command);
    if (command.attempt !== null && counts.written > 0) {
      this.#put({ attempt, stage, keys: this.#progress.keys + counts.written });
    }
    return { type: "restored", ...counts };
  }

  discard(command: RestoreDiscardCommand): ResultOf<"restore_discard"> {
    const { keys, idempotency, nextRevision } = this.#options;
    if (command.attempt !== this.#progress.attempt || this.#progress.stage !== "closed") {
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

  #loadKeys({ keys, overwrites }: RestoreLoadCommand) {
    const counts = { written: 0, unchanged: 0, conflicts: 0, ungrouped: 0 };
    let readBytes = 0;
    for (const each of keys) {
      if (readBytes >= restoreReadBytesMax) {
        break;
      }
      const found = this.#options.keys.find(each.key);
      const { record } = found;
      readBytes += record?.value.length ?? 0;
      if (record === null || (overwrites && !this.#isEqual(record, each))) {
        counts.ungrouped += Number(!this.#write(found, each));
        counts.written += 1;
      } else if (hasContent(record, each)) {
        counts.unchanged += 1;
      } else {
        counts.conflicts += 1;
      }
    }
    return counts;
  }

  /** Returns whether a key has the content and the kind of expiry that the backup has. */
  #isEqual(record: StoredRecord, restored: RestoredKey): boolean {
    const id = groupOf(record);
    const group = id === null ? null : this.#options.groups.nameOf(id);
    const expiresAlike =
      group !== null && restored.group !== null
        ? Buffer.compare(group, restored.group) === 0
        : record.ttlMs === (restored.time?.ttlMs ?? null);
    return expiresAlike && hasContent(record, restored);
  }

  /** Writes a key. Returns false if its TTL group is full or ending. */
  #write(found: FoundKey, restored: RestoredKey): boolean {
    const { keys, groups, nextRevision } = this.#options;
    const { key, value, contentType, version: firstVersion, time, group } = restored;
    if (group !== null && time !== null) {
      this.#keepGroup(group, time, false);
    }
    const joins = group !== null && groups.refusal(group, found.record) === null;
    const ttlMs = joins ? { groupId: groups.join(group, key) } : (time?.ttlMs ?? null);
    const revision = nextRevision();
    keys.put(found, { value, contentType, ttlMs, revision, firstVersion });
    if (!joins && time !== null) {
      keys.checkpoint(key, revision, { remainingMs: time.remainingMs, clockMs: null });
    }
    return joins || group === null;
  }

  /** Creates a TTL group. An existing group gets the time only if `replaces` is true. */
  #keepGroup(group: Uint8Array, { ttlMs, remainingMs }: RestoredTime, replaces: boolean): void {
    const { groups, store } = this.#options;
    if (replaces || !groups.has(group)) {
      groups.keep({ type: "group_keep", group, ttlMs });
      groups.checkpoint(group, store.revision, { remainingMs, clockMs: null });
    }
  }

  #put(progress: Progress): void {
    const { store } = this.#options;
    this.#progress = progress;
    store.put(store.find(stateTable.restoreStage, soleRow), progressField.write, progress);
  }
}

/** Returns whether two versions of a key have the same value and the same content type. */
export function hasContent(
  a: Pick<RestoredKey, "value" | "contentType">,
  b: Pick<RestoredKey, "value" | "contentType">,
): boolean {
  return a.contentType === b.contentType && Buffer.compare(a.value, b.value) === 0;
}
