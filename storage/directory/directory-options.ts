import type { NodeId } from "../../cluster/types.ts";
import type { CheckProgress } from "../leveldb/store-check.ts";
import type { StoreDamageOptions } from "../leveldb/store-damage.ts";
import type { PayloadLimits } from "../payloads/payload-limits.ts";

/** Options for opening a data directory. */
export interface DataDirectoryOptions {
  readonly path: string;
  readonly nodeId: NodeId;
  /** The cluster to which the node must belong. Null accepts the one that is recorded. */
  readonly clusterId: string | null;
  /** Other nodes in the settings. They may have copies of data that is damaged on this node. */
  readonly peers?: Iterable<NodeId>;
  /** See `StoreDamageOptions`. It is called only if damage is found. */
  readonly findRunning?: StoreDamageOptions["findRunning"];
  /** Counts the bytes that the check of the files has verified. */
  readonly progress?: CheckProgress;
  /** Size of the write buffers of both databases together. */
  readonly writeBufferBytes?: number;
  /** Size to which the buffer of the state may grow instead, if the disk is large. */
  readonly stateBufferBytesMax?: number;
  /** Number of tables of the state that may stay open. */
  readonly openTablesMax?: number;
  /** Memory for the copies of their indexes and filters; see `CopyLimits`. */
  readonly indexBytesMax?: number;
  readonly payloadLimits?: PayloadLimits;
  /** Called when a directory of an older format has been converted for good. */
  readonly onConverted?: () => void;
  /** Called when the start has mended the split keys of an earlier release in a database. */
  readonly onMended?: (store: string, keys: number) => void;
  /** Called if a compaction has split a key. That is a bug, which the next start mends. */
  readonly onSplit?: (key: Uint8Array) => void;
}
