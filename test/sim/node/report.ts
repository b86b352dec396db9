import type { History } from "../../workload/history.ts";
import type { Violation } from "../violation.ts";
import type { Scenario } from "./scenario.ts";

/** The result of a run. */
export interface Report {
  readonly scenario: Scenario;
  /** The first broken promise, or null. */
  readonly failure: Violation | null;
  /** Hash of all events. Two runs of the same seed must have the same hash. */
  readonly traceHash: string;
  /** The last events, oldest first. */
  readonly tail: readonly string[];
  readonly events: number;
  readonly simulatedMs: number;
  readonly operations: History["counts"];
  readonly faults: ReadonlyMap<string, number>;
  /** Number of keys whose history was too complex to check. */
  readonly undecided: number;
  /** Number of changes that watchers received. */
  readonly watched: number;
  /** Number of digests that nodes exchanged. */
  readonly digests: number;
  /** Number of complete backups. */
  readonly backups: number;
  /**
   * Number of replicas that were changed on purpose, and number of reports that found such a
   * replica.
   */
  readonly odd: { readonly made: number; readonly found: number };
}
