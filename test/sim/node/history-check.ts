import { hasFeature } from "../../../cluster/feature-level.ts";
import { kvModel } from "../../checkers/kv-model.ts";
import { checkLinearizable } from "../../checkers/linearizability.ts";
import { checkLocks } from "../../checkers/locks.ts";
import { checkQueues } from "../../checkers/queues.ts";
import { checkMortals } from "../../checkers/ttl.ts";
import { checkWatches } from "../../checkers/watches.ts";
import type { History } from "../../workload/history.ts";
import { Violation } from "../violation.ts";
import type { Fillers } from "./fillers.ts";
import type { Oracle } from "./oracle.ts";
import type { Scenario } from "./scenario.ts";
import type { Watcher } from "./watcher.ts";

/** Everything that clients have seen during a run. */
export interface Seen {
  readonly scenario: Pick<Scenario, "drift" | "oldNodes" | "oldLevel">;
  readonly history: History;
  readonly oracle: Oracle;
  readonly watchers: readonly Watcher[];
  /** Writes of the fillers that were refused. */
  readonly refused: Fillers["refused"];
}

/**
 * Checks the answers that clients and watchers have received. Returns the number of keys whose
 * history is too complex to check.
 */
export function checkHistory({ scenario, history, oracle, watchers, refused }: Seen): number {
  let undecided = 0;
  for (const key of history.keys) {
    const verdict = checkLinearizable(kvModel, history.of(key));
    if (verdict === "violation") {
      throw new Violation("linearizable", `the history of ${key}`);
    }
    undecided += verdict === "undecided" ? 1 : 0;
  }
  for (const { key, value } of refused) {
    const place = oracle.placeOf(key, value);
    if (place !== null) {
      throw new Violation("refused-is-not-done", `${key}=${value} was written at ${place}`);
    }
  }
  const { grants, fencedWrites, lostWaits, mortals, jobs } = history;
  const hasClaims = scenario.oldNodes === 0 || hasFeature(scenario.oldLevel, "lock_claims");
  const [lock] = checkLocks(grants, fencedWrites, lostWaits, hasClaims);
  if (lock !== undefined) {
    throw new Violation("locks", lock);
  }
  const [mortal] = checkMortals(mortals, scenario.drift);
  if (mortal !== undefined) {
    throw new Violation("ttl", mortal);
  }
  const [job] = checkQueues(jobs, scenario.drift);
  if (job !== undefined) {
    throw new Violation("queues", job);
  }
  for (const { spans } of watchers) {
    const [missed] = checkWatches(oracle.changes, spans);
    if (missed !== undefined) {
      throw new Violation("watches", missed);
    }
  }
  return undecided;
}
