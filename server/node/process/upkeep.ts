import type { Replica } from "../../../cluster/multiraft/replica.ts";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import { knownPeers } from "../../../storage/directory/data-directory.ts";
import { savePeers } from "../../../storage/directory/peers-file.ts";
import { StoreDamage } from "../../../storage/directory/store-damage.ts";
import type { DatabaseLongLog } from "../../../storage/log/database-long-log.ts";
import { Reclaimer } from "../../../storage/upkeep/reclaimer.ts";
import {
  type FoundDamage,
  scrubPayloads,
  scrubSuspects,
  scrubTables,
} from "../../../storage/upkeep/scrub.ts";
import type { StopAnswer } from "../../base/api/operations.ts";
import { SpaceWatch } from "../../base/runtime/space-watch.ts";
import { delay } from "../../base/runtime/timers.ts";
import { sizeOfFiles } from "../../telemetry/observation.ts";
import { Compactions } from "./compactions.ts";
import type { NodeParts } from "./parts.ts";
import { Scrubber } from "./scrubber.ts";

/** The view of the cluster that the upkeep needs. */
export interface UpkeepCluster {
  readonly map: () => ClusterMap | null;
  readonly replicas: () => Iterable<Replica>;
  readonly longLog: () => Pick<DatabaseLongLog, "position" | "release" | "idle">;
  /** Asks whether all shards keep a majority without this node. */
  readonly canStop: () => Promise<StopAnswer>;
}

/** Interval at which the places of deleted data are saved, so that a crash loses few of them. */
const saveMs = 5000;
/** Longest wait of a compaction for applied state, which is written within a few dozen ticks. */
const stateTicksMax = 200;

/**
 * The background work on a data directory: watching the free space, compacting, scrubbing, and
 * saving hints for the next start.
 */
export class DiskUpkeep {
  readonly compactions: Compactions;
  readonly #parts: NodeParts;
  readonly #cluster: UpkeepCluster;
  readonly #reclaimers: readonly Reclaimer[];
  readonly #spaceWatch: SpaceWatch;
  readonly #scrubber: Scrubber;
  readonly #stopping = new AbortController();
  readonly #damaged = Promise.withResolvers<void>();
  #running: Promise<unknown> | null = null;
  #saving: Promise<void> | null = null;
  #nextSaveMs = 0;
  #savedPeers = "";

  constructor(parts: NodeParts, cluster: UpkeepCluster) {
    this.#parts = parts;
    this.#cluster = cluster;
    const { config, directory, log, metrics } = parts;
    const { instruments } = metrics;
    const levels = [directory.levels.state, directory.levels.log];
    const reclaimers = levels.map((level) => new Reclaimer(level, directory.space));
    this.#reclaimers = reclaimers;
    this.#spaceWatch = new SpaceWatch({
      space: directory.space,
      compact: async () => {
        for (const reclaimer of reclaimers) {
          await reclaimer.relieve();
        }
      },
      log,
      clock: () => performance.now(),
    });
    this.#scrubber = new Scrubber({
      config,
      async *pass() {
        for (const level of levels) {
          yield* scrubTables(level);
        }
        yield* scrubPayloads(directory.payloads);
      },
      suspects: () => scrubSuspects(directory.payloads),
      repair: (damage) => this.#repair(damage),
      stopping: this.#stopping.signal,
      instruments,
      log,
    });
    const measure = (): Promise<number> => sizeOfFiles(config.data);
    this.compactions = new Compactions({
      reclaimers,
      scrubber: this.#scrubber,
      collect: () => this.#collect(),
      measure,
      instruments,
      log,
    });
  }

  /** Resolves when damage is recorded. The node must then start again, which repairs it. */
  get damaged(): Promise<void> {
    return this.#damaged.promise;
  }

  /** Call this at every tick. The first call starts the work. */
  tick(): void {
    const { signal } = this.#stopping;
    this.#spaceWatch.tick();
    if (signal.aborted) {
      return;
    }
    this.#running ??= Promise.all([this.compactions.run(signal), this.#scrubber.run()]);
    if (this.#saving === null && performance.now() >= this.#nextSaveMs) {
      this.#nextSaveMs = performance.now() + saveMs;
      this.#saving = this.#saveHints().finally(() => (this.#saving = null));
    }
  }

  /** Ends the work. Resolves when the data directory can be closed. */
  async stop(): Promise<void> {
    this.#stopping.abort();
    if (this.#running !== null) {
      await Promise.all([this.#running, this.#saving]);
      await this.#saveHints();
    }
  }

  /** Deletes the old turns first, because they keep the payload files to which they point. */
  async #collect(): Promise<void> {
    await this.#untilStateIsWritten();
    const longLog = this.#cluster.longLog();
    longLog.release(longLog.position);
    await longLog.idle();
    await this.#parts.directory.payloads.collect();
  }

  /** Waits until the tables have the deletions that were applied before the call. */
  async #untilStateIsWritten(): Promise<void> {
    const goals = [...this.#cluster.replicas()].map((replica) => ({
      replica,
      index: replica.machine.appliedIndex,
    }));
    const isBehind = (): boolean =>
      goals.some(({ replica, index }) => !replica.isStopped && replica.state.durableIndex < index);
    for (let ticks = 0; ticks < stateTicksMax && isBehind(); ticks++) {
      await delay(this.#parts.config.tickMs, this.#stopping.signal);
    }
  }

  async #saveHints(): Promise<void> {
    const { config, log } = this.#parts;
    await Promise.all(this.#reclaimers.map((reclaimer) => reclaimer.save()));
    const others = this.#cluster.map()?.nodes.filter(({ id }) => id !== config.nodeId);
    const addresses = others?.map(({ peerAddress }) => peerAddress);
    if (addresses !== undefined && addresses.join() !== this.#savedPeers) {
      try {
        await savePeers(config.data, addresses);
        this.#savedPeers = addresses.join();
      } catch (error) {
        log.debug({ error }, "the addresses of the other nodes could not be saved");
      }
    }
  }

  /**
   * Records the damage before the node stops. A compaction may copy it to a table with valid
   * checksums, where the check at the start would not find it.
   */
  async #repair(damage: readonly FoundDamage[]): Promise<void> {
    const [objection] = (await this.#cluster.canStop()).objections;
    if (objection !== undefined) {
      throw new Error(`shard ${objection.shard} needs this node: ${objection.detail}`);
    }
    // Count the peers as the next start will, which refuses damage if they are too few.
    const { data: path, nodeId, initialCluster } = this.#parts.config;
    const peers = knownPeers(
      { nodeId, peers: initialCluster.keys() },
      this.#parts.directory.identity,
    );
    const record = await StoreDamage.open({ path, nodeId, peers });
    await record.add(
      damage.map(({ why }) => why),
      damage.flatMap(({ keys }) => keys),
    );
    this.#damaged.resolve();
  }
}
