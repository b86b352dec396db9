import type { Chronicle } from "../../checkers/etcd-model.ts";
import type { Prng } from "../../support/prng.ts";
import type { Asker } from "../node/asking.ts";
import type { VirtualTime } from "../node/virtual-time.ts";

/** The parts of a run that the clients and watchers of one namespace share. */
export interface Shared {
  /** The name of the namespace. */
  readonly name: string;
  readonly time: VirtualTime;
  readonly random: Prng;
  readonly asking: Asker;
  /** Watchers write it. At the end, the requests must explain each of its revisions. */
  readonly chronicle: Chronicle;
  /** The highest revision in any answer, and the highest compaction that was asked for. */
  readonly highest: { answered: number; compacted: number };
  readonly count: (group: string, kind: string) => void;
  readonly note: (what: string) => void;
  /** Ends the run with an error. */
  readonly fail: (error: unknown) => void;
  /** Whether the revision has jumped, so that the chronicle has ended. */
  hasJumped?: boolean;
}
