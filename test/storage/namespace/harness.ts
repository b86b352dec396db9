import assert from "node:assert/strict";
import { firstNamespaceShard as shard } from "../../../cluster/sharding/namespaces.ts";
import { LogIndex, NodeId, Revision, Term } from "../../../cluster/types.ts";
import { decodeWith, encodeWith } from "../../../storage/codec/wire-codec.ts";
import type { RequestId } from "../../../storage/commands/commands.ts";
import { encodeEntryPayload } from "../../../storage/commands/entry-payload.ts";
import { MemoryDatabase } from "../memory-database.ts";
import { DatabaseLogStore } from "../../../storage/log/database-log-store.ts";
import { envelopeField, outcomeField } from "../../../storage/namespace/message-codec.ts";
import type { NamespaceCommand } from "../../../storage/namespace/messages.ts";
import { NamespaceMachine } from "../../../storage/namespace/namespace-machine.ts";
import type { KeyRequest } from "../../../storage/namespace/requests.ts";

const configuration = {
  voters: [NodeId("n1")],
  votersOutgoing: [],
  learners: [],
  learnersNext: [],
  autoLeave: false,
};

/** The range of all keys. */
export const everything = { start: new Uint8Array(0), end: null };

/** Returns a put. */
export function put(key: string, value = "v", lease = 0n): KeyRequest {
  const [keyBytes, valueBytes] = [Buffer.from(key), Buffer.from(value)];
  return { type: "put", key: keyBytes, value: valueBytes, lease, wantPrevious: false };
}

/** Returns the deletion of one key, or of a range. */
export function remove(start: string, end = `${start}\0`): KeyRequest {
  return { type: "delete", start: Buffer.from(start), end: Buffer.from(end), wantPrevious: false };
}

/** A replica of a namespace without Raft, with a clock that the test moves. */
export class NamespaceHarness {
  readonly database: MemoryDatabase;
  readonly store: DatabaseLogStore;
  machine: NamespaceMachine;
  nowMs = 0;
  term = 1;
  level: number | undefined;
  historyMs = 0;
  quotaBytes = 2 ** 30;

  private constructor(database: MemoryDatabase, store: DatabaseLogStore) {
    this.database = database;
    this.store = store;
    this.machine = this.#open();
  }

  static async create(): Promise<NamespaceHarness> {
    const database = new MemoryDatabase();
    const store = new DatabaseLogStore(database, null);
    await store.recover();
    const batch = store.batch();
    batch.createShard(shard, configuration, false);
    await batch.write();
    return new NamespaceHarness(database, store);
  }

  apply(commands: readonly Uint8Array[]) {
    const index = LogIndex(this.machine.appliedIndex + 1);
    const payload = encodeEntryPayload(Revision(0), commands);
    const results = this.machine.apply(
      { index, term: Term(this.term), type: "command", payload },
      configuration,
    );
    return results.map((result) => decodeWith(outcomeField.read, result.encode()));
  }

  send(command: NamespaceCommand, request: RequestId | null = null) {
    const { level } = this;
    const [outcome] = this.apply([encodeWith(envelopeField.write, { level, request, command })]);
    assert.ok(outcome);
    return outcome;
  }

  /** Runs requests in one transaction. Returns the reason of a refusal, or `verdict`. */
  run(...success: readonly KeyRequest[]): string {
    const request = { type: "txn", compares: [], success, failure: [] } as const;
    const outcome = this.send({ type: "run", request, quotaBytes: this.quotaBytes });
    return outcome.type === "refused" ? outcome.reason : outcome.type;
  }

  /** Lets time pass, and applies what a leader would propose. */
  lead(durationMs: number): void {
    for (const endMs = this.nowMs + durationMs; this.nowMs < endMs;) {
      this.nowMs += 100;
      const due = this.machine.dueCommands(256, Term(this.term));
      if (due.length > 0) {
        this.apply(due);
      }
    }
  }

  /** Returns the first keys as `key=value`, or the reason of a refusal. */
  read(revision = 0): readonly string[] | string {
    const page = { type: "page", at: null, limit: 500, keysOnly: false } as const;
    const answer = this.machine.query({ ...page, ...everything, revision });
    if (answer.type === "refused") {
      return answer.reason;
    }
    assert.ok(answer.type === "page" && answer.next === null);
    return answer.kvs.map(({ key, value }) => `${Buffer.from(key)}=${Buffer.from(value)}`);
  }

  async restart(): Promise<void> {
    await this.#persist();
    this.machine = this.#open();
    await this.machine.leasesRestored;
  }

  /** Replaces the state by a snapshot of another replica. Calls `onWritten` before it is used. */
  async installFrom(source: NamespaceHarness, onWritten: () => void): Promise<void> {
    await source.#persist();
    const [reader, receiver] = [source.machine.snapshot(), this.machine.receiveSnapshot()];
    for await (const chunk of reader.chunks(1 << 16)) {
      await receiver.write(chunk);
    }
    await reader.close();
    const metadata = await receiver.finish();
    const batch = this.store.batch();
    this.machine.install(batch, receiver);
    batch.resetLog(shard, metadata);
    await batch.write();
    onWritten();
    this.machine.onDurable();
  }

  async #persist(): Promise<void> {
    const batch = this.store.batch();
    this.machine.stage(batch);
    await batch.write();
    this.machine.onDurable();
  }

  #open(): NamespaceMachine {
    return new NamespaceMachine({
      database: this.database,
      store: this.store,
      rowCache: null,
      shard,
      clock: () => this.nowMs,
      historyMs: () => this.historyMs,
      isTimeStopped: () => false,
      onRevision: () => {},
    });
  }
}
