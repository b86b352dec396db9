import type { AppliedResult } from "../../cluster/multiraft/interfaces/state-machine.ts";
import type { NodeId, ShardId } from "../../cluster/types.ts";
import { decodeQueryResult } from "../../storage/commands/query-codec.ts";
import { latin1Of } from "../../storage/disk/key-ranges.ts";
import type { RequestContext } from "../base/api/service.ts";
import { type ClientRights, rightLost } from "./client-rights.ts";
import { writeRefused } from "./damage.ts";
import { disksHang, homeInReason, outcomeUnknown, overloadOf, tooMuchQueued } from "./failures.ts";
import type { Forwarder } from "./forwarder.ts";
import type { FreeKeys } from "./free-keys.ts";
import type { LeaderTable } from "./leader-table.ts";
import type { LocalRead } from "./local-reads.ts";
import type { WriteAdmission, LocalWrites } from "./local-writes.ts";
import { propose, type ProposeOptions } from "./propose.ts";
import { backlogBytesMax, type RoutedWrite } from "./routed-write.ts";

/** The dependencies of attempts. */
export interface AttemptSenderOptions extends ProposeOptions {
  readonly nodeId: NodeId;
  readonly forwarder: Forwarder;
  readonly leaders: LeaderTable;
  readonly freeKeys: FreeKeys;
  readonly rights: ClientRights;
  /** Returns the epoch of the current cluster map. */
  readonly epoch: () => number;
  readonly localWrites: LocalWrites;
}

/**
 * The outcome of one attempt:
 *
 * - `done`: the shard has answered.
 * - `retry`: the request was not applied. `leader` is the leader that the asked node knows.
 * - `locked`: the request was not applied, because a transaction has locked one of its keys.
 * - `uncertain`: the request may have been applied, so it may only be repeated with the same
 *   request id.
 */
export type AttemptOutcome<T> =
  | { readonly type: "done"; readonly value: T; readonly servedBy: NodeId }
  | { readonly type: "retry"; readonly leader: NodeId | null }
  | { readonly type: "locked"; readonly home: ShardId | null }
  | { readonly type: "uncertain" };

/** The state of one request over all its attempts. */
export interface RoutedRequest {
  /** The shard of the current attempt. */
  shard: ShardId;
  /** The name that decides the shard. Null if the request is for one particular shard. */
  readonly routingKey: Uint8Array | null;
  readonly context: RequestContext;
  /** Whether an earlier attempt may have been applied. */
  isUncertain: boolean;
  /** False for a read that waits for any replica of a shard that is halted or lacks a majority. */
  needsMajority: boolean;
  /** Whether the request is sent again after it has met a locked key. */
  readonly waits: boolean;
  /** The pauses for an arc move so far, and the time at which the request gives up. */
  move: { tries: number; readonly endMs: number } | null;
}

/** Returns a request that has made no attempt yet. */
export function routedTo(
  shard: ShardId,
  routingKey: Uint8Array | null,
  context: RequestContext,
  waits = true,
): RoutedRequest {
  return { shard, routingKey, context, isUncertain: false, needsMajority: true, waits, move: null };
}

/**
 * Minimum time to wait for the answer of another node. Usually an attempt waits for half of the
 * request's remaining time, so that the other half remains for another attempt.
 */
const attemptMs = 1000;
/**
 * A write can wait for a sync of the leader, and then for two of a follower. It is not repeated
 * before this many have passed, because the copy would wait as long again.
 */
const attemptSyncs = 4;

/** Sends a request once: to the replica on this node, or to another node. */
export class AttemptSender {
  readonly #options: AttemptSenderOptions;

  constructor(options: AttemptSenderOptions) {
    this.#options = options;
  }

  /** Sends a write to the given node, which may be this one. */
  write(
    routed: RoutedRequest,
    to: NodeId,
    write: RoutedWrite,
  ): Promise<AttemptOutcome<AppliedResult>> | AttemptOutcome<never> {
    const stalled = this.#unlessDisksWork(routed);
    if (stalled !== null) {
      return stalled;
    }
    if (to !== this.#options.nodeId) {
      return this.#forwardWrite(routed, to, write.forwardedBytes(routed.shard));
    }
    const { localWrites, rights } = this.#options;
    const { shard, context } = routed;
    const isStillAllowed = (): boolean => rights.allows(context.principal, write.envelope.command);
    if (!isStillAllowed()) {
      return this.#refused(routed, rightLost());
    }
    const replica = this.#options.multiRaft.replica(shard);
    if (replica !== null && replica.halt !== null) {
      return retryAnywhere;
    }
    if (replica?.state.isTorn === true) {
      return this.#damaged(routed);
    }
    const bytes = write.localBytes(shard);
    const { envelope, request } = write;
    const { deadlineMs, hold } = context;
    const local = {
      shard,
      envelope,
      request,
      bytes: bytes.length,
      deadlineMs,
      hold,
      isStillAllowed,
    };
    const clearance = localWrites.admit(local);
    return clearance instanceof Promise
      ? clearance.then((late) => this.#writeHere(routed, bytes, late))
      : this.#writeHere(routed, bytes, clearance);
  }

  #writeHere(
    routed: RoutedRequest,
    bytes: Uint8Array,
    clearance: WriteAdmission,
  ): Promise<AttemptOutcome<AppliedResult>> | AttemptOutcome<never> {
    switch (clearance.type) {
      case "admitted":
        return this.#propose(routed, bytes, clearance.weight, clearance.end);
      case "locked":
        return clearance;
      case "damaged":
        return this.#damaged(routed);
      case "forbidden":
        return this.#refused(routed, rightLost());
      case "overloaded": {
        const { error, shortage = "" } = clearance;
        return this.#refused(routed, error ?? overloadOf(routed.shard, shortage));
      }
    }
  }

  /** Refuses a write that would wait for hanging disks, and so get an unknown outcome. */
  #unlessDisksWork(routed: RoutedRequest): AttemptOutcome<never> | null {
    const hanging = this.#options.majorities.hangingDisks(routed.shard);
    return hanging.length === 0 ? null : this.#refused(routed, disksHang(routed.shard, hanging));
  }

  /** A damaged leader hands over to another voter, if there is one. */
  #damaged(routed: RoutedRequest): AttemptOutcome<never> {
    const { shard } = routed;
    return this.#options.multiRaft.replica(shard)?.hasOtherVoters === false
      ? this.#refused(routed, writeRefused(shard))
      : retryAnywhere;
  }

  /** Sends an encoded command without a request id to the given node, which may be this one. */
  writeBytes(
    routed: RoutedRequest,
    to: NodeId,
    bytes: Uint8Array,
  ): Promise<AttemptOutcome<AppliedResult>> {
    const stalled = this.#unlessDisksWork(routed);
    if (stalled !== null) {
      return Promise.resolve(stalled);
    }
    if (to !== this.#options.nodeId) {
      return this.#forwardWrite(routed, to, bytes);
    }
    const fault = this.#options.localWrites.faultOfNamespace(routed.shard);
    return fault !== null
      ? Promise.resolve(this.#refused(routed, overloadOf(routed.shard, fault)))
      : this.#propose(routed, bytes, bytes.length, () => {});
  }

  #propose(
    routed: RoutedRequest,
    bytes: Uint8Array,
    weight: number,
    end: () => void,
  ): Promise<AttemptOutcome<AppliedResult>> {
    const { nodeId, clock, majorities, leaders, multiRaft } = this.#options;
    const { shard, context } = routed;
    const startedMs = clock();
    return new Promise((resolve, reject) => {
      const unknown = (): void =>
        reject(outcomeUnknown(shard, leaders.leader(shard), multiRaft.replica(shard)?.halt));
      const timer = majorities.limit(shard, context.deadlineMs - startedMs, unknown);
      const command = {
        shard,
        command: bytes,
        weight,
        span: "internal",
        trace: context.trace,
      } as const;
      propose(this.#options, command, (proposed) => {
        end();
        timer.cancel();
        context.timings.add("raft", startedMs, clock());
        switch (proposed.type) {
          case "applied":
            resolve({ type: "done", value: proposed.result, servedBy: nodeId });
            return;
          case "not_applied":
            resolve(retryAnywhere);
            return;
          case "unknown":
            unknown();
            return;
          case "overloaded":
            // An earlier attempt on another node may still be applied, so the outcome is not
            // "refused".
            if (routed.isUncertain) {
              resolve({ type: "uncertain" });
            } else {
              reject(tooMuchQueued(shard));
            }
        }
      });
    });
  }

  /** Sends an encoded read to another node. */
  async read(
    routed: RoutedRequest,
    to: NodeId,
    payload: Uint8Array,
  ): Promise<AttemptOutcome<LocalRead>> {
    const attempt = await this.readBytes(routed, to, payload);
    return attempt.type === "done"
      ? { type: "done", value: decodeRead(routed, attempt), servedBy: to }
      : attempt;
  }

  /** Like `read`, but neither decodes the answer nor reserves memory for it. */
  async readBytes(
    routed: RoutedRequest,
    to: NodeId,
    payload: Uint8Array,
  ): Promise<AttemptOutcome<Uint8Array> & { readonly stalenessMs?: number | undefined }> {
    const attempt = await this.#forward(routed, to, "read", payload);
    // Repeat the read even if its outcome is unknown, because a read changes nothing.
    return attempt.type === "uncertain" ? retryAnywhere : attempt;
  }

  /** Asks the given node, which may be this one, for the next keys of a queue; see `FreeKeys`. */
  async chooseKeys(
    routed: RoutedRequest,
    to: NodeId,
    prefix: Uint8Array,
    count: number,
  ): Promise<AttemptOutcome<Uint8Array>> {
    const { nodeId, freeKeys } = this.#options;
    if (to !== nodeId) {
      const attempt = await this.#forward(
        routed,
        to,
        "choose",
        prefix,
        count > 1 ? count : undefined,
      );
      return attempt.type === "uncertain" ? retryAnywhere : attempt;
    }
    const value = await freeKeys.choose(routed.shard, prefix, routed.context.deadlineMs, count);
    return value === null ? retryAnywhere : { type: "done", value, servedBy: nodeId };
  }

  async #forwardWrite(
    routed: RoutedRequest,
    to: NodeId,
    bytes: Uint8Array,
  ): Promise<AttemptOutcome<AppliedResult>> {
    const { leaders, majorities } = this.#options;
    const { shard } = routed;
    if (to === leaders.leader(shard) ? leaders.halt(shard) !== null : majorities.isLost(shard)) {
      // That node would refuse the write. But if it answered late, the outcome would be unknown.
      return retryAnywhere;
    }
    const attempt = await this.#forward(routed, to, "write", bytes);
    return attempt.type === "done"
      ? { ...attempt, value: { encode: () => attempt.value } }
      : attempt;
  }

  async #forward(
    routed: RoutedRequest,
    to: NodeId,
    kind: "read" | "write" | "choose",
    payload: Uint8Array,
    count?: number,
  ): Promise<AttemptOutcome<Uint8Array> & { readonly stalenessMs?: number | undefined }> {
    const { forwarder, multiRaft, majorities, clock, work, tracing } = this.#options;
    const { shard, context } = routed;
    const startedMs = clock();
    const leftMs = Math.ceil(context.deadlineMs - startedMs);
    if (leftMs <= 0) {
      return retryAnywhere;
    }
    if (
      payload.length > backlogBytesMax / 8 &&
      multiRaft.forwarding.backlogBytes(to) > backlogBytesMax
    ) {
      return this.#refused(routed);
    }
    const span = tracing?.begin("forward", "client", context.trace) ?? null;
    span?.set({ shard, peer: to });
    const trace = span?.traceparent ?? context.trace;
    const syncMs =
      kind === "write" ? multiRaft.peers.majoritySyncMs(to, majorities.votersOf(shard)) : 0;
    const timeoutMs = Math.min(leftMs, Math.max(attemptMs, leftMs / 2, attemptSyncs * syncMs));
    const epoch = this.#options.epoch();
    const client = this.#options.rights.describe(context.principal);
    const call = { shard, kind, epoch, payload, timeoutMs, trace, client };
    const outcome = await forwarder.call(
      to,
      count === undefined ? call : { ...call, count },
      routed.needsMajority,
    );
    const result = outcome.type === "lost" ? outcome.reason : outcome.response.status;
    context.timings.add("forward", startedMs, clock());
    work?.onForward(to, result);
    span?.end(result === "ok" ? null : result);
    if (outcome.type === "lost") {
      return { type: "uncertain" };
    }
    const { response } = outcome;
    switch (response.status) {
      case "ok":
        return {
          type: "done",
          value: response.payload,
          servedBy: to,
          stalenessMs: response.stalenessMs,
        };
      case "unknown":
        return { type: "uncertain" };
      case "overloaded": {
        const reason = latin1Of(response.payload);
        const home = homeInReason(reason);
        return home === undefined
          ? this.#refused(routed, overloadOf(shard, reason))
          : { type: "locked", home };
      }
      case "forbidden":
        return this.#refused(routed, rightLost());
      case "not_leader":
      case "wrong_epoch":
      case "not_ready":
        return { type: "retry", leader: response.leader };
    }
  }

  /** Throws `refusal`. But if an earlier attempt may have been applied, returns `uncertain`. */
  #refused(routed: RoutedRequest, refusal = tooMuchQueued(routed.shard)): AttemptOutcome<never> {
    if (routed.isUncertain) {
      return { type: "uncertain" };
    }
    throw refusal;
  }
}

/** Another node's answer to a read. */
export interface EncodedRead {
  readonly value: Uint8Array;
  readonly stalenessMs?: number | undefined;
}

/** Reserves memory for an answer, and decodes it. Throws if the request gets no more memory. */
export function decodeRead(
  { context }: RoutedRequest,
  { value, stalenessMs = 0 }: EncodedRead,
): LocalRead {
  const refusal = context.hold(value.length);
  if (refusal !== null) {
    throw refusal;
  }
  return { value: decodeQueryResult(value), stalenessMs };
}

/** The outcome of an attempt that was not applied and found no leader. */
export const retryAnywhere: AttemptOutcome<never> = { type: "retry", leader: null };
