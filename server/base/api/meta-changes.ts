import type { AccessCommand, AccessOutcome } from "../../../storage/access/access.ts";
import type { MapCommand, MetaOutcome } from "../../../storage/commands/meta-commands.ts";

/** The decision of the meta shard about the last attempt of a proposal. */
export type MetaDecision = MetaOutcome & {
  /** An earlier attempt has had no answer. So a stale proposal may have found its own change. */
  readonly followsLostAnswer?: true;
};

/**
 * A request with an Idempotency-Key that changes the meta shard, or one step of it. The shard keeps
 * one note for it, which its repetitions get. The methods throw `idempotency_mismatch` if the key
 * was used for another request.
 */
export interface KeyedChange {
  /** Returns a step of this request. It has a note of its own. */
  step(name: string): KeyedChange;
  /** Resolves to the note that an earlier attempt has left, or to null. */
  recall(): Promise<string | null>;
  /** Keeps a note without a change. Resolves to the first note. */
  keep(note: string): Promise<string>;
  /** Makes a change and keeps a note, in one step. If there is a note, the change is `stale`. */
  propose(command: MapChangeCommand, note: string): Promise<MetaDecision>;
  /** Changes users or roles, or resolves to the outcome of the attempt that has done so. */
  changeAccess(command: AccessCommand): Promise<AccessOutcome>;
}

/** A command with which a client's request changes the cluster map or its reconfigurations. */
export type MapChangeCommand = Exclude<MapCommand, { type: "found" }>;
