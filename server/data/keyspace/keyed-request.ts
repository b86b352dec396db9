import { hash } from "node:crypto";
import type { IdempotencyKey } from "../../../storage/commands/commands.ts";
import { untilSuccess } from "../../../storage/retries/until-success.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { Call } from "./call.ts";
import type { Gatekeeper } from "./gatekeeper.ts";
import { successOf } from "./results.ts";

/** The answer to a request, and whether an earlier attempt has given it. */
export interface KeptAnswer<T> {
  readonly answer: T;
  readonly replayed: boolean;
}

/**
 * A request with an Idempotency-Key that needs several commands. Each of its changes has a key from
 * `untilSuccess`, which the shard of the change keeps with it. So a repetition completes the
 * request, and makes no change twice.
 */
export class KeyedRequest {
  readonly idempotency: IdempotencyKey;
  readonly #gatekeeper: Gatekeeper;
  readonly #call: Call;

  constructor(gatekeeper: Gatekeeper, idempotency: IdempotencyKey, call: Call) {
    this.idempotency = idempotency;
    this.#gatekeeper = gatekeeper;
    this.#call = call;
  }

  /** The key for the attempts to change one resource. At most one of them succeeds. */
  get attempts(): IdempotencyKey {
    return untilSuccess(this.idempotency);
  }

  /** Returns a part of this request, whose changes count separately. */
  part(name: string): KeyedRequest {
    // No client can send a key with a line break.
    return this.#with({ key: `${this.idempotency.key}\n${name}` });
  }

  /** Adds the digest of a body that the fingerprint lacks. */
  withContent(sha256: string): KeyedRequest {
    const whole = hash("sha256", this.idempotency.fingerprint + sha256, "base64url");
    return this.#with({ fingerprint: whole.slice(0, 22) });
  }

  /** Resolves to whether one of the `attempts` on a resource has succeeded. */
  async hasSucceeded(resource: Uint8Array): Promise<boolean> {
    return (await this.#keep(resource, null, this.attempts)).result.type !== "choice";
  }

  /**
   * Runs `work` unless an earlier attempt has finished it. This also covers work that has found
   * nothing to do. Its answer must be small, and JSON must preserve it.
   */
  async answerOnce<T>(resource: Uint8Array, work: () => Promise<T>): Promise<KeptAnswer<T>> {
    const { idempotency } = this.part("answer");
    const first = async (own: readonly Uint8Array[] | null): Promise<KeptAnswer<T> | null> => {
      const { result, replayed } = await this.#keep(resource, own, idempotency);
      const [kept] = result.type === "choice" ? (result.choice ?? []) : [];
      return kept ? { answer: JSON.parse(Buffer.from(kept).toString()) as T, replayed } : null;
    };
    const earlier = await first(null);
    if (earlier !== null) {
      return earlier;
    }
    const answer = await work();
    const kept = await first([Buffer.from(JSON.stringify(answer))]).catch((error: unknown) => {
      // The work is done, and the client must learn that. Its changes have keys of their own.
      return error instanceof ServiceError ? null : Promise.reject(error);
    });
    return kept ?? { answer, replayed: false };
  }

  #with(changes: Partial<IdempotencyKey>): KeyedRequest {
    return new KeyedRequest(this.#gatekeeper, { ...this.idempotency, ...changes }, this.#call);
  }

  /** Resolves to the kept outcome of any command with this key, or to that of the choice. */
  async #keep(prefix: Uint8Array, choice: readonly Uint8Array[] | null, key: IdempotencyKey) {
    const command = { type: "keep_choice", prefix, choice } as const;
    const served = await this.#gatekeeper.execute(command, this.#call.step(), key);
    successOf("keep_choice", served);
    return served.value;
  }
}
