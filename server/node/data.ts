import { nextShardId } from "../../cluster/sharding/shard-changes.ts";
import { metaShard } from "../../cluster/types.ts";
import { isRestoring } from "../../storage/commands/restore-commands.ts";
import { nodeItself } from "../base/api/principal.ts";
import type { Archiver } from "../control/backup/continuous/archiver.ts";
import { Call } from "../data/keyspace/call.ts";
import { Keyspace } from "../data/keyspace/keyspace.ts";
import { ChunkCollector, type ChunkCollectorOptions } from "../data/large/collector.ts";
import { type LargeLimits, largeLimits } from "../data/large/large-limits.ts";
import { checkDiskSpace } from "../data/large/disk-space.ts";
import { Transfers } from "../data/large/transfers.ts";
import { UploadCleanup } from "../data/large/upload-cleanup.ts";
import { LockRequests } from "../data/locks/lock-requests.ts";
import { listJobs } from "../data/queues/job-list.ts";
import { QueueCensus } from "../data/queues/queue-census.ts";
import { QueueService } from "../data/queues/queues.ts";
import { TakeRequests } from "../data/queues/take-requests.ts";
import { TransactionCoordinator } from "../data/transactions/coordinator.ts";
import { TransactionFinisher } from "../data/transactions/finisher.ts";
import { ResolutionReporter } from "../data/transactions/resolutions.ts";
import { currentMsOf, NodeWatchReader } from "../data/watch/reader.ts";
import type { IdIssuer } from "../data/watch/positions.ts";
import { WatchService } from "../data/watch/service.ts";
import { syncMsOf } from "../routing/sync-time.ts";
import { lossOf } from "../routing/failures.ts";
import type { NodeCore } from "../routing/node-core.ts";
import { LostPollDetector } from "../routing/lost-polls.ts";
import type { WholeCore } from "./core.ts";
import type { ClusterNodeOptions } from "./replicas/node-options.ts";
import { isClosedForWrites } from "../../storage/commands/closure.ts";

/** The parts of a node that serve native keys. */
export interface DataParts {
  readonly watches: WatchService;
  readonly finisher: TransactionFinisher;
  readonly collector: ChunkCollector;
  /** The entrance for clients. All protocols share it, so that they share its limits. */
  readonly keyspace: Keyspace;
  readonly queues: QueueService;
  readonly queueCensus: QueueCensus;
}

/** Interval at which idle watchers receive their current position. */
const watchProgressMs = 5_000;
/**
 * Maximum number of requests from other nodes that wait for changes on this node, per watcher that
 * `watchersMax` allows. For each of its watchers, a node sends one such request for each shard of
 * which it has no replica.
 */
const watchPollsPerWatcher = 4;
/** Time for each read of the count of a queue. */
const censusPageMs = 2000;

/** Builds the keyspace, and the parts behind it. */
export function buildData(
  core: WholeCore,
  options: ClusterNodeOptions,
  archiver: Archiver,
  ids: IdIssuer,
): DataParts {
  const { env, meta, router, multiRaft, majorities, leaders, loads } = core;
  const watches = watchesOf(core);
  const finisher = finisherOf(core);
  core.signals.on("tick", () => core.usage.tick());
  const collector = collectorOf(
    core,
    options.largeLimits ?? largeLimits,
    (shard, sinceMs) =>
      archiver.needsValueOf(sinceMs) &&
      (options.space?.() ?? "ok") === "ok" &&
      !majorities.isDiskLow(shard),
  );
  const transactions = new TransactionCoordinator({
    ...env,
    router,
    localReads: core.localReads,
    finisher,
    floor: () => multiRaft.floor,
    lossOf: (shard) => lossOf(shard, majorities),
    syncMsOf: (shard) => syncMsOf(shard, multiRaft, core),
  });
  const keyspace = new Keyspace({
    ...env,
    bulk: core.bulk,
    router,
    coordinate: transactions.coordinate,
    known: meta.known,
    watches,
    relay: watches.relay,
    locks: new LockRequests({ ...env, node: { router, watches }, identity: env }),
    access: core.access,
    budget: core.budget,
    usage: core.usage,
    restore: () => meta.restore,
    isClosed: meta.isClosed,
    mayLackGates: () =>
      isClosedForWrites(meta.closure) && meta.closure.number <= (meta.recovery?.term ?? 0),
    hold: () => archiver.hold,
    ids,
    clusterId: () => (router.hasTable ? (meta.newestMap?.clusterId ?? null) : null),
    large: (gatekeeper) =>
      new Transfers(gatekeeper, {
        ...env,
        cleanup: collector.cleanup,
        limits: collector.limits,
        sizes: env.config,
        era: () => meta.recovery?.term ?? 0,
        checkRoom: async (bytes) => checkDiskSpace(bytes, await loads.all(), router.table),
      }),
    limits: env.config,
    leaderAddress: (shard) => {
      const leader = leaders.leader(shard);
      return meta.newestMap?.nodes.find(({ id }) => id === leader)?.httpAddress ?? null;
    },
    onRefused: (code) => options.events.onRefused?.(code),
  });
  const takes = new TakeRequests({ ...env, node: { router, watches } });
  const queues = new QueueService({ keyspace, takes, work: env.work });
  const queueCensus = censusOf(core, keyspace);
  return { watches, finisher, collector, keyspace, queues, queueCensus };
}

/** The leader of the meta shard counts, so that a cluster has each series once. */
function censusOf({ env, meta, multiRaft, budget }: WholeCore, keyspace: Keyspace): QueueCensus {
  const listener = keyspace.listener(censusPageMs, new AbortController().signal);
  return new QueueCensus({
    ...env,
    prefixes: env.config.queueMetrics,
    // No worker can take the jobs of a standby, or of a cluster that is closed.
    isInCharge: () =>
      multiRaft.replica(metaShard)?.raft.isLeader === true &&
      !isRestoring(meta.restore) &&
      !isClosedForWrites(meta.closure),
    list: async (range) => {
      const account = budget.open("queue metrics");
      const call = new Call({ id: "queue-metrics", client: "", account, trace: "" }, listener);
      call.principal = nodeItself;
      try {
        return await listJobs(keyspace, range, call);
      } finally {
        call.close();
        call.end();
        account.close();
      }
    },
  });
}

function watchesOf(core: WholeCore): WatchService {
  const { env, hub, signals } = core;
  const lostPolls = new LostPollDetector({
    forwarder: core.forwarder,
    isReachable: (peer) => core.multiRaft.peers.isReachable(peer),
    patienceMs: currentMsOf(env.config),
    tickMs: env.config.tickMs,
  });
  signals.on("tick", () => lostPolls.tick());
  const watches = new WatchService({
    access: new NodeWatchReader(core, lostPolls),
    hub,
    timers: env.timers,
    progressMs: watchProgressMs,
    stallMs: currentMsOf(env.config),
    pollsMax: watchPollsPerWatcher * env.config.watchersMax,
    reserveBytes: env.config.watchReserveBytes,
  });
  // After each of these, watches may have to continue at another replica.
  signals.on("map", () => watches.refresh()).on("wrongReplica", () => watches.refresh());
  signals.on("copiesAccepted", () => watches.reset());
  return watches;
}

function finisherOf({ env, meta, router, replicas }: NodeCore): TransactionFinisher {
  return new TransactionFinisher({
    ...env,
    router,
    ledgers: () => replicas.led(({ ledger }) => ledger),
    isReachable: (peer) => replicas.multiRaft.peers.isReachable(peer),
    isGone: (shard, revision) => {
      const map = meta.newestMap;
      const isOld = revision < (meta.recovery?.floor ?? 0);
      return (
        map !== null && !router.table.members.has(shard) && (isOld || shard < nextShardId(map))
      );
    },
    resolutions: new ResolutionReporter(env),
  });
}

function collectorOf(
  { env, router, replicas }: NodeCore,
  limits: LargeLimits,
  isNeeded: ChunkCollectorOptions["isNeeded"],
): ChunkCollector {
  const { log, clock } = env;
  return new ChunkCollector({
    ...env,
    leads: () => (router.hasTable ? replicas.led(({ large }) => large) : []),
    shardOf: (key) => router.shardOf(key),
    cleanup: new UploadCleanup(router, (shard) => router.table.lastMoves.get(shard) ?? 0, clock),
    limits,
    isNeeded,
    onError: (shard, error) => log.warn({ shard, error }, "collecting large values has failed"),
  });
}
