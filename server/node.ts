import { performance } from "node:perf_hooks";
import type { Activity } from "../cluster/daemon/service-manager.ts";
import type { NodeState } from "../cluster/sharding/cluster-map.ts";
import type { PeerCredentials } from "../cluster/transport/credentials.ts";
import { GrpcTransport } from "../cluster/transport/grpc-transport.ts";
import type { NodeId, ShardId } from "../cluster/types.ts";
import type { DataDirectory } from "../storage/directory/data-directory.ts";
import { DamagedRead } from "../storage/disk/lost-ranges.ts";
import { buildNode, type ClusterNode, clusterServiceOf } from "./node/cluster-node.ts";
import type { ClusterNodeEvents } from "./node/replicas/node-options.ts";
import type { AuditLog } from "./base/access/audit-log.ts";
import { type BackupMonitor, backupMonitorOf } from "./control/backup/schedule/monitor.ts";
import type { Config } from "./base/config/config.ts";
import { schemeOf } from "./base/config/access.ts";
import { formatAddress } from "../cluster/transport/probe.ts";
import { advertised, listenHost } from "./base/config/addresses.ts";
import {
  type Certificates,
  openCertificates,
  watchCertificates,
} from "./base/config/certificates.ts";
import type { EtcdServer } from "./protocols/etcd/server.ts";
import { readCredentials } from "./node/membership/identify.ts";
import { enteringActivity, memberActivity } from "./node/process/activity.ts";
import { findRunning } from "./node/process/check-notices.ts";
import { type NodeParts, openParts } from "./node/process/parts.ts";
import { DiskUpkeep } from "./node/process/upkeep.ts";
import { EventLog } from "./telemetry/event-log.ts";
import { SharedEvents } from "./telemetry/shared-events.ts";
import { LoadHistory, type LoadHistoryOptions } from "./telemetry/load-history.ts";
import { HotKeys } from "./telemetry/hot-keys.ts";
import { FailureDetector } from "./telemetry/failure-detector.ts";
import { Examiner } from "./telemetry/findings/examiner.ts";
import { Opening } from "./protocols/http/opening.ts";
import { HttpServer } from "./protocols/http/server.ts";
import type { Log } from "./base/runtime/log.ts";
import { GroupMetrics } from "./telemetry/group-metrics.ts";
import { openingText } from "./telemetry/health.ts";
import { Insight } from "./telemetry/insight.ts";
import { diskIdOf, measureLoad, measureWork } from "./telemetry/load-meter.ts";
import type { Metrics } from "./telemetry/metrics.ts";
import { Observation } from "./telemetry/observation.ts";
import { OutageLog } from "./telemetry/outage-log.ts";
import { ShardObserver } from "./telemetry/shard-observer.ts";
import { planFiles } from "./base/budget/open-files.ts";
import { fitHeapInto } from "./base/runtime/engine.ts";
import { soon, systemTimers as timers } from "./base/runtime/timers.ts";
import type { Tracing } from "./base/tracing/tracing-start.ts";
import { Troubles } from "./telemetry/troubles.ts";
import { WorkMetrics } from "./telemetry/work-metrics.ts";

/** Returns monotonic milliseconds, so a change of the system time has no effect on the node. */
const clock = (): number => performance.now();

const diskMeasureTicks = 200;

/** The operations on a node that work during its start, too. */
export interface NodeControls {
  readonly activity: () => Activity;
  /** Returns the feature level of the cluster, or null while the node takes no part in one. */
  readonly featureLevel: () => number | null;
  /** Returns whether the cluster map records this node as a reader. */
  readonly isReader: () => boolean;
  /** Reads the certificates at once. The log reports the result. */
  readonly reloadCertificates: () => void;
}

/** The parts that a node receives from its process. */
export type NodeHost = Pick<
  NodeParts,
  "version" | "outputs" | "logsRequests" | "newProcesses" | "onFatal"
> & {
  /** Called before the node opens its data directory. */
  readonly onControls: (controls: NodeControls) => void;
};

/**
 * One server process: a ClusterNode on a real disk, network and clock, with HTTP, metrics and
 * traces. This class defines the order in which these parts start and stop.
 */
export class Node {
  readonly #config: Config;
  readonly #log: Log;
  readonly #onFatal: (error: Error) => void;
  readonly #removed = Promise.withResolvers<void>();
  readonly #directory: DataDirectory;
  readonly #transport: GrpcTransport;
  readonly #cluster: ClusterNode;
  readonly #backups: BackupMonitor;
  readonly #observation: Observation;
  readonly #examiner: Examiner;
  readonly #insight: Insight;
  readonly #http: HttpServer;
  readonly #metrics: Metrics;
  readonly #detector: FailureDetector;
  readonly #troubles: Troubles;
  readonly #observer: ShardObserver;
  readonly #outages: OutageLog;
  readonly #eventLog: EventLog;
  readonly #sharedEvents: SharedEvents;
  readonly #history: LoadHistory;
  readonly #hotKeys = new HotKeys({ clock, random: Math.random });
  readonly #tracing: Tracing | null;
  readonly #audit: AuditLog;
  readonly #upkeep: DiskUpkeep;
  readonly #certificates: Certificates;
  readonly #verifier: NodeParts["verifier"];
  #stopWatchingCertificates = (): void => {};
  #etcd: EtcdServer | null = null;
  #lastTickMs: number | null = null;
  #ticks = 0;
  #hasEntered = false;
  #isSharing = false;
  #stopped: Promise<void> | null = null;

  private constructor(parts: NodeParts) {
    const { config, certificates, log, directory, metrics, tracing, onFatal } = parts;
    this.#certificates = certificates;
    this.#audit = parts.audit;
    this.#verifier = parts.verifier;
    this.#metrics = metrics;
    this.#tracing = tracing;
    this.#config = config;
    this.#log = log;
    this.#directory = directory;
    this.#onFatal = onFatal;
    this.#detector = this.#makeDetector();
    this.#troubles = this.#makeTroubles();
    this.#upkeep = new DiskUpkeep(parts, {
      map: () => this.#cluster.meta.newestMap,
      replicas: () => this.#cluster.multiRaft.replicas(),
      longLog: () => this.#cluster.replicas.store.longLog,
      canStop: () => this.#cluster.jobs.requests.canStop([config.nodeId]),
      takeCensus: (map) => this.#cluster.member.takeCensus(map),
    });
    this.#outages = new OutageLog(log, clock, timers, {
      lacksLeader: (shard) => this.#lacksLeader(shard),
      stateOf: (peer) => this.#stateOf(peer),
    });
    this.#eventLog = new EventLog(String(directory.identity.incarnation));
    parts.events.forEach((event) => this.#eventLog.add(event));
    this.#observer = new ShardObserver((shard, leader, leaderlessMs) =>
      this.#leaderChanged(shard, leader, leaderlessMs),
    );
    this.#transport = this.#makeTransport(parts.credentials);
    const diskId = diskIdOf(config);
    this.#cluster = buildNode({
      config,
      home: directory,
      transport: this.#transport,
      log,
      audit: parts.audit,
      clock,
      wallClock: Date.now,
      timers,
      bootstrapHash: parts.bootstrapHash,
      verifier: parts.verifier,
      archive: parts.archive,
      schedule: soon,
      random: Math.random,
      space: () => directory.space.state,
      isDiskExhausted: () => directory.space.isExhausted,
      addresses: () => ({ peer: this.#peerAddress(), http: this.#http.advertisedAddress }),
      stalenessMs: (replica) => this.#observation.stalenessMs(replica),
      idleMs: () => performance.nodeTiming.idleTime,
      load: (withReport) => ({
        ...measureLoad(metrics.instruments, this.#observation.disk, config.processCount),
        diskId,
        ...this.#etcd?.announced,
        version: parts.version,
        stalledSeconds: this.#troubles.stalledSeconds,
        ...(withReport && { report: this.#examiner.report() }),
      }),
      events: this.#events(),
      work: new WorkMetrics(metrics, this.#hotKeys),
      ...(tracing === null ? {} : { tracer: tracing.tracer }),
    });
    this.#sharedEvents = this.#makeSharedEvents();
    this.#history = this.#makeHistory();
    this.#backups = backupMonitorOf(this.#cluster, parts.backupStore);
    this.#observation = this.#makeObservation();
    this.#examiner = this.#makeExaminer(parts);
    this.#insight = this.#makeInsight(parts.logsRequests);
    this.#http = this.#makeHttp(parts);
  }

  /**
   * Opens the data directory and starts all parts. Resolves when this node takes part in its
   * cluster. Rejects with a StoreFailure when the directory cannot be used.
   */
  static async start(config: Config, host: NodeHost): Promise<Node> {
    let hasAsked = false;
    const ask = (credentials: PeerCredentials): Promise<ReadonlySet<NodeId>> => {
      hasAsked = true;
      return findRunning(config, credentials);
    };
    try {
      return await Node.#open(config, host, ask);
    } catch (error) {
      if (!hasAsked || !(error instanceof DamagedRead)) {
        throw error;
      }
      // The node cannot run with the damage that it has kept. In quarantine it can, at least.
      return Node.#open(config, host, null);
    }
  }

  static async #open(
    config: Config,
    { onControls, ...host }: NodeHost,
    ask: ((credentials: PeerCredentials) => Promise<ReadonlySet<NodeId>>) | null,
  ): Promise<Node> {
    const { log } = host.outputs;
    const startedMs = clock();
    const certificates = await openCertificates(config, log);
    const credentials = await readCredentials(config, certificates.forNodes);
    const opening = new Opening({ config, certificate: certificates.forClients, credentials, log });
    let node: Node | null = null;
    const folders = new Set([certificates.forClients, certificates.forNodes]);
    const entry = () => {
      const map = node !== null && node.#hasEntered ? node.#cluster.meta.map : null;
      // The first maps of a new node may be from before its admission.
      const record = map?.nodes.find(({ id }) => id === config.nodeId);
      return map && record && { map, role: record.role };
    };
    onControls({
      activity: () =>
        node === null ? { type: "working", text: openingText(opening.progress) } : node.#activity(),
      featureLevel: () => entry()?.map.featureLevel ?? null,
      isReader: () => entry()?.role === "reader",
      reloadCertificates: () => folders.forEach((folder) => void folder?.reload()),
    });
    try {
      const given = { ...host, config, certificates, credentials, log };
      const parts = await openParts(
        given,
        opening.progress,
        ask ? () => ask(credentials) : undefined,
      );
      opening.opened();
      node = new Node(parts);
      await node.#start(startedMs, opening);
    } catch (error) {
      await opening.stop();
      await node?.stop();
      throw error;
    }
    return node;
  }

  /**
   * Resolves when the cluster does not need this node any more, because it was removed. The caller
   * must then stop it.
   */
  get removed(): Promise<void> {
    return this.#removed.promise;
  }

  /** Resolves when scrubbing has found damage. The caller must then start a new node. */
  get damaged(): Promise<void> {
    return this.#upkeep.damaged;
  }

  async #start(startedMs: number, opening: Opening): Promise<void> {
    // HTTP starts first, so that health probes get an answer at once. Other requests fail with the
    // error `starting` until this node knows the cluster map.
    await this.#http.start(() => opening.stop());
    this.#stopWatchingCertificates = watchCertificates(this.#certificates, timers);
    await this.#startEtcd();
    await this.#transport.start(this.#cluster.transportHandlers());
    if (await this.#cluster.start()) {
      this.#metrics.instruments.startReplaySeconds.set((clock() - startedMs) / 1000);
      this.#hasEntered = true;
      const addresses = { http: this.url, peer: this.#peerAddress() };
      this.#log.info(addresses, "node started");
      const { nodeId } = this.#config;
      this.#eventLog.add({ kind: "node_started", detail: `${nodeId} has started`, nodeId });
    }
  }

  /** The address at which the node listens for clients. */
  get url(): string {
    return `${schemeOf(this.#config)}://${this.#http.address}`;
  }

  #activity(): Activity {
    const { member, meta, multiRaft } = this.#cluster;
    const { clusterId, founders } = this.#directory.identity;
    if (!this.#hasEntered) {
      return clusterId === null
        ? enteringActivity(this.#config, member.absentFounders)
        : { type: "working", text: "reading its log" };
    }
    const ids = meta.newestMap?.nodes.map(({ id }) => id) ?? [...founders.keys()];
    return memberActivity({
      url: this.url,
      readiness: this.#insight.readiness(),
      health: this.#observation.health(),
      absent: ids.filter((id) => id !== this.#config.nodeId && !multiRaft.isConnected(id)),
    });
  }

  /** Opens the ports for clients of etcd. Without such a port, their code is not loaded. */
  async #startEtcd(): Promise<void> {
    if (this.#config.etcdListen.length > 0) {
      const { etcdServerOf } = await import("./protocols/etcd/services/all.ts");
      const own = {
        config: this.#config,
        log: this.#log,
        certificate: this.#certificates.forClients,
        audit: this.#audit,
        instruments: this.#metrics.instruments,
      };
      this.#etcd = etcdServerOf(this.#cluster, own, this.#insight);
      await this.#etcd.start();
    }
  }

  /**
   * Stops accepting requests, hands over leaderships, finishes requests in progress, waits for a
   * last segment, and closes everything. Later calls return the same promise.
   */
  stop(): Promise<void> {
    this.#stopped ??= this.#stop();
    return this.#stopped;
  }

  async #stop(): Promise<void> {
    this.#observation.isStopping = true;
    this.#outages.stop();
    // Must run before `drain`, which takes time. From now on, other nodes that stop do not hand
    // over their leaderships to this node.
    this.#cluster.multiRaft.announceStop();
    const { shutdownTimeoutMs } = this.#config;
    const startedMs = clock();
    this.#stopWatchingCertificates();
    const upkept = this.#upkeep.stop();
    const etcdStopped = this.#etcd?.stop(shutdownTimeoutMs);
    await Promise.all([this.#http.drain(), this.#backups.stop()]);
    await this.#cluster.handOver(startedMs + shutdownTimeoutMs / 2);
    await this.#http.stop(Math.max(0, startedMs + shutdownTimeoutMs - clock()));
    await etcdStopped;
    await this.#cluster.archiver.finish(startedMs + shutdownTimeoutMs);
    await this.#cluster.stop();
    await this.#transport.stop();
    await upkept;
    await this.#directory.close();
    await this.#tracing?.stop();
    this.#cluster.keyspace.deletions.flush();
    await this.#audit.close();
    this.#log.info({}, "node stopped");
  }

  #makeObservation(): Observation {
    return new Observation({
      ...this.#cluster,
      config: this.#config,
      directory: this.#directory,
      transport: this.#transport,
      detector: this.#detector,
      troubles: this.#troubles,
      isOldCopy: (id) => this.#cluster.member.oldCopy.waits(id),
      clock,
    });
  }

  #makeDetector(): FailureDetector {
    const config = this.#config;
    return new FailureDetector({
      heartbeatMs: config.heartbeatTicks * config.tickMs,
      samplesMax: 200,
      deviationMinMs: config.tickMs,
      acceptablePauseMs: 2 * config.tickMs,
    });
  }

  #makeTroubles(): Troubles {
    return new Troubles({
      tickMs: this.#config.tickMs,
      clock,
      links: () => this.#transport.status(),
      stalledSecondsOf: async (peer) =>
        (await this.#cluster.loads.of(peer))?.stalledSeconds ?? null,
      writeAgeMs: () => this.#cluster.multiRaft.writeAgeMs(),
    });
  }

  /** Returns the parts with which this node reaches all others. */
  #reach(): Omit<LoadHistoryOptions, "work"> {
    const { peers, levelOf, meta } = this.#cluster;
    const { nodeId } = this.#config;
    const members = () => meta.newestMap?.nodes.map(({ id }) => id) ?? [nodeId];
    return { nodeId, peers, levelOf, members, clock };
  }

  #makeHistory(): LoadHistory {
    const work = () => measureWork(this.#metrics.instruments);
    return new LoadHistory({ ...this.#reach(), work });
  }

  #makeSharedEvents(): SharedEvents {
    return new SharedEvents({ ...this.#reach(), record: (event) => this.#eventLog.add(event) });
  }

  #makeExaminer({ newProcesses }: NodeParts): Examiner {
    const { loads, member } = this.#cluster;
    return new Examiner({
      nodeId: this.#config.nodeId,
      service: clusterServiceOf(this.#cluster, () => this.#observation.cluster()),
      ask: () => loads.all(true),
      facts: () => ({
        incompleteShards: this.#observation.incompleteShards(),
        splitFrom: member.split.otherSide,
        wrongReplicas: this.#cluster.rowScrub.wrongReplicas(),
        newProcesses: newProcesses(),
        issuers: this.#verifier?.facts() ?? [],
        limitedUsers: this.#cluster.usage.limitedUsers(),
      }),
      absentFounders: () => member.absentFounders,
      backups: () => this.#backups.status(),
      instruments: this.#metrics.instruments,
      timers,
    });
  }

  #makeInsight(logsRequests: () => boolean): Insight {
    return new Insight({
      logsRequests,
      config: this.#config,
      log: this.#log,
      metrics: this.#metrics,
      parts: this.#cluster,
      observation: this.#observation,
      observer: this.#observer,
      events: this.#eventLog,
      hotKeys: this.#hotKeys,
      history: this.#history,
      examiner: this.#examiner,
      backups: () => this.#backups.status(),
    });
  }

  #makeHttp({ version, nodeToken }: NodeParts): HttpServer {
    const insight = this.#insight;
    return new HttpServer({
      config: this.#config,
      log: this.#log,
      version,
      keyspace: this.#cluster.keyspace,
      queues: this.#cluster.queues,
      namespaces: this.#cluster.namespaces,
      service: clusterServiceOf(this.#cluster, () => this.#observation.cluster()),
      certificate: this.#certificates.forClients,
      access: this.#cluster.access,
      audit: this.#audit,
      nodeToken,
      budget: this.#cluster.budget,
      observer: insight,
      tracer: this.#tracing?.tracer ?? null,
      insight,
      backupHistory: this.#backups,
      compactor: this.#upkeep.compactions,
    });
  }

  #makeTransport(credentials: PeerCredentials): GrpcTransport {
    const { peerHost, peerPort, peerQueueBytesMax, peerInsecure } = this.#config;
    if (peerInsecure) {
      this.#log.warn(
        {},
        "other machines can act as nodes of this cluster without a certificate or its secret; see --peer-insecure",
      );
    }
    return new GrpcTransport({
      listenAddress: formatAddress(listenHost(peerHost), peerPort),
      own: (peer) => this.#cluster.member.hello(peer),
      verifyPeer: (peer) => this.#cluster.member.objectionTo(peer),
      onProblem: (peer, problem) => this.#outages.notConnected(peer, problem),
      onRefused: (reason, problem) => {
        this.#metrics.instruments.peerRefusals.inc({ reason }, 1);
        if (problem !== null) {
          // Log the refusal of a node from another cluster only at debug level. It is harmless, and
          // normal while a cluster is being founded.
          const level = reason === "identity" ? "debug" : "warn";
          this.#log[level]({ reason, problem }, "refused a connection on the peer port");
        }
      },
      credentials,
      limits: { queueBytesMax: peerQueueBytesMax, ...planFiles().peerPort },
    });
  }

  #events(): ClusterNodeEvents {
    const { nodeId } = this.#config;
    const groups = new GroupMetrics(this.#metrics, nodeId);
    return {
      onRemoved: () => this.#removed.resolve(),
      onFatal: (error) => {
        groups.onFatal(error);
        this.#observation.failed(error);
        this.#onFatal(error);
      },
      onLeaderChange: (shard, leader) => {
        groups.onLeaderChange(leader, this.#cluster.multiRaft.replica(shard));
        this.#observer.leaderChanged(shard, leader, clock(), (old) =>
          this.#observation.silenceMs(old),
        );
      },
      onHandOver: (_shard, reason) => groups.onHandOver(reason),
      onPeerConnected: (peer) => {
        this.#outages.connected(peer);
        this.#eventLog.add({
          kind: "node_connected",
          detail: `${peer} is connected`,
          nodeId: peer,
        });
      },
      onPeerDisconnected: (peer, evidence) => this.#disconnected(peer, evidence),
      onPeerFrame: (peer, roundTripMs) => this.#heard(peer, roundTripMs),
      onWrite: (durationMs, entries) => {
        groups.onWrite(durationMs, entries);
        this.#troubles.synced(durationMs);
      },
      onSnapshot: (shard, op, error, transfer) => {
        groups.onSnapshot(op, error, transfer);
        if (op === "receive" && error === null) {
          const detail = `received the whole state of shard ${shard}`;
          this.#eventLog.add({ kind: "snapshot_received", detail, nodeId, shard });
        }
      },
      onStatesDiffer: (shard, { type }) => {
        if (type === "differ") {
          groups.onStatesDiffer(shard);
        }
      },
      onOldEntries: (entries, bytes) => groups.onOldEntries(entries, bytes),
      onExpired: () => groups.onExpired(),
      onRefused: (code) => this.#metrics.instruments.httpRejected.inc({ code }, 1),
      onDamaged: () => groups.onDamaged(),
      onWrongRows: () => this.#metrics.instruments.wrongReplicas.inc(1),
      onTick: () => this.#ticked(),
      onEvent: (event) => this.#sharedEvents.add(event),
    };
  }

  #heard(peer: NodeId, roundTripMs: number | null): void {
    this.#detector.heard(peer, clock());
    this.#observation.heard(peer, roundTripMs);
    if (roundTripMs !== null) {
      this.#troubles.heard(peer, roundTripMs);
      this.#metrics.instruments.peerRoundTripSeconds.observe({ peer }, roundTripMs / 1000);
    }
  }

  #disconnected(peer: NodeId, evidence: "gone" | "lost"): void {
    const state = this.#stateOf(peer);
    const votes = this.#cluster.meta.newestMap?.shards.some(({ voters }) => voters.includes(peer));
    if (state === null || (state === "draining" && votes === false)) {
      const detail = `${peer} has left, and no shard needs it`;
      this.#log.info({ peer }, "a drained or removed node has left");
      this.#eventLog.add({ kind: "node_left", detail, nodeId: peer });
    } else {
      this.#outages.disconnected(peer, evidence);
      const reason = evidence === "gone" ? "its process has ended" : "it does not answer";
      this.#eventLog.add({ kind: "node_lost", detail: `lost ${peer}: ${reason}`, nodeId: peer });
    }
  }

  #lacksLeader(shard: ShardId): boolean {
    const exists = this.#cluster.meta.newestMap?.shards.some(({ id }) => id === shard) ?? true;
    return exists && this.#cluster.leaderOf(shard) === null;
  }

  #stateOf(peer: NodeId): NodeState | null {
    const map = this.#cluster.meta.newestMap;
    return map === null ? "active" : (map.nodes.find(({ id }) => id === peer)?.state ?? null);
  }

  #leaderChanged(shard: ShardId, leader: NodeId, leaderlessMs: number | null): void {
    this.#outages.leaderChanged(shard, leader, leaderlessMs ?? 0);
    if (leaderlessMs !== null) {
      this.#metrics.instruments.shardLeaderlessSeconds.observe(leaderlessMs / 1000);
      const outageMs = Math.round(leaderlessMs);
      const outage = outageMs === 0 ? "" : `, which had no leader for ${outageMs} ms`;
      this.#eventLog.add({
        kind: "leader_changed",
        detail: `${leader} leads shard ${shard}${outage}`,
        nodeId: leader,
        shard,
        durationMs: leaderlessMs,
      });
    }
  }

  #ticked(): void {
    const nowMs = clock();
    const { tickMs } = this.#config;
    const lateMs = this.#lastTickMs === null ? 0 : nowMs - this.#lastTickMs - tickMs;
    this.#metrics.instruments.tickDelaySeconds.observe(Math.max(0, lateMs) / 1000);
    this.#lastTickMs = nowMs;
    this.#observation.ticked(nowMs);
    for (const peer of this.#cluster.multiRaft.links.quietPeers) {
      this.#detector.forgive(peer, nowMs);
    }
    this.#troubles.tick();
    this.#metrics.instruments.slowSyncSeconds.set(this.#troubles.slowSyncMs / 1000);
    this.#upkeep.tick();
    this.#backups.tick();
    this.#verifier?.tick();
    this.#history.tick();
    this.#sharedEvents.tick();
    this.#shareWhenReady();
    fitHeapInto(this.#config.memoryBudget);
    if (this.#ticks % diskMeasureTicks === 0) {
      this.#observer.keepOnly((shard) => this.#cluster.multiRaft.replica(shard) !== null);
      this.#detector.keepOnly((peer) => this.#stateOf(peer) !== null);
      this.#measureCertificates();
      this.#observation.measureDisk().catch((error: unknown) => {
        // A stop closes the store during the measurement.
        this.#log[this.#stopped ? "debug" : "warn"]({ error }, "the disk could not be measured");
      });
    }
    this.#ticks += 1;
  }

  #shareWhenReady(): void {
    if (this.#config.httpSharedPort > 0 && !this.#isSharing && this.#insight.readiness().ok) {
      this.#isSharing = true;
      this.#http.share().catch(this.#onFatal);
    }
  }

  #measureCertificates(): void {
    const { forClients, forNodes } = this.#certificates;
    for (const [use, folder] of [["clients", forClients] as const, ["nodes", forNodes] as const]) {
      if (folder !== null) {
        const remainingMs = folder.current.expiresMs - Date.now();
        this.#metrics.instruments.certificateSeconds.set({ use }, remainingMs / 1000);
      }
    }
  }

  #peerAddress(): string {
    const { peerAdvertise, initialCluster, nodeId, peerHost } = this.#config;
    return (
      peerAdvertise ?? initialCluster.get(nodeId) ?? advertised(peerHost, this.#transport.port)
    );
  }
}
