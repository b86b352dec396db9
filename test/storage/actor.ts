import type { RecoveredShard } from "../../cluster/multiraft/interfaces/store.ts";
import type { ShardId } from "../../cluster/types.ts";
import { Revision } from "../../cluster/types.ts";
import type { AppliedRecord } from "../../storage/log/applied-record.ts";
import { decodeAppliedRecord } from "../../storage/log/applied-record.ts";
import { openRecord, sealRecord } from "../../storage/disk/checksum.ts";
import type { Database } from "../../storage/disk/database.ts";
import {
  appliedKey,
  prefixRange,
  stateKey,
  stateKeyTail,
  statePrefix,
} from "../../storage/disk/keys.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { sealOf, StateDigest } from "../../storage/disk/digest.ts";
import { SnapshotReceiver } from "../../storage/snapshot/receiver.ts";
import { createSnapshotReader } from "../../storage/snapshot/reader.ts";
import type { DatabaseTurnBatch } from "../../storage/log/database-turn-batch.ts";
import type { Action, ReplicaView, Turn } from "./workload.ts";
import { canonical, configuration, effectOf, recordDigest } from "./workload.ts";

export const table = 1;

/**
 * Runs the turns of a workload on a real store. Does the work of the host and of the state
 * machines.
 */
export class Actor {
  readonly #database: Database;
  readonly store: DatabaseLogStore;
  /**
   * Called with the name of each phase of a turn when the phase begins. Crash points are named
   * after phases.
   */
  readonly #enter: (phase: string) => void;

  constructor(
    database: Database,
    store: DatabaseLogStore,
    enter: (phase: string) => void = () => undefined,
  ) {
    this.#database = database;
    this.store = store;
    this.#enter = enter;
  }

  /** Writes a turn. Resolves when the turn is durable. */
  async run(turn: Turn): Promise<void> {
    const received = new Map<ShardId, SnapshotReceiver>();
    for (const action of turn.actions) {
      if (action.type === "install") {
        received.set(action.shard, await this.#stage(action.shard));
      }
    }
    const batch = this.store.batch();
    for (const action of turn.actions) {
      this.#fill(batch, action, received);
    }
    this.#enter(turn.label);
    await batch.write();
    this.#enter("background");
  }

  async #stage(shard: ShardId): Promise<SnapshotReceiver> {
    this.#enter("staging");
    const reader = createSnapshotReader(this.#database, shard);
    const receiver = new SnapshotReceiver(this.#database, this.store, shard);
    for await (const chunk of reader.chunks(1_000)) {
      await receiver.write(chunk);
    }
    await receiver.finish();
    await reader.close();
    return receiver;
  }

  #fill(
    batch: DatabaseTurnBatch,
    action: Action,
    received: ReadonlyMap<ShardId, SnapshotReceiver>,
  ): void {
    const { shard } = action;
    switch (action.type) {
      case "create":
        return batch.createShard(shard, configuration, false);
      case "hard_state":
        return batch.setHardState(shard, action.hardState);
      case "append":
        return batch.append(shard, action.entries);
      case "apply":
        return this.#apply(batch, action);
      case "compact":
        return batch.compact(shard, action.index, action.term);
      case "install": {
        const applied = received.get(shard)?.install(batch);
        if (applied === undefined) {
          throw new Error(`no snapshot was staged for shard ${shard}`);
        }
        return batch.resetLog(shard, applied);
      }
      case "remove":
        return batch.removeShard(shard);
    }
  }

  #apply(batch: DatabaseTurnBatch, { shard, entries }: Extract<Action, { type: "apply" }>): void {
    let applied = readApplied(this.#database, shard);
    const prefix = statePrefix(shard, applied.generation);
    const overlay = new Map<string, Uint8Array>();
    for (const entry of entries) {
      const [name, value] = effectOf(entry);
      const key = stateKey(prefix, table, Buffer.from(name));
      const stored = this.#database.getSync(key);
      const record = sealRecord(stateKeyTail(key), Buffer.from(value));
      const digest = new StateDigest(applied.extra);
      digest.replace(sealOf(overlay.get(name) ?? stored ?? null), sealOf(record));
      batch.put(key, record);
      overlay.set(name, record);
      applied = {
        ...applied,
        index: entry.index,
        term: entry.term,
        revision: Revision(entry.index),
        extra: digest.encode(),
      };
    }
    batch.setApplied(shard, applied);
  }
}

/**
 * Returns the content of the disk as text. It can be compared with the text that `canonical`
 * returns for the expected content. Throws if a record is damaged or a digest is wrong.
 */
export async function dump(
  database: Database,
  recovered: readonly RecoveredShard[],
): Promise<string> {
  const replicas = new Map<ShardId, ReplicaView>();
  for (const replica of recovered) {
    const applied = readApplied(database, replica.shard);
    const records = await readState(database, replica.shard, applied);
    let digest = 0;
    for (const [key, value] of records) {
      digest ^= recordDigest(key, value);
    }
    replicas.set(replica.shard, {
      hardState: replica.hardState,
      compactedIndex: replica.compactedIndex,
      compactedTerm: replica.compactedTerm,
      entries: replica.entries,
      appliedIndex: replica.appliedIndex,
      appliedTerm: applied.term,
      digest: digest >>> 0,
      records,
    });
  }
  return canonical(replicas);
}

/** Opens the store again on the same database and returns its content. */
export async function reopenAndDump(database: Database): Promise<string> {
  return dump(database, await new DatabaseLogStore(database, null).recover());
}

export function readApplied(database: Database, shard: ShardId): AppliedRecord {
  const bytes = database.getSync(appliedKey(shard));
  if (bytes === undefined) {
    throw new Error(`shard ${shard} has no applied record`);
  }
  return decodeAppliedRecord(shard, bytes);
}

async function readState(
  database: Database,
  shard: ShardId,
  applied: AppliedRecord,
): Promise<Map<string, string>> {
  const records = new Map<string, string>();
  const digest = new StateDigest();
  const iterator = database.iterate(prefixRange(statePrefix(shard, applied.generation)));
  for (let pairs = await iterator.next(100); pairs.length > 0; pairs = await iterator.next(100)) {
    for (const [key, value] of pairs) {
      const tail = stateKeyTail(key);
      records.set(text(tail.subarray(1)), text(openRecord(tail, value)));
      digest.add(value);
    }
  }
  await iterator.close();
  if (!digest.minus(new StateDigest(applied.extra)).isZero) {
    throw new Error(`the state of shard ${shard} does not match its digest`);
  }
  return records;
}

function text(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString("utf8");
}
