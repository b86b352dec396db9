import { messageOf } from "../../../cluster/errors.ts";
import {
  failover,
  promotionFile,
  readLastSigns,
  readPromotion,
  readPromotionFiles,
  sourceIn,
  writePromotion,
} from "../../../storage/backup/archive/promotion-record.ts";
import { refusal } from "../base/failure.ts";
import { timeText } from "../base/output.ts";
import { pollMs, type StandbySource } from "./source.ts";
import type { Standby } from "./standby-client.ts";

/** A standby that has reached its last state, and is about to open. */
export interface OpeningStandby {
  readonly run: string;
  readonly clusterId: string;
  readonly standby: Standby;
  /** Null if the promotion reads no target. */
  readonly source: Pick<StandbySource, "name" | "target" | "keys"> | null;
}

/** The dependencies of `refuseIfAlive`, which a simulator can replace. */
export interface AliveCheckOptions {
  readonly sleep: (ms: number) => Promise<void>;
  readonly note: (text: string) => void;
}

/** A failover must not wait long for a target that refuses writes. */
const writeMs = 10_000;

const later =
  "The promoted cluster stores it as soon as it can, if it has continuous backup in the target of the source.";

/**
 * Throws if the source stores a sign of life within two of its intervals. The age of its last one
 * cannot shorten that wait, because the clock of this machine may be ahead.
 */
export async function refuseIfAlive(
  { target, keys }: Pick<StandbySource, "target" | "keys">,
  { chain }: Standby,
  { sleep, note }: AliveCheckOptions,
): Promise<void> {
  // Any copy of the source counts, because the record closes them all.
  const read = () => {
    const options = { key: keys[0] ?? null, signal: AbortSignal.timeout(writeMs) };
    return readLastSigns(target, sourceIn(chain).cluster, options);
  };
  const before = await read();
  const waitMs = 2 * Math.max(0, ...before.map((it) => it.manifest.lineage?.interval_ms ?? 0));
  if (waitMs > 0) {
    note(`Checking for ${timeText(waitMs)} that the source has stopped.`);
  }
  for (let leftMs = waitMs; leftMs > 0; leftMs -= pollMs) {
    await sleep(Math.min(leftMs, pollMs));
    if ((await read()).some((sign) => !before.some((it) => it.untilMs === sign.untilMs))) {
      throw refusal(
        "the source still runs, and its last writes would be lost. Use `flotilla switchover`, or add --drill for a test. To promote anyway, add --close-source",
      );
    }
  }
}

/**
 * Stores the record of a promotion in the target, which closes the source. Resolves to a function
 * that takes the record back. Only a switchover goes on after a failure: its source is closed.
 *
 * @param closing the number of the closure, if a switchover has closed the source
 */
export async function storeRecord(
  { run, clusterId, standby, source }: OpeningStandby,
  note: (text: string) => void,
  closing = failover,
): Promise<() => Promise<void>> {
  const { chain, applied, revision = 0, point_at: pointAt } = standby;
  const nothing = () => Promise.resolve();
  if (source === null) {
    note(`The source does not close until its target has a record of this promotion. ${later}`);
    return nothing;
  }
  const { target, keys } = source;
  const { cluster } = sourceIn(chain);
  const options = { key: keys[0] ?? null, signal: AbortSignal.timeout(writeMs) };
  const names = { id: run, successor_id: clusterId, closing };
  const facts = { ...names, chain, applied, revision, pointMs: Date.parse(pointAt) };
  const before = await readPromotionFiles(target, cluster, options.signal).catch(() => []);
  try {
    const listing = await target.list(options.signal);
    if (!listing?.folders.length) {
      throw new Error(`${source.name} has no backups, and may not be mounted`);
    }
    await writePromotion(target, facts, options);
  } catch (error) {
    const why = `the target has not stored the record of this promotion (${messageOf(error)})`;
    if (closing === failover) {
      const advice =
        "Let this command write to the target. Or stop the source for good, and add --without-target.";
      throw new Error(`${why}, so the source would not close.\n${advice}`, { cause: error });
    }
    note(`Warning: ${why}, so an older copy of the source would not close. ${later}`);
    return nothing;
  }
  if (closing === failover && source.name !== standby.target) {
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
      `this cannot be a drill, because an earlier \`flotilla promote\` has stored its record in ${name}. Delete this standby, and run \`flotilla switchover --overrule\` on the source when it has closed`,
    );
  }
}
