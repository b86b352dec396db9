import * as field from "../codec/fields.ts";
import { type Descriptions, ofNodes } from "./description.ts";

/**
 * The phases of the source of a switchover; see server/control/restore/README.md. A shard may take
 * writes in all but `closed` and `switched`.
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
  /** Null until continuous backup has stored it. */
  readonly final: FinalSegment | null;
}

/** Replaces the record if `closure.step` follows the stored step, and otherwise returns `stale`. */
export interface ClosureCommand {
  readonly type: "closure";
  readonly closure: Closure;
}

/** Closes a data shard or a namespace for writes, or opens it. A late command does nothing. */
export interface GateCommand {
  readonly type: "write_gate";
  readonly number: number;
  readonly isClosed: boolean;
}

/** Returns whether some shards may refuse writes. */
export function isClosedForWrites(closure: Closure | null): closure is Closure & {
  phase: Exclude<ClosurePhase, "open">;
} {
  return closure !== null && closure.phase !== "open";
}

/** Returns whether all shards are closed, and continuous backup must name the final segment. */
export function awaitsFinal(closure: Closure | null): boolean {
  return closure?.phase === "closed" && closure.final === null;
}

/** Tells a client why its write is refused. */
export const closedText =
  "a switchover has closed this cluster for writes, so nothing was done; send writes to the cluster that takes over";

const { bool, optional, struct, text, uint } = field;

/** The binary form of a `Closure`. */
export const closureField: field.Field<Closure> = struct<Closure>({
  ...{ step: uint, number: uint, standbyId: text },
  phase: field.oneOf("phase of a switchover", closurePhases),
  final: optional(struct<FinalSegment>({ chain: text, number: uint, stamp: text, revision: uint })),
});

/** The binary form of a `GateCommand`. */
export const gateFields: field.Fields<Omit<GateCommand, "type">> = { number: uint, isClosed: bool };

/** The row of that command for data shards. */
export const gateDescriptions: Descriptions<GateCommand> = {
  write_gate: { ...ofNodes, code: 60, fields: gateFields, feature: () => "switchover" },
};
