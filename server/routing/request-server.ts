import type { MultiRaft } from "../../cluster/multiraft/multi-raft.ts";
import type { ForwardRequest, ForwardResponse } from "../../cluster/multiraft/transport.ts";
import { metaShard, type NodeId, type ShardId } from "../../cluster/types.ts";
import { CodecError } from "../../storage/codec/wire-codec.ts";
import { decodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import type { Command, CommandEnvelope } from "../../storage/commands/commands.ts";
import { decodeMetaCommand } from "../../storage/commands/meta-commands.ts";
import { encodeQueryResult } from "../../storage/commands/query-codec.ts";
import { type Estimate, noEstimate } from "../../storage/machine/stored-bytes.ts";
import { type ErrorCode, ServiceError } from "../api/errors.ts";
import { encodeLoad, type NodeLoad } from "../api/node-load.ts";
import { type Account, type Budget, Holding } from "../budget/budget.ts";
import type { Shortage } from "./failures.ts";
import { decodeForwardedQuery } from "./forwarded-query.ts";
import { propose, type Proposed } from "./propose.ts";
import type { EntryTracing } from "../tracing/entry-tracing.ts";
import type { ClientRights } from "./client-rights.ts";
import type { LeaderTable } from "./leader-table.ts";
import type { FreeKeys } from "./free-keys.ts";
import type { LocalReads } from "./local-reads.ts";
import type { Majorities } from "./majorities.ts";
import type { WorkObserver } from "../api/work-observer.ts";
import { backlogBytesMax, bytesHeldFor, readAhead, weightOf } from "./write.ts";

/**
 * Answers requests of other nodes for the changes of one shard. The other nodes send these changes
 * to their watchers. `watch/codec.ts` defines the format of request and answer.
 */
export interface PollAnswerer {
  answer(
    shard: ShardId,
    poll: Uint8Array,
    hasRoom: (bytes: number) => boolean,
  ): Promise<Uint8Array | null>;
}

/** The dependencies of the request server. */
export interface RequestServerOptions {
  readonly multiRaft: MultiRaft;
  readonly majorities: Majorities;
  readonly localReads: LocalReads;
  readonly freeKeys: FreeKeys;
  readonly rights: ClientRights;
  /** Estimates the size of the stored values that a command reads and rewrites. */
  readonly estimate: (shard: ShardId, command: Command) => Estimate;
  /** Returns what the shard lacks to apply a command, or null. */
  readonly shortageFor: (
    shard: ShardId,
    envelope: Omit<CommandEnvelope, "request">,
  ) => Shortage | null;
  readonly budget: Budget;
  readonly leaders: LeaderTable;
  readonly watches: PollAnswerer;
  /** Measures the load of this node. */
  readonly load: () => NodeLoad;
  readonly clock: () => number;
  /**
   * Returns the epoch of the last cluster map that moved keys to other shards. A request that was
   * routed by an older map is refused, because its key may now belong to another shard.
   */
  readonly ringEpoch: () => number;
  /** Answers a request of a recovery. Throws CodecError if it cannot be decoded. */
  readonly answerRecovery: (request: Uint8Array) => Uint8Array;
  readonly work: WorkObserver | null;
  /** Traces log entries. Null while tracing is off. */
  readonly tracing: EntryTracing | null;
  /** Returns the encoded report about the groups of this node. */
  readonly groupsReport: () => Uint8Array;
  /** Answers the encoded requests of nodes that take a backup. */
  readonly backups: { answer(from: NodeId, request: Uint8Array): Promise<Uint8Array> };
}

/**
 * Handles the requests of other nodes: commands for shards that this node leads, and reads and
 * watches of shards with a replica here.
 */
export class RequestServer {
  readonly #options: RequestServerOptions;
  readonly #accounts = new Map<NodeId, Account>();
  /** Size of the large answers to polls that are not passed to their connections yet. */
  #pollAnswerBytes = 0;

  constructor(options: RequestServerOptions) {
    this.#options = options;
  }

  onRequest(from: NodeId, request: ForwardRequest): void {
    if (request.kind === "trace") {
      this.#options.tracing?.noted(request);
      return;
    }
    if (request.kind === "recover") {
      this.#recover(from, request);
      return;
    }
    if (request.kind === "load") {
      this.#respond(from, request, "ok", encodeLoad(this.#options.load()));
      return;
    }
    if (request.kind === "groups") {
      this.#respond(from, request, "ok", this.#options.groupsReport());
      return;
    }
    if (request.kind === "backup") {
      this.#options.backups.answer(from, request.payload).then(
        (answer) => this.#respond(from, request, "ok", answer),
        () => this.#respond(from, request, "not_ready", nothing),
      );
      return;
    }
    if (request.epoch < this.#options.ringEpoch()) {
      this.#options.work?.onWrongMap();
      this.#respond(from, request, "wrong_epoch", nothing);
      return;
    }
    const isAllowed = this.#options.rights.holds(request);
    if (isAllowed instanceof Promise) {
      isAllowed.then(
        (later) => this.#serve(from, request, later),
        () => this.#respond(from, request, "not_ready", nothing),
      );
    } else {
      this.#serve(from, request, isAllowed);
    }
  }

  #recover(from: NodeId, request: ForwardRequest): void {
    try {
      this.#respond(from, request, "ok", this.#options.answerRecovery(request.payload));
    } catch (error) {
      if (!(error instanceof CodecError)) {
        throw error;
      }
      this.#respond(from, request, "not_ready", nothing);
    }
  }

  #serve(from: NodeId, request: ForwardRequest, isAllowed: boolean): void {
    if (!isAllowed) {
      this.#respond(from, request, "forbidden", nothing);
      return;
    }
    const holding = new Holding(this.#accountOf(from));
    if (request.kind === "write") {
      this.#writeWhenLoaded(from, request, holding);
      return;
    }
    const answered = this.#answer(from, request, holding);
    answered
      .catch((error: unknown) => {
        const isOverload = error instanceof ServiceError && isLimit(error.code);
        this.#respond(from, request, isOverload ? "overloaded" : "not_ready", nothing);
      })
      .finally(() => holding.release());
  }

  /**
   * Returns the memory account of another node. Accounts are never closed, because nodes rarely
   * join or leave the cluster.
   */
  #accountOf(node: NodeId): Account {
    const account = this.#accounts.get(node) ?? this.#options.budget.open(`node ${node}`);
    this.#accounts.set(node, account);
    return account;
  }

  #writeWhenLoaded(from: NodeId, request: ForwardRequest, holding: Holding): void {
    const { shard, payload } = request;
    const loading = readAhead(this.#options.multiRaft, shard, () => commandIn(payload));
    if (loading === null) {
      this.#write(from, request, holding);
    } else if (holding.hold(payload.length) !== null) {
      this.#respond(from, request, "overloaded", nothing);
    } else {
      void loading.then((isLoaded) => {
        holding.release();
        if (isLoaded) {
          this.#write(from, request, new Holding(this.#accountOf(from)));
        } else {
          this.#respond(from, request, "overloaded", nothing);
        }
      });
    }
  }

  #write(from: NodeId, request: ForwardRequest, holding: Holding): void {
    const { shard, payload, trace } = request;
    const examined = this.#examine(request);
    if (examined === null) {
      this.#respond(from, request, "not_ready", nothing);
      return;
    }
    const { envelope, estimate } = examined;
    const ownBytes = payload.length + estimate.storedBytes;
    const shortage = envelope && this.#options.shortageFor(shard, envelope);
    const weight =
      envelope === null ? payload.length : weightOf(envelope.command, payload.length, estimate);
    if (shortage !== null || weight === null || holding.hold(bytesHeldFor(ownBytes)) !== null) {
      estimate.end();
      this.#respond(from, request, "overloaded", Buffer.from(shortage ?? ""));
      return;
    }
    const proposal = { shard, command: payload, weight, span: "server", trace } as const;
    propose(this.#options, proposal, (proposed) => {
      estimate.end();
      holding.release();
      const result = proposed.type === "applied" ? proposed.result.encode() : nothing;
      this.#respond(from, request, statusOf[proposed.type], result);
    });
  }

  /**
   * Returns the envelope of a write, which is null for the meta shard, and its estimate,
   * which the caller must end. Returns null if this node cannot decode the command, which
   * may come from a newer release. Such a command must not enter the log, because every replica
   * must be able to read it.
   */
  #examine(
    request: ForwardRequest,
  ): { envelope: CommandEnvelope | null; estimate: Estimate } | null {
    const { shard, payload } = request;
    try {
      if (shard === metaShard) {
        decodeMetaCommand(payload);
        return { envelope: null, estimate: noEstimate };
      }
      const envelope = decodeCommandEnvelope(payload);
      return { envelope, estimate: this.#options.estimate(shard, envelope.command) };
    } catch {
      return null;
    }
  }

  #answer(from: NodeId, request: ForwardRequest, holding: Holding): Promise<void> {
    switch (request.kind) {
      case "watch":
        return this.#watch(from, request);
      case "choose":
        return this.#choose(from, request);
      default:
        return this.#read(from, request, holding);
    }
  }

  async #choose(from: NodeId, request: ForwardRequest): Promise<void> {
    const { freeKeys, clock } = this.#options;
    const deadlineMs = clock() + request.timeoutMs;
    const choice = await freeKeys.choose(request.shard, request.payload, deadlineMs);
    this.#respond(from, request, choice === null ? "not_leader" : "ok", choice ?? nothing);
  }

  async #read(from: NodeId, request: ForwardRequest, holding: Holding): Promise<void> {
    const { localReads, multiRaft, clock } = this.#options;
    const { query, consistency } = decodeForwardedQuery(request.payload, request.shard);
    const deadlineMs = clock() + request.timeoutMs;
    // Refuse a large answer while many bytes wait for the connection. Raft's messages use the same
    // connection, and the answer would delay them.
    const hold = (bytes: number): ServiceError | null =>
      multiRaft.backlogBytes(from) + bytes > backlogBytesMax ? backlogged : holding.hold(bytes);
    const isHere = localReads.hosts(request.shard);
    const read = isHere
      ? await localReads.read(request.shard, query, consistency, {
          deadlineMs,
          signal: null,
          hold,
        })
      : null;
    if (read === null) {
      this.#respond(from, request, "not_ready", nothing);
    } else {
      this.#respond(from, request, "ok", encodeQueryResult(read.value), read.stalenessMs);
    }
  }

  async #watch(from: NodeId, request: ForwardRequest): Promise<void> {
    const { watches, multiRaft } = this.#options;
    let ownBytes = 0;
    // One change can answer thousands of polls before the first answer reaches the connection.
    const hasRoom = (bytes: number): boolean => {
      const fits = multiRaft.backlogBytes(from) + this.#pollAnswerBytes < backlogBytesMax;
      ownBytes = fits ? bytes : 0;
      this.#pollAnswerBytes += ownBytes;
      return fits;
    };
    const answer = await watches
      .answer(request.shard, request.payload, hasRoom)
      .finally(() => (this.#pollAnswerBytes -= ownBytes));
    if (answer === null) {
      this.#respond(from, request, "not_ready", nothing);
    } else {
      this.#respond(from, request, "ok", answer);
    }
  }

  #respond(
    to: NodeId,
    request: ForwardRequest,
    status: ForwardResponse["status"],
    payload: Uint8Array,
    stalenessMs = 0,
  ): void {
    const { multiRaft, leaders } = this.#options;
    const revision = multiRaft.floor;
    const leader = leaders.leader(request.shard);
    const response = { id: request.id, status, payload, leader, revision };
    multiRaft.respond(to, stalenessMs > 0 ? { ...response, stalenessMs } : response);
  }
}

const nothing = new Uint8Array(0);

const statusOf = {
  applied: "ok",
  not_applied: "not_leader",
  overloaded: "overloaded",
  unknown: "unknown",
} as const satisfies Record<Proposed["type"], ForwardResponse["status"]>;

const backlogged = new ServiceError("overloaded", "too many bytes wait for the connection");

function isLimit(code: ErrorCode): boolean {
  return code === "overloaded" || code === "client_limit";
}

/** Returns the command of a write, or null if this node cannot decode it. */
function commandIn(payload: Uint8Array): Command | null {
  try {
    return decodeCommandEnvelope(payload).command;
  } catch {
    return null;
  }
}
