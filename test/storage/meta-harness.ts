import assert from "node:assert/strict";
import { firstFeatureLevel } from "../../cluster/feature-level.ts";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import { foundingMap } from "../../cluster/sharding/map-change.ts";
import type { Configuration } from "../../cluster/types.ts";
import { LogIndex, metaShard, NodeId, Revision, Term } from "../../cluster/types.ts";
import type { AccessChange, AccessCommand, AccessOutcome } from "../../storage/access/access.ts";
import { decodeAccessOutcome } from "../../storage/access/access-codec.ts";
import { encodeEntryPayload } from "../../storage/commands/entry-payload.ts";
import type { RestoreMarkCommand } from "../../storage/commands/restore-commands.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { MemoryDatabase } from "./memory-database.ts";
import {
  decodeMetaOutcome,
  encodeMetaCommand,
  type MapCommand,
  type MetaCommand,
  type MetaOutcome,
} from "../../storage/commands/meta-commands.ts";
import { MetaStateMachine } from "../../storage/meta/meta-state-machine.ts";

const configuration: Configuration = {
  voters: [NodeId("n1")],
  votersOutgoing: [],
  learners: [],
  learnersNext: [],
  autoLeave: false,
};

/** Returns the record of a node, without its state. */
export function node(number: number) {
  return {
    id: NodeId(`n${number}`),
    peerAddress: `host${number}:7081`,
    httpAddress: `http://host${number}:7080`,
    zone: `zone${number % 2}`,
    instanceId: `instance${number}`,
  };
}

/** Returns the first map of a cluster of three nodes. */
export function founding(featureLevel = firstFeatureLevel): ClusterMap {
  const result = foundingMap({
    featureLevel,
    clusterId: "test",
    nodes: [node(1), node(2), node(3)],
    shardCount: 4,
    replicationFactor: 3,
    tokensPerShard: 8,
  });
  assert.equal(result.type, "ok");
  return result.map;
}

/** A replica of shard 0 without Raft. */
export class MetaHarness {
  readonly database: MemoryDatabase;
  readonly store: DatabaseLogStore;
  readonly maps: ClusterMap[] = [];
  machine: MetaStateMachine;

  private constructor(database: MemoryDatabase, store: DatabaseLogStore) {
    this.database = database;
    this.store = store;
    this.machine = this.open();
  }

  static async create(): Promise<MetaHarness> {
    const database = new MemoryDatabase();
    const store = new DatabaseLogStore(database, null);
    await store.recover();
    const batch = store.batch();
    batch.createShard(metaShard, configuration, false);
    await batch.write();
    return new MetaHarness(database, store);
  }

  open(): MetaStateMachine {
    return new MetaStateMachine({
      clock: () => 0,
      database: this.database,
      store: this.store,
      onMap: (map) => this.maps.push(map),
    });
  }

  /** Applies map commands in one entry. */
  run(...commands: readonly (MapCommand | RestoreMarkCommand)[]): readonly MetaOutcome[] {
    return this.apply(commands).map(decodeMetaOutcome);
  }

  /** Applies one change of users or roles. */
  changeAccess(
    change: AccessChange,
    {
      id = `${this.machine.appliedIndex}`,
      by = { kind: "node" },
    }: Partial<Pick<AccessCommand, "id" | "by">> = {},
  ): AccessOutcome {
    const [outcome] = this.apply([{ type: "access", id, change, by, atMs: 0 }]);
    return decodeAccessOutcome(outcome ?? new Uint8Array(0));
  }

  apply(commands: readonly MetaCommand[]): readonly Uint8Array[] {
    const index = LogIndex(this.machine.appliedIndex + 1);
    const payload = encodeEntryPayload(Revision(0), commands.map(encodeMetaCommand));
    const entry = { index, term: Term(1), type: "command" as const, payload };
    return this.machine.apply(entry, configuration).map((result) => result.encode());
  }

  /** Returns another replica that has received a snapshot of this replica. */
  async copy(): Promise<MetaHarness> {
    const other = await MetaHarness.create();
    const reader = this.machine.snapshot();
    const writer = other.machine.receiveSnapshot();
    for await (const chunk of reader.chunks(100)) {
      await writer.write(chunk);
    }
    await reader.close();
    const metadata = await writer.finish();
    const batch = other.store.batch();
    other.machine.install(batch, writer);
    batch.resetLog(metaShard, metadata);
    assert.equal(other.machine.map, null);
    await batch.write();
    other.machine.onDurable();
    return other;
  }

  async persist(): Promise<void> {
    const batch = this.store.batch();
    this.machine.stage(batch);
    await batch.write();
    this.machine.onDurable();
  }
}
