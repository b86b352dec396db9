import { assert } from "../../../cluster/assert.ts";
import { lightBytesMax } from "../../../cluster/multiraft/replica/turn-limits.ts";
import { batchReadBytesMax, isBatched } from "../../../storage/commands/batch-command.ts";
import type {
  BatchedWrite,
  Command,
  CommandOutcome,
  IdempotencyKey,
} from "../../../storage/commands/commands.ts";
import { ServiceError } from "../../base/api/errors.ts";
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

/** Sends one command with `send`, possibly later or with another context. */
export type CommandSender = (
  send: (context: RequestContext) => Promise<Answer>,
  context: RequestContext,
) => Promise<Answer>;

/** Number of light writes that are never too much for one command. */
const partWrites = batchReadBytesMax / lightBytesMax;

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
   * itself. So no write fails for a limit that only another write has reached. A long command that
   * may have been too heavy is first sent in parts.
   */
  send(): void {
    this.#isSent = true;
    this.#send(this.#writes);
  }

  #send(writes: readonly Gathered[]): void {
    const [first] = writes;
    if (first !== undefined) {
      this.#router
        .execute(first.command.key, { type: "batch", writes }, first.context, null)
        .then((answer) => this.#deliver(writes, answer))
        .catch((error: unknown) => this.#refused(writes, error));
    }
  }

  #refused(writes: readonly Gathered[], error: unknown): void {
    if (!mayPassAlone(error)) {
      writes.forEach(({ reject }) => reject(error));
    } else if (writes.length > partWrites && isOverload(error)) {
      for (let at = 0; at < writes.length; at += partWrites) {
        this.#send(writes.slice(at, at + partWrites));
      }
    } else {
      for (const { command, idempotency, context, resolve } of writes) {
        resolve(this.#router.execute(command.key, command, context, idempotency));
      }
    }
  }

  #deliver(writes: readonly Gathered[], answer: Answer): void {
    const { value: whole, shard, servedBy, lastMove, isResent } = answer;
    const { result, replayed } = whole;
    writes.forEach(({ resolve }, at) => {
      // Any other result, such as `stale_request`, applies to all writes.
      const own = result.type === "batch" ? result.outcomes[at] : whole;
      assert(own !== undefined, "each write has an outcome");
      resolve({
        value: replayed ? { ...own, replayed } : own,
        shard,
        servedBy,
        lastMove,
        stalenessMs: 0,
        isResent,
      });
    });
  }
}

function isOverload(error: unknown): boolean {
  return error instanceof ServiceError && error.code === "overloaded";
}
