import type { ForwardRequest } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { ShardId } from "../../../cluster/types.ts";
import { decodeWith, encodeWith } from "../../../storage/codec/wire-codec.ts";
import {
  answerField,
  envelopeField,
  questionField,
} from "../../../storage/namespace/message-codec.ts";
import {
  type NamespaceAnswer,
  type QueryRequest,
  rejection,
} from "../../../storage/namespace/messages.ts";
import type { NamespaceMachine } from "../../../storage/namespace/namespace-machine.ts";
import { bytesOfVersion } from "../../../storage/namespace/requests.ts";
import type { LocalReads } from "../../routing/local-reads.ts";
import type { NamespaceAnswerer } from "../../routing/request-server.ts";
import { pause, type Timers } from "../../base/runtime/timers.ts";

interface NamespaceReplicasOptions {
  /** Returns the machine of a replica on this node, with all committed entries applied. */
  readonly machine: (shard: ShardId) => NamespaceMachine | null;
  readonly localReads: () => Pick<
    LocalReads,
    "hosts" | "keepsUp" | "servesHalted" | "vouchesFor" | "confirm" | "ledTerm"
  >;
  readonly clock: () => number;
  readonly timers: Timers;
}

/** A question that waits for a revision: that of a feed, or a read that follows a write. */
interface Waiter {
  readonly shard: ShardId;
  readonly revision: number;
  readonly wake: () => void;
}

/** Size above which a page counts as large, and the size of large pages that are read at once. */
const smallPageBytes = 64 * 1024;
const burstBytesMax = 8 * 1024 * 1024;

/** Answers questions from the replicas of namespaces on this node, for this and other nodes. */
export class NamespaceReplicas implements NamespaceAnswerer {
  readonly #options: NamespaceReplicasOptions;
  readonly #waiters = new Set<Waiter>();
  #burstBytes = 0;
  /** Resolves when pages may be read again. */
  #rested: Promise<void> | null = null;

  constructor(options: NamespaceReplicasOptions) {
    this.#options = options;
  }

  /** Whether a question waits, so that followers should apply entries at once. */
  get isWatched(): boolean {
    return this.#waiters.size > 0;
  }

  /** Returns whether a question waits for the next revision of a namespace. */
  isAwaited(shard: ShardId): boolean {
    return this.#waiters.size > 0 && [...this.#waiters].some((each) => each.shard === shard);
  }

  /** Must be called when a replica has reached a revision. */
  reached(shard: ShardId, revision: number): void {
    for (const waiter of this.#waiters) {
      if (waiter.shard === shard && waiter.revision <= revision) {
        waiter.wake();
      }
    }
  }

  /** Ends all waits. */
  stop(): void {
    this.#waiters.forEach(({ wake }) => wake());
  }

  /** Resolves to null if another replica must answer. Rejects like `LocalReads.confirm`. */
  async ask(
    shard: ShardId,
    question: QueryRequest,
    deadlineMs: number,
  ): Promise<NamespaceAnswer | null> {
    const { query, isConfirmed, revisionMin, waitMs } = question;
    const { clock, localReads, machine } = this.#options;
    const before = localReads().keepsUp(shard) ? machine(shard) : null;
    if (before === null) {
      return this.#askHalted(shard, question);
    }
    if (query.type === "renew" || query.type === "lease" || query.type === "leases") {
      return this.#askLeader(shard, before, question, deadlineMs);
    }
    if (
      isConfirmed &&
      (query.type === "page" || query.type === "verdict") &&
      !localReads().vouchesFor(shard)
    ) {
      return null;
    }
    const reached = query.type === "events" ? before.completeRevision : before.ownRevision;
    const isBehind = reached < revisionMin;
    if (isBehind && waitMs > 0) {
      await this.#wait(shard, revisionMin, Math.min(waitMs, (deadlineMs - clock()) / 2));
    } else if ((isConfirmed || isBehind) && !(await this.#confirm(shard, deadlineMs))) {
      return null;
    }
    while (query.type === "page" && this.#rested !== null) {
      await this.#rested;
    }
    // The replica may have been replaced by an empty one meanwhile.
    return this.#machine(shard) === before ? this.#counted(answerOf(before, question)) : null;
  }

  /** Answers a serializable read from a replica that has halted. Returns null in any other case. */
  #askHalted(shard: ShardId, question: QueryRequest): NamespaceAnswer | null {
    const { localReads, machine } = this.#options;
    const { query, isConfirmed, revisionMin } = question;
    const isRead = !isConfirmed && (query.type === "page" || query.type === "verdict");
    const halted = isRead && localReads().servesHalted(shard) ? machine(shard) : null;
    if (halted === null || halted.ownRevision < revisionMin) {
      return null;
    }
    return this.#counted(answerOf(halted, question));
  }

  /**
   * Pauses the reads of pages after a burst. One confirmation can release thousands of them, and
   * their callers learn the size of a first page only when they have it.
   */
  #counted(answer: NamespaceAnswer): NamespaceAnswer {
    const kvs = answer.type === "page" ? answer.kvs : [];
    const bytes = kvs.reduce((sum, kv) => sum + bytesOfVersion(kv), 0);
    this.#burstBytes += bytes > smallPageBytes ? bytes : 0;
    if (this.#burstBytes > burstBytesMax) {
      this.#burstBytes = 0;
      this.#rested = pause(this.#options.timers, 1).then(() => {
        this.#rested = null;
      });
    }
    return answer;
  }

  check(command: Uint8Array): void {
    decodeWith(envelopeField.read, command);
  }

  async answer({ shard, payload, timeoutMs }: ForwardRequest): Promise<Uint8Array | null> {
    const question = decodeWith(questionField.read, payload);
    const answer = await this.ask(shard, question, this.#options.clock() + timeoutMs);
    return answer && encodeWith(answerField.write, answer);
  }

  /** Answers a question about leases. Only the leader knows their times. */
  async #askLeader(
    shard: ShardId,
    machine: NamespaceMachine,
    question: QueryRequest,
    deadlineMs: number,
  ): Promise<NamespaceAnswer | null> {
    const { query } = question;
    const reads = this.#options.localReads();
    const term = reads.ledTerm(shard);
    if (term === null) {
      return null;
    }
    if (query.type === "renew") {
      // No lease may end while its renewal waits for the quorum.
      machine.lead(term);
      machine.query(query);
    }
    const isConfirmed = await this.#confirm(shard, deadlineMs);
    // A snapshot that arrives meanwhile makes the replica read its leases again.
    for (let awaited = null; query.type === "leases" && awaited !== machine.leasesRestored;) {
      awaited = machine.leasesRestored;
      await awaited;
    }
    // After a change of the term, another leader may have confirmed the read.
    if (!isConfirmed || reads.ledTerm(shard) !== term || this.#machine(shard) !== machine) {
      return null;
    }
    machine.lead(term);
    return answerOf(machine, question);
  }

  #confirm(shard: ShardId, deadlineMs: number): Promise<boolean> {
    return this.#options.localReads().confirm(shard, deadlineMs);
  }

  #machine(shard: ShardId): NamespaceMachine | null {
    return this.#options.localReads().hosts(shard) ? this.#options.machine(shard) : null;
  }

  #wait(shard: ShardId, revision: number, waitMs: number): Promise<void> {
    return new Promise((resolve) => {
      const wake = (): void => {
        this.#waiters.delete(waiter);
        timer.cancel();
        resolve();
      };
      const waiter = { shard, revision, wake };
      const timer = this.#options.timers.after(waitMs, wake);
      this.#waiters.add(waiter);
    });
  }
}

/** A closed namespace cannot confirm its keys and leases, because its successor may change them. */
function answerOf(
  machine: NamespaceMachine,
  { query, isConfirmed }: QueryRequest,
): NamespaceAnswer {
  return isConfirmed && machine.isClosed && !isOfOperators(query)
    ? rejection("writes_closed")
    : machine.query(query);
}

function isOfOperators(query: QueryRequest["query"]): boolean {
  return query.type === "leases"
    ? query.isOfLoad === true
    : query.type === "status" || query.type === "gate" || query.type === "loaded";
}
