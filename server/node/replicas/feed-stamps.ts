import type { ArchiverRecord } from "../../../cluster/sharding/cluster-map.ts";
import { isNamespace } from "../../../cluster/sharding/namespaces.ts";
import { metaShard, type ShardId } from "../../../cluster/types.ts";
import type { FeedStamp } from "../../../storage/commands/entry-payload.ts";
import type { ArchiveMarks } from "../../base/api/backups.ts";

interface FeedStampsOptions {
  /** Returns the settings of continuous backup, or null if it is off in the cluster. */
  readonly settings: () => ArchiverRecord | null;
  /** Returns the size of each feed on this node. */
  readonly sizes: () => ReadonlyMap<ShardId, number>;
  readonly isDiskLow: (shard: ShardId) => boolean;
  readonly clock: () => number;
  readonly wallClock: () => number;
}

/** An archived change stays for this number of segments, so that watches can resume. */
const segmentsKept = 60;
/** Size of a shard's feed on a nearly full disk, which still takes deletions. */
const lowBytesMax = 1024 * 1024;
const measureMs = 250;

/** Stamps the log entries that this node proposes; see storage/feed/README.md. */
export class FeedStamps {
  /** The changes that the archive has, as far as this node knows. */
  archived: ArchiveMarks = { revision: 0, namespaces: [] };
  readonly #options: FeedStampsOptions;
  #sizes: ReadonlyMap<ShardId, number> = new Map();
  #bytes = 0;
  #measuredMs = -Infinity;

  constructor(options: FeedStampsOptions) {
    this.#options = options;
  }

  of(shard: ShardId): FeedStamp | undefined {
    const { isDiskLow, wallClock } = this.#options;
    const settings = this.#options.settings();
    if (settings === null || shard === metaShard) {
      return undefined;
    }
    this.#measure();
    const ownBytes = this.#sizes.get(shard) ?? 0;
    const { revision, namespaces } = this.archived;
    const own = isNamespace(shard) ? namespaces.find((it) => it.shard === shard) : { revision };
    // A busy shard may use what the others do not need, and each gets half of an equal share.
    const free = settings.feedBytes - this.#bytes + ownBytes;
    const share = Math.max(free, settings.feedBytes / 2 / Math.max(1, this.#sizes.size));
    return {
      atMs: Math.floor(wallClock()),
      archived: own?.revision ?? 0,
      keepMs: segmentsKept * settings.intervalMs,
      bytesMax: Math.floor(isDiskLow(shard) ? Math.min(share, lowBytesMax) : share),
    };
  }

  #measure(): void {
    const nowMs = this.#options.clock();
    if (nowMs - this.#measuredMs >= measureMs) {
      this.#measuredMs = nowMs;
      this.#sizes = this.#options.sizes();
      this.#bytes = [...this.#sizes.values()].reduce((sum, bytes) => sum + bytes, 0);
    }
  }
}
