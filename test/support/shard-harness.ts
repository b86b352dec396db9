import assert from "node:assert/strict";
import {
  type FeatureLevel,
  firstFeatureLevel,
  newestFeatureLevel,
  predates,
} from "../../cluster/feature-level.ts";
import type { AppliedResult, DueScope } from "../../cluster/multiraft/interfaces/state-machine.ts";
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
  readonly isStandby?: boolean;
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
  #openedMs = 0;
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
    this.#openedMs = this.nowMs;
    return new KvStateMachine({
      database: this.database,
      store: this.#store,
      rowCache: new RowCache(8192),
      shard: this.#options.shard ?? shard,
      limits: { ...stateLimits, ...this.#options.limits },
      deadlines: {
        clock: () => this.nowMs,
        idleMs: 60_000,
        reofferMs: 3000,
        graceMs: 500,
        ...this.#options.deadlines,
      },
      historyBytes: () => this.#options.historyBytes ?? 1_000_000,
      clusterLevel: () => this.clusterLevel,
      isStandby: () => this.#options.isStandby === true,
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
    // A new shard need not pass through the old form of deadlines.
    const isFirst = this.#index === 0 && !predates(envelopes[0]?.level ?? 1, "stamped_time");
    const ms = Math.ceil(this.nowMs - this.#openedMs);
    const time = isFirst ? { lifeMs: ms, delayMs: ms } : undefined;
    const payload = this.payloadOf(envelopes.map(encodeCommandEnvelope), floor, time);
    return this.applyEntry(payload).map((result) => decodeOutcome(result.encode()));
  }

  /** Returns the payload that this shard would propose now, as the leader. */
  payloadOf(
    commands: readonly Uint8Array[],
    floor = 0,
    time = this.#machine.timeOfEntry(),
  ): Uint8Array {
    return encodeEntryPayload(Revision(floor), commands, undefined, time);
  }

  /** Tells the state machine that the entry of another leader has arrived. */
  log(payload: Uint8Array): void {
    this.#machine.logged([{ index: LogIndex(this.#index + 1), term, type: "command", payload }]);
  }

  /** Receives the entry of another leader, and applies it. */
  follow(payload: Uint8Array): void {
    this.log(payload);
    this.applyEntry(payload);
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
  async runDue(limit = 1000): Promise<readonly Command[]> {
    const due = await this.due(limit);
    this.applyDue(due);
    return due.map((bytes) => decodeCommandEnvelope(bytes).command);
  }

  /** Returns the commands of a tick, as if the leader had read the index without delay. */
  async due(limit = 1000, scope: DueScope = "all"): Promise<readonly Uint8Array[]> {
    const first = this.#machine.dueCommands(limit, term, scope);
    await this.#machine.deadlinesRead();
    const types = first.map((bytes) => decodeCommandEnvelope(bytes).command.type);
    if (types.includes("expire") || (scope === "prompt" && this.#machine.hasBacklog)) {
      return first;
    }
    const others = first.filter((_, at) => types[at] !== "horizon");
    return [...others, ...this.#machine.dueCommands(limit - others.length, term, scope)];
  }

  /** Applies commands that `dueCommands` has returned, as one entry. */
  applyDue(due: readonly Uint8Array[]): void {
    if (due.length > 0) {
      this.applyEntry(this.payloadOf(due));
    }
  }

  /**
   * Advances the clock to `untilMs` and applies due commands every 100 ms, as a leader does.
   * Returns these commands.
   */
  async lead(untilMs: number): Promise<readonly Command[]> {
    const commands = [...(await this.runDue())];
    while (this.nowMs < untilMs) {
      this.nowMs = Math.min(untilMs, this.nowMs + 100);
      commands.push(...(await this.runDue()));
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
    await this.#machine.deadlinesRead();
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
    await to.machine.deadlinesRead();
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

/** Returns the kinds of the deadlines that some encoded commands end. */
export function kindsOf(due: readonly Uint8Array[]): readonly string[] {
  const commands = due.map((each) => decodeCommandEnvelope(each).command);
  return commands.flatMap((command) => (command.type === "expire" ? [command.kind] : []));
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
