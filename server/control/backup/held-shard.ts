import { isDeepStrictEqual } from "node:util";
import { assert } from "../../../cluster/assert.ts";
import type { MultiRaft } from "../../../cluster/multiraft/multi-raft.ts";
import type { Replica } from "../../../cluster/multiraft/replica/replica.ts";
import { isUnanswered } from "../../../cluster/multiraft/digests/wrong-rows.ts";
import type { ShardId, Term } from "../../../cluster/types.ts";
import type { ShardCut } from "../../../storage/backup/records/begin-record.ts";
import {
  accessRecords,
  dataRecords,
  namespaceRecords,
  type RecordBlock,
  type ShardRecords,
} from "../../../storage/backup/shards/shard-records.ts";
import { isRestoring } from "../../../storage/commands/restore-commands.ts";
import type { CommitDecision } from "../../../storage/commands/transaction-commands.ts";
import { KvStateMachine } from "../../../storage/machine/kv-state-machine.ts";
import { MetaStateMachine } from "../../../storage/meta/meta-state-machine.ts";
import { NamespaceMachine } from "../../../storage/namespace/namespace-machine.ts";
import type { StoredDecision } from "../../../storage/transactions/rows.ts";
import {
  type HolderRefusal,
  refused,
  type IncludedNamespace,
  openNamespacesOf,
} from "./protocol.ts";

/** The part of one shard in a cut, on the shard's leader. README.md has the steps. */
export class HeldShard {
  readonly shard: ShardId;
  /** The decisions in the frozen state, and the home shards of its prepared parts. */
  decisions: readonly StoredDecision[] = [];
  homes: readonly ShardId[] = [];
  lastMove = 0;
  /** The commits that the frozen states of these home shards have, by the id of the attempt. */
  readonly #commits = new Map<string, CommitDecision>();
  readonly #multiRaft: MultiRaft;
  readonly #replica: Replica;
  readonly #term: Term;
  #isHeld = true;
  #frozen: { readonly cut: ShardCut; readonly records: ShardRecords } | null = null;
  /** The block that was asked for last, which may be asked for again, and the block after it. */
  #number = -1;
  #block: Promise<RecordBlock | null> = Promise.resolve(null);
  #ahead: Promise<RecordBlock | null> | null = null;

  /** Holds back the commands of a replica that leads, until `release`. */
  constructor(multiRaft: MultiRaft, replica: Replica) {
    this.shard = replica.shard;
    this.#multiRaft = multiRaft;
    this.#replica = replica;
    this.#term = replica.raft.term;
    replica.proposals.isHeld = true;
  }

  /** Waits until the entries in the log are applied, and freezes the state. */
  async freeze(namespaces: readonly IncludedNamespace[]): Promise<ShardCut | HolderRefusal> {
    const { raft, proposals } = this.#replica;
    this.#replica.applyCommitted();
    if (this.#replica.machine.appliedIndex < raft.lastIndex && !this.#appliesNoMore) {
      await new Promise((applied) => proposals.wait(this.#term, raft.lastIndex, [applied]));
    }
    this.#replica.flush();
    const { machine, halt } = this.#replica;
    if (!this.#isHeld) {
      return refused("late", this.shard);
    }
    if (!this.#leads) {
      return refused("not_leader", this.shard);
    }
    if (isClosed(this.#replica)) {
      return refused("restoring");
    }
    if (
      machine instanceof MetaStateMachine &&
      !isDeepStrictEqual(namespaces, openNamespacesOf(machine.map))
    ) {
      return refused("other_namespaces");
    }
    const { appliedIndex, revision, digest } = machine;
    const cut = { shard: this.shard, appliedIndex, revision, digest };
    this.#frozen = { cut, records: recordsOf(this.#replica, this.#commits, namespaces) };
    if (this.#isTornOnlyCopy || (halt !== null && !isUnanswered(this.#replica))) {
      const count = raft.lastIndex - appliedIndex;
      const entries = count === 1 ? "log entry" : `${count} log entries`;
      this.#frozen.records.lose(`some writes in the last ${entries} of shard ${this.shard}`);
    }
    if (machine instanceof KvStateMachine) {
      const { decisions, parts } = machine.ledger;
      this.decisions = [...decisions.values()];
      this.lastMove = machine.ownership.lastMove;
      this.homes = [...parts.values()].map(({ attempt }) => attempt.home);
    }
    return cut;
  }

  /** Lets the commands continue. Can be called again. */
  release(): void {
    if (this.#isHeld) {
      this.#isHeld = false;
      this.#replica.proposals.isHeld = false;
      this.#multiRaft.wake(this.shard);
    }
  }

  /**
   * Resolves to null if the frozen state was the state of the shard at the time of the call. That
   * is so if the log has no later entry now, and a quorum then confirms that no other node has led
   * the shard. So commands need not wait for the quorum.
   */
  async confirm(): Promise<HolderRefusal | null> {
    if (
      this.#appliesNoMore &&
      this.#replica.machine.appliedIndex === this.#frozen?.cut.appliedIndex
    ) {
      return null;
    }
    if (this.#replica.raft.lastIndex !== this.#frozen?.cut.appliedIndex) {
      return refused(this.#leads ? "late" : "not_leader", this.shard);
    }
    const isRead = await new Promise<boolean>((resolve) => {
      if (this.#multiRaft.read(this.shard, (outcome) => resolve(outcome === "ready")) !== null) {
        resolve(false);
      }
    });
    return isRead && this.#leads ? null : refused("not_leader", this.shard);
  }

  /**
   * Returns the block with this number, and begins to read the next one. Returns null unless the
   * number is that of the last call or the one after it. The first call must have the decisions of
   * other shards that concern this one.
   */
  pull(number: number, decisions: readonly StoredDecision[]): Promise<RecordBlock | null> | null {
    decisions.forEach(({ id, commit }) => this.#commits.set(id, commit));
    const records = this.#frozen?.records;
    if (records !== undefined && number === this.#number + 1) {
      this.#number = number;
      this.#block = this.#ahead ?? records.next();
      this.#ahead = this.#block.then(() => records.next());
      // The next call gets the error.
      this.#ahead.catch(() => {});
    }
    return number === this.#number ? this.#block : null;
  }

  /** Whether the frozen state has chunks of large values. Valid after the last block. */
  get hasChunks(): boolean {
    return this.#frozen?.records.hasChunks() ?? false;
  }

  /** Resolves to a chunk of the frozen state, or null. Rejects if it is damaged. */
  async chunk(chunkKey: Uint8Array): Promise<Uint8Array | null> {
    return this.#frozen?.records.chunk(chunkKey) ?? null;
  }

  /** Releases the shard and frees its frozen state. Never rejects. */
  async close(): Promise<void> {
    this.release();
    const frozen = this.#frozen;
    this.#frozen = null;
    // An error here has stopped the database, and the node reports that.
    await frozen?.records.close().catch(() => {});
  }

  /** Whether this replica has led the shard ever since the hold began. */
  get #leads(): boolean {
    const { raft, isStopped, canServe, shardHalt, state } = this.#replica;
    const mayServe = canServe || this.#isTornOnlyCopy || (shardHalt !== null && !state.isTorn);
    return raft.isLeader && raft.term === this.#term && mayServe && !isStopped;
  }

  /** Whether this replica applies no further entry. */
  get #appliesNoMore(): boolean {
    return this.#isTornOnlyCopy || this.#replica.halt !== null;
  }

  /** Whether a write has found damage, and no other replica can take over. */
  get #isTornOnlyCopy(): boolean {
    const { state, halt, hasOtherVoters } = this.#replica;
    return state.isTorn && halt === null && !hasOtherVoters;
  }
}

/** Returns whether a restore keeps clients out. A recovery can lead a shard back into one. */
function isClosed({ machine }: Replica): boolean {
  if (machine instanceof MetaStateMachine) {
    return isRestoring(machine.restore);
  }
  // The backup leaves out a namespace that is being loaded.
  return machine instanceof KvStateMachine && machine.restoreProgress.stage !== "open";
}

function recordsOf(
  { shard, machine }: Replica,
  commits: ReadonlyMap<string, CommitDecision>,
  namespaces: readonly IncludedNamespace[],
): ShardRecords {
  if (machine instanceof MetaStateMachine) {
    return accessRecords(machine.access);
  }
  if (machine instanceof NamespaceMachine) {
    const settings = namespaces.find((each) => each.shard === shard);
    assert(settings !== undefined, "a coordinator names every namespace that it holds");
    return namespaceRecords(machine.freeze(), machine.digest, settings, machine.status);
  }
  assert(machine instanceof KvStateMachine, "a shard has an unknown state machine");
  return dataRecords(machine.freeze(), machine.digest, (id) => commits.get(id) ?? null);
}
