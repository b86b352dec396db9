import { messageOf } from "../../../cluster/errors.ts";
import { hasFeature } from "../../../cluster/feature-level.ts";
import {
  promotionFile,
  readPromotion,
  readPromotionFiles,
  sourceIn,
  writePromotion,
} from "../../../storage/backup/archive/promotion-record.ts";
import { refusal } from "../base/failure.ts";
import type { StandbySource } from "./source.ts";
import type { Standby } from "./standby-client.ts";

/** A standby that has reached its last state, and is about to open. */
export interface OpeningStandby {
  readonly run: string;
  readonly clusterId: string;
  readonly standby: Standby;
  /** Null if the promotion reads no target. */
  readonly source: Pick<StandbySource, "name" | "target" | "keys"> | null;
}

/** A failover must not wait long for a target that refuses writes. */
const writeMs = 10_000;

const later =
  "The promoted cluster stores it as soon as it can, if it has continuous backup in the target of the source.";

/**
 * Stores the record of a promotion in the target, where the source finds it when it returns. A
 * failure is only a warning. Resolves to a function that takes the record back.
 *
 * @param closing the number of the closure, if a switchover has closed the source
 */
export async function storeRecord(
  { run, clusterId, standby, source }: OpeningStandby,
  note: (text: string) => void,
  closing = 0,
): Promise<() => Promise<void>> {
  const { chain, applied, revision = 0, point_at: pointAt } = standby;
  const nothing = () => Promise.resolve();
  const warn = (why: string): void => {
    const who = closing > 0 ? "an older copy of the source" : "the source";
    note(`Warning: ${why}, so ${who} may take writes if it starts again. ${later}`);
  };
  if (source === null) {
    warn("the target has no record of this promotion");
    return nothing;
  }
  const { target, keys } = source;
  const { cluster } = sourceIn(chain);
  const options = { key: keys[0] ?? null, signal: AbortSignal.timeout(writeMs) };
  const names = { id: run, successor_id: clusterId, late_ms: 0, closing };
  const facts = { ...names, chain, applied, revision, pointMs: Date.parse(pointAt) };
  try {
    const before = await readPromotionFiles(target, cluster, options.signal).catch(() => []);
    const sign = await writePromotion(target, facts, options);
    if (sign === null) {
      throw new Error("it has no segment of the source");
    }
    if (closing === 0 && !hasFeature(sign.featureLevel, "promotion_records")) {
      note("Warning: the source is below feature level 7, so it takes writes if it comes back.");
    } else if (closing === 0 && source.name !== standby.target) {
      note(
        `Warning: the record of this promotion is in ${source.name}. If that is a copy of the target, the source does not see it. ${later}`,
      );
    }
    return async () => {
      const signal = AbortSignal.timeout(writeMs);
      const index = (await readPromotionFiles(target, cluster, signal)).length - 1;
      const file = promotionFile(cluster, Math.max(0, index));
      const old = before[index];
      await (old === undefined ? target.remove(file, signal) : target.replace(file, old, signal));
    };
  } catch (error) {
    warn(`the target has not stored the record of this promotion (${messageOf(error)})`);
    return nothing;
  }
}

/** Throws if an interrupted promotion of this standby has left its record in the target. */
export async function refuseIfRecorded(
  { name, target }: Pick<StandbySource, "name" | "target">,
  { chain }: Standby,
  clusterId: string,
): Promise<void> {
  const options = { key: null, signal: AbortSignal.timeout(writeMs) };
  const record = await readPromotion(target, sourceIn(chain).cluster, options);
  if (record?.successor_id === clusterId) {
    throw refusal(
      `this cannot be a drill, because an earlier \`flotilla promote\` has stored its record in ${name}. Delete this standby, and run \`flotilla switchover --overrule\` on the source when it shows standby_promoted or writes_closed`,
    );
  }
}
