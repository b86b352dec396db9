import { Readable } from "node:stream";
import { NodeId } from "../../cluster/types.ts";
import { BackupMonitor } from "../../server/control/backup/schedule/monitor.ts";
import {
  type BackupStore,
  type StoredBackup,
  PartlyStored,
} from "../../server/control/backup/schedule/store.ts";
import { createLog } from "../../server/base/runtime/log.ts";
import { changeLedger, emptyLedger } from "../../storage/commands/backup-ledger.ts";
import { founding } from "../storage/meta-harness.ts";

const tickMs = 1000;
const map = founding(3);
const log = createLog({ node: NodeId("n1"), level: "silent", format: "json" });

/** The schedules of some nodes in virtual time, with one ledger and one target. They keep 3. */
export class World {
  readonly clusterId = map.clusterId;
  readonly nodes: BackupMonitor[] = [];
  readonly files = new Map<string, StoredBackup>();
  /** Names of all attempts. */
  readonly written: string[] = [];
  /** Names of the backups that the ledger has recorded as verified. */
  readonly recorded: string[] = [];
  readonly events: string[] = [];
  readonly details: string[] = [];
  ledger = emptyLedger;
  epoch = map.epoch;
  keys = 100;
  /** The shards of the cluster map, and the namespaces that the next backup has. */
  shards = map.shards;
  storedNamespaces: string[] = [];
  /** Revision of the data, and that with which the last restore began. */
  revision = 5;
  restoredRevision = 0;
  /** The target of each node at its next start. Nothing can be read from or written to /broken. */
  readonly targets = ["/b", "/b", "/b"];
  writeMs = 2000;
  fault: "write" | "verify" | "delete" | "hang" | "loss" | null = null;
  obstacle: string | null = null;
  /** Index of the node that reaches the target, but not the other nodes. */
  cutOff = -1;
  /** Decides whether a command or its answer is lost. */
  isLost = () => false;
  readonly #targetOfFile = new Map<string, string>();
  readonly #intervalMs: number;
  readonly #skewsMs: readonly number[];
  readonly #alive = new Set<BackupMonitor>();
  readonly #sleepers: (() => void)[] = [];
  #nowMs = 0;
  #starts = 0;

  constructor({ intervalMs = 3_600_000, skewsMs = [0, 0, 0] } = {}) {
    this.#intervalMs = intervalMs;
    this.#skewsMs = skewsMs;
    skewsMs.forEach((_, at) => this.restart(at));
  }

  async run(ms: number): Promise<void> {
    for (const endMs = this.#nowMs + ms; this.#nowMs < endMs;) {
      this.#nowMs += tickMs;
      const before = this.ledger;
      const sleepers = this.#sleepers.splice(0);
      sleepers.forEach((wake) => wake());
      this.#alive.forEach((node) => node.tick());
      if (sleepers.length > 0 || this.ledger !== before || this.#nowMs % (5 * tickMs) === 0) {
        await new Promise(setImmediate);
      }
    }
  }

  kill(at: number): void {
    this.#alive.delete(this.nodes[at] as BackupMonitor);
  }

  restart(at: number, skewMs = this.#skewsMs[at] ?? 0): void {
    this.kill(at);
    let seen = this.ledger;
    const node: BackupMonitor = new BackupMonitor({
      config: {
        nodeId: NodeId(`n${at + 1}`),
        backupTarget: "/b",
        backupInterval: this.#intervalMs,
        backupKeep: 3,
        backupContinuousDays: 7,
        backupTimeout: 20 * 60_000,
      },
      incarnation: String(++this.#starts),
      store: this.#store(() => this.#alive.has(node), this.targets[at] ?? "/b"),
      restoredRevision: () => this.restoredRevision,
      continuous: { status: () => null, needsBase: () => false },
      isWritten: () => this.keys > 0,
      take: () => Readable.from([]),
      map: () => ({ ...map, epoch: this.epoch, shards: this.shards }),
      ledger: () => (seen = this.cutOff === at ? seen : this.ledger),
      hasLeader: () => this.cutOff !== at,
      obstacle: () => this.obstacle,
      propose: (command) => {
        const next =
          this.cutOff === at || this.isLost() ? null : changeLedger(this.ledger, command);
        if (next !== null && command.change.type === "verified") {
          this.recorded.push(this.ledger.running?.name ?? "");
        }
        this.ledger = next ?? this.ledger;
        return this.isLost()
          ? Promise.reject(new Error("no answer"))
          : Promise.resolve({ type: next === null ? "stale" : "changed", epoch: 1 });
      },
      onEvent: ({ kind, detail }) => {
        this.events.push(kind);
        this.details.push(detail);
      },
      log,
      clock: () => this.#nowMs,
      wallClock: () => 1_800_000_000_000 + this.#nowMs + skewMs,
    });
    this.nodes[at] = node;
    this.#alive.add(node);
  }

  #store(isAlive: () => boolean, target: string): BackupStore {
    const step = async (name: string) => {
      await new Promise<void>((wake) => this.#sleepers.push(wake));
      if (!isAlive() || this.fault === "hang") {
        await new Promise(() => {});
      }
      if (this.fault === name || target === "/broken") {
        throw new Error(`${name} has failed`);
      }
    };
    return {
      expireChains: () => Promise.resolve({ needed: [], foreign: [] }),
      targetOf: (name) => `${target}/${name}`,
      inventory: () => Promise.reject(new Error("not used")),
      write: async (name, _stream, { signal, onProgress }) => {
        this.written.push(name);
        this.#targetOfFile.set(name, target);
        const { revision } = this;
        this.files.set(name, { name, state: "incomplete" });
        for (const endMs = this.#nowMs + this.writeMs; this.#nowMs < endMs; onProgress()) {
          await step("write");
          signal.throwIfAborted();
        }
        if (this.fault === "loss") {
          throw new PartlyStored("a key is lost");
        }
        this.files.set(name, {
          name,
          state: "complete",
          clusterId: map.clusterId,
          keys: this.keys,
          revision,
        });
        return this.storedNamespaces;
      },
      verify: () => step("verify").then(() => ({ bytes: 1000, keys: this.keys })),
      list: (isWanted) =>
        step("list").then(() =>
          [...this.files.values()].filter(
            ({ name }) => isWanted(name) && (this.#targetOfFile.get(name) ?? target) === target,
          ),
        ),
      delete: (name) => step("delete").then(() => void this.files.delete(name)),
    };
  }
}
