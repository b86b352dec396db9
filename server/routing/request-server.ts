import type {
  ForwardRequest,
  ForwardResponse,
} from "../../cluster/multiraft/interfaces/transport.ts";
import { isNamespace } from "../../cluster/sharding/namespaces.ts";
import { metaShard, type NodeId, type ShardId } from "../../cluster/types.ts";
import { decodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import { decodeMetaCommand } from "../../storage/commands/meta-commands.ts";
import { encodeQueryResult } from "../../storage/commands/query-codec.ts";
import { ServiceError } from "../base/api/errors.ts";
import { type Account, type Budget, Holding } from "../base/budget/budget.ts";
import { lockedReason, reasonOf } from "./failures.ts";
import { decodeForwardedQuery } from "./forwarded-query.ts";
import { propose, type ProposalResult, type ProposeOptions } from "./propose.ts";
import type { ClientRights } from "./client-rights.ts";
import type { LeaderTable } from "./leader-table.ts";
import type { FreeKeys } from "./free-keys.ts";
import type { LocalReads } from "./local-reads.ts";
import type { WriteAdmission, LocalWrites } from "./local-writes.ts";
import type { PeerCalls } from "./peer-calls.ts";
import { encodeRoll, isRollCall } from "./lost-polls.ts";
import { backlogBytesMax, bytesHeldFor } from "./routed-write.ts";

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

/** The replicas of namespaces on this node. Routing does not know their commands and queries. */
export interface NamespaceAnswerer {
  /** Throws if this node cannot decode a command. */
  check(command: Uint8Array): void;
  /** Resolves to null if this node cannot answer the query. */
  answer(request: ForwardRequest): Promise<Uint8Array | null>;
}

interface RequestServerOptions extends ProposeOptions {
  readonly localReads: LocalReads;
  readonly freeKeys: FreeKeys;
  readonly rights: ClientRights;
  readonly localWrites: LocalWrites;
  readonly budget: Budget;
  readonly leaders: LeaderTable;
  readonly watches: PollAnswerer;
  readonly namespaces: NamespaceAnswerer;
  readonly peers: Pick<PeerCalls, "reply">;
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
  /** The request ids of each node's polls that have no answer yet. */
  readonly #polls = new Map<NodeId, Set<number>>();

  constructor(options: RequestServerOptions) {
    this.#options = options;
  }

  onRequest(from: NodeId, request: ForwardRequest): void {
    if (request.kind === "trace") {
      this.#options.tracing?.noted(request);
      return;
    }
    const reply = this.#options.peers.reply(from, request);
    if (reply instanceof Promise) {
      return void reply.then((later) => this.#reply(from, request, later));
    }
    if (reply !== undefined) {
      return this.#reply(from, request, reply);
    }
    const isAllowed = this.#options.rights.holds(request);
    if (isAllowed === null) {
      this.#respond(from, request, "not_ready", nothing);
    } else {
      this.#serve(from, request, isAllowed);
    }
  }

  #reply(to: NodeId, request: ForwardRequest, answer: Uint8Array | null): void {
    this.#respond(to, request, answer === null ? "not_ready" : "ok", answer ?? nothing);
  }

  #serve(from: NodeId, request: ForwardRequest, isAllowed: boolean): void {
    if (!isAllowed) {
      this.#respond(from, request, "forbidden", nothing);
      return;
    }
    const holding = new Holding(this.#accountOf(from));
    const namespaces = isNamespace(request.shard) ? this.#options.namespaces : null;
    if (request.kind === "write") {
      this.#write(from, request, holding, request.shard === metaShard ? metaCheck : namespaces);
      return;
    }
    (namespaces === null ? this.#answer(from, request, holding) : this.#askNamespace(from, request))
      .catch((error: unknown) => {
        const reason = reasonOf(error);
        const status = reason === null ? "not_ready" : "overloaded";
        this.#respond(from, request, status, Buffer.from(reason ?? ""));
      })
      .finally(() => holding.release());
  }

  /** Returns the memory account of another node. It is never closed: nodes rarely change. */
  #accountOf(node: NodeId): Account {
    const account = this.#accounts.get(node) ?? this.#options.budget.open(`node ${node}`);
    this.#accounts.set(node, account);
    return account;
  }

  #write(from: NodeId, request: ForwardRequest, holding: Holding, opaque: Opaque | null): void {
    const go = (clearance: WriteAdmission | null): void => {
      if (clearance?.type === "admitted") {
        return this.#propose(from, request, holding, clearance);
      }
      holding.release();
      if (clearance === null || clearance.type === "damaged") {
        return this.#respond(from, request, "not_ready", nothing);
      }
      if (clearance.type === "forbidden") {
        return this.#respond(from, request, "forbidden", nothing);
      }
      const reason =
        clearance.type === "locked"
          ? lockedReason(clearance.home)
          : (clearance.shortage ?? reasonOf(clearance.error) ?? "");
      this.#respond(from, request, "overloaded", Buffer.from(reason));
    };
    const clearance = this.#admit(request, holding, opaque);
    if (clearance instanceof Promise) {
      void clearance.then(go, () => go(null));
    } else {
      go(clearance);
    }
  }

  /**
   * Returns null if this node cannot decode the command, which may come from a newer release. Such
   * a command must not enter the log, because every replica must be able to read it.
   */
  #admit(
    request: ForwardRequest,
    holding: Holding,
    opaque: Opaque | null,
  ): WriteAdmission | Promise<WriteAdmission> | null {
    const { localWrites, rights, clock } = this.#options;
    const { shard, payload } = request;
    try {
      if (opaque !== null) {
        opaque.check(payload);
        const shortage = localWrites.faultOfNamespace(shard);
        if (shortage !== null) {
          return { type: "overloaded", shortage };
        }
        const error = holding.hold(bytesHeldFor(payload.length));
        return error === null
          ? { type: "admitted", weight: payload.length, end: () => {} }
          : { type: "overloaded", error };
      }
      const envelope = decodeCommandEnvelope(payload);
      return localWrites.admit({
        shard,
        envelope,
        request: envelope.request,
        bytes: payload.length,
        deadlineMs: clock() + request.timeoutMs,
        hold: (bytes) => holding.hold(bytes),
        isStillAllowed: () => rights.holds(request) === true,
      });
    } catch {
      return null;
    }
  }

  #propose(
    from: NodeId,
    request: ForwardRequest,
    holding: Holding,
    { weight, end }: Extract<WriteAdmission, { type: "admitted" }>,
  ): void {
    const { shard, payload, trace } = request;
    const proposal = { shard, command: payload, weight, span: "server", trace } as const;
    propose(this.#options, proposal, (proposed) => {
      end();
      holding.release();
      const result = proposed.type === "applied" ? proposed.result.encode() : nothing;
      this.#respond(from, request, statusOf[proposed.type], result);
    });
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

  async #askNamespace(from: NodeId, request: ForwardRequest): Promise<void> {
    const { namespaces, multiRaft } = this.#options;
    const answer = await namespaces.answer(request);
    // The sender asks again when fewer bytes wait for the connection.
    const fits =
      answer !== null && multiRaft.forwarding.backlogBytes(from) + answer.length <= backlogBytesMax;
    this.#reply(from, request, fits ? answer : null);
  }

  async #choose(from: NodeId, request: ForwardRequest): Promise<void> {
    const { freeKeys, clock } = this.#options;
    const deadlineMs = clock() + request.timeoutMs;
    const choice = await freeKeys.choose(request.shard, request.payload, deadlineMs, request.count);
    this.#respond(from, request, choice === null ? "not_leader" : "ok", choice ?? nothing);
  }

  async #read(from: NodeId, request: ForwardRequest, holding: Holding): Promise<void> {
    const { localReads, multiRaft, clock } = this.#options;
    const { query, consistency } = decodeForwardedQuery(request.payload, request.shard);
    const deadlineMs = clock() + request.timeoutMs;
    // Refuse a large answer while many bytes wait for the connection. Raft's messages use the same
    // connection, and the answer would delay them.
    const hold = (bytes: number): ServiceError | null =>
      multiRaft.forwarding.backlogBytes(from) + bytes > backlogBytesMax
        ? backlogged
        : holding.hold(bytes);
    // A recovery also asks survivors that the map no longer wants.
    const isOfRecovery =
      (query.type === "restore_progress" || query.type === "restore_gate") &&
      consistency.type === "stale";
    const isHere =
      isOfRecovery ||
      localReads.hosts(request.shard) ||
      localReads.isLastResort(request.shard, consistency);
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
    const polls = this.#polls.get(from) ?? new Set();
    if (isRollCall(request)) {
      return this.#reply(from, request, encodeRoll(polls));
    }
    this.#polls.set(from, polls.add(request.id));
    let ownBytes = 0;
    // One change can answer thousands of polls before the first answer reaches the connection.
    const hasRoom = (bytes: number): boolean => {
      const fits =
        multiRaft.forwarding.backlogBytes(from) + this.#pollAnswerBytes < backlogBytesMax;
      ownBytes = fits ? bytes : 0;
      this.#pollAnswerBytes += ownBytes;
      return fits;
    };
    try {
      this.#reply(from, request, await watches.answer(request.shard, request.payload, hasRoom));
    } finally {
      this.#pollAnswerBytes -= ownBytes;
      polls.delete(request.id);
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
    multiRaft.forwarding.respond(to, stalenessMs > 0 ? { ...response, stalenessMs } : response);
  }
}

/** A kind of shard whose commands are only checked. Those of data shards also wait for keys. */
type Opaque = Pick<NamespaceAnswerer, "check">;

const metaCheck: Opaque = { check: decodeMetaCommand };
const nothing = new Uint8Array(0);

const statusOf = {
  applied: "ok",
  not_applied: "not_leader",
  overloaded: "overloaded",
  unknown: "unknown",
} as const satisfies Record<ProposalResult["type"], ForwardResponse["status"]>;

const backlogged = new ServiceError("overloaded", "too many bytes wait for the connection");
