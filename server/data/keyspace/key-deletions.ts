import type { Fence, IdempotencyKey } from "../../../storage/commands/commands.ts";
import { errorForClient, ServiceError } from "../../base/api/errors.ts";
import { isOfEarlierRequest } from "../../base/api/writes.ts";
import { Semaphore } from "../../base/runtime/semaphore.ts";
import type { Call } from "./call.ts";
import { isUnknown } from "./deletion-log.ts";
import type { Gatekeeper } from "./gatekeeper.ts";
import type { CommandSender } from "./joint-command.ts";
import { groupsOf, servedOf } from "./joint-writes.ts";
import { successOf } from "./results.ts";

/** The outcome of deleting some keys. */
export interface KeysDeleted {
  /** Number of keys that have certainly been deleted, also by an earlier attempt. */
  readonly deleted: number;
  readonly errors: readonly ServiceError[];
  /** The lowest key with an error. */
  readonly firstFailed: Uint8Array | null;
}

/** Maximum number of commands at the same time. Each may have to read a large value. */
const commandsMax = 50;

/**
 * Deletes the keys that a deletion by prefix has found. Those of a shard share a few commands. If a
 * leader refuses one, for example because its values are large, its keys follow in smaller ones.
 */
export class KeyDeletions {
  readonly #gatekeeper: Gatekeeper;
  readonly #call: Call;
  readonly #fence: Fence | null;
  readonly #onDeleted: (count: number, isExact: boolean) => void;
  readonly #slots = new Semaphore(commandsMax);
  #hasAnswer = false;

  /** @param onDeleted gets the number of keys that each `run` has deleted by itself */
  constructor(
    gatekeeper: Gatekeeper,
    call: Call,
    fence: Fence | null,
    onDeleted: (count: number, isExact: boolean) => void,
  ) {
    this.#gatekeeper = gatekeeper;
    this.#call = call;
    this.#fence = fence;
    this.#onDeleted = onDeleted;
  }

  /**
   * Deletes keys at the same time. Without an Idempotency-Key, the request can end with a cursor.
   * So it begins no more commands after half of its time, and its answer arrives in time.
   */
  async run(keys: readonly Uint8Array[], idempotency: IdempotencyKey | null): Promise<KeysDeleted> {
    const fence = this.#fence;
    const writes = keys.map((key) => ({
      command: { type: "delete", key, condition: null, fence, wantPrevious: false } as const,
      idempotency,
    }));
    const dispatch = this.#dispatcher(idempotency === null);
    const errors: ServiceError[] = [];
    let firstFailed: Uint8Array | null = null;
    let deleted = 0;
    /** The keys that an earlier request has deleted. */
    let earlier = 0;
    const runs = groupsOf(this.#gatekeeper.map, writes).map(async (group) => {
      await this.#gatekeeper.bulk.begin(group.writes.length, this.#call.leftMs);
      const sent = this.#gatekeeper.executeTogether(group.writes, this.#call.step(), dispatch);
      const answers = await Promise.allSettled(sent);
      answers.forEach((answer, at) => {
        try {
          const served = this.#call.saw(servedOf(answer));
          const { result } = successOf("delete", served).value;
          deleted += Number(result.deleted);
          // If in doubt, count a key twice, because the audit log must not miss it.
          earlier += Number(result.deleted && isOfEarlierRequest(served, idempotency));
        } catch (error) {
          errors.push(errorForClient(error));
          firstFailed = lowerOf(firstFailed, group.writes[at]?.command.key ?? null);
        }
      });
    });
    await Promise.all(runs);
    this.#onDeleted(deleted - earlier, !errors.some(isUnknown));
    return { deleted, errors, firstFailed };
  }

  /**
   * Gives each command a deadline of its own, and counts its memory only while it runs. None begins
   * after the client has gone, because it may have finished elsewhere and written new keys.
   */
  #dispatcher(mayEndEarly: boolean): CommandSender {
    const call = this.#call;
    return (send, context) =>
      this.#slots.run(async () => {
        if (!call.isOpen) {
          throw new ServiceError("overloaded", "the client of the deletion has gone");
        }
        if (mayEndEarly && this.#hasAnswer && call.leftMs < call.timeoutMs / 2) {
          throw new ServiceError("overloaded", "the deletion has used up its time");
        }
        const { hold, release } = call.part();
        const { deadlineMs } = call.step();
        const answer = await send({ ...context, deadlineMs, signal: null, hold }).finally(release);
        this.#hasAnswer = true;
        return answer;
      });
  }
}

function lowerOf(one: Uint8Array | null, other: Uint8Array | null): Uint8Array | null {
  return one === null || (other !== null && Buffer.compare(other, one) < 0) ? other : one;
}
