import { type Entry, type LogIndex, metaShard, type ShardId } from "../../types.ts";
import type { StateMachine } from "../interfaces/state-machine.ts";
import type { StateBatch } from "../interfaces/store.ts";

/** Size of a command from which its value is in a payload file, so a batch has only a pointer. */
const largeCommandBytes = 2 * 1024;
/** The share of their size with which large commands count. It bounds their memory and replay. */
const largeShare = 1 / 8;

/** Tracks how much of one replica's applied state is on disk. */
export class StatePersistence {
  readonly #shard: ShardId;
  readonly #machine: StateMachine;
  #durableIndex: LogIndex;
  /** Applied index of the batch in flight, or null if there is none. */
  #stagedIndex: LogIndex | null = null;
  /** Total payload size of the applied entries whose effects are in no batch yet. */
  #payloadBytes = 0;
  /** The part of `#payloadBytes` that is in entries of large commands. */
  #largeBytes = 0;
  #isUrgent = false;
  #isInstalling = false;
  /** Whether an entry was applied only in part. Nothing of such a state may reach the disk. */
  isTorn = false;

  constructor(shard: ShardId, machine: StateMachine, durableIndex: LogIndex) {
    this.#shard = shard;
    this.#machine = machine;
    this.#durableIndex = durableIndex;
  }

  /** Index of the last entry whose effects are on disk. The log can be compacted up to it. */
  get durableIndex(): LogIndex {
    return this.#durableIndex;
  }

  /** Whether there are changes that a batch can take. */
  get isDirty(): boolean {
    return this.#machine.isDirty && !this.#isInstalling && !this.isTorn;
  }

  /** Whether a batch in flight changes the state on disk. */
  get isWriting(): boolean {
    return this.#stagedIndex !== null || this.#isInstalling;
  }

  /** Size of the entries or rows that are in no batch yet, whichever is larger. */
  get unstagedBytes(): number {
    return Math.max(this.#payloadBytes, this.#machine.unstagedBytes);
  }

  /** Like `unstagedBytes`, but large values count little, because a batch does not write them. */
  get unstagedWeight(): number {
    return this.unstagedBytes - (1 - largeShare) * this.#largeBytes;
  }

  /** Whether the changes must be written soon, however small they are. */
  get isUrgent(): boolean {
    return this.#isUrgent;
  }

  /** Called for each applied entry, with the number of its commands. */
  applied(entry: Entry, commands: number): void {
    const { length } = entry.payload;
    this.#payloadBytes += length;
    this.#largeBytes += length >= commands * largeCommandBytes ? length : 0;
    // A new member needs a snapshot that includes its membership, and snapshots contain only
    // durable state. A node that starts routes requests by the cluster map on its disk.
    this.#isUrgent ||= entry.type === "config" || this.#shard === metaShard;
  }

  /** Adds the changes to a batch. */
  stage(batch: StateBatch): void {
    this.#machine.stage(batch);
    this.#stagedIndex = this.#machine.appliedIndex;
    this.#payloadBytes = 0;
    this.#largeBytes = 0;
    this.#isUrgent = false;
  }

  /** Called when the batch of the last `stage` is on disk. */
  written(): void {
    if (this.#stagedIndex !== null) {
      this.#machine.onDurable();
      this.#durableIndex = this.#stagedIndex;
      this.#stagedIndex = null;
    }
  }

  /** Called when a turn begins to install a snapshot. A batch in flight no longer matters. */
  installing(): void {
    this.#isInstalling = true;
    this.#stagedIndex = null;
  }

  /** Called when the snapshot with this index is the state on disk. */
  installed(index: LogIndex): void {
    this.#machine.onDurable();
    this.#isInstalling = false;
    this.#durableIndex = index;
    this.#payloadBytes = 0;
    this.#largeBytes = 0;
    this.#isUrgent = false;
  }
}
