import type { ShardId } from "../../../cluster/types.ts";
import { fitHeapInto } from "../../base/runtime/engine.ts";
import { clock } from "./clock.ts";
import type { WiredNode } from "./wiring.ts";

/** Number of ticks between two measurements of the disk and the certificates. */
const measureTicks = 200;

/** Passes the ticks of a node on to the parts that only a real process has. */
export class ProcessTicks {
  readonly #node: WiredNode;
  #lastMs: number | null = null;
  #count = 0;
  #isDiskSlow = false;

  constructor(node: WiredNode) {
    this.#node = node;
  }

  tick(): void {
    const node = this.#node;
    const { instruments } = node.metrics;
    const nowMs = clock();
    const lateMs = this.#lastMs === null ? 0 : nowMs - this.#lastMs - node.config.tickMs;
    instruments.tickDelaySeconds.observe(Math.max(0, lateMs) / 1000);
    this.#lastMs = nowMs;
    node.observation.ticked(nowMs);
    for (const peer of node.cluster.multiRaft.links.quietPeers) {
      node.detector.forgive(peer, nowMs);
    }
    node.degradation.tick();
    this.#reportSyncs(node.degradation.slowSyncMs);
    node.upkeep.tick();
    node.backups.tick();
    node.verifier?.tick();
    node.history.tick();
    node.sharedEvents.tick();
    fitHeapInto(node.config.memoryBudget);
    if (this.#count % measureTicks === 0) {
      const isOpen = (shard: ShardId): boolean => node.cluster.multiRaft.replica(shard) !== null;
      node.observer.keepOnly(isOpen);
      node.recorder.outages.keepOnly(isOpen);
      node.detector.keepOnly((peer) => node.recorder.stateOf(peer) !== null);
      this.#measureCertificates();
      this.#measureDisk();
    }
    this.#count += 1;
  }

  #reportSyncs(syncMs: number): void {
    const { metrics, log } = this.#node;
    metrics.instruments.slowSyncSeconds.set(syncMs / 1000);
    const isSlow = syncMs > 0;
    if (isSlow && !this.#isDiskSlow) {
      const message = "the syncs of this node's disk are slow, and writes wait for them";
      log.warn({ syncMs: Math.round(syncMs) }, `${message}: check it with \`iostat -x 1\``);
    } else if (!isSlow && this.#isDiskSlow) {
      log.info({}, "this node has had few slow syncs lately");
    }
    this.#isDiskSlow = isSlow;
  }

  #measureCertificates(): void {
    const { forClients, forNodes } = this.#node.certificates;
    for (const [use, folder] of [["clients", forClients] as const, ["nodes", forNodes] as const]) {
      if (folder !== null) {
        const remainingMs = folder.current.expiresMs - Date.now();
        this.#node.metrics.instruments.certificateSeconds.set({ use }, remainingMs / 1000);
      }
    }
  }

  #measureDisk(): void {
    const { observation, log } = this.#node;
    observation.measureDisk().catch((error: unknown) => {
      // A stop closes the store during the measurement.
      log[observation.isStopping ? "debug" : "warn"]({ error }, "the disk could not be measured");
    });
  }
}
