import * as field from "../codec/fields.ts";
import { type CommandDescriptions, ofNodes } from "./description.ts";
import { isRestoring, type RestoreMark } from "./restore-commands.ts";

/**
 * The phases of the source of a switchover; see server/control/restore/README.md. A shard may take
 * writes in all but `closed`, and `switched` with a final segment.
 */
export const closurePhases = [
  "closing",
  "closed",
  "switched",
  "undoing",
  "opening",
  "open",
] as const;

/** One of `closurePhases`. */
export type ClosurePhase = (typeof closurePhases)[number];

/** The segment that has the last change of a closed cluster. */
export interface FinalSegment {
  readonly chain: string;
  readonly number: number;
  readonly stamp: string;
  readonly revision: number;
}

/** The latest closing of a cluster for writes, as the meta shard stores it. */
export interface Closure {
  /** Grows by one with each change of this record. */
  readonly step: number;
  /** Grows with each closing, and jumps after a recovery. Shards ignore lower numbers. */
  readonly number: number;
  readonly phase: ClosurePhase;
  /** The id of the cluster that takes over. */
  readonly standbyId: string;
  /** Null until continuous backup has stored it. It stays null after a plain promotion. */
  readonly final: FinalSegment | null;
}

/** Replaces the record if `closure.step` follows the stored step, and otherwise returns `stale`. */
export interface ClosureCommand {
  readonly type: "closure";
  readonly closure: Closure;
}

/** The latest closing that a data shard or a namespace knows. The number 0 stands for none. */
export interface GateState extends Pick<Closure, "number" | "standbyId"> {
  readonly isClosed: boolean;
}

/** Closes a data shard or a namespace for writes, or opens it. A late command does nothing. */
export interface GateCommand extends GateState {
  readonly type: "write_gate";
}

/** Tells the meta shard of a closing that a recovery has made it forget; see `closureWith`. */
export interface FoundGateCommand extends GateState {
  readonly type: "found_gate";
}

/** Returns whether a gate is later than another. The opening of a number follows its closing. */
export function isLaterGate(gate: GateState, than: GateState): boolean {
  return (
    gate.number > than.number || (gate.number === than.number && than.isClosed && !gate.isClosed)
  );
}

/**
 * Returns the record after it has learned of a closing that a shard remembers. Returns null if
 * `now` already includes that closing.
 */
export function closureWith(now: Closure | null, gate: GateState): Closure | null {
  const { number, standbyId, isClosed } = gate;
  if (number <= (now?.number ?? 0)) {
    return null;
  }
  const next = { step: (now?.step ?? 0) + 1, number };
  // A shard that is open does not reopen a closed cluster, because the recovery may also have lost
  // a later closing.
  return !isClosed && now !== null
    ? { ...now, ...next }
    : { ...next, phase: isClosed ? "closing" : "open", standbyId, final: null };
}

/** Returns whether some shards may refuse writes. */
export function isClosedForWrites(closure: Closure | null): closure is Closure & {
  phase: Exclude<ClosurePhase, "open">;
} {
  return closure !== null && closure.phase !== "open";
}

/** Returns whether a cluster is closed, and is not about to open. */
export function isShut(closure: Closure | null): boolean {
  return closure !== null && closure.phase !== "open" && closure.phase !== "opening";
}

/** Returns whether a promotion has replaced the cluster, so that its last writes may be lost. */
export function isAfterPromotion(closure: Closure | null): boolean {
  return closure?.phase === "switched" && closure.final === null;
}

/** Like `isAfterPromotion`, until the cluster becomes a standby. Some shards may still be open. */
export function isReplaced(meta: {
  readonly closure: Closure | null;
  readonly restore: RestoreMark | null;
}): boolean {
  return isAfterPromotion(meta.closure) && !isRestoring(meta.restore);
}

/** Returns the gate that all shards must have in the phase of a record. */
export function gateOf({ number, standbyId, phase }: Closure): GateCommand {
  const isClosed = phase === "closing" || phase === "switched";
  return { type: "write_gate", number, standbyId, isClosed };
}

/** Returns whether all shards are closed, and continuous backup must name the final segment. */
export function awaitsFinal(closure: Closure | null): boolean {
  return closure?.phase === "closed" && closure.final === null;
}

/** Tells a client why its request is refused. */
export const closedText =
  "a switchover or a promotion has closed this cluster, so nothing was done; connect to the cluster that takes over. Only stale reads work here";

const { bool, optional, struct, text, uint } = field;

/** The binary form of a `Closure`. */
export const closureField: field.Field<Closure> = struct<Closure>({
  ...{ step: uint, number: uint, standbyId: text },
  phase: field.oneOf("phase of a switchover", closurePhases),
  final: optional(struct<FinalSegment>({ chain: text, number: uint, stamp: text, revision: uint })),
});

/** The binary form of a `GateState`. */
export const gateFields: field.Fields<GateState> = {
  number: uint,
  isClosed: bool,
  standbyId: text,
};

/** The description of `GateCommand` for data shards, for the command table. */
export const gateDescriptions: CommandDescriptions<GateCommand> = {
  write_gate: { ...ofNodes, code: 60, fields: gateFields },
};
