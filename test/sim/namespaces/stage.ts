import type { Chronicle } from "../../checkers/etcd-model.ts";
import type { Prng } from "../../support/prng.ts";
import type { Asking } from "../node/asking.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";

/** The name of the namespace under test. */
export const name = "simulated";

/** The parts of a run that clients, watchers and faults share. */
export interface Stage {
  readonly cluster: ScriptedCluster;
  readonly random: Prng;
  readonly asking: Asking;
  /** Watchers write it. At the end, the requests must explain each of its revisions. */
  readonly chronicle: Chronicle;
  /** The highest revision in any answer, and the highest compaction that was asked for. */
  readonly highest: { answered: number; compacted: number };
  readonly count: (group: string, kind: string) => void;
  readonly note: (what: string) => void;
  /** Ends the run with an error. */
  readonly fail: (error: unknown) => void;
}
