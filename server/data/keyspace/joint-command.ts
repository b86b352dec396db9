import { assert } from "../../../cluster/assert.ts";
import { isBatched } from "../../../storage/commands/batch-command.ts";
import type {
  BatchedWrite,
  Command,
  CommandOutcome,
  IdempotencyKey,
} from "../../../storage/commands/commands.ts";
import type { RequestContext, Served } from "../../base/api/service.ts";
import { mayPassAlone } from "../../routing/failures.ts";
import type { Router } from "../../routing/router.ts";

/** A command that succeeds or fails by itself, with the key that makes its retries safe. */
export interface IndependentWrite {
  readonly command: Command;
  readonly idempotency: IdempotencyKey | null;
  /** Set if the write belongs to another call than its neighbours. */
  readonly context?: RequestContext;
}

type Answer = Served<CommandOutcome>;

interface Gathered extends BatchedWrite {
  readonly context: RequestContext;
  readonly resolve: (answer: Answer | Promise<Answer>) => void;
  readonly reject: (error: unknown) => void;
}

/** Stands in for the router. It gathers writes of one shard and client, and sends them together. */
export class JointCommand {
  readonly #router: Pick<Router, "execute">;
  readonly #writes: Gathered[] = [];
  #isSent = false;

  constructor(router: Pick<Router, "execute">) {
    this.#router = router;
  }

  /** Adds a write. The promise settles after `send`. A later write is sent by itself. */
  readonly execute: Router["execute"] = (routingKey, command, context, idempotency) => {
    if (this.#isSent) {
      return this.#router.execute(routingKey, command, context, idempotency);
    }
    assert(isBatched(command), "only writes of one key can share a command");
    return new Promise((resolve, reject) => {
      this.#writes.push({ command, idempotency, context, resolve, reject });
    });
  };

  /**
   * Sends the writes. If the command is refused, for example for a full disk, each write is sent by
   * itself. So no write fails for a limit that only another write has reached.
   */
  send(): void {
    this.#isSent = true;
    const [writes, router] = [this.#writes, this.#router];
    const [first] = writes;
    if (first === undefined) {
      return;
    }
    const sendAlone = ({ command, idempotency, context, resolve }: Gathered): void =>
      resolve(router.execute(command.key, command, context, idempotency));
    router
      .execute(first.command.key, { type: "batch", writes }, first.context, null)
      .then((answer) => this.#deliver(answer))
      .catch((error: unknown) =>
        writes.forEach(mayPassAlone(error) ? sendAlone : ({ reject }) => reject(error)),
      );
  }

  #deliver({ value: whole, shard, servedBy, lastMove }: Answer): void {
    const { result, replayed } = whole;
    this.#writes.forEach(({ resolve }, at) => {
      // Any other result, such as `stale_request`, applies to all writes.
      const own = result.type === "batch" ? result.outcomes[at] : whole;
      assert(own !== undefined, "each write has an outcome");
      resolve({
        value: replayed ? { ...own, replayed } : own,
        shard,
        servedBy,
        lastMove,
        stalenessMs: 0,
      });
    });
  }
}
