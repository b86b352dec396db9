import { Revision } from "../../../cluster/types.ts";
import * as field from "../../codec/fields.ts";
import { KeyList } from "../../codec/key-list.ts";
import { type ByteReader, type ByteWriter, decodeWith } from "../../codec/wire-codec.ts";
import type {
  GroupEndCommand,
  GroupKeepCommand,
  Result,
  ResultOf,
} from "../../commands/commands.ts";
import { latin1Of } from "../../disk/key-ranges.ts";
import {
  checkpointed,
  readHasClock,
  remainingAt,
  type StoredTime,
  versionFor,
  writeStoredTime,
} from "../deadlines/expiry-clock.ts";
import type { FoundRow, StateStore, TableOptions } from "../../state/state-store.ts";
import { keyOfNumber } from "../../disk/keys.ts";
import type { FeedGroup, FeedKey } from "../../feed/changes.ts";
import type { StoredFeed } from "../../feed/feed.ts";
import type { ShardFeatures } from "../../state/shard-features.ts";
import { stateTable } from "../../state/state-tables.ts";
import type { DeadlineId, Deadlines } from "../deadlines/deadlines.ts";
import { groupOf, type StoredRecord } from "./key-record.ts";
import type { KeyTable } from "./key-table.ts";

/** Maximum number of keys in a TTL group. Must be equal on every replica. */
export const groupKeysMax = 1000;

/**
 * Maximum total length of the keys in a TTL group. A group is one row, which is written again when
 * a key joins. Must be equal on every replica.
 */
export const groupBytesMax = 64 * 1024;

/**
 * Maximum size of the values that one command deletes when a group ends. The leader repeats the
 * command until all keys are deleted. Must be equal on every replica.
 */
export const sweepBytesMax = 1024 * 1024;

interface StoredGroup extends StoredTime {
  /** Revision at which the group was created. This is also the deadline revision of its keys. */
  readonly id: Revision;
  readonly ttlMs: number;
  /** Revision of the command that last restarted the time to live. */
  readonly deadlineRevision: Revision;
  /** Whether the group has ended, and only waits until its last keys are deleted. */
  readonly isEnding: boolean;
  /** The keys of the group, in the order in which they have joined. */
  readonly keys: KeyList;
}

interface TtlGroupsOptions extends TableOptions {
  readonly deadlines: Deadlines;
  readonly keys: KeyTable;
  readonly features: ShardFeatures;
  readonly feed: StoredFeed;
}

interface FoundGroup {
  readonly name: Uint8Array;
  readonly row: FoundRow;
  readonly group: StoredGroup | null;
  readonly isChanged: boolean;
}

/**
 * The TTL groups of a shard: sets of keys that expire together. The record of a key contains the id
 * of its group, and the group has a list of its keys.
 */
export class TtlGroups {
  readonly #options: TtlGroupsOptions;
  /** Groups that the current log entry has used. It reads and writes each row only once. */
  readonly #used = new Map<string, FoundGroup>();

  constructor(options: TtlGroupsOptions) {
    this.#options = options;
  }

  /** `remainingMs` is the rest of the time to live, if a restore knows that a part has passed. */
  keep({ group: name, ttlMs }: GroupKeepCommand, remainingMs = ttlMs): ResultOf<"group_keep"> {
    const found = this.#find(name);
    const { group } = found;
    if (group?.isEnding === true) {
      return { type: "no_group" };
    }
    const revision = this.#options.nextRevision();
    const id = group?.id ?? revision;
    const { keys } = group ?? noGroup;
    const restMs = Math.min(ttlMs, remainingMs);
    const time = this.#options.deadlines.start(deadlineOf(name), revision, ttlMs, restMs);
    this.#put(found, { id, ttlMs, ...time, deadlineRevision: revision, isEnding: false, keys });
    this.#addToFeed(name, revision, { ttlMs, remainingMs: ttlMs });
    if (group === null) {
      this.setName(id, name);
    }
    return { type: "group_kept", created: group === null, ttlMs };
  }

  renew(command: Omit<GroupKeepCommand, "type">): ResultOf<"group_renew"> {
    return this.has(command.group)
      ? this.keep({ ...command, type: "group_keep" })
      : { type: "no_group" };
  }

  /** Returns whether a group exists, for a command of the current log entry. */
  has(name: Uint8Array): boolean {
    return this.#find(name).group !== null;
  }

  end({ group: name }: GroupEndCommand): ResultOf<"group_end"> {
    const found = this.#find(name);
    const deleted = found.group !== null;
    if (found.group !== null) {
      this.#sweep(found, found.group, "delete");
    }
    return { type: "delete", deleted, revision: this.#options.store.revision, previous: null };
  }

  /** Ends a group whose time to live has passed, unless it was restarted in the meantime. */
  expire(name: Uint8Array, revision: Revision): void {
    const found = this.#find(name);
    if (found.group?.deadlineRevision === revision) {
      this.#sweep(found, found.group, "expire");
    } else {
      this.#options.deadlines.removeStale(deadlineOf(name), revision);
    }
  }

  /** Records the remaining time of a group; see `checkpointed`. */
  checkpoint(name: Uint8Array, revision: Revision, time: StoredTime): void {
    const found = this.#find(name);
    const { group } = found;
    const next = group?.deadlineRevision === revision ? checkpointed(group, time) : null;
    if (group !== null && next !== null) {
      this.#put(found, { ...group, ...next });
      this.#options.deadlines.checkpoint(deadlineOf(name), group.ttlMs, next, revision);
    }
  }

  /** Returns the result of a command that cannot add a key to this group, or null if it can. */
  refusal(name: Uint8Array, record: StoredRecord | null): Result<"no_group" | "group_full"> | null {
    const { group } = this.#find(name);
    if (group === null || group.isEnding) {
      return { type: "no_group" };
    }
    const isMember = groupOf(record) === group.id;
    return isMember || hasRoom(group) ? null : { type: "group_full" };
  }

  /** Adds a key to a group. Returns the group's id, which the record of the key must contain. */
  join(name: Uint8Array, key: Uint8Array): Revision {
    const found = this.#find(name);
    const group = found.group ?? noGroup;
    const keys = group.keys.with(key);
    if (keys !== group.keys) {
      this.#put(found, { ...group, keys });
    }
    return group.id;
  }

  /** Removes a key from the group with this id, because the key no longer expires with it. */
  left(id: Revision, key: Uint8Array): void {
    const name = this.nameOf(id);
    const found = name === null ? null : this.#find(name);
    if (found !== null && found.group !== null) {
      const keys = found.group.keys.without(key);
      this.#put(found, { ...found.group, keys });
    }
  }

  /**
   * Returns the name of the group with which a key expires, or null. Must only be used for
   * estimates, because it also returns null until this replica has read its deadlines.
   */
  groupOf(key: Uint8Array): Uint8Array | null {
    const { deadlines, keys } = this.#options;
    const id = deadlines.hasGroups ? groupOf(keys.find(key, false).record) : null;
    return id === null ? null : this.nameOf(id);
  }

  /** Returns the name of the group with this id. Returns null if the group has ended. */
  nameOf(id: Revision): Uint8Array | null {
    return groupNameIn(this.#options.store, id);
  }

  /** Returns the group with this id as the feed names it, for a command of this log entry. */
  withId(id: Revision): FeedKey["group"] {
    const name = this.nameOf(id);
    return name && { name, ttlMs: (this.#find(name).group ?? noGroup).ttlMs };
  }

  #addToFeed(key: Uint8Array, revision: Revision, time: FeedGroup["time"]): void {
    if (this.#options.feed.isOn) {
      this.#options.feed.add({ type: "group", key, revision, time });
    }
  }

  /** Returns the time to live of the group with this id, and its remaining milliseconds. */
  timeOf(id: Revision): { readonly ttlMs: number; readonly expiresInMs: number } {
    const { deadlines } = this.#options;
    const name = this.nameOf(id) ?? new Uint8Array(0);
    // Avoid the row of the group, which lists up to 1,000 keys. Only an ending group needs it.
    const knownMs = deadlines.ttlMs(deadlineOf(name)) ?? 0;
    const ttlMs = knownMs > 0 ? knownMs : (this.#read(name).group ?? noGroup).ttlMs;
    return { ttlMs, expiresInMs: deadlines.remainingMs(deadlineOf(name)) ?? ttlMs };
  }

  /** Returns the remaining time of the group with this id at a time of the expiry clock. */
  restOf(id: Revision, lifeMs: number): number | null {
    const name = this.nameOf(id);
    const group = name && this.#find(name).group;
    return group && Math.min(group.ttlMs, Math.ceil(remainingAt(group, lifeMs)));
  }

  /** Forgets the groups that queries have read, because a snapshot has replaced the state. */
  reload(): void {
    this.#used.clear();
  }

  /** Writes the rows of the changed groups. Must be called at the end of each log entry. */
  endEntry(): void {
    const { store } = this.#options;
    for (const [name, { row, group, isChanged }] of this.#used) {
      this.#used.delete(name);
      if (isChanged && group === null) {
        store.delete(row);
      } else if (isChanged && group !== null) {
        store.put(row, writeStoredGroup, group);
      }
    }
  }

  /**
   * Deletes the keys of a group. If they are too large for one command, marks the group as ending.
   * Its deadline has then passed, so the leader proposes the next command.
   */
  #sweep(found: FoundGroup, group: StoredGroup, kind: "delete" | "expire"): void {
    const { keys, deadlines, features, nextRevision } = this.#options;
    // With one revision, no list shows a part of these deletions.
    const revision = features.predates("closed_revisions") ? null : nextRevision();
    let left = group.keys;
    let bytes = 0;
    // Without these rows, `left` does nothing for the keys that are deleted here.
    this.#put(found, null);
    this.setName(group.id, null);
    for (const key of group.keys) {
      if (bytes >= sweepBytesMax) {
        break;
      }
      left = left.without(key);
      const member = keys.find(key);
      bytes += member.record?.value.length ?? 0;
      keys.delete(member, kind, revision ?? nextRevision());
    }
    const id = deadlineOf(found.name);
    if (revision !== null) {
      const time = left.count === 0 ? null : { ttlMs: group.ttlMs, remainingMs: 0 };
      this.#addToFeed(found.name, revision, time);
    }
    if (left.count === 0) {
      deadlines.remove(id);
      return;
    }
    const deadlineRevision = nextRevision();
    this.setName(group.id, found.name);
    const time = deadlines.start(id, deadlineRevision, 0);
    this.#put(found, { ...group, ...time, deadlineRevision, isEnding: true, keys: left });
  }

  /** Records the name of the group with this id. Null forgets it. */
  setName(id: Revision, name: Uint8Array | null): void {
    this.#options.store.set(stateTable.groupNames, keyOfNumber(id), nameField.write, name);
  }

  /** Returns a group for a command of the current log entry. */
  #find(name: Uint8Array): FoundGroup {
    const text = latin1Of(name);
    const found = this.#used.get(text) ?? this.#read(name);
    this.#used.set(text, found);
    return found;
  }

  #read(name: Uint8Array): FoundGroup {
    const { store } = this.#options;
    const row = store.find(stateTable.groups, name);
    const body = store.body(row);
    return { name, row, group: body === null ? null : decodeStoredGroup(body), isChanged: false };
  }

  /** Changes a group. Null deletes it. */
  #put(found: FoundGroup, group: StoredGroup | null): void {
    this.#used.set(latin1Of(found.name), { ...found, group, isChanged: true });
  }
}

/** Returns the name of the group with this id in a state, or null if it has no such group. */
function groupNameIn(state: StateStore, id: Revision): Uint8Array | null {
  return state.read(stateTable.groupNames, keyOfNumber(id), nameField.read);
}

const noGroup: StoredGroup = {
  id: Revision(0),
  ttlMs: 0,
  deadlineRevision: Revision(0),
  remainingMs: 0,
  clockMs: null,
  isEnding: true,
  keys: KeyList.empty,
};

function hasRoom({ keys }: StoredGroup): boolean {
  return keys.count < groupKeysMax && keys.isShorterThan(groupBytesMax);
}

function deadlineOf(name: Uint8Array): DeadlineId {
  return { kind: "group", key: name, owner: "" };
}

/**
 * Writes version u8, id, ttl, deadline revision, remaining time, whether the group is
 * ending, and the list of keys.
 */
export function writeStoredGroup(writer: ByteWriter, group: StoredGroup): void {
  writer.u8(versionFor(group));
  writer.varuint(group.id);
  writer.varuint(group.ttlMs);
  writer.varuint(group.deadlineRevision);
  writeStoredTime(writer, group);
  writer.bool(group.isEnding);
  group.keys.write(writer);
}

/** Decodes a row of the table of TTL groups. Keys are views of `body`. */
export function decodeStoredGroup(body: Uint8Array): StoredGroup {
  return decodeWith(readStoredGroup, body);
}

function readStoredGroup(reader: ByteReader): StoredGroup {
  const hasClock = readHasClock(reader, "the record of a TTL group");
  return {
    id: Revision(reader.varuint()),
    ttlMs: reader.varuint(),
    deadlineRevision: Revision(reader.varuint()),
    remainingMs: reader.varuint(),
    clockMs: hasClock ? reader.varuint() : null,
    isEnding: reader.bool(),
    keys: KeyList.read(reader),
  };
}

const nameField = field.versioned("the name of a TTL group", 1, field.bytes);
