import type { HistoryChoice } from "../../../storage/backup/archive/archive.ts";
import { foldPoint } from "../../../storage/backup/continuous/fold-point.ts";
import {
  findPoint,
  type RestorePoint,
  scanForPoint,
  type WantedPoint,
} from "../../../storage/backup/continuous/points.ts";
import type { BackupKey } from "../../../storage/backup/files/encryption.ts";
import { lockOfAnswer } from "../../../storage/backup/records/lock-records.ts";
import { Prng } from "../../support/prng.ts";
import { recordsIn } from "../node/memory-archive.ts";
import { type Gate, MemoryTarget } from "../node/memory-target.ts";
import { VirtualTime } from "../node/virtual-time.ts";
import { contentOf, epochMs, ModelCluster, type Surroundings } from "./model-cluster.ts";

/** A target, the clusters that write to it, and the commands that read it. */
export class Site implements Surroundings {
  readonly time = new VirtualTime();
  readonly target = new MemoryTarget();
  readonly random: Prng;
  /** The keys that commands have. */
  keys: BackupKey[] = [];
  gate: Gate = async (_kind, effect) => effect();
  #clusters = 0;

  constructor(seed = 1) {
    this.random = new Prng(seed);
  }

  /** The true time of day. */
  get now(): number {
    return Math.floor(epochMs + this.time.now);
  }

  run(ms: number): Promise<void> {
    return this.time.runUntil(this.time.now + ms, () => false);
  }

  /** Returns a new cluster, which does not run yet. */
  found(): ModelCluster {
    const cluster = new ModelCluster(this, (++this.#clusters).toString(16).padEnd(32, "c"));
    cluster.key = this.keys.at(-1) ?? null;
    return cluster;
  }

  /** Adds a key, which new clusters and all commands get. */
  addKey(): BackupKey {
    const key = { secret: this.random.bytes(32), source: `key ${this.keys.length + 1}` };
    this.keys.push(key);
    return key;
  }

  /** Does what `restore --at` does before it writes: into a running cluster, or an empty one. */
  async restore(wanted: WantedPoint, into: ModelCluster | null = null, given?: string) {
    const own = { ownId: into?.disk.id, ownBranch: into?.status?.branch ?? undefined };
    const choice: HistoryChoice = { ...own, given, isWhole: into === null };
    const { target, keys } = this;
    const archive = await scanForPoint(target, wanted, choice, { keys });
    const point = await findPoint(archive, wanted, choice, { keys });
    return { point, ...(await this.fold(point)) };
  }

  async fold(point: RestorePoint) {
    const all = await foldPoint(point, this.keys, recordsIn);
    const records = all.filter((record) => record.type === "key");
    const text = (bytes: Uint8Array) => Buffer.from(bytes).toString();
    const content = contentOf(records.map((it) => [text(it.key), text(it.value)]));
    const locks = all.flatMap((it) => (it.type === "answer" && lockOfAnswer(it)) || []);
    return { records, content, locks };
  }
}
