import type { Entry } from "../../cluster/types.ts";
import { decodeCommandEnvelope } from "../commands/command-codec.ts";
import { collectRows } from "../commands/command-table.ts";
import { type Command, isGroup } from "../commands/commands.ts";
import type { LeaderView, RowCollector } from "../commands/description.ts";
import { decodeEntryPayload } from "../commands/entry-payload.ts";
import type { Query } from "../commands/queries.ts";
import type { ExpireCommand } from "../commands/time-commands.ts";
import type { StateStore } from "./state-store.ts";
import { stateTable } from "./state-tables.ts";
import { chunkKeyOf } from "../commands/large-commands.ts";

/**
 * Reads the rows of queries, commands and log entries before they are needed; see `ReadAhead`. It
 * never changes a result. Each method returns null if there is nothing to wait for. Its promise
 * resolves to false if the disk is too busy.
 */
export class RowsAhead {
  readonly #store: StateStore;
  readonly #view: LeaderView;
  readonly #isPreviousWanted: () => boolean;

  /** `isPreviousWanted` returns whether watches are reading the values that writes replace. */
  constructor(store: StateStore, view: LeaderView, isPreviousWanted: () => boolean) {
    this.#store = store;
    this.#view = view;
    this.#isPreviousWanted = isPreviousWanted;
  }

  get isCold(): boolean {
    return this.#store.readAhead?.isCold ?? false;
  }

  ofQuery(query: Query): Promise<boolean> | null {
    return this.#load((rows) => {
      if (query.type === "get") {
        rows.ofKey(query.key);
      } else if (query.type === "get_many") {
        query.keys.forEach((key) => rows.ofKey(key));
      } else if (query.type === "lock") {
        rows.ofLock(query.lock);
      } else if (query.type === "chunk") {
        rows.ofChunk(chunkKeyOf(query));
      } else if (query.type === "txn_judge") {
        collectRows(query.part, rows);
      }
    });
  }

  ofCommand(command: Command): Promise<boolean> | null {
    return this.#load((rows) => collectRows(command, rows));
  }

  ofEntries(entries: readonly Entry[]): Promise<boolean> | null {
    return this.#load((rows) => {
      for (const { payload } of entries.filter(({ type }) => type === "command")) {
        collectEntry(payload, rows);
      }
    });
  }

  #load(collect: (rows: Rows) => void): Promise<boolean> | null {
    const { readAhead } = this.#store;
    if (readAhead?.isCold !== true) {
      return null;
    }
    const rows = new Rows(this.#store, this.#view);
    collect(rows);
    const heads = this.#isPreviousWanted() ? undefined : rows.heads;
    return rows.keys.length === 0 ? null : readAhead.load(rows.keys, heads);
  }
}

/** Collects the rows of an entry. If that throws, applying the entry will report it. */
function collectEntry(payload: Uint8Array, rows: Rows): void {
  try {
    for (const bytes of decodeEntryPayload(payload).commands) {
      collectRows(decodeCommandEnvelope(bytes).command, rows);
    }
  } catch {
    // Reading ahead only saves time.
  }
}

/** Collects the database keys of the rows that are not in memory. It reports every size as 0. */
class Rows implements RowCollector {
  readonly keys: Uint8Array[] = [];
  /** Those of the keys whose values are not needed. */
  readonly heads = new Set<Uint8Array>();
  readonly #store: StateStore;
  readonly #view: LeaderView;

  constructor(store: StateStore, view: LeaderView) {
    this.#store = store;
    this.#view = view;
  }

  ofKey(key: Uint8Array): number {
    return this.#add(stateTable.keys, key);
  }

  ofChunk(chunkKey: Uint8Array): number {
    return this.#add(stateTable.chunkLabels, chunkKey) + this.#add(stateTable.chunks, chunkKey);
  }

  ofLock(lock: Uint8Array): number {
    return this.#add(stateTable.locks, lock);
  }

  ofGroup(name: Uint8Array): number {
    return this.#add(stateTable.groups, name);
  }

  ofEnd(kind: "lock_holder" | "group", name: Uint8Array): number {
    return kind === "group" ? this.ofGroup(name) : this.ofLock(name) + this.ofKey(name);
  }

  ofOperations(operations: Parameters<RowCollector["ofOperations"]>[0], isAlone = false): number {
    for (const operation of operations) {
      const { key } = operation;
      const ttlMs = "ttlMs" in operation ? operation.ttlMs : null;
      const replaces = operation.type === "put" || operation.type === "delete";
      this.#add(stateTable.keys, key, isAlone && replaces && !operation.wantPrevious);
      if (isGroup(ttlMs)) {
        this.ofGroup(ttlMs.group);
      }
      if (this.#view.hasDeadline("key", key)) {
        this.#add(stateTable.deadlines, key);
      }
      if (operation.type !== "get" && operation.fence !== null) {
        this.ofLock(operation.fence.lock);
      }
    }
    return 0;
  }

  ofDeadline({ kind, key }: Pick<ExpireCommand, "kind" | "key">): void {
    const other = kind === "group" ? stateTable.groups : stateTable.locks;
    const ofKey = kind === "delay" ? stateTable.delays : stateTable.deadlines;
    this.#add(kind === "key" || kind === "delay" ? ofKey : other, key);
  }

  #add(table: number, key: Uint8Array, isHead = false): number {
    const onDisk = this.#store.keyOnDisk(table, key);
    if (onDisk !== null) {
      this.keys.push(onDisk);
      if (isHead) {
        this.heads.add(onDisk);
      }
    }
    return 0;
  }
}
