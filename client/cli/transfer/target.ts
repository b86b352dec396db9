import { createHash } from "node:crypto";
import { FlotillaError, hasCode, NotDoneError, OutcomeUnknownError } from "../../base/errors.ts";
import { Entry } from "../../base/values.ts";
import type { Connection } from "../connect/settings.ts";
import type { ImportItem } from "../formats/items.ts";
import { BatchSender, type ImportOperation, type ImportResult } from "./batch-sender.ts";
import { ImportedGroups } from "./groups.ts";

/** The outcome for a key. `exists` means that the key was there before, and is unchanged. */
export type KeyOutcome = "stored" | "exists" | FlotillaError;

/** A revision that no key has. A put with this condition changes nothing. */
const noRevision = String(Number.MAX_SAFE_INTEGER);
const nothing = new Uint8Array();

/** The cluster that receives an import. Finds out what has happened to each key. */
export class ImportTarget {
  readonly groups: ImportedGroups;
  readonly #sender: BatchSender;
  /** The keys that an attempt without an answer may have stored. */
  readonly #maybeStored = new WeakSet<ImportItem>();

  constructor(
    connection: Connection,
    timeoutMs: number,
    warn: (text: string) => void,
    signal: AbortSignal,
  ) {
    this.#sender = new BatchSender(connection, timeoutMs, signal);
    this.groups = new ImportedGroups(connection, warn);
  }

  /** Stores keys, whether or not they exist. */
  put(items: readonly ImportItem[]): Promise<readonly KeyOutcome[]> {
    return this.#store(items, {});
  }

  /** Returns the outcomes that `create` would have, and changes nothing. */
  async preview(items: readonly ImportItem[]): Promise<readonly KeyOutcome[]> {
    const results = await this.#sender.run(items.map(({ key }) => ({ op: "get", key })));
    return results.map((result) =>
      result instanceof Entry ? "exists" : result === null ? "stored" : new NotDoneError(result),
    );
  }

  /** Finds the keys whose group is on another shard, or is not allowed. Changes nothing. */
  async previewGroups(items: readonly ImportItem[]): Promise<void> {
    const members = items.filter(({ group }) => group !== undefined);
    const results = await this.#sender.run(
      members.map((item) => ({
        ...this.#putOf(item),
        value: nothing,
        large: undefined,
        ifRevision: noRevision,
      })),
    );
    members.forEach((item, at) => {
      this.groups.release(item, results[at] ?? null);
      this.groups.report(item, false);
    });
  }

  /**
   * Stores the keys that do not exist. It reads them first: after a lost answer, the condition of a
   * put alone cannot tell an old key from one that the first attempt has created.
   */
  async create(items: readonly ImportItem[]): Promise<readonly KeyOutcome[]> {
    const before = await this.preview(items);
    const missing = items.filter((_, at) => before[at] === "stored");
    const outcomes = await this.#store(missing, { ifRevision: null });
    return before.map((outcome) =>
      outcome === "stored" ? (outcomes.shift() ?? outcome) : outcome,
    );
  }

  /** Returns the error that a put would get, for example for its size. Changes nothing. */
  async probe({ key, value, large, job }: ImportItem): Promise<FlotillaError | null> {
    // A node judges a large value by its announced size, before it asks for the bytes.
    const accepted = new Error("the node has asked for the value");
    const read = (): never => {
      throw accepted;
    };
    const put = { op: "put", key, value, job, ifRevision: noRevision } as const;
    const result = await this.#sender
      .alone({ ...put, large: large && { ...large, read } })
      .catch((error: unknown) => (error === accepted ? null : Promise.reject(error)));
    return result instanceof FlotillaError && result.code !== "precondition_failed" ? result : null;
  }

  /** Writes keys. Those that miss their group are written again: in a new group, or without one. */
  async #store(
    items: readonly ImportItem[],
    condition: { ifRevision?: null },
  ): Promise<KeyOutcome[]> {
    const results = new Map<ImportItem, ImportResult>();
    const resultOf = (item: ImportItem): ImportResult => results.get(item) ?? null;
    const write = async (some: readonly ImportItem[]): Promise<void> => {
      const puts = some.map((item) => ({ ...this.#putOf(item), ...condition }));
      const answers = await this.#sender.run(puts);
      some.forEach((item, at) => results.set(item, answers[at] ?? null));
    };
    await write(items);
    const early = items.filter((item) => hasCode(resultOf(item), "no_ttl_group"));
    await Promise.all(early.map(async (item) => results.set(item, await this.groups.create(item))));
    await write(early.filter((item) => resultOf(item) === null));
    await write(items.filter((item) => this.groups.release(item, resultOf(item))));
    return Promise.all(
      items.map(async (item) => {
        const outcome = await this.#outcomeOf(item, resultOf(item));
        if (outcome === "stored") {
          this.groups.report(item, true);
        }
        return outcome;
      }),
    );
  }

  #putOf(item: ImportItem): Extract<ImportOperation, { op: "put" }> {
    const { key, value, large, contentType, job } = item;
    const ttl = this.groups.ttlOf(item);
    const onUnknownOutcome = (): void => void this.#maybeStored.add(item);
    return {
      op: "put",
      key,
      value,
      large,
      contentType,
      job,
      ...(ttl === null ? {} : { ttl }),
      onUnknownOutcome,
    };
  }

  async #outcomeOf(item: ImportItem, result: ImportResult): Promise<KeyOutcome> {
    if (!(result instanceof FlotillaError)) {
      return "stored";
    }
    const exists = result.code === "precondition_failed";
    if (!this.#maybeStored.has(item)) {
      return exists ? "exists" : result;
    }
    if (!exists) {
      return new OutcomeUnknownError(result, null);
    }
    // The key has just appeared: from the attempt whose answer was lost, or from another client.
    // Only its first value can tell.
    const entry = await this.#sender.alone({ op: "get", key: item.key });
    if (entry instanceof Entry && entry.version === "1") {
      return hasValueOf(entry, item) ? "stored" : "exists";
    }
    const message = "an answer was lost, and the key has changed since then";
    const failure = entry instanceof FlotillaError ? entry : { code: "timeout", message };
    return new OutcomeUnknownError(failure, null);
  }
}

function hasValueOf(entry: Entry, item: ImportItem): boolean {
  const digestOf = (of: Entry | ImportItem): string =>
    of.large?.sha256 ?? createHash("sha256").update(of.value).digest("hex");
  return digestOf(entry) === digestOf(item);
}
