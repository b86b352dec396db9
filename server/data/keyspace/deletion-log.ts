import { isUtf8 } from "node:buffer";
import { counted } from "../../../cluster/plural.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { Timer } from "../../base/runtime/timers.ts";
import type { NodeEnv } from "../../routing/node-core.ts";
import type { BatchAnswer, DeletionPart } from "./batch.ts";
import type { Call } from "./call.ts";
import type { Operation } from "./operations.ts";

/** The dependencies of `DeletionLog`. */
export type DeletionLogOptions = Pick<NodeEnv, "timers" | "audit" | "onEvent">;

/** The requests of one deletion that are not recorded yet. */
interface Tally {
  readonly origin: Pick<Call, "principal" | "client" | "id">;
  readonly prefix: Uint8Array;
  readonly timer: Timer;
  count: number;
  isExact: boolean;
}

/** Time after which a deletion that has not ended is recorded with the keys so far. */
const tallyMs = 5000;
/** Maximum number of deletions that wait for their end. Further ones are recorded by request. */
const talliesMax = 100;

/**
 * Records deletions by prefix in the audit log and as events. It adds up the requests of one
 * deletion, because a record for each would push all other events out of the list.
 */
export class DeletionLog {
  readonly #options: DeletionLogOptions;
  readonly #tallies = new Map<string, Tally>();

  constructor(options: DeletionLogOptions) {
    this.#options = options;
  }

  /** Counts the keys of one request. `isExact` is false if it may have deleted further keys. */
  add(call: Call, { prefix, hasMore }: DeletionPart, count: number, isExact: boolean): void {
    const { principal, client, id } = call;
    const name = JSON.stringify([principal.user, client, Buffer.from(prefix).toString("latin1")]);
    const tally = this.#tallies.get(name) ?? {
      origin: { principal, client, id },
      prefix: Uint8Array.from(prefix),
      timer: this.#options.timers.after(tallyMs, () => this.#record(name)),
      count: 0,
      isExact: true,
    };
    tally.count += count;
    tally.isExact &&= isExact;
    this.#tallies.set(name, tally);
    if (!hasMore || this.#tallies.size > talliesMax) {
      this.#record(name);
    }
  }

  /** Counts the keys that a batch has deleted. */
  addBatch(call: Call, part: DeletionPart, { results }: BatchAnswer): void {
    const deleted = results.filter(
      (each) => each.type === "written" && each.result.type === "delete" && each.result.deleted,
    );
    const isExact = !results.some((each) => each.type === "failed" && isUnknown(each.error));
    this.add(call, part, deleted.length, isExact);
  }

  /** Records the deletions that have not ended. Must be called before the audit log is closed. */
  flush(): void {
    [...this.#tallies.keys()].forEach((name) => this.#record(name));
  }

  #record(name: string): void {
    const tally = this.#tallies.get(name);
    this.#tallies.delete(name);
    tally?.timer.cancel();
    if (tally === undefined || (tally.count === 0 && tally.isExact)) {
      return;
    }
    const { origin, prefix, count, isExact } = tally;
    const { principal, client, id: requestId } = origin;
    this.#options.audit.record({
      principal,
      operation: "delete_prefix",
      targets: [{ type: "prefix", name: prefix }],
      outcome: isExact ? "ok" : "outcome_unknown",
      deletedKeys: count,
      client,
      requestId,
    });
    const { user } = principal;
    const amount = `${isExact ? "" : "at least "}${counted(count, "key")}`;
    const detail = `${user ?? `a client at ${client}`} has deleted ${amount} with the prefix ${quoted(prefix)}`;
    const keys = { user, prefix, count, isAtLeast: !isExact };
    this.#options.onEvent({ kind: "prefix_deleted", detail, keys, isShared: true });
  }
}

/** Returns whether an error leaves it unknown if its operation was applied. */
export function isUnknown(error: unknown): boolean {
  return error instanceof ServiceError && error.code === "outcome_unknown";
}

/** Throws unless all operations delete keys with the prefix that the record will name. */
export function checkDeletion(operations: readonly Operation[], { prefix }: DeletionPart): void {
  const belongs = ({ type, key }: Operation): boolean =>
    type === "delete" && Buffer.compare(key.subarray(0, prefix.length), prefix) === 0;
  if (prefix.length === 0 || !operations.every(belongs)) {
    const detail =
      "a deletion by prefix needs a prefix, and may only delete keys that begin with it";
    throw new ServiceError("bad_request", detail);
  }
}

/** Returns a prefix as text without control characters, which a terminal would obey. */
export function quoted(prefix: Uint8Array): string {
  const bytes = Buffer.from(prefix);
  return isUtf8(bytes)
    ? JSON.stringify(bytes.toString()).replace(/\p{Cc}/gu, encodeURIComponent)
    : `${bytes.toString("base64url")} (base64url)`;
}
