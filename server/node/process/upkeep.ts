import type { Replica } from "../../../cluster/multiraft/replica/replica.ts";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import type { ShardId } from "../../../cluster/types.ts";
import { savePeers } from "../../../storage/directory/peers-file.ts";
import { StoreDamage } from "../../../storage/leveldb/store-damage.ts";
import { saveVoters, type ShardVoters } from "../../../storage/directory/voters-file.ts";
import type { DatabaseLongLog } from "../../../storage/log/database-long-log.ts";
import { Reclaimer } from "../../../storage/upkeep/reclaimer.ts";
import {
  type FoundDamage,
  scrubPayloads,
  scrubSuspects,
  scrubTables,
} from "../../../storage/upkeep/scrub.ts";
import type { StopAnswer } from "../../base/api/operations.ts";
import { DiskSpaceMonitor } from "../../base/runtime/disk-space-monitor.ts";
import { delay } from "../../base/runtime/timers.ts";
import type { Census } from "../../control/recovery/census/census.ts";
import { sizeOfFiles } from "../../telemetry/directory-size.ts";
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
  readonly takeCensus: (map: ClusterMap) => Promise<Census>;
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
  readonly #spaceWatch: DiskSpaceMonitor;
  readonly #scrubber: Scrubber;
  readonly #stopping = new AbortController();
  readonly #damaged = Promise.withResolvers<void>();
  #running: Promise<unknown> | null = null;
  #saving: Promise<void> | null = null;
  #nextSaveMs = 0;
  #savedPeers = "";
  #savedVoters = "";
  /** The epoch of the map and the shards without another voter at the last save. */
  #savedFor = "";
  /** The shards of which another voter had an intact replica at the last attempt to repair. */
  #intactElsewhere: readonly ShardId[] | null = null;
  /** Number of the lost ranges that the scrubber knows. */
  #reported = 0;

  constructor(parts: NodeParts, cluster: UpkeepCluster) {
    this.#parts = parts;
    this.#cluster = cluster;
    const { config, directory, log, metrics } = parts;
    const { instruments } = metrics;
    const levels = [directory.levels.state, directory.levels.log];
    const reclaimers = levels.map((level) => new Reclaimer(level, directory.space));
    this.#reclaimers = reclaimers;
    this.#spaceWatch = new DiskSpaceMonitor({
      space: directory.space,
      compact: async () => {
        if (!this.#scrubber.hasFoundDamage) {
          for (const reclaimer of reclaimers) {
            await reclaimer.freeAllSpace();
          }
        }
      },
      log,
      clock: () => performance.now(),
    });
    this.#scrubber = new Scrubber({
      config,
      async *pass() {
        yield* scrubTables(directory.levels.state, directory.reader);
        yield* scrubTables(directory.levels.log);
        yield* scrubPayloads(directory.payloads);
      },
      suspects: () => scrubSuspects(directory.payloads),
      repair: (damage) => this.#repair(damage),
      onFound: (damage) => this.#loseValues(damage),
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
    const { reader, damage } = this.#parts.directory;
    reader.tick();
    for (const { why, gte, lt } of damage.lost.all.slice(this.#reported)) {
      this.#scrubber.report({ why, keys: [{ gte, lt }] }, "stored rows are damaged");
      this.#reported += 1;
    }
    const members = `${this.#cluster.map()?.epoch} ${this.#loneShards().join()}`;
    const isDue = members !== this.#savedFor || performance.now() >= this.#nextSaveMs;
    if (this.#saving === null && isDue) {
      this.#savedFor = members;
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

  /** Deletes old journal records first, because they keep the payload files that they refer to. */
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
    await this.#saveVoters().catch((error: unknown) =>
      log.debug({ error }, "the voters of the shards could not be saved"),
    );
  }

  /** Returns the shards whose only voter is this node, whatever the map wants. */
  #loneShards(): readonly ShardId[] {
    return [...this.#cluster.replicas()]
      .filter(({ raft, hasOtherVoters }) => !hasOtherVoters && !raft.isQuarantined)
      .map(({ shard }) => shard);
  }

  /**
   * Resolves to the voters of this node's shards when they are saved. Null without a map. A start
   * gives up damaged replicas for these voters, so those that cannot restore them are left out.
   */
  async #saveVoters(): Promise<ShardVoters | null> {
    const { data, nodeId } = this.#parts.config;
    const shards = this.#cluster
      .map()
      ?.shards.filter(({ voters, learners }) => [...voters, ...learners].includes(nodeId));
    if (shards === undefined) {
      return null;
    }
    const lone = this.#loneShards();
    const isDamaged = this.#parts.directory.damage.lost.all.length > 0;
    const intact = this.#intactElsewhere ?? (isDamaged ? [] : null);
    const voters = new Map(
      shards.map(({ id, voters: ids }) => {
        const isLast = lone.includes(id) || (ids.length === 2 && intact?.includes(id) === false);
        return [id, isLast ? [nodeId] : ids];
      }),
    );
    const text = JSON.stringify([...voters]);
    if (text !== this.#savedVoters) {
      await saveVoters(data, voters);
      this.#savedVoters = text;
    }
    return voters;
  }

  /** Makes reads refuse the rows whose values are damaged. The reader does that for tables. */
  #loseValues({ why, rows = [] }: FoundDamage): void {
    const { damage } = this.#parts.directory;
    damage.isFound = true;
    rows.forEach((range) => damage.lost.add({ ...range, why }));
  }

  /** Resolves to the shards of which another voter has a complete replica that is in service. */
  async #findIntact(): Promise<readonly ShardId[]> {
    const { nodeId, tickMs } = this.#parts.config;
    // Damaged replicas leave service first, so two damaged nodes cannot count on each other.
    await delay(3 * tickMs, this.#stopping.signal);
    const map = this.#cluster.map();
    if (map === null) {
      return [];
    }
    const census = await this.#cluster.takeCensus(map);
    return map.shards
      .filter(({ id, voters }) =>
        voters.some((voter) => voter !== nodeId && census.copyOn(map, voter, id) === "complete"),
      )
      .map(({ id }) => id);
  }

  /**
   * Records the damage before the node stops. A compaction may copy it to a table with valid
   * checksums, where the check at the start would not find it.
   */
  async #repair(damage: readonly FoundDamage[]): Promise<void> {
    this.#intactElsewhere = await this.#findIntact();
    const { objections } = await this.#cluster.canStop();
    await this.#saving;
    const { data: path, nodeId } = this.#parts.config;
    // The next start counts the saved voters, and refuses damage if they are too few.
    const voters = await this.#saveVoters();
    if (voters === null) {
      throw new Error("this node does not know the cluster map");
    }
    const led = [...this.#cluster.replicas()].filter(({ raft }) => raft.leader !== null);
    for (const { shard, detail } of objections) {
      // A working shard with two voters pauses for the restart, because waiting would not help it.
      const isPair = voters.get(shard)?.length === 2 && led.some((it) => it.shard === shard);
      if (!isPair) {
        throw new Error(`shard ${shard} needs this node: ${detail}`);
      }
    }
    const record = await StoreDamage.open({ path, nodeId, voters, repairsPairs: true });
    await record.add(
      damage.map(({ why }) => why),
      damage.flatMap(({ keys }) => keys),
    );
    this.#damaged.resolve();
  }
}
