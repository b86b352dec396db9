import assert from "node:assert/strict";
import {
  type FeatureLevel,
  firstFeatureLevel,
  newestFeatureLevel,
} from "../../cluster/feature-level.ts";
import type { AppliedResult } from "../../cluster/multiraft/interfaces/state-machine.ts";
import type { Configuration, Entry, EntryType, LogIndex as Index } from "../../cluster/types.ts";
import { LogIndex, NodeId, Revision, ShardId, Term } from "../../cluster/types.ts";
import {
  decodeCommandEnvelope,
  encodeCommandEnvelope,
} from "../../storage/commands/command-codec.ts";
import type {
  ChangeEvent,
  Command,
  CommandEnvelope,
  CommandOutcome,
  CommandResult,
} from "../../storage/commands/commands.ts";
import type { Database, Databases } from "../../storage/disk/database.ts";
import type { DeadlineOptions } from "../../storage/machine/deadlines/deadlines.ts";
import { encodeEntryPayload } from "../../storage/commands/entry-payload.ts";
import { KvStateMachine } from "../../storage/machine/kv-state-machine.ts";
import { appliedKey, prefixRange, stateKeyTail, statePrefix } from "../../storage/disk/keys.ts";
import { decodeAppliedRecord } from "../../storage/log/applied-record.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { MemoryDatabase } from "../storage/memory-database.ts";
import { decodeOutcome } from "../../storage/commands/outcome-codec.ts";
import { RowCache } from "../../storage/state/row-cache.ts";
import { stateLimits, type StateLimits } from "../../storage/state/state-limits.ts";

export const shard = ShardId(3);
const term = Term(1);

export const configuration: Configuration = {
  voters: [NodeId("n1")],
  votersOutgoing: [],
  learners: [],
  learnersNext: [],
  autoLeave: false,
};

export interface HarnessOptions {
  /** By default `shard`. */
  readonly shard?: ShardId;
  readonly limits?: Partial<StateLimits>;
  readonly deadlines?: Partial<DeadlineOptions>;
  readonly historyBytes?: number;
}

/**
 * A data shard without Raft. It applies every entry at once. Its clock only advances when the test
 * changes `nowMs`.
 */
export class ShardHarness {
  database: Database;
  #log: Database;
  readonly #options: HarnessOptions;
  #store: DatabaseLogStore;
  #machine: KvStateMachine;
  #index: number;
  #unlogged: Entry[] = [];
  nowMs = 0;
  /** Feature level of the cluster map. */
  clusterLevel: FeatureLevel = firstFeatureLevel;
  readonly changes: { readonly index: Index; readonly events: readonly ChangeEvent[] }[] = [];

  private constructor({ state, log }: Databases, store: DatabaseLogStore, options: HarnessOptions) {
    this.database = state;
    this.#log = log;
    this.#options = options;
    this.#store = store;
    this.#machine = this.#newMachine();
    this.#index = this.#machine.appliedIndex;
  }

  static async create(
    options: HarnessOptions = {},
    database: Database = new MemoryDatabase(),
    log = database,
  ): Promise<ShardHarness> {
    const store = new DatabaseLogStore({ state: database, log }, null);
    await store.recover();
    const batch = store.batch();
    batch.createShard(options.shard ?? shard, configuration, false);
    batch.setHardState(options.shard ?? shard, { term, vote: null, commit: LogIndex(0) });
    await batch.write();
    return new ShardHarness({ state: database, log }, store, options);
  }

  get machine(): KvStateMachine {
    return this.#machine;
  }

  get store(): DatabaseLogStore {
    return this.#store;
  }

  /** Lock and owner of each call of `onLockWakeup`, which wakes a waiting owner. */
  readonly wakeups: string[] = [];
  /** Number of keys that have expired. */
  expiredCount = 0;

  #newMachine(): KvStateMachine {
    return new KvStateMachine({
      database: this.database,
      store: this.#store,
      rowCache: new RowCache(8192),
      shard: this.#options.shard ?? shard,
      limits: { ...stateLimits, ...this.#options.limits },
      deadlines: {
        clock: () => this.nowMs,
        checkpointIntervalMs: 60_000,
        checkpointRecordsMax: 1000,
        reofferMs: 3000,
        graceMs: 500,
        ...this.#options.deadlines,
      },
      historyBytes: () => this.#options.historyBytes ?? 1_000_000,
      clusterLevel: () => this.clusterLevel,
      onChanges: (index, events) => this.changes.push({ index, events }),
      onExpired: () => void (this.expiredCount += 1),
      onLockWakeup: (lock, owner) => this.wakeups.push(`${Buffer.from(lock)} ${owner}`),
    });
  }

  /** Creates one entry with this payload and applies it. */
  applyEntry(payload: Uint8Array, type: EntryType = "command"): readonly AppliedResult[] {
    this.#index += 1;
    const entry: Entry = { index: LogIndex(this.#index), term, type, payload };
    this.#unlogged.push(entry);
    return this.#machine.apply(entry, configuration);
  }

  /** Applies several command envelopes as one entry. Returns their outcomes. */
  apply(envelopes: readonly CommandEnvelope[], floor = 0): readonly CommandOutcome[] {
    const payload = encodeEntryPayload(Revision(floor), envelopes.map(encodeCommandEnvelope));
    return this.applyEntry(payload).map((result) => decodeOutcome(result.encode()));
  }

  /** Applies each command as one entry, and returns the result of the last command. */
  run(...commands: readonly Command[]): CommandResult {
    let result: CommandResult | undefined;
    for (const command of commands) {
      result = this.apply([plain(command)])[0]?.result;
    }
    assert.ok(result !== undefined);
    return result;
  }

  /** Applies the commands that are due now, such as the expiry of keys. Returns these commands. */
  runDue(limit = 1000): readonly Command[] {
    const due = this.#machine.dueCommands(limit);
    this.applyDue(due);
    return due.map((bytes) => decodeCommandEnvelope(bytes).command);
  }

  /** Applies commands that `dueCommands` has returned, as one entry. */
  applyDue(due: readonly Uint8Array[]): void {
    if (due.length > 0) {
      this.applyEntry(encodeEntryPayload(Revision(0), due));
    }
  }

  /**
   * Advances the clock to `untilMs` and applies due commands every 100 ms, as a leader does.
   * Returns these commands.
   */
  lead(untilMs: number): readonly Command[] {
    const commands = [...this.runDue()];
    while (this.nowMs < untilMs) {
      this.nowMs = Math.min(untilMs, this.nowMs + 100);
      commands.push(...this.runDue());
    }
    return commands;
  }

  /**
   * Writes all applied entries to the log on disk. Also writes the state, unless `logOnly` is true.
   */
  async persist(options: { readonly logOnly: boolean } = { logOnly: false }): Promise<void> {
    const batch = this.#store.batch();
    if (this.#unlogged.length > 0) {
      batch.append(this.#machine.shard, this.#unlogged);
      this.#unlogged = [];
    }
    const turn = batch.write();
    await Promise.all([turn, this.#machine.isDirty && !options.logOnly && this.#writeState()]);
  }

  async #writeState(): Promise<void> {
    const batch = this.#store.stateBatch();
    this.#machine.stage(batch);
    await batch.write();
    this.#machine.onDurable();
  }

  /**
   * Writes the log and the state. Until the promise resolves, tests can apply entries while the
   * write is in flight.
   */
  async stageOnly(): Promise<void> {
    const batch = this.#store.batch();
    batch.append(this.#machine.shard, this.#unlogged);
    this.#unlogged = [];
    await Promise.all([batch.write(), this.#writeState()]);
  }

  /**
   * Simulates a restart of the process. Entries that are in the log but not in the stored state are
   * applied again.
   */
  async restart(databases: Databases = { state: this.database, log: this.#log }): Promise<void> {
    this.database = databases.state;
    this.#log = databases.log;
    this.#store = new DatabaseLogStore(databases, null);
    const [recovered] = await this.#store.recover();
    assert.equal(recovered?.verdict.type, "ok");
    this.#machine = this.#newMachine();
    await this.#machine.deadlinesRestored();
    for (const entry of recovered.entries) {
      if (entry.index > this.#machine.appliedIndex) {
        this.#machine.apply(entry, configuration);
      }
    }
    this.#unlogged = [];
    this.#index = this.#machine.appliedIndex;
  }

  /** Sends the stored state to another shard as a snapshot. */
  sendSnapshot(to: ShardHarness): Promise<void> {
    return ShardHarness.copy(this.#machine, to);
  }

  static async copy(from: Pick<KvStateMachine, "snapshot" | "shard">, to: ShardHarness) {
    const reader = from.snapshot();
    const writer = to.machine.receiveSnapshot();
    for await (const chunk of reader.chunks(777)) {
      await writer.write(chunk);
    }
    await reader.close();
    const metadata = await writer.finish();
    const batch = to.store.batch();
    to.machine.install(batch, writer);
    batch.resetLog(from.shard, metadata);
    await batch.write();
    to.machine.onDurable();
    to.#index = to.machine.appliedIndex;
    to.#unlogged = [];
    await to.machine.deadlinesRestored();
  }

  /**
   * Returns every stored row of the state as hex: its table and key, then the record with its
   * checksum.
   */
  async rows(): Promise<readonly string[]> {
    const record = this.database.getSync(appliedKey(this.#machine.shard));
    assert.ok(record !== undefined);
    const { generation } = decodeAppliedRecord(this.#machine.shard, record);
    const rows: string[] = [];
    const iterator = this.database.iterate(
      prefixRange(statePrefix(this.#machine.shard, generation)),
    );
    for (
      let pairs = await iterator.next(1000);
      pairs.length > 0;
      pairs = await iterator.next(1000)
    ) {
      for (const [key, value] of pairs) {
        rows.push(`${hex(stateKeyTail(key))} ${hex(value)}`);
      }
    }
    await iterator.close();
    return rows;
  }
}

export function hex(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString("hex");
}

/**
 * Returns the envelope of a command without a request id or an idempotency key, so each use of it
 * is a new command.
 */
export function plain(command: Command): CommandEnvelope {
  return { level: newestFeatureLevel, request: null, idempotency: null, command };
}

export function bytes(text: string): Uint8Array {
  return Buffer.from(text);
}

/** Creates commands. All optional fields have a default. */
export const make = {
  put(key: string, value: string, more: Partial<Extract<Command, { type: "put" }>> = {}) {
    return {
      type: "put",
      key: bytes(key),
      value: bytes(value),
      contentType: "text/plain",
      ttlMs: null,
      condition: null,
      fence: null,
      wantPrevious: false,
      ...more,
    } satisfies Command;
  },
  delete(key: string, more: Partial<Extract<Command, { type: "delete" }>> = {}) {
    return {
      type: "delete",
      key: bytes(key),
      condition: null,
      fence: null,
      wantPrevious: false,
      ...more,
    } satisfies Command;
  },
  increment(key: string, by: bigint, more: Partial<Extract<Command, { type: "increment" }>> = {}) {
    return {
      type: "increment",
      key: bytes(key),
      by,
      ttlMs: "keep",
      condition: null,
      fence: null,
      ...more,
    } satisfies Command;
  },
  append(key: string, value: string, more: Partial<Extract<Command, { type: "append" }>> = {}) {
    return {
      type: "append",
      key: bytes(key),
      value: bytes(value),
      valueBytesMax: 1000,
      contentType: "text/x-log",
      ttlMs: "keep",
      condition: null,
      fence: null,
      ...more,
    } satisfies Command;
  },
  touch(
    key: string,
    ttlMs: number | null,
    more: Partial<Extract<Command, { type: "touch" }>> = {},
  ) {
    return {
      type: "touch",
      key: bytes(key),
      ttlMs,
      condition: null,
      fence: null,
      ...more,
    } satisfies Command;
  },
  acquire(
    lock: string,
    owner: string,
    more: Partial<Extract<Command, { type: "lock_acquire" }>> = {},
  ) {
    return {
      type: "lock_acquire",
      lock: bytes(lock),
      owner,
      value: bytes(""),
      ttlMs: 10_000,
      wait: true,
      token: null,
      served: null,
      ...more,
    } satisfies Command;
  },
};
