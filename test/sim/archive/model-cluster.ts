import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { NodeId, recoveryJump, Revision } from "../../../cluster/types.ts";
import { Archiver } from "../../../server/control/backup/continuous/archiver.ts";
import { gapIn } from "../../../server/control/backup/continuous/feed-reader.ts";
import { TargetArchive } from "../../../server/control/backup/continuous/target-archive.ts";
import { BackupMonitor } from "../../../server/control/backup/schedule/monitor.ts";
import { storeIn } from "../../../server/control/backup/schedule/target-store.ts";
import { openAccess } from "../../../storage/access/access.ts";
import { BackupError } from "../../../storage/backup/targets/backup-error.ts";
import type { KnownPromotion } from "../../../storage/commands/promotion-notes.ts";
import type { RestoreMark } from "../../../storage/commands/restore-commands.ts";
import { noRecords } from "../../../storage/backup/records/counts.ts";
import type { BackupKey } from "../../../storage/backup/files/encryption.ts";
import { type BackupRecord, blockOf } from "../../../storage/backup/records/records.ts";
import { writeBackup } from "../../../storage/backup/write.ts";
import {
  type BackupCommand,
  changeLedger,
  emptyLedger,
} from "../../../storage/commands/backup-ledger.ts";
import type { MovedLock } from "../../../storage/commands/moved-locks.ts";
import type { FeedRow } from "../../../storage/feed/changes.ts";
import type { Prng } from "../../support/prng.ts";
import type { Gate, MemoryTarget } from "../node/memory-target.ts";
import type { VirtualTime } from "../node/virtual-time.ts";
import { Closures } from "../../../server/control/restore/closures.ts";
import type { Closure, ClosureCommand, GateCommand } from "../../../storage/commands/closure.ts";
import { WriteGate } from "../../../storage/state/write-gate.ts";

/** The time of day at which a run begins. */
export const epochMs = Date.parse("2026-03-03T10:00:00Z");
export const intervalMs = 10_000;
const tickMs = 1000;

type Command = BackupCommand | ClosureCommand;

/** What the clusters of a run share. */
export interface Surroundings {
  readonly time: VirtualTime;
  readonly random: Prng;
  readonly target: MemoryTarget;
  /** Every request to the target passes it, and so does each command to the meta shard. */
  gate: Gate;
}

/** The content of a cluster from a true time on. */
export interface Moment {
  readonly atMs: number;
  readonly content: string;
}

/** What a copy of the data directories takes along. */
function emptyDisk(id: string) {
  return {
    ...{ id, level: newestFeatureLevel, era: 0, revision: 0, restoredRevision: 0, gone: 0 },
    keys: new Map<string, { value: string; revision: number; ttlMs: number | null }>(),
    /** The owners of the held locks, by name. */
    locks: new Map<string, string>(),
    feed: new Array<FeedRow>(),
    ledger: emptyLedger,
    closure: null as Closure | null,
    /** The run and the place of its promotion. */
    promotion: null as Pick<RestoreMark, "run" | "standby"> | null,
    past: [{ atMs: -Infinity, content: "" }] as Moment[],
  };
}

/** Returns the text by which two states are compared. */
export function contentOf(keys: Iterable<readonly [string, string]>): string {
  return Array.from(keys, (pair) => pair.join("="))
    .sort()
    .join(" ");
}

/**
 * A cluster without Raft: one shard in memory, under the real archiver, schedule and retention. It
 * costs so little that a run can have several, and last for an hour.
 */
export class ModelCluster {
  disk: ReturnType<typeof emptyDisk>;
  key: BackupKey | null = null;
  readonly settings = { backupInterval: 86_400_000, backupKeep: 2, backupContinuousDays: 7 };
  /** The errors of the clocks that label segments, changes and backups. */
  readonly skews = { holder: 0, leader: 0, coordinator: 0 };
  readonly events: string[] = [];
  /** The content at the end of each segment that it has claimed, by its stamp. */
  readonly claimed = new Map<string, Moment>();
  /** Whether the shard takes writes. A copy begins with an open gate. */
  readonly writeGate = new WriteGate({ read: () => null, write() {} } as never);
  /** The state of its own way to the target. */
  link: "up" | "down" | "hung" = "up";
  readonly #around: Surroundings;
  #process: { archiver: Archiver; monitor: BackupMonitor } | null = null;
  #starts = 0;

  constructor(around: Surroundings, id: string) {
    this.#around = around;
    this.disk = emptyDisk(id);
  }

  get isRunning(): boolean {
    return this.#process !== null;
  }

  get status() {
    return this.#process?.archiver.status() ?? null;
  }

  /** Whether a client could write now. */
  get takesWrites(): boolean {
    return this.#process?.archiver.hold === null && !this.writeGate.isClosed;
  }

  get content(): string {
    return contentOf(Array.from(this.disk.keys, ([key, { value }]) => [key, value]));
  }

  /** Returns the content at a true time, which may precede the copy that this cluster runs from. */
  contentAt(atMs: number): string {
    return this.disk.past.findLast((moment) => moment.atMs <= atMs)?.content ?? "";
  }

  /** Returns a stopped cluster with a copy of the present directories. */
  copy(): ModelCluster {
    const copy = new ModelCluster(this.#around, this.disk.id);
    const { keys, locks, feed, past } = this.disk;
    copy.disk = { ...this.disk, keys: new Map(keys), feed: [...feed], past: [...past] };
    copy.disk.locks = new Map(locks);
    copy.key = this.key;
    Object.assign(copy.settings, this.settings);
    return copy;
  }

  /** Returns the real steps of a switchover's source. Each command to a shard passes `send`. */
  closures(send: <T>(effect: () => T) => Promise<T>): Closures {
    const { meta } = this.#shards(
      (command) => send(() => this.#apply(command)),
      () => true,
    );
    const executeShard = (_shard: number, gate: GateCommand) =>
      send(() => {
        this.writeGate.set(gate);
        return { value: { result: { type: "done" } } };
      });
    const router = { featureLevel: this.disk.level, executeShard };
    const env = { clock: () => this.#around.time.now, log: { debug() {} } };
    const majorities = { lacksMajority: () => false, haltOf: () => null };
    return new Closures({ env, meta, router, majorities } as never, null as never);
  }

  /** Sets all clocks. */
  skew(ms: number): void {
    Object.assign(this.skews, { holder: ms, leader: ms, coordinator: ms });
  }

  /** Writes a key, or deletes it. */
  put(name: string, value: string | null, ttlMs: number | null = null): void {
    const { disk } = this;
    const revision = Revision(++disk.revision);
    if (value === null) {
      disk.keys.delete(name);
    } else {
      disk.keys.set(name, { value, revision, ttlMs });
    }
    const record = value === null ? null : recordOf({ value, revision, ttlMs });
    const change = { type: "key", key: Buffer.from(name), revision, home: null, group: null };
    const changes = [{ ...change, kind: record ? "put" : "delete", record }] as FeedRow["changes"];
    disk.feed.push({ position: revision, revision, atMs: this.#now("leader"), changes });
    disk.past.push({ atMs: this.#now(), content: this.content });
  }

  /** Loses the changes that wait in the feed. */
  overflow(): void {
    this.disk.gone = this.disk.revision;
    this.disk.feed = [];
  }

  /** Does what a whole restore does. */
  restore(content: string, revision: number): void {
    this.disk.revision = this.disk.restoredRevision = revision + 16 * recoveryJump;
    for (const [name = "", value = ""] of content.split(" ").map((pair) => pair.split("="))) {
      this.put(name, name === "" ? null : value);
    }
    this.overflow();
  }

  /** Does what `flotilla backup` does. */
  async backUp(folder: string, key = this.key): Promise<void> {
    const target = this.#around.target.below(folder);
    const { taken_at: takenAt } = await writeBackup(target, this.#records(), { key });
    const backup = { target: target.name, node: NodeId("n1"), bytes: 0, keys: 0 };
    const change = { type: "manual", backup: { ...backup, atMs: Date.parse(takenAt) } } as const;
    this.#apply({ type: "backup", ifStep: 0, change });
  }

  /** Kills the process. A request that is on its way may still take effect. */
  stop(): void {
    this.#process = null;
  }

  start(): this {
    const { time, target, random } = this.#around;
    const start = ++this.#starts;
    const bornMs = time.now;
    const isAlive = (): boolean => this.#starts === start && this.isRunning;
    const never = new Promise<never>(() => {});
    const gate: Gate = (kind, effect) =>
      isAlive() ? this.#around.gate(kind, effect).finally(() => isAlive() || never) : never;
    const nodeId = NodeId("n1");
    const view = target.behind(async (kind, effect) => {
      while (this.link === "hung" && isAlive()) {
        await time.pause(tickMs);
      }
      if (this.link === "down") {
        throw new BackupError("target", "the target is out of reach");
      }
      return gate(kind, effect);
    });
    const log = { debug() {}, info() {}, warn() {} } as never;
    const env = {
      ...{ nodeId, log, clock: () => time.now - bornMs, random: () => random.next() },
      wallClock: () => this.#now("holder"),
      suspendedMs: () => 0,
      timers: { after: (ms: number, run: () => void) => ({ cancel: time.after(ms, run) }) },
      onEvent: ({ detail }: { detail: string }) => this.events.push(detail),
      config: {
        ...{ ...this.settings, nodeId, backupTarget: target.name, backupTimeout: 600_000 },
        ...{ backupContinuous: true, backupSegmentInterval: intervalMs, backupKeyFile: null },
      },
    };
    const propose = (command: Command) => gate("remove", () => this.#apply(command));
    const storeOf = (id: string) => new TargetArchive(view, this.key, id);
    const core = { env, ...this.#shards(propose, isAlive) } as never;
    const closures = this.closures(async (effect) => (isAlive() ? effect() : never));
    const close = (promotion: KnownPromotion) => closures.closeAsReplaced(promotion);
    const archiver = new Archiver(
      core,
      { storeOf, close, onArchived() {} },
      this.#feeds() as never,
    );
    const take = async function* (records: Uint8Array[]) {
      yield* records;
    };
    const monitor = new BackupMonitor({
      ...{ ...env, propose, store: storeIn(view, this.key), continuous: archiver },
      ...{ incarnation: String(start), hasLeader: () => true, obstacle: () => null },
      ...{ map: () => this.#map() as never, ledger: () => this.disk.ledger },
      restoredRevision: () => this.disk.restoredRevision,
      isWritten: () => this.disk.keys.size > 0,
      take: () => take(this.#records()),
    });
    this.#process = { archiver, monitor };
    const tick = (): void => {
      if (isAlive()) {
        archiver.tick();
        closures.tick();
        monitor.tick();
        time.after(tickMs, tick);
      }
    };
    time.after(0, tick);
    return this;
  }

  #now(clock?: keyof ModelCluster["skews"]): number {
    return Math.floor(epochMs + this.#around.time.now + (clock ? this.skews[clock] : 0));
  }

  #map() {
    const { id, level, era } = this.disk;
    const shards = [{ id: 1, tokens: [1] }];
    return { clusterId: id, featureLevel: level, epoch: 1 + era * recoveryJump, shards, nodes: [] };
  }

  #apply(command: Command) {
    if (command.type === "closure") {
      const isNext = command.closure.step === (this.disk.closure?.step ?? 0) + 1;
      this.disk.closure = isNext ? command.closure : this.disk.closure;
      return { type: isNext ? "changed" : "stale", epoch: 1 } as const;
    }
    const next = changeLedger(this.disk.ledger, command);
    this.disk.ledger = next ?? this.disk.ledger;
    return { type: next === null ? "stale" : "changed", epoch: 1 } as const;
  }

  #shards(propose: (command: Command) => Promise<unknown>, isAlive: () => boolean) {
    const disk = () => this.disk;
    const map = () => this.#map();
    let closed = "";
    const meta = {
      access: openAccess,
      ...{ isLedHere: isAlive, confirm: async () => true },
      propose: (command: Command) => {
        if (command.type === "backup" && command.change.type === "segment") {
          this.claimed.set(command.change.next.stamp, { atMs: this.#now(), content: closed });
        }
        return propose(command);
      },
      get map() {
        return map();
      },
      get backups() {
        return disk().ledger;
      },
      get closure() {
        return disk().closure;
      },
      get recovery() {
        return { term: disk().era };
      },
      get restore() {
        return { phase: "done", revision: disk().restoredRevision, ...disk().promotion };
      },
    };
    const executeShard = async (_shard: number, { revision }: { revision: number }) => {
      const later = this.disk.feed.filter((row) => row.revision > revision).length;
      closed = this.disk.past.at(-1 - later)?.content ?? "";
      this.disk.revision = Math.max(this.disk.revision, revision);
    };
    const queryShard = async () => {
      const locks = Array.from(this.disk.locks, ([name, owner]) => lockOf(name, owner));
      return { value: { type: "held_locks", locks, next: null } };
    };
    return {
      meta,
      majorities: { isLost: () => false, isInContact: () => true },
      leaderOf: () => "n1",
      replicas: { multiRaft: { floor: 0 } },
      router: { executeShard, queryShard },
      peers: { serve() {} },
    };
  }

  #feeds() {
    const disk = () => this.disk;
    return {
      async stateOf() {
        const { revision, gone, feed } = disk();
        const newest = feed.at(-1)?.revision ?? 0;
        return { revision, closed: revision, lastMove: 0, gone, newest, keys: 0 };
      },
      async *rows(shard: never, after: number) {
        if (disk().gone > after) {
          throw gapIn(shard);
        }
        yield disk().feed.filter((row) => row.revision > after);
      },
    };
  }

  #records(): Uint8Array[] {
    const { id: clusterId, level: featureLevel, keys } = this.disk;
    const revision = Revision(this.disk.revision);
    const records: BackupRecord[] = [
      {
        ...{ type: "begin", backupId: `b${this.#around.random.range(0, 1e9)}`, clusterId },
        ...{ takenAtMs: this.#now("coordinator"), featureLevel, revision, shards: [] },
        restoredRevision: Revision(this.disk.restoredRevision),
      },
      { type: "access", isOn: false, epoch: 0 },
      ...Array.from(keys, ([name, it]): BackupRecord => {
        const rest = { remainingMs: it.ttlMs, group: null };
        return { type: "key", key: Buffer.from(name), ...recordOf(it), ...rest };
      }),
      { type: "end", ...noRecords, keys: keys.size },
    ];
    return [Buffer.concat(records.map(blockOf))];
  }
}

function lockOf(name: string, owner: string): MovedLock {
  const holder = { owner, value: new Uint8Array(0), token: Revision(1), ttlMs: 1 };
  return { ...holder, name: Buffer.from(name), remainingMs: 1, isClaim: false, terms: null };
}

function recordOf(entry: { value: string; revision: number; ttlMs: number | null }) {
  const revision = Revision(entry.revision);
  const revisions = { createRevision: revision, modRevision: revision, version: 1 };
  return { value: Buffer.from(entry.value), contentType: "", ttlMs: entry.ttlMs, ...revisions };
}
