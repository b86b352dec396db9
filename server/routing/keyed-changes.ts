import type { AccessCommand, AccessOutcome } from "../../storage/access/access.ts";
import { decodeAccessOutcome } from "../../storage/access/access-codec.ts";
import { metaShard } from "../../cluster/types.ts";
import {
  decodeKeyedOutcome,
  decodeMetaOutcome,
  type KeyedMetaCommand,
} from "../../storage/commands/meta-commands.ts";
import { idempotencyMismatch, ServiceError } from "../base/api/errors.ts";
import type { KeyedChange, MapChangeCommand, MetaDecision } from "../base/api/meta-changes.ts";

type Execute = (command: KeyedMetaCommand, onLostAnswer?: () => void) => Promise<Uint8Array>;
type Identity = Pick<KeyedMetaCommand, "resource" | "idempotency">;

/** Sends the commands of a `KeyedChange` to the meta shard. */
export class KeyedMetaChange implements KeyedChange {
  readonly #execute: Execute;
  readonly #identity: Identity;
  /** The note of an earlier attempt, once it is known. */
  #note: Uint8Array | null = null;

  constructor(execute: Execute, identity: Identity) {
    this.#execute = execute;
    this.#identity = identity;
  }

  step(name: string): KeyedChange {
    const { resource, idempotency } = this.#identity;
    const own = { ...idempotency, key: `${idempotency.key}\n${name}` };
    return new KeyedMetaChange(this.#execute, { resource, idempotency: own });
  }

  async recall(): Promise<string | null> {
    if (this.#note === null) {
      await this.#send(null, null).catch(asQuestion);
    }
    return this.#text;
  }

  async keep(note: string): Promise<string> {
    await this.#send(null, note);
    return this.#text ?? note;
  }

  async propose(command: MapChangeCommand, note: string): Promise<MetaDecision> {
    const doubt: { followsLostAnswer?: true } = {};
    const outcome = await this.#send(command, note, () => (doubt.followsLostAnswer = true));
    const stale = { type: "stale", epoch: command.ifEpoch ?? 0 } as const;
    return { ...(this.#note === null ? decodeMetaOutcome(outcome) : stale), ...doubt };
  }

  async changeAccess(command: AccessCommand): Promise<AccessOutcome> {
    return decodeAccessOutcome(await this.#send(command, null));
  }

  get #text(): string | null {
    return this.#note && Buffer.from(this.#note).toString();
  }

  /** Resolves to the encoded result of the command, or to the note of an earlier attempt. */
  async #send(
    command: KeyedMetaCommand["command"],
    text: string | null,
    onLostAnswer?: () => void,
  ): Promise<Uint8Array> {
    const note = text === null ? null : Buffer.from(text);
    const keyed = { type: "keyed", ...this.#identity, command, note } as const;
    const result = decodeKeyedOutcome(await this.#execute(keyed, onLostAnswer));
    if (result.type === "mismatch") {
      throw idempotencyMismatch(metaShard);
    }
    if (result.type === "refused") {
      const detail = "shard 0 has no more space for answers to this client; nothing was done";
      const { retryAfterMs } = result;
      throw new ServiceError("too_many_idempotency_keys", detail, { retryAfterMs });
    }
    if (result.type === "first") {
      return result.outcome;
    }
    this.#note = result.note;
    return result.note;
  }
}

/** Rethrows the error of a mere look-up, which changes nothing even if it got no answer. */
function asQuestion(cause: unknown): never {
  if (cause instanceof ServiceError && cause.code === "outcome_unknown") {
    const detail = "shard 0 has not answered in time; nothing was done";
    throw new ServiceError("no_leader", detail, { ...cause.options, applied: "no", cause });
  }
  throw cause;
}
