import { isNamespace } from "../../cluster/sharding/namespaces.ts";
import type { ShardId } from "../../cluster/types.ts";
import type { CommandEnvelope, RequestId } from "../../storage/commands/commands.ts";
import { DamagedRead } from "../../storage/disk/lost-ranges.ts";
import type { KvStateMachine } from "../../storage/machine/kv-state-machine.ts";
import { noEstimate } from "../../storage/machine/stored-bytes.ts";
import type { ServiceError } from "../base/api/errors.ts";
import { type Fault, lockWaitMs, type Shortage } from "./failures.ts";
import type { KeyQueues, QueueVerdict } from "./key-queues.ts";
import { bytesHeldFor, weightOf } from "./routed-write.ts";

interface LocalWritesOptions {
  readonly machine: (shard: ShardId) => KvStateMachine | null;
  readonly queues: Pick<KeyQueues, "enter">;
  /** Returns what the shard lacks to apply a command, or null. */
  readonly shortageFor: (
    shard: ShardId,
    envelope: Omit<CommandEnvelope, "request">,
  ) => Shortage | null;
  /** Returns why a shard takes no change of its data on this node, or null. */
  readonly faultOf: (shard: ShardId) => Fault | null;
  readonly clock: () => number;
}

/** A write that this node is asked to propose, by a client or by another node. */
export interface LocalWrite {
  readonly shard: ShardId;
  readonly envelope: Omit<CommandEnvelope, "request">;
  readonly request: RequestId | null;
  /** Size of the encoded command. */
  readonly bytes: number;
  readonly deadlineMs: number;
  readonly hold: (bytes: number) => ServiceError | null;
  /** Returns whether the client has kept its right to the write while the write has waited. */
  readonly isStillAllowed: () => boolean;
}

/** Says whether a write may be proposed. Only an admitted write can be applied. */
export type WriteAdmission =
  /** `end` must be called when the write was applied, or will not be applied. */
  | { readonly type: "admitted"; readonly weight: number; readonly end: () => void }
  | Extract<QueueVerdict, { type: "locked" }>
  | { readonly type: "forbidden" }
  /** The write needs rows that are damaged on this node. */
  | { readonly type: "damaged" }
  /** `error` is that of `hold`. */
  | { readonly type: "overloaded"; readonly shortage?: Shortage; readonly error?: ServiceError };

const overloaded: WriteAdmission = { type: "overloaded" };

/**
 * Prepares writes for their proposal: reads their rows from a cold disk, waits for locked keys,
 * checks disk space, and reserves memory.
 */
export class LocalWrites {
  readonly #options: LocalWritesOptions;

  constructor(options: LocalWritesOptions) {
    this.#options = options;
  }

  /** Returns why a namespace takes no writes on this node, or null. */
  faultOfNamespace(shard: ShardId): Fault | null {
    return isNamespace(shard) ? this.#options.faultOf(shard) : null;
  }

  /** Returns a promise only if the write has to wait. */
  admit(write: LocalWrite): WriteAdmission | Promise<WriteAdmission> {
    const { machine, clock } = this.#options;
    const loading = machine(write.shard)?.ahead.ofCommand(write.envelope.command) ?? null;
    if (loading === null) {
      return this.#queue(write, false);
    }
    const error = write.hold(write.bytes);
    return error !== null
      ? { type: "overloaded", error }
      : loading.then((isLoaded) =>
          isLoaded && clock() < write.deadlineMs ? this.#queue(write, true) : overloaded,
        );
  }

  #queue(write: LocalWrite, hasWaited: boolean): WriteAdmission | Promise<WriteAdmission> {
    const { queues, clock } = this.#options;
    const { shard, envelope, request, deadlineMs } = write;
    const waitMs = (): number => lockWaitMs(deadlineMs - clock());
    let verdict: QueueVerdict | Promise<QueueVerdict>;
    try {
      verdict = queues.enter(shard, envelope.command, request, waitMs);
    } catch (error) {
      return asDamaged(error);
    }
    if (!(verdict instanceof Promise)) {
      return this.#take(write, verdict, hasWaited);
    }
    const error = hasWaited ? null : write.hold(write.bytes);
    if (error !== null) {
      void verdict.then((late) => late.type === "granted" && late.end());
      return { type: "overloaded", error };
    }
    return verdict.then((late) => this.#take(write, late, true));
  }

  #take(write: LocalWrite, verdict: QueueVerdict, hasWaited: boolean): WriteAdmission {
    if (verdict.type === "locked") {
      return verdict;
    }
    let clearance: WriteAdmission = { type: "forbidden" };
    try {
      clearance =
        hasWaited && !write.isStillAllowed() ? clearance : this.#weigh(write, verdict.end);
      return clearance;
    } catch (error) {
      return asDamaged(error);
    } finally {
      if (clearance.type !== "admitted") {
        verdict.end();
      }
    }
  }

  #weigh({ shard, envelope, bytes, hold }: LocalWrite, leaveQueues: () => void): WriteAdmission {
    const { machine, shortageFor } = this.#options;
    const shortage = shortageFor(shard, envelope);
    if (shortage !== null) {
      return { type: "overloaded", shortage };
    }
    const estimate = machine(shard)?.storedBytes.estimate(envelope.command) ?? noEstimate;
    const weight = weightOf(envelope.command, bytes, estimate);
    const error = weight === null ? null : hold(bytesHeldFor(bytes + estimate.storedBytes));
    if (weight === null || error !== null) {
      estimate.end();
      return error === null ? overloaded : { type: "overloaded", error };
    }
    const end = (): void => {
      estimate.end();
      leaveQueues();
    };
    return { type: "admitted", weight, end };
  }
}

/** Returns the refusal of a write that needs damaged rows. Throws any other error again. */
function asDamaged(error: unknown): WriteAdmission {
  if (error instanceof DamagedRead) {
    return { type: "damaged" };
  }
  throw error;
}
