import * as field from "../codec/fields.ts";

/**
 * The decisions about the record of a promotion.
 *
 * - `replaced`: the cluster closes.
 * - `reported`: it only shows a finding. The record lacks its key, or an earlier release has taken
 *   the promotion for a drill.
 * - `settled`: an operator has overruled the promotion, or it was that of a switchover.
 */
export const promotionVerdicts = ["replaced", "reported", "settled"] as const;

/** A promotion of a standby that the cluster has found in its target. */
export interface KnownPromotion {
  readonly id: string;
  readonly successorId: string;
  /** The revision of this cluster with which the standby has opened. */
  readonly revision: number;
  readonly verdict: (typeof promotionVerdicts)[number];
  /** The number of the closure at the decision. Any later closure ends the verdict `replaced`. */
  readonly closing: number;
}

/** A time in which the cluster was away. Only releases up to 0.8.0 note and read these. */
interface Absence {
  /** The last segment before it. */
  readonly chain: number;
  readonly number: number;
  /** Wall-clock times of the last sign of life, and of the return. */
  readonly fromMs: number;
  readonly untilMs: number;
}

/** The part of the backup ledger by which a source knows whether it has been replaced. */
export interface PromotionNotes {
  /** Both are oldest first. */
  readonly known: readonly KnownPromotion[];
  readonly absences: readonly Absence[];
}

/** A change of these notes. */
export type PromotionChange =
  /** Does nothing if the promotion is known, so the first decision stays. */
  | { readonly type: "promotion"; readonly promotion: KnownPromotion }
  | { readonly type: "absence"; readonly absence: Absence }
  /** Names the promotion, so that a late repetition overrules no other one. */
  | { readonly type: "overrule"; readonly id: string };

/** The notes of a cluster that has made none. */
export const noPromotions: PromotionNotes = { known: [], absences: [] };

const notesMax = 16;

/** Returns the notes after a change. A repeated change has no effect. */
export function changeNotes(notes: PromotionNotes, change: PromotionChange): PromotionNotes {
  const { known, absences } = notes;
  if (change.type === "promotion") {
    const isKnown = known.some(({ id }) => id === change.promotion.id);
    return isKnown ? notes : { absences, known: [...known, change.promotion].slice(-notesMax) };
  }
  if (change.type === "overrule") {
    const last = known.findIndex(({ id }) => id === change.id);
    const settle = (it: KnownPromotion, at: number): KnownPromotion =>
      at <= last ? { ...it, verdict: "settled" } : it;
    return { absences, known: known.map(settle) };
  }
  if (absences.some(({ untilMs }) => untilMs === change.absence.untilMs)) {
    return notes;
  }
  // Many short losses of the target must not push a long outage out of the list.
  const lengths = absences.map(({ fromMs, untilMs }) => untilMs - fromMs);
  const shortest = absences.length < notesMax ? -1 : lengths.indexOf(Math.min(...lengths));
  return { known, absences: [...absences.filter((_, at) => at !== shortest), change.absence] };
}

const { list, struct, text, uint } = field;
const promotion = struct<KnownPromotion>({
  id: text,
  successorId: text,
  revision: uint,
  verdict: field.oneOf("verdict on a promotion", promotionVerdicts),
  closing: uint,
});
const absence = struct<Absence>({ chain: uint, number: uint, fromMs: uint, untilMs: uint });

/** The binary form of the notes. */
export const notesField = struct<PromotionNotes>({
  known: list(promotion),
  absences: list(absence),
});

/** The binary forms of their changes, among those of the ledger. */
export const promotionChangeForms: field.Forms<PromotionChange> = {
  promotion: { code: 7, fields: { promotion } },
  absence: { code: 8, fields: { absence } },
  overrule: { code: 9, fields: { id: text } },
};
