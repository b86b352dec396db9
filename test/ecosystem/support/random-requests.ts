import type { Prng } from "../../support/prng.ts";

/** A message of etcd's protocol, with the field names of its definition. */
export type Message = Record<string, unknown>;

/** A call of a method, such as `KV/Range`. */
export interface Call {
  readonly method: string;
  readonly request: Message;
}

/**
 * etcd's sort keeps the order of equal items only in lists of up to twelve. With more keys, two
 * correct answers could differ.
 */
const keys = ["\0", "a", "a\0", "a/1", "a/2", "a0", "ab", "b", "b/\xff", "c", "\xff", "\xff\xff"];
const values = ["", "0", "1", "10", "x", "\0", "\xff\xfe", "long".repeat(300)];
const leaseIds = ["1", "2", "3", "9007199254740993", "9223372036854775807", "-5"];

const bytes = (text: string): Buffer => Buffer.from(text, "latin1");

/** Makes random requests, of which some are invalid. No lease in them expires during a test. */
export class RandomRequests {
  /** The last revision and the last compaction. The caller updates them from the answers. */
  revision = 1;
  compacted = 0;
  readonly #random: Prng;

  constructor(random: Prng) {
    this.#random = random;
  }

  /** Returns a call of the service KV or Lease. */
  next(): Call {
    const random = this.#random;
    const ID = random.pick(leaseIds);
    const choices: readonly (readonly [weight: number, method: string, make: () => Message])[] = [
      [300, "KV/Range", () => this.#range()],
      [240, "KV/Put", () => this.#put()],
      [50, "KV/DeleteRange", () => this.#delete()],
      [300, "KV/Txn", () => this.#outerTxn()],
      [10, "KV/Compact", () => ({ revision: this.#revision(), physical: random.chance(0.5) })],
      [40, "Lease/LeaseGrant", () => ({ ID, TTL: random.pick([50_000, 9e9, 9e9 + 1]) })],
      [15, "Lease/LeaseRevoke", () => ({ ID })],
      [25, "Lease/LeaseTimeToLive", () => ({ ID, keys: random.chance(0.7) })],
      [10, "Lease/LeaseKeepAlive", () => ({ ID })],
      [10, "Lease/LeaseLeases", () => ({})],
    ];
    let rest = random.range(0, 1000);
    for (const [weight, method, make] of choices) {
      rest -= weight;
      if (rest < 0) {
        return { method, request: make() };
      }
    }
    throw new Error("the weights must add up to 1000");
  }

  /** Returns the request for a watch that begins in the past. */
  watch(): Message {
    const random = this.#random;
    return {
      ...this.#span(),
      start_revision: Math.min(Math.max(1, this.#revision()), this.revision),
      prev_kv: random.chance(0.5),
      fragment: random.chance(0.2),
      filters: random.pick([[], [], [], [0], [1], [0, 1]]),
      watch_id: random.pick([0, 0, 7]),
    };
  }

  /** Returns a revision, often one at the edge of the history. */
  #revision(): number {
    const random = this.#random;
    const edge = random.pick([this.compacted, this.revision]) + random.between(-1, 1);
    return random.chance(0.4) ? edge : random.between(this.compacted, this.revision);
  }

  #recentRevision(): number {
    return Math.max(0, this.revision - this.#random.between(-1, 25));
  }

  #key(): Buffer {
    return bytes(this.#random.chance(0.004) ? "" : this.#random.pick(keys));
  }

  #span(): Message {
    const random = this.#random;
    const end = random.pick(["", "", "\0", random.pick(keys), random.pick(keys.slice(6))]);
    // etcd reads an empty end that is sent anyway as the end of all keys. Its clients omit it.
    return { key: this.#key(), ...(end === "" ? {} : { range_end: bytes(end) }) };
  }

  #range(revisionMin = -1): Message {
    const random = this.#random;
    const filter = () => (random.chance(0.08) ? this.#recentRevision() : 0);
    return {
      ...this.#span(),
      revision: random.chance(0.3) ? Math.max(revisionMin, this.#revision()) : 0,
      limit: random.chance(0.4) ? random.between(-1, 5) : 0,
      sort_order: random.chance(0.4) ? random.between(0, 2) : 0,
      sort_target: random.chance(0.4) ? random.between(0, 4) : 0,
      serializable: random.chance(0.2),
      keys_only: random.chance(0.2),
      count_only: random.chance(0.1),
      min_mod_revision: filter(),
      max_mod_revision: filter(),
      min_create_revision: filter(),
      max_create_revision: filter(),
    };
  }

  #put(): Message {
    const random = this.#random;
    const ignoresValue = random.chance(0.08);
    const ignoresLease = random.chance(0.08);
    return {
      key: this.#key(),
      value: bytes(ignoresValue && random.chance(0.9) ? "" : random.pick(values)),
      lease: random.chance(ignoresLease ? 0.1 : 0.25) ? random.pick(leaseIds) : "0",
      prev_kv: random.chance(0.5),
      ignore_value: ignoresValue,
      ignore_lease: ignoresLease,
    };
  }

  #delete(): Message {
    const span = this.#random.chance(0.6) ? { key: this.#key() } : this.#span();
    return { ...span, prev_kv: this.#random.chance(0.5) };
  }

  #compare(): Message {
    const random = this.#random;
    const revision = random.chance(0.3) ? 0 : this.#recentRevision();
    const operands = [
      { version: random.between(0, 4) },
      { create_revision: revision },
      { mod_revision: revision },
      { value: bytes(random.pick(values)) },
      { lease: random.pick(["0", ...leaseIds]) },
    ];
    const target = random.range(0, operands.length);
    return {
      ...(random.chance(0.7) ? { key: this.#key() } : this.#span()),
      result: random.between(0, 3),
      target,
      ...(random.chance(0.95) ? operands[target] : random.pick([{}, ...operands])),
    };
  }

  #outerTxn(): Message {
    const random = this.#random;
    if (random.chance(0.01)) {
      return this.#extremeTxn();
    }
    for (;;) {
      const txn = this.#txn(0);
      if (!isMisjudged(txn)) {
        return txn;
      }
    }
  }

  /** Returns a transaction at or beyond a limit, or with an operation that is empty. */
  #extremeTxn(): Message {
    const random = this.#random;
    const reads = Array.from({ length: random.between(126, 129) }, () => ({
      request_range: { key: bytes("a"), count_only: true },
    }));
    return random.pick([
      { success: reads },
      { failure: [{ request_txn: { success: reads } }] },
      { success: [{}] },
      { success: [{ request_put: { key: bytes("a"), value: Buffer.alloc(1_600_000) } }] },
    ]);
  }

  #txn(depth: number): Message {
    const random = this.#random;
    const some = (max: number, make: () => Message) =>
      Array.from({ length: random.between(0, max) }, make);
    const operation = (): Message => {
      const kind = random.range(0, depth < 2 ? 10 : 8);
      if (kind < 4) {
        // In a transaction, etcd takes a negative revision for a compacted one.
        return { request_range: this.#range(0) };
      }
      if (kind < 7) {
        return { request_put: this.#put() };
      }
      return kind < 8
        ? { request_delete_range: this.#delete() }
        : { request_txn: this.#txn(depth + 1) };
    };
    return {
      compare: some(2, () => this.#compare()),
      success: some(3, operation),
      failure: some(3, operation),
    };
  }
}

const branchesOf = (txn: Message) => [txn["success"], txn["failure"]] as Message[][];

/** Returns the requests of one kind in an operation, at any depth. */
function requestsIn(operation: Message, kind: string): { key: Buffer; range_end?: Buffer }[] {
  const nested = operation["request_txn"] as Message | undefined;
  const own = operation[kind] as { key: Buffer } | undefined;
  const inner = nested === undefined ? [] : branchesOf(nested).flat();
  return own === undefined ? inner.flatMap((each) => requestsIn(each, kind)) : [own];
}

/**
 * Returns whether etcd may misjudge the overlap of a put and a deletion. It overlooks a deletion up
 * to the end, and a nested deletion after a nested put. It sees an overlap with an empty range.
 */
function isMisjudged(txn: Message): boolean {
  const isPairMisjudged = (putting: Message, deleting: Message, isLater: boolean) =>
    requestsIn(putting, "request_put").some((put) =>
      requestsIn(deleting, "request_delete_range").some(({ key, range_end: end }) => {
        if (end !== undefined && end.length > 0 && end.compare(key) <= 0) {
          return put.key.compare(key) >= 0;
        }
        const isInside = put.key.compare(key) > 0 && put.key.compare(end ?? key) < 0;
        const areNested = "request_txn" in putting && "request_txn" in deleting;
        return isLater && areNested && (isInside || put.key.equals(key));
      }),
    );
  return branchesOf(txn).some((branch) =>
    branch.some(
      (one, at) =>
        ("request_txn" in one && isMisjudged(one["request_txn"] as Message)) ||
        branch.some((other, to) => to !== at && isPairMisjudged(one, other, to > at)),
    ),
  );
}
