import type {
  Command,
  Compare,
  Condition,
  Fence,
  TransactionOperation,
  TtlChange,
} from "../../storage/commands/commands.ts";

/*
 * A second, simple implementation of key commands. Tests compare its results with those of the
 * state machine. It stores strings in a Map, without records and overlay.
 */

interface Value {
  text: string;
  contentType: string;
  created: number;
  modified: number;
  version: number;
  ttlMs: number | null;
  /** The TTL group to which the key belongs. */
  group: Group | null;
}

interface Group {
  ttlMs: number;
}

/** The claim of a key that was taken from a queue. */
interface Claim {
  readonly owner: string;
  readonly token: number;
  /** The revision of the key that its holder knows. With any other, the key is rewritten. */
  readonly known: number;
}

/** An operation that cannot be refused. */
type PlainOperation = Exclude<TransactionOperation, { type: "increment" | "append" }>;

interface Write {
  readonly type: string;
  readonly key: Uint8Array;
  readonly fence: Fence | null;
}

/** The parts of a result that clients can see. */
export type Seen = Readonly<Record<string, unknown>>;

export class NaiveModel {
  readonly keys = new Map<string, Value>();
  readonly #claims = new Map<string, Claim>();
  readonly #groups = new Map<string, Group>();
  revision = 0;

  /** Returns the fence of a key's holder, or null if the key is not claimed. */
  fenceOf(key: Uint8Array): Fence | null {
    const claim = this.#claims.get(text(key));
    return claim === undefined ? null : ({ lock: key, token: claim.token } as Fence);
  }

  run(command: Command, floor: number): Seen {
    const next = Math.max(this.revision, floor) + 1;
    switch (command.type) {
      case "put":
      case "delete":
      case "increment":
      case "append":
      case "touch": {
        const refusal = this.#refusal(command, text(command.key));
        return refusal ?? this.#write(command, () => this.#single(command, next));
      }
      case "group_keep":
        return this.#keepGroup(command, next);
      case "group_end":
        return this.#endGroup(text(command.group), next);
      case "take":
        return this.#take(command, next);
      case "lock_release":
        return this.#release(command, next);
      case "transaction": {
        const outcomes = command.compares.map((compare) => this.#holds(compare));
        const firstOther = outcomes.find((holds) => holds !== true);
        if (firstOther === null) {
          return { type: "not_a_number" };
        }
        const succeeded = firstOther === undefined;
        const operations = withFences(succeeded ? command.success : command.failure);
        for (const operation of operations) {
          const refusal =
            operation.type === "get" ? null : this.#refusal(operation, text(operation.key));
          if (refusal !== null) {
            return refusal;
          }
        }
        return this.#allOrNothing(succeeded, operations, next);
      }
      default:
        throw new Error(`the model does not know ${command.type}`);
    }
  }

  #keepGroup({ group, ttlMs }: Extract<Command, { type: "group_keep" }>, next: number): Seen {
    const name = text(group);
    const known = this.#groups.get(name);
    this.revision = next;
    this.#groups.set(name, Object.assign(known ?? { ttlMs }, { ttlMs }));
    return { type: "group_kept", created: known === undefined, ttlMs };
  }

  /** Deletes a group and its keys. All deletions share one revision. */
  #endGroup(name: string, next: number): Seen {
    const group = this.#groups.get(name);
    const members = [...this.keys].filter(([, value]) => value.group === group);
    for (const [key] of group === undefined ? [] : members) {
      this.keys.delete(key);
    }
    const deleted = this.#groups.delete(name);
    this.revision = deleted ? next : this.revision;
    return { type: "delete", deleted, revision: this.revision, previous: null };
  }

  #take({ key, owner, ttlMs }: Extract<Command, { type: "take" }>, next: number): Seen {
    const name = text(key);
    const value = this.keys.get(name);
    if (value === undefined || this.#claims.has(name)) {
      return { type: "take_missed" };
    }
    this.revision = next;
    this.#claims.set(name, { owner, token: next, known: value.modified });
    return { type: "taken", token: next, ttlMs, record: value.text };
  }

  /** Releases a claim. Its key then returns to the queue with a new revision. */
  #release({ lock, owner, token }: Extract<Command, { type: "lock_release" }>, next: number): Seen {
    const name = text(lock);
    const claim = this.#claims.get(name);
    const isMeant = claim?.owner === owner && (token === null || claim.token === token);
    if (!isMeant) {
      return { type: token === null ? "lock_released" : "lock_lost" };
    }
    this.#endClaim(name, true, next);
    return { type: "lock_released" };
  }

  #endClaim(name: string, returns: boolean, next: number): void {
    if (this.#claims.delete(name)) {
      this.revision = Math.max(this.revision + 1, next);
      const value = this.keys.get(name);
      if (returns && value !== undefined) {
        this.#put(name, value.text, value.contentType, "keep", this.revision + 1);
      }
    }
  }

  #isRewritten(name: string): boolean {
    const [claim, value] = [this.#claims.get(name), this.keys.get(name)];
    return claim !== undefined && value !== undefined && value.modified !== claim.known;
  }

  /** Runs a write. The holder of the key knows its own writes. */
  #write(write: Write, run: () => Seen): Seen {
    const name = text(write.key);
    const [claim, wasRewritten] = [this.#claims.get(name), this.#isRewritten(name)];
    const version = this.keys.get(name)?.version;
    const result = run();
    const after = this.keys.get(name);
    if (claim && after && after.version !== version && isByHolder(write) && !wasRewritten) {
      this.#claims.set(name, { ...claim, known: after.modified });
    }
    return result;
  }

  /** Runs the operations one after another. If one of them is refused, restores all keys. */
  #allOrNothing(
    succeeded: boolean,
    operations: readonly TransactionOperation[],
    next: number,
  ): Seen {
    const before = {
      keys: [...this.keys].map(([key, value]) => [key, { ...value }] as const),
      claims: [...this.#claims],
      revision: this.revision,
    };
    const writes = operations.filter((operation) => operation.type !== "get");
    const locks = writes.flatMap(({ fence }) => (fence === null ? [] : [text(fence.lock)]));
    const spared = locks.filter((name) => this.#isRewritten(name));
    const results: Seen[] = [];
    for (const operation of operations) {
      const isUpdate = ["increment", "append", "touch"].includes(operation.type);
      const isSpared = operation.type === "delete" && spared.includes(text(operation.key));
      const run = () => (isUpdate ? this.#single(operation, next) : this.#operate(operation, next));
      const result = isSpared
        ? { type: "delete", deleted: false, previous: null }
        : this.#write({ fence: null, ...operation }, run);
      if (result["type"] === "not_a_number" || result["type"] === "value_too_large") {
        this.keys.clear();
        before.keys.forEach(([key, value]) => this.keys.set(key, value));
        before.claims.forEach(([name, claim]) => this.#claims.set(name, claim));
        this.revision = before.revision;
        return result;
      }
      const { revision: _, ...rest } = result;
      // In a transaction, each touch of a key counts as a write.
      const isTouch = result["type"] === "touch";
      this.revision = isTouch ? next : this.revision;
      results.push(isTouch ? result : rest);
    }
    const hasChanged = this.revision !== before.revision;
    for (const name of locks) {
      if (writes.some(({ type, key }) => type === "delete" && text(key) === name)) {
        this.#endClaim(name, spared.includes(name), next);
      }
    }
    const revision = hasChanged ? next : this.revision;
    return { type: "transaction", succeeded, revision, results };
  }

  #single(
    command: Exclude<Command, { type: "transaction" }> & { readonly key: Uint8Array },
    next: number,
  ): Seen {
    const name = text(command.key);
    const before = this.keys.get(name);
    switch (command.type) {
      case "put":
      case "delete": {
        const endsClaim = command.type === "delete" && isByHolder(command);
        if (endsClaim && this.#isRewritten(name)) {
          this.#endClaim(name, true, next);
          return { type: "delete", deleted: false, previous: null, revision: this.revision };
        }
        const result = this.#operate(command, next);
        const { revision } = this;
        if (endsClaim) {
          this.#endClaim(name, false, next);
        }
        return { ...result, revision };
      }
      case "increment": {
        const present = before?.text ?? "0";
        if (!/^-?\d+$/.test(present)) {
          return { type: "not_a_number" };
        }
        const sum = String(BigInt(present) + command.by);
        return this.#update(name, sum, "text/plain", command.ttlMs, next, sum);
      }
      case "append": {
        const joined = (before?.text ?? "") + text(command.value);
        return joined.length > command.valueBytesMax
          ? { type: "value_too_large", bytesMax: command.valueBytesMax }
          : this.#update(
              name,
              joined,
              command.contentType,
              command.ttlMs,
              next,
              String(joined.length),
            );
      }
      case "touch": {
        if (before === undefined) {
          return { type: "not_found" };
        }
        if (before.ttlMs !== null || before.group !== null || command.ttlMs !== null) {
          this.revision = next;
        }
        before.ttlMs = command.ttlMs;
        before.group = null;
        return { type: "touch", revision: before.modified, ttlMs: command.ttlMs };
      }
      default:
        throw new Error(`the model does not know ${command.type}`);
    }
  }

  #update(
    name: string,
    value: string,
    newContentType: string,
    ttlMs: TtlChange,
    next: number,
    answer: string,
  ): Seen {
    const before = this.keys.get(name);
    const contentType = before?.contentType ?? newContentType;
    const { version } = this.#put(name, value, contentType, ttlMs, next);
    const created = before === undefined;
    return { type: "update", created, revision: next, version, value: answer };
  }

  #put(name: string, value: string, contentType: string, ttl: TtlChange, next: number): Value {
    const before = this.keys.get(name);
    const isInitial = typeof ttl === "object" && ttl !== null && "initialMs" in ttl;
    const ttlMs = !isInitial ? ttl : before === undefined ? ttl.initialMs : "keep";
    const after: Value = {
      text: value,
      contentType,
      created: before?.created ?? next,
      modified: next,
      version: (before?.version ?? 0) + 1,
      ttlMs: ttlMs === "keep" ? (before?.ttlMs ?? null) : typeof ttlMs === "number" ? ttlMs : null,
      group: ttlMs === "keep" ? (before?.group ?? null) : this.#groupOf(ttlMs),
    };
    this.keys.set(name, after);
    this.revision = next;
    return after;
  }

  #groupOf(ttlMs: TtlChange): Group | null {
    const name = isGroup(ttlMs) ? text(ttlMs.group) : null;
    return name === null ? null : (this.#groups.get(name) ?? null);
  }

  #operate(operation: PlainOperation, next: number): Seen {
    const name = text(operation.key);
    const before = this.keys.get(name);
    if (operation.type === "get") {
      return { type: "get", record: before?.text ?? null };
    }
    const previous = operation.wantPrevious ? (before?.text ?? null) : null;
    if (operation.type === "put") {
      const { value, contentType, ttlMs } = operation;
      const { version } = this.#put(name, text(value), contentType, ttlMs, next);
      return { type: "put", created: before === undefined, version, previous };
    }
    if (before !== undefined) {
      this.keys.delete(name);
      this.revision = next;
    }
    return { type: "delete", deleted: before !== undefined, previous };
  }

  /**
   * Returns the result of a refused command, or null. The model has no locks except claims, so it
   * refuses a command with any other fence.
   */
  #refusal(
    write: Write & { readonly condition: Condition | null; readonly ttlMs?: TtlChange },
    name: string,
  ): Seen | null {
    const { condition, fence, ttlMs = null } = write;
    if (fence !== null && this.#claims.get(text(fence.lock))?.token !== fence.token) {
      return { type: "lock_lost" };
    }
    const value = this.keys.get(name);
    const isBlind = write.type === "put" && isByHolder(write) && this.#isRewritten(name);
    const meets =
      condition === null
        ? !isBlind
        : (condition.type === "absent" && value === undefined) ||
          (condition.type === "present" && value !== undefined) ||
          (condition.type === "revision_in" &&
            condition.revisions.some((revision) => revision === value?.modified)) ||
          (condition.type === "revision_not_in" &&
            condition.revisions.every((revision) => revision !== value?.modified));
    if (meets && isGroup(ttlMs) && this.#groupOf(ttlMs) === null) {
      return { type: "no_group" };
    }
    return meets ? null : { type: "condition_failed", current: value?.modified ?? null };
  }

  /**
   * Returns whether the comparison is true, or null if it needs a number but the value is not one.
   */
  #holds({ key, target, operator, operand }: Compare): boolean | null {
    const value = this.keys.get(text(key));
    if (target === "number") {
      const number = value?.text ?? "0";
      return /^-?\d+$/.test(number) ? compares(BigInt(number), operand, operator) : null;
    }
    if (target === "value") {
      if (value === undefined) {
        return operator === "not_equal";
      }
      return compares(value.text, text(operand), operator);
    }
    const numbers = {
      exists: value === undefined ? 0 : 1,
      version: value?.version ?? 0,
      create_revision: value?.created ?? 0,
      mod_revision: value?.modified ?? 0,
    };
    return compares(numbers[target], operand, operator);
  }
}

function isByHolder({ key, fence }: Write): boolean {
  return fence !== null && text(fence.lock) === text(key);
}

/** A fence of a branch also guards each write of the key that has the name of its lock. */
function withFences(branch: readonly TransactionOperation[]): readonly TransactionOperation[] {
  const fences = branch.map((each) => (each.type === "get" ? null : each.fence));
  return branch.map((each) => {
    const named = fences.findLast((fence) => isByHolder({ ...each, fence }));
    return each.type === "get" ? each : { ...each, fence: each.fence ?? named ?? null };
  });
}

function compares<T extends string | number | bigint>(
  left: T,
  right: T,
  operator: Compare["operator"],
): boolean {
  const outcomes = {
    equal: left === right,
    not_equal: left !== right,
    less: left < right,
    greater: left > right,
    at_most: left <= right,
    at_least: left >= right,
  };
  return outcomes[operator];
}

/** Converts bytes to text. The values of the model are ASCII. */
function text(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString("latin1");
}

function isGroup(ttl: TtlChange): ttl is { readonly group: Uint8Array } {
  return typeof ttl === "object" && ttl !== null && "group" in ttl;
}
