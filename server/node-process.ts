import type { Activity } from "../cluster/daemon/service-manager.ts";
import type { PeerCredentials } from "../cluster/transport/credentials.ts";
import type { NodeId } from "../cluster/types.ts";
import { DamagedRead } from "../storage/disk/lost-ranges.ts";
import { schemeOf } from "./base/config/access.ts";
import { openCertificates, watchCertificates } from "./base/config/certificates.ts";
import type { Config } from "./base/config/config.ts";
import { systemTimers as timers } from "./base/runtime/timers.ts";
import { httpServerOf, loadEtcdServer } from "./client-ports.ts";
import { checkReleasesOfPeers, readCredentials } from "./node/membership/identify.ts";
import { enteringActivity, memberActivity } from "./node/process/activity.ts";
import { findRunning } from "./node/process/check-notices.ts";
import { clock } from "./node/process/clock.ts";
import { type NodeParts, openParts, type HostParts } from "./node/process/parts.ts";
import { ProcessTicks } from "./node/process/ticks.ts";
import { peerAddressOf, type WiredNode, wireNode } from "./node/process/wiring.ts";
import type { EtcdServer } from "./protocols/etcd/server.ts";
import { StartupReporter } from "./protocols/http/startup-reporter.ts";
import type { HttpServer } from "./protocols/http/server.ts";
import { openingText } from "./telemetry/health.ts";

/** The operations on a node that work during its start, too. */
export interface NodeControls {
  readonly activity: () => Activity;
  /** Returns whether the node takes part in a cluster. */
  readonly hasEntered: () => boolean;
  /** Returns whether the cluster map records this node as a reader. */
  readonly isReader: () => boolean;
  /** Reads the certificates at once. The log reports the result. */
  readonly reloadCertificates: () => void;
}

/** The parts that a node receives from its process. */
export interface NodeHost extends HostParts {
  /** Called before the node opens its data directory. */
  readonly onControls: (controls: NodeControls) => void;
}

/**
 * One server process: a ClusterNode on a real disk, network and clock, with HTTP, metrics and
 * traces. This class defines the order in which these parts start and stop.
 */
export class NodeProcess {
  readonly #wired: WiredNode;
  readonly #http: HttpServer;
  readonly #ticks: ProcessTicks;
  readonly #removed = Promise.withResolvers<void>();
  readonly #outdated = Promise.withResolvers<void>();
  #stopWatchingCertificates = (): void => {};
  #etcd: EtcdServer | null = null;
  #hasEntered = false;
  #isSharing = false;
  #stopped: Promise<void> | null = null;

  private constructor(parts: NodeParts) {
    this.#wired = wireNode(parts, {
      httpAddress: () => this.#http.advertisedAddress,
      etcdPorts: () => this.#etcd?.announced,
      onTick: () => this.#tick(),
      onRemoved: () => this.#removed.resolve(),
      onOutdated: () => this.#outdated.resolve(),
    });
    this.#http = httpServerOf(this.#wired);
    this.#ticks = new ProcessTicks(this.#wired);
  }

  /**
   * Opens the data directory and starts all parts. Resolves when this node takes part in its
   * cluster. Rejects with a StoreFailure when the directory cannot be used.
   */
  static async start(config: Config, host: NodeHost): Promise<NodeProcess> {
    let hasAsked = false;
    const ask = (credentials: PeerCredentials): Promise<ReadonlySet<NodeId>> => {
      hasAsked = true;
      return findRunning(config, credentials);
    };
    try {
      return await NodeProcess.#open(config, host, ask);
    } catch (error) {
      if (!hasAsked || !(error instanceof DamagedRead)) {
        throw error;
      }
      // The node cannot run with the damage that it has kept. In quarantine it can, at least.
      return NodeProcess.#open(config, host, null);
    }
  }

  static async #open(
    config: Config,
    { onControls, ...host }: NodeHost,
    ask: ((credentials: PeerCredentials) => Promise<ReadonlySet<NodeId>>) | null,
  ): Promise<NodeProcess> {
    const { log } = host.outputs;
    const startedMs = clock();
    const certificates = await openCertificates(config, log);
    const credentials = await readCredentials(config, certificates.forNodes);
    await checkReleasesOfPeers(config, credentials);
    const startup = new StartupReporter({
      config,
      certificate: certificates.forClients,
      credentials,
      log,
    });
    let node: NodeProcess | null = null;
    const folders = new Set([certificates.forClients, certificates.forNodes]);
    const entry = () => {
      const map = node !== null && node.#hasEntered ? node.#wired.cluster.meta.map : null;
      // The first maps of a new node may be from before its admission.
      return map?.nodes.find(({ id }) => id === config.nodeId);
    };
    onControls({
      activity: () =>
        node === null ? { type: "working", text: openingText(startup.progress) } : node.#activity(),
      hasEntered: () => entry() !== undefined,
      isReader: () => entry()?.role === "reader",
      reloadCertificates: () => folders.forEach((folder) => void folder?.reload()),
    });
    try {
      const given = { ...host, config, certificates, credentials, log };
      const parts = await openParts(
        given,
        startup.progress,
        ask ? () => ask(credentials) : undefined,
      );
      startup.opened();
      node = new NodeProcess(parts);
      await node.#start(startedMs, startup);
    } catch (error) {
      // The operator needs the cause of the failure, whatever becomes of the stop.
      await startup
        .stop()
        .then(() => node?.stop())
        .catch((failure: unknown) =>
          log.warn({ error: failure }, "the node could not stop in order"),
        );
      throw error;
    }
    return node;
  }

  /** Resolves when the cluster has removed this node. The caller must then stop it. */
  get removed(): Promise<void> {
    return this.#removed.promise;
  }

  /** Resolves when scrubbing has found damage. The caller must then start a new node. */
  get damaged(): Promise<void> {
    return this.#wired.upkeep.damaged;
  }

  /** Resolves when the node has given up an old copy. The caller must then start a new node. */
  get outdated(): Promise<void> {
    return this.#outdated.promise;
  }

  async #start(startedMs: number, startup: StartupReporter): Promise<void> {
    const { config, certificates, transport, cluster, metrics, recorder } = this.#wired;
    this.#wired.directory.guard.start((path) => this.#stopWithout(path));
    // HTTP starts first, so that health probes get an answer at once. Other requests fail with the
    // error `starting` until this node knows the cluster map.
    await this.#http.start(() => startup.stop());
    this.#stopWatchingCertificates = watchCertificates(certificates, timers);
    if (config.etcdListen.length > 0) {
      this.#etcd = await loadEtcdServer(this.#wired);
      await this.#etcd.start();
    }
    await transport.start(cluster.transportHandlers());
    if (await cluster.start()) {
      metrics.instruments.startReplaySeconds.set((clock() - startedMs) / 1000);
      this.#hasEntered = true;
      recorder.started({ http: this.url, peer: peerAddressOf(this.#wired) });
    }
  }

  #stopWithout(path: string): void {
    const { directory, onFatal } = this.#wired;
    onFatal(directory.guard.rescue(path, this.#stopped !== null));
  }

  #tick(): void {
    const { config, diagnostics, onFatal } = this.#wired;
    this.#ticks.tick();
    if (config.httpSharedPort > 0 && !this.#isSharing && diagnostics.readiness().ok) {
      this.#isSharing = true;
      this.#http.share().catch(onFatal);
    }
  }

  /** The address at which the node listens for clients. */
  get url(): string {
    return `${schemeOf(this.#wired.config)}://${this.#http.address}`;
  }

  #activity(): Activity {
    const { config, cluster, directory, diagnostics, observation } = this.#wired;
    const { member, meta, multiRaft } = cluster;
    const { clusterId, founders } = directory.identity;
    if (!this.#hasEntered) {
      return clusterId === null
        ? enteringActivity(config, member.absentFounders)
        : { type: "working", text: "reading its log" };
    }
    const ids = meta.newestMap?.nodes.map(({ id }) => id) ?? [...founders.keys()];
    return memberActivity({
      url: this.url,
      readiness: diagnostics.readiness(),
      health: observation.health(),
      absent: ids.filter((id) => id !== config.nodeId && !multiRaft.peers.isConnected(id)),
    });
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
    const { config, log, audit, directory, tracing, cluster, transport } = this.#wired;
    const { observation, recorder, upkeep, backups } = this.#wired;
    observation.isStopping = true;
    recorder.outages.stop();
    // Must run before `drain`, which takes time. From now on, other nodes that stop do not hand
    // over their leaderships to this node.
    cluster.multiRaft.announceStop();
    const { shutdownTimeoutMs } = config;
    const startedMs = clock();
    this.#stopWatchingCertificates();
    const upkept = upkeep.stop();
    const etcdStopped = this.#etcd?.stop(shutdownTimeoutMs);
    await Promise.all([this.#http.drain(), backups.stop()]);
    await cluster.handOver(startedMs + shutdownTimeoutMs / 2);
    await this.#http.stop(Math.max(0, startedMs + shutdownTimeoutMs - clock()));
    await etcdStopped;
    await cluster.archiver.finish(startedMs + shutdownTimeoutMs);
    await cluster.stop();
    await transport.stop();
    await upkept;
    await directory.close();
    await tracing?.stop();
    cluster.keyspace.deletions.flush();
    await audit.close();
    log.info({}, "node stopped");
  }
}
